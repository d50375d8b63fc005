//! The method table: for each RPC that a node serves, who may call it, whether the public gateway forwards it, its
//! priority during an overload, and whether an operator's call is logged.
//!
//! Authorization, the public gateway's allow list, the operator log and docs/reference/grpc-api.md derive from it.
//!
//! **Invariant:** access is denied by default. A method without a row cannot be reached, and no column has a default.

use crate::caller::Role;

/// One row of [`METHODS`].
#[derive(Clone, Copy, Debug)]
pub struct Method {
    /// The HTTP/2 path, `/package.Service/Method`.
    pub path: &'static str,
    /// The roles whose certificates may call it.
    pub roles: &'static [Role],
    /// `None` if the public gateway never forwards it.
    pub public: Option<PublicRule>,
    pub priority: Priority,
    /// Whether an operator's call is written to the operator log, because it changes or exports something.
    pub is_logged: bool,
}

/// How the public gateway treats a method that it forwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublicRule {
    pub kind: Kind,
    pub access: Access,
}

/// The shape of a call, which decides whether the public gateway may send it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A unary call that can be repeated freely.
    Read,
    /// A unary call that may change something.
    Write,
    /// A read with a stream of replies.
    Watch,
}

/// What the public gateway checks and changes before it forwards a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Nothing: the reply is public, or the node requires a secret.
    Unchecked,
    /// The request must have a device proof as its first field. The node verifies it.
    Proof,
    /// Unchecked, but an account's default home region is the one that `Register` would get.
    GetNonce,
    OpenTicket,
    ScanTicket,
    Register,
    Join,
    StartRecovery,
    Unlink,
    /// The caller needs a token of the account.
    Session(Query),
}

/// The reads that a node answers for any caller that names the account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Query {
    GetAccount,
    ListSessions,
    Reconcile,
    Validate,
    WatchAccount,
    WhySignedOut,
}

impl Access {
    /// Whether a caller without a session can make the cluster write.
    pub fn is_anonymous_write(self) -> bool {
        matches!(self, Self::OpenTicket | Self::Register | Self::Join | Self::StartRecovery)
    }
}

/// The queue of admission control that a call enters, from the highest priority to the lowest (P7).
///
/// The handler enters the queue, because only it knows the call's shard. The frontend's tests compare the two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// The call enters no queue.
    Exempt,
    Unlink,
    Renew,
    InProgress,
    NewPairing,
    Listing,
}

impl Priority {
    /// The value of the metric label `priority`.
    pub fn label(self) -> Option<&'static str> {
        match self {
            Self::Exempt => None,
            Self::Unlink => Some("unlink"),
            Self::Renew => Some("renew"),
            Self::InProgress => Some("in_progress"),
            Self::NewPairing => Some("new_pairing"),
            Self::Listing => Some("listing"),
        }
    }
}

impl Method {
    /// `package.Service/Method`, as in proofs, logs and metric labels.
    pub const fn name(&self) -> &'static str {
        self.path.split_at(1).1
    }

    /// Whether a busy node runs its other work before this call. That applies to all calls that devices can cause,
    /// except those that validate, end or explain a session (P7).
    pub fn is_low_priority(&self) -> bool {
        match self.priority {
            Priority::Unlink => false,
            Priority::Renew | Priority::InProgress | Priority::NewPairing | Priority::Listing => true,
            Priority::Exempt => self
                .public
                .is_some_and(|rule| !matches!(rule.access, Access::Session(Query::Validate | Query::WhySignedOut))),
        }
    }
}

/// Returns the index in [`METHODS`] of the method at exactly this path.
pub fn position(path: &str) -> Option<usize> {
    METHODS.binary_search_by(|method| method.path.cmp(path)).ok()
}

/// Returns the row of a method that must exist. In a constant, a missing row is a compile error.
pub const fn row_of(path: &str) -> &'static Method {
    let mut index = 0;
    while index < METHODS.len() {
        // `==` on strings is not available in constants, and no two paths differ only in case.
        if METHODS[index].path.as_bytes().eq_ignore_ascii_case(path.as_bytes()) {
            return &METHODS[index];
        }
        index += 1;
    }
    panic!("this RPC has no row in METHODS; add one in crates/wire/src/methods.rs")
}

