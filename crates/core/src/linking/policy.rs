//! The linking policy: restrictions on new tickets.
//!
//! **Invariant:** no valid policy allows anything that the built-in one refuses.

use std::collections::BTreeMap;

use super::app_version::is_ordered;
use super::limits::TICKET_TTL_MS_MIN;
use super::validation::{self, LinkingError, duration_in_range, in_range, require};
use crate::limits::{CODE_TICKET_TTL_MS, CODE_TRIES_MAX, COMPANION_LIMIT_MAX, QR_TICKET_TTL_MS};
use crate::model::{Device, Method, StepUp, TicketTerms, Trial};

/// The default is the built-in policy, which has version 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkingPolicy {
    pub version: u64,
    pub qr_ticket_ttl_ms: u64,
    pub code_ticket_ttl_ms: u64,
    pub allows_qr: bool,
    pub allows_code: bool,
    /// The lowest app version that may open a ticket, by platform. Platforms match regardless of ASCII case.
    pub min_app_versions: BTreeMap<String, String>,
    pub step_up: StepUp,
    /// An account with this many companions cannot link another.
    pub companions_max: Option<u32>,
    /// Wrong codes that lock a ticket.
    pub code_tries_max: u8,
}

impl Default for LinkingPolicy {
    fn default() -> Self {
        Self {
            version: 0,
            qr_ticket_ttl_ms: QR_TICKET_TTL_MS,
            code_ticket_ttl_ms: CODE_TICKET_TTL_MS,
            allows_qr: true,
            allows_code: true,
            min_app_versions: BTreeMap::new(),
            step_up: StepUp::Never,
            companions_max: None,
            code_tries_max: CODE_TRIES_MAX,
        }
    }
}

/// Why a policy refuses to open a ticket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicyRefusal {
    /// The app's version is below its platform's minimum, or does not parse.
    ClientOutdated { min_app_version: String },
    /// `allowed_methods` is [`LinkingPolicy::methods`].
    MethodNotAllowed { allowed_methods: Vec<&'static str> },
}

/// Returns the minimum version that an app misses, if any.
pub fn missed_minimum<'a>(
    min_app_versions: impl IntoIterator<Item = (&'a String, &'a String)>,
    platform: &str,
    app_version: &str,
) -> Option<&'a String> {
    let (_, minimum) = min_app_versions.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(platform))?;
    (!is_ordered(minimum, app_version)).then_some(minimum)
}

impl LinkingPolicy {
    /// The names of the allowed methods: `qr`, `code` or both.
    pub fn methods(&self) -> Vec<&'static str> {
        [(self.allows_qr, "qr"), (self.allows_code, "code")]
            .into_iter()
            .filter_map(|(is_allowed, name)| is_allowed.then_some(name))
            .collect()
    }

    /// The terms of a ticket that `device` opens under this policy.
    pub fn terms(&self, method: &Method, device: &Device, trial: Option<Trial>) -> Result<TicketTerms, PolicyRefusal> {
        if let Some(minimum) = missed_minimum(&self.min_app_versions, &device.platform, &device.app_version) {
            return Err(PolicyRefusal::ClientOutdated { min_app_version: minimum.clone() });
        }
        let (is_allowed, ttl_ms) = match method {
            Method::Qr => (self.allows_qr, self.qr_ticket_ttl_ms),
            Method::Code { .. } | Method::UnboundCode => (self.allows_code, self.code_ticket_ttl_ms),
        };
        if !is_allowed {
            return Err(PolicyRefusal::MethodNotAllowed { allowed_methods: self.methods() });
        }
        Ok(TicketTerms {
            policy_version: self.version,
            trial,
            ttl_ms,
            step_up: self.step_up,
            companions_max: self.companions_max,
            code_tries_max: self.code_tries_max,
        })
    }

    pub fn validate(&self) -> Result<(), LinkingError> {
        duration_in_range("qr_ticket_ttl_ms", self.qr_ticket_ttl_ms, TICKET_TTL_MS_MIN..=QR_TICKET_TTL_MS)?;
        duration_in_range("code_ticket_ttl_ms", self.code_ticket_ttl_ms, TICKET_TTL_MS_MIN..=CODE_TICKET_TTL_MS)?;
        require(self.allows_qr || self.allows_code, "methods", "must allow at least one of qr and code")?;
        validation::short_list("min_app_versions", self.min_app_versions.len())?;
        for (platform, version) in &self.min_app_versions {
            validation::label("min_app_versions", platform)?;
            let field = format!("min_app_versions.{platform}");
            validation::app_version(&field, version)?;
            let spellings = self.min_app_versions.keys().filter(|other| other.eq_ignore_ascii_case(platform)).count();
            require(spellings == 1, &field, "is listed twice; platforms match regardless of case")?;
        }
        if let Some(companions_max) = self.companions_max {
            in_range("companions_max", companions_max, 1..=COMPANION_LIMIT_MAX)?;
        }
        in_range("code_tries_max", self.code_tries_max, 1..=CODE_TRIES_MAX)
    }
}
