//! The allow list. A method that is not in this table cannot be reached, whatever the configuration.

use std::str::FromStr;

#[derive(Debug)]
pub(crate) struct Method {
    /// The path that is sent to the node. A request's own path never is.
    pub(crate) path: &'static str,
    pub(crate) kind: Kind,
    pub(crate) access: Access,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A unary call that can be repeated freely.
    Read,
    /// A unary call that may change something.
    Write,
    /// A read with a stream of replies.
    Watch,
}

/// What the gateway checks and changes before it forwards a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Nothing: the reply is public, or the node requires a secret.
    Unchecked,
    /// The request must have a device proof as its first field. The node verifies it.
    Proof,
    /// Unchecked, but an account's default home region is the one that `Register` would get.
    GetNonce,
    OpenTicket,
    ScanTicket,
    Register,
    StartRecovery,
    Unlink,
    /// The caller needs a token of the account.
    Session(Query),
}

/// The reads that a node answers for any caller that names the account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Query {
    GetAccount,
    ListSessions,
    Reconcile,
    Validate,
    WatchAccount,
    WhySignedOut,
}

impl Access {
    /// Whether a caller without a session can make the cluster write.
    pub(crate) fn is_anonymous_write(self) -> bool {
        matches!(self, Self::OpenTicket | Self::Register | Self::StartRecovery)
    }
}

const fn method(path: &'static str, kind: Kind, access: Access) -> Method {
    Method { path, kind, access }
}

const fn signed_write(path: &'static str) -> Method {
    method(path, Kind::Write, Access::Proof)
}

/// The gateway also calls this itself, to check tokens.
pub(crate) const VALIDATE: Method =
    method("/kindred.session.v1.Session/Validate", Kind::Read, Access::Session(Query::Validate));

/// The gateway also calls this itself, for `GET /status`.
pub(crate) const GET_SUMMARY: Method = method("/kindred.status.v1.Status/GetSummary", Kind::Read, Access::Unchecked);

static METHODS: &[Method] = &[
    method("/kindred.account.v1.Account/GetCluster", Kind::Read, Access::Unchecked),
    method("/kindred.account.v1.Account/Register", Kind::Write, Access::Register),
    method("/kindred.account.v1.Account/GetAccount", Kind::Read, Access::Session(Query::GetAccount)),
    signed_write("/kindred.account.v1.Account/SetLimit"),
    signed_write("/kindred.account.v1.Account/ReplacePrimary"),
    signed_write("/kindred.account.v1.Account/Delete"),
    method("/kindred.account.v1.AccountRecovery/StartRecovery", Kind::Write, Access::StartRecovery),
    signed_write("/kindred.account.v1.AccountRecovery/CompleteRecovery"),
    signed_write("/kindred.account.v1.AccountRecovery/CancelRecovery"),
    method("/kindred.edge.v1.Keys/GetKeys", Kind::Read, Access::Unchecked),
    signed_write("/kindred.handoff.v1.Handoff/BeginHandoff"),
    signed_write("/kindred.handoff.v1.Handoff/Heartbeat"),
    signed_write("/kindred.handoff.v1.Handoff/AckChunks"),
    signed_write("/kindred.handoff.v1.Handoff/ResumeHandoffs"),
    signed_write("/kindred.handoff.v1.Handoff/SkipHandoff"),
    signed_write("/kindred.handoff.v1.Handoff/FailHandoff"),
    method("/kindred.handoff.v1.Handoff/WatchHandoff", Kind::Watch, Access::Proof),
    method("/kindred.pairing.v1.Pairing/OpenTicket", Kind::Write, Access::OpenTicket),
    method("/kindred.pairing.v1.Pairing/WatchTicket", Kind::Watch, Access::Unchecked),
    method("/kindred.pairing.v1.Pairing/ScanTicket", Kind::Write, Access::ScanTicket),
    signed_write("/kindred.pairing.v1.Pairing/ApproveTicket"),
    signed_write("/kindred.pairing.v1.Pairing/DenyTicket"),
    signed_write("/kindred.pairing.v1.Pairing/CancelTicket"),
    method("/kindred.session.v1.Nonces/GetNonce", Kind::Read, Access::GetNonce),
    VALIDATE,
    method("/kindred.session.v1.Session/RenewToken", Kind::Read, Access::Proof),
    method("/kindred.session.v1.Session/ListSessions", Kind::Read, Access::Session(Query::ListSessions)),
    method("/kindred.session.v1.Session/Unlink", Kind::Write, Access::Unlink),
    signed_write("/kindred.session.v1.Session/UnlinkOthers"),
    method("/kindred.session.v1.Session/WhySignedOut", Kind::Read, Access::Session(Query::WhySignedOut)),
    method("/kindred.session.v1.Session/Reconcile", Kind::Read, Access::Session(Query::Reconcile)),
    signed_write("/kindred.session.v1.Session/Pin"),
    signed_write("/kindred.session.v1.Session/RotateDeviceKey"),
    method("/kindred.session.v1.Session/WatchAccount", Kind::Watch, Access::Session(Query::WatchAccount)),
    GET_SUMMARY,
    method("/kindred.status.v1.Status/Diagnose", Kind::Read, Access::Unchecked),
];