/// Every method that a node serves, sorted by path.
#[rustfmt::skip]
pub const METHODS: &[Method] = {
    use self::Access::{GetNonce, Join, OpenTicket, Proof, Register, ScanTicket, Session, StartRecovery, Unchecked};
    use self::Priority::{Exempt, InProgress, Listing, NewPairing, Renew};

    const NODES: &[Role] = &[Role::Node];
    /// Gateways, on behalf of devices, and operators.
    const DEVICES: &[Role] = &[Role::Gateway, Role::Operator];
    const OPERATORS: &[Role] = &[Role::Operator];
    const REPORTERS: &[Role] = &[Role::Gateway, Role::Operator, Role::Probe];
    const ALL: &[Role] = &Role::ALL;
    const PRIVATE: Option<PublicRule> = None;
    const LOGGED: bool = true;
    const UNLOGGED: bool = false;

    &[
        row("/grpc.health.v1.Health/Check", ALL, PRIVATE, Exempt, UNLOGGED),
        row("/grpc.health.v1.Health/List", ALL, PRIVATE, Exempt, UNLOGGED),
        row("/grpc.health.v1.Health/Watch", ALL, PRIVATE, Exempt, UNLOGGED),
        row("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", DEVICES, PRIVATE, Exempt, UNLOGGED),
        row("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", DEVICES, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.account.v1.Account/Delete", DEVICES, write(Proof), Exempt, LOGGED),
        row("/kindred.account.v1.Account/GetAccount", DEVICES, read(Session(Query::GetAccount)), Exempt, UNLOGGED),
        row("/kindred.account.v1.Account/GetCluster", DEVICES, read(Unchecked), Exempt, UNLOGGED),
        row("/kindred.account.v1.Account/Lock", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.account.v1.Account/Register", DEVICES, write(Register), Exempt, UNLOGGED),
        row("/kindred.account.v1.Account/ReplacePrimary", DEVICES, write(Proof), Exempt, LOGGED),
        row("/kindred.account.v1.Account/SetLimit", DEVICES, write(Proof), Exempt, LOGGED),
        row("/kindred.account.v1.Account/Unlock", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.account.v1.AccountRecovery/CancelRecovery", DEVICES, write(Proof), Exempt, UNLOGGED),
        row("/kindred.account.v1.AccountRecovery/CompleteRecovery", DEVICES, write(Proof), Exempt, UNLOGGED),
        row("/kindred.account.v1.AccountRecovery/StartRecovery", DEVICES, write(StartRecovery), Exempt, UNLOGGED),
        row("/kindred.account.v1.Lifecycle/ApproveRecovery", DEVICES, write(Proof), Exempt, LOGGED),
        row("/kindred.account.v1.Lifecycle/RejectRecovery", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.account.v1.Lifecycle/RevokeAccess", OPERATORS, PRIVATE, Priority::Unlink, LOGGED),
        row("/kindred.account.v1.Lifecycle/SignOutPrimary", DEVICES, write(Proof), Priority::Unlink, LOGGED),
        row("/kindred.account.v1.Logins/Join", DEVICES, write(Join), Exempt, UNLOGGED),
        row("/kindred.account.v1.Logins/SetName", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Accounts/ListAccounts", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Admin/ExportAccounts", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Admin/FinalizeUpgrade", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Admin/GetClusterStatus", OPERATORS, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.admin.v1.Admin/GetTopology", OPERATORS, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.admin.v1.Admin/ImportAccounts", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Admin/ImportDeletedAccounts", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Admin/ListRegionKeys", OPERATORS, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.admin.v1.Admin/MoveAccount", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Admin/MoveShard", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Admin/MoveSlots", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Admin/RetireRegionKey", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Admin/RotateRegionKey", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Admin/SetClusterSetting", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Admin/SetNodeState", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Admin/SetRegionPolicy", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Admin/SweepSessions", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Admin/TransferLeader", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Backups/ConfirmBackup", OPERATORS, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.admin.v1.Backups/HoldBackup", OPERATORS, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.admin.v1.Backups/OpenBackup", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Backups/ReadBackup", OPERATORS, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.admin.v1.Backups/SetArchive", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Backups/TakeBackup", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Bootstrap/Init", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Linking/ChangeRollout", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Linking/CloseIncident", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Linking/GetLinking", OPERATORS, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.admin.v1.Linking/OpenIncident", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Linking/StartRollout", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Linking/UpdateIncident", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Placement/AbortSlotTransfer", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Placement/SetReplicaPolicy", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Regions/AddRegion", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Trust/AdmitMachine", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Trust/AllowCertificate", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Trust/GetTrust", OPERATORS, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.admin.v1.Trust/RefuseCertificate", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.admin.v1.Trust/RemoveMachine", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.edge.v1.Keys/GetKeys", DEVICES, read(Unchecked), Exempt, UNLOGGED),
        row("/kindred.edge.v1.Revocations/Await", DEVICES, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.edge.v1.Revocations/Remind", DEVICES, PRIVATE, Exempt, LOGGED),
        row("/kindred.edge.v1.Revocations/Watch", DEVICES, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.edge.v1.Watches/Multiplex", DEVICES, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.edge.v1.Watches/Relay", DEVICES, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.events.v1.Events/ListRefusedEvents", OPERATORS, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.events.v1.Events/ListWebhooks", OPERATORS, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.events.v1.Events/ReplayWebhook", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.events.v1.Events/ResolveRefusedEvents", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.events.v1.Events/WatchEvents", OPERATORS, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.handoff.v1.Handoff/AckChunks", DEVICES, write(Proof), Exempt, UNLOGGED),
        row("/kindred.handoff.v1.Handoff/BeginHandoff", DEVICES, write(Proof), Exempt, UNLOGGED),
        row("/kindred.handoff.v1.Handoff/FailHandoff", DEVICES, write(Proof), Exempt, UNLOGGED),
        row("/kindred.handoff.v1.Handoff/Heartbeat", DEVICES, write(Proof), Exempt, UNLOGGED),
        row("/kindred.handoff.v1.Handoff/ResumeHandoffs", DEVICES, write(Proof), Exempt, UNLOGGED),
        row("/kindred.handoff.v1.Handoff/SkipHandoff", DEVICES, write(Proof), Exempt, UNLOGGED),
        row("/kindred.handoff.v1.Handoff/WatchHandoff", DEVICES, watch(Proof), Exempt, UNLOGGED),
        row("/kindred.pairing.v1.Pairing/ApproveStream", DEVICES, PRIVATE, InProgress, UNLOGGED),
        row("/kindred.pairing.v1.Pairing/ApproveTicket", DEVICES, write(Proof), InProgress, UNLOGGED),
        row("/kindred.pairing.v1.Pairing/CancelTicket", DEVICES, write(Proof), InProgress, UNLOGGED),
        row("/kindred.pairing.v1.Pairing/DenyTicket", DEVICES, write(Proof), InProgress, UNLOGGED),
        row("/kindred.pairing.v1.Pairing/OpenTicket", DEVICES, write(OpenTicket), NewPairing, UNLOGGED),
        row("/kindred.pairing.v1.Pairing/ScanTicket", DEVICES, write(ScanTicket), InProgress, UNLOGGED),
        row("/kindred.pairing.v1.Pairing/WatchTicket", DEVICES, watch(Unchecked), Exempt, UNLOGGED),
        row("/kindred.raft.v1.Peer/Exchange", NODES, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.session.v1.Nonces/GetNonce", DEVICES, read(GetNonce), Exempt, UNLOGGED),
        row("/kindred.session.v1.Session/AcquireConnection", DEVICES, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.session.v1.Session/ListSessions", DEVICES, read(Session(Query::ListSessions)), Listing, UNLOGGED),
        row("/kindred.session.v1.Session/Pin", DEVICES, write(Proof), Exempt, LOGGED),
        row("/kindred.session.v1.Session/Reconcile", DEVICES, read(Session(Query::Reconcile)), Listing, UNLOGGED),
        row("/kindred.session.v1.Session/RenewToken", DEVICES, read(Proof), Renew, UNLOGGED),
        row("/kindred.session.v1.Session/RotateDeviceKey", DEVICES, write(Proof), Exempt, UNLOGGED),
        row("/kindred.session.v1.Session/Unlink", DEVICES, write(Access::Unlink), Priority::Unlink, LOGGED),
        row("/kindred.session.v1.Session/UnlinkOthers", DEVICES, write(Proof), Priority::Unlink, LOGGED),
        row("/kindred.session.v1.Session/Validate", DEVICES, read(Session(Query::Validate)), Exempt, UNLOGGED),
        row("/kindred.session.v1.Session/ValidateStream", DEVICES, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.session.v1.Session/WatchAccount", DEVICES, watch(Session(Query::WatchAccount)), Exempt, UNLOGGED),
        row("/kindred.session.v1.Session/WhySignedOut", DEVICES, read(Session(Query::WhySignedOut)), Exempt, UNLOGGED),
        row("/kindred.status.v1.Gateways/ListGateways", OPERATORS, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.status.v1.Gateways/ReportGateway", REPORTERS, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.status.v1.Inspection/FindPairings", OPERATORS, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.status.v1.Inspection/GetHistory", OPERATORS, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.status.v1.Inspection/GetPairings", OPERATORS, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.status.v1.Inspection/PostNotice", OPERATORS, PRIVATE, Exempt, LOGGED),
        row("/kindred.status.v1.Status/Diagnose", DEVICES, read(Unchecked), Exempt, UNLOGGED),
        row("/kindred.status.v1.Status/GetHealth", OPERATORS, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.status.v1.Status/GetSummary", DEVICES, read(Unchecked), Exempt, UNLOGGED),
        row("/kindred.status.v1.Status/GetTicket", OPERATORS, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.testing.v1.Points/Hold", DEVICES, PRIVATE, Exempt, UNLOGGED),
        row("/kindred.testing.v1.Points/Status", DEVICES, PRIVATE, Exempt, UNLOGGED),
    ]
};

const fn row(
    path: &'static str,
    roles: &'static [Role],
    public: Option<PublicRule>,
    priority: Priority,
    is_logged: bool,
) -> Method {
    Method { path, roles, public, priority, is_logged }
}

const fn read(access: Access) -> Option<PublicRule> {
    Some(PublicRule { kind: Kind::Read, access })
}

const fn write(access: Access) -> Option<PublicRule> {
    Some(PublicRule { kind: Kind::Write, access })
}

const fn watch(access: Access) -> Option<PublicRule> {
    Some(PublicRule { kind: Kind::Watch, access })
}
