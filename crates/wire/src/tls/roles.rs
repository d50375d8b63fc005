//! Maps the names in a certificate to a role and a name (docs/how-to/deploy.md).
//!
//! **Invariant:** a certificate has at most one role. One that matches two is refused, whatever the order of the rules.

use std::sync::Arc;

use kindred_core::crypto::canonical::sha256;

use super::identity::{Identity, PART_BYTES_MAX};
use super::names::{self, Names};
use super::pattern::Pattern;
use crate::caller::{Caller, Role};

/// Maximum number of patterns of one role.
pub const PATTERNS_MAX: usize = 256;
/// Hexadecimal digits that keep two shortened names apart.
const HASH_DIGITS: usize = 12;

/// Which certificates a node accepts, and as what.
#[derive(Clone, Debug, Default)]
pub struct Roles {
    /// The role of each pattern. Among patterns without `{name}`, the first match names the caller.
    pub patterns: Vec<(Role, Pattern)>,
    /// The trust domain in which the built-in form is accepted as well.
    pub built_in: BuiltIn,
}

/// Where `spiffe://kindred/<trust domain>/<role>/<name>` is accepted without a pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum BuiltIn {
    /// In the trust domain of this process's certificate; nowhere if that certificate has another form.
    #[default]
    OwnTrustDomain,
    /// In this trust domain.
    TrustDomain(Arc<str>),
    /// Nowhere.
    Off,
}

/// What this process is, which decides what its own certificate must say.
#[derive(Clone, Debug)]
pub(super) enum LocalProcess {
    /// Whatever its certificate says, in the built-in form.
    BuiltIn,
    /// The node of this name.
    Node(String),
    /// A gateway or operator. Only the nodes know which.
    Client,
}

/// The rules in force for one set of files.
#[derive(Debug)]
pub(super) struct Policy {
    patterns: Vec<(Role, Pattern)>,
    pub(super) trust_domain: Option<Arc<str>>,
    is_client: bool,
}

/// One rule that a certificate meets.
struct Grant<'a> {
    role: Role,
    /// The SPIFFE ID or DNS name that matched.
    by: &'a str,
    name: Option<Arc<str>>,
}

impl Policy {
    /// `previous` is the trust domain before a reload. It stays, or the first node to get a certificate of another
    /// form would lose contact with the rest.
    pub(super) fn new((roles, process): (&Roles, &LocalProcess), own: &Names, previous: Option<Arc<str>>) -> Self {
        let trust_domain = match &roles.built_in {
            BuiltIn::OwnTrustDomain => previous.or_else(|| Some(own.built_in()?.trust_domain)),
            BuiltIn::TrustDomain(name) => Some(name.clone()),
            BuiltIn::Off => None,
        };
        Self { patterns: roles.patterns.clone(), trust_domain, is_client: !matches!(process, LocalProcess::Node(_)) }
    }

    /// Whether no rule says which certificates are nodes, so that a server must be valid for the host name dialled.
    pub(super) fn verifies_host(&self) -> bool {
        self.is_client && self.patterns.is_empty() && self.trust_domain.is_none()
    }

    /// Identifies a server, which must be a node. A shared certificate gives an empty name.
    pub(super) fn node(&self, names: &Names) -> Result<Caller, String> {
        let caller = match self.verifies_host() {
            true => names.built_in().map_or(Caller::anonymous(Role::Node), |identity| identity.caller()),
            false => self.caller(names)?,
        };
        if caller.role != Role::Node {
            return Err(format!("the certificate for {names} is not a node's; its role is {}", caller.role.name()));
        }
        Ok(caller)
    }

    /// Identifies any peer.
    pub(super) fn caller(&self, names: &Names) -> Result<Caller, String> {
        let grants = self.grants(names);
        let first = grants.first().ok_or_else(|| self.no_match(names))?;
        let role = first.role;
        let setting = self.setting();
        if let Some(other) = grants.iter().find(|grant| grant.role != role) {
            let [one, other] = [first, other].map(|grant| format!("{} as {}", grant.by, grant.role.name()));
            return Err(format!(
                "the certificate for {names} matches two roles, {one} and {other}; narrow {setting}, or issue one \
                 certificate per role"
            ));
        }
        let mut bound: Vec<&str> = grants.iter().filter_map(|grant| grant.name.as_deref()).collect();
        bound.sort_unstable();
        bound.dedup();
        match bound[..] {
            [] if role == Role::Node => Ok(Caller::anonymous(role)),
            [] => Ok(Caller { role, name: shorten(first.by) }),
            [name] => Ok(Caller { role, name: shorten(name) }),
            _ => Err(format!(
                "the certificate for {names} has several {} names ({}); if it is shared, write `*` instead of \
                 `{{name}}` in {setting}",
                role.name(),
                names::list(bound.iter().copied())
            )),
        }
    }

    fn grants<'a>(&self, names: &'a Names) -> Vec<Grant<'a>> {
        let mut grants = Vec::new();
        if let (Some(Identity { trust_domain, role, name }), Some(by)) = (names.built_in(), names.spiffe_id.as_deref())
            && Some(&trust_domain) == self.trust_domain.as_ref()
        {
            grants.push(Grant { role, by, name: Some(name).filter(|name| !name.is_empty()) });
        }
        for (role, pattern) in &self.patterns {
            let grant = |by: &'a str| Some(Grant { role: *role, by, name: pattern.matches(by)?.name.map(Arc::from) });
            grants.extend(names.iter().filter_map(grant));
        }
        grants
    }

    fn setting(&self) -> &'static str {
        if self.is_client { "--server-identity" } else { "tls.roles" }
    }

    fn no_match(&self, names: &Names) -> String {
        let setting = self.setting();
        let sought = if self.is_client { "node identity" } else { "role" };
        let advice = match (names.built_in(), &self.trust_domain) {
            (Some(_), Some(domain)) => format!("it is not in trust domain {domain}, and no pattern in {setting} fits"),
            (Some(identity), None) if !self.is_client => {
                format!("set tls.trust_domain = \"{}\", or add its SPIFFE ID to {setting}", identity.trust_domain)
            }
            _ => format!("to accept it, add one of these names to {setting}"),
        };
        format!("the certificate for {names} matches no {sought}; {advice}")
    }
}

/// Fits an ASCII name into [`PART_BYTES_MAX`], the size of an operator's name in stored records. It keeps the specific
/// end of the name, and a hash of the whole.
fn shorten(name: &str) -> Arc<str> {
    if name.len() <= PART_BYTES_MAX {
        return name.into();
    }
    let kept = PART_BYTES_MAX - HASH_DIGITS - 1;
    let part = if name.starts_with(names::SCHEME) { name.get(name.len() - kept..) } else { name.get(..kept) };
    let digest = sha256(&[name.as_bytes()]);
    let hash = String::from_iter(digest.as_bytes()[..HASH_DIGITS / 2].iter().map(|byte| format!("{byte:02x}")));
    format!("{}~{hash}", part.unwrap_or_default()).into()
}