impl Method {
    /// `package.Service/Method`.
    pub(crate) fn full_name(&self) -> &'static str {
        self.path.trim_start_matches('/')
    }

    /// `Service/Method`, without the package.
    pub(crate) fn name(&self) -> &'static str {
        self.path.rsplit('.').next().unwrap_or(self.path)
    }
}

/// Returns the method at exactly this path, if `allowed` is empty or matches it.
pub(crate) fn find(path: &str, allowed: &[MethodPattern]) -> Option<&'static Method> {
    let method = METHODS.iter().find(|method| method.path == path)?;
    (allowed.is_empty() || allowed.iter().any(|pattern| pattern.matches(method))).then_some(method)
}

/// A device-facing service or method, such as `Pairing` or `Session/RenewToken`. The package is optional.
#[derive(Clone, Debug)]
pub struct MethodPattern(String);

impl MethodPattern {
    fn matches(&self, method: &Method) -> bool {
        [method.name(), method.path.trim_start_matches('/')]
            .into_iter()
            .any(|name| name.strip_prefix(self.0.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')))
    }
}

impl FromStr for MethodPattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let pattern = Self(text.trim().trim_start_matches('/').trim_end_matches("/*").to_owned());
        if METHODS.iter().any(|method| pattern.matches(method)) {
            return Ok(pattern);
        }
        let names: Vec<_> = METHODS.iter().map(Method::name).collect();
        Err(format!("`{text}` is not a device-facing service or method; choose from {}", names.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn the_table_agrees_with_the_protos_and_the_manual() {
        let files = prost_types::FileDescriptorSet::decode(kindred_wire::pb::FILE_DESCRIPTOR_SET).unwrap().file;
        let manual = include_str!("../../../../docs/reference/public-gateway.md");
        let mut found = 0;
        for (file, service) in files.iter().flat_map(|file| file.service.iter().map(move |service| (file, service))) {
            for rpc in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), rpc.name());
                let Some(method) = find(&path, &[]) else { continue };
                assert_eq!(
                    (rpc.client_streaming(), rpc.server_streaming()),
                    (false, method.kind == Kind::Watch),
                    "{path}"
                );
                let name = rpc.input_type().rsplit('.').next().unwrap();
                let request = file.message_type.iter().find(|message| message.name() == name).unwrap();
                let has_proof = request.field.iter().any(|field| (field.name(), field.number()) == ("proof", 1));
                assert_eq!(
                    has_proof,
                    !matches!(method.access, Access::Unchecked | Access::GetNonce | Access::Session(_)),
                    "{path}"
                );
                assert!(manual.contains(&format!("`{}`", rpc.name())), "{path} is not documented");
                found += 1;
            }
        }
        assert_eq!(found, METHODS.len());
    }

    #[test]
    fn patterns_only_narrow_the_list() {
        let allowed = ["Account", "/kindred.session.v1.Session/Unlink", "Pairing/*"].map(|text| text.parse().unwrap());
        let names: Vec<_> = METHODS.iter().filter_map(|method| find(method.path, &allowed)).map(Method::name).collect();
        assert!(names.contains(&"Session/Unlink") && names.len() == 6 + 1 + 6, "{names:?}");
        for text in ["", "*", "Admin", "Account/Lock", "Session/Un", "Status/GetHealth", "Linking", "kindred"] {
            assert!(text.parse::<MethodPattern>().is_err(), "{text}");
        }
    }
}
