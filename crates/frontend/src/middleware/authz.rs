//! Role-based authorization: a table of RPC methods and allowed roles, and the check that the router makes
//! before any handler runs.
//!
//! **Invariant:** access is denied by default. A method that is missing from the table returns UNIMPLEMENTED.

use kindred_core::env::Env;
use kindred_wire::caller::{Caller, Role};
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, with_reason};
use tonic::{Code, Status};

use crate::log_limiter::LogLimiter;
use crate::metrics;

const NODES: &[Role] = &[Role::Node];
/// The roles allowed to call device-facing methods: gateways, on behalf of devices, and operators.
const DEVICES: &[Role] = &[Role::Gateway, Role::Operator];
const OPERATORS: &[Role] = &[Role::Operator];
const ALL: &[Role] = &Role::ALL;

#[derive(Clone, Copy, Debug)]
pub struct MethodRule(pub &'static str, pub &'static [Role]);

/// The roles allowed to call each RPC method, public or internal. Must be sorted by name, for binary search.
pub const METHODS: &[MethodRule] = &[
    MethodRule("grpc.health.v1.Health/Check", ALL),
    MethodRule("grpc.health.v1.Health/List", ALL),
    MethodRule("grpc.health.v1.Health/Watch", ALL),
    MethodRule("grpc.reflection.v1.ServerReflection/ServerReflectionInfo", DEVICES),
    MethodRule("grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", DEVICES),
    MethodRule("kindred.account.v1.Account/Delete", DEVICES),
    MethodRule("kindred.account.v1.Account/GetAccount", DEVICES),
    MethodRule("kindred.account.v1.Account/GetCluster", DEVICES),
    MethodRule("kindred.account.v1.Account/Lock", OPERATORS),
    MethodRule("kindred.account.v1.Account/Register", DEVICES),
    MethodRule("kindred.account.v1.Account/ReplacePrimary", DEVICES),
    MethodRule("kindred.account.v1.Account/SetLimit", DEVICES),
    MethodRule("kindred.account.v1.Account/Unlock", OPERATORS),
    MethodRule("kindred.account.v1.AccountRecovery/CancelRecovery", DEVICES),
    MethodRule("kindred.account.v1.AccountRecovery/CompleteRecovery", DEVICES),
    MethodRule("kindred.account.v1.AccountRecovery/StartRecovery", DEVICES),
    MethodRule("kindred.admin.v1.Accounts/ListAccounts", OPERATORS),
    MethodRule("kindred.admin.v1.Admin/ExportAccounts", OPERATORS),
    MethodRule("kindred.admin.v1.Admin/FinalizeUpgrade", OPERATORS),
    MethodRule("kindred.admin.v1.Admin/GetClusterStatus", OPERATORS),
    MethodRule("kindred.admin.v1.Admin/GetTopology", OPERATORS),
    MethodRule("kindred.admin.v1.Admin/ImportAccounts", OPERATORS),
    MethodRule("kindred.admin.v1.Admin/ImportDeletedAccounts", OPERATORS),
    MethodRule("kindred.admin.v1.Admin/ListRegionKeys", OPERATORS),
    MethodRule("kindred.admin.v1.Admin/MoveAccount", OPERATORS),
    MethodRule("kindred.admin.v1.Admin/MoveShard", OPERATORS),
    MethodRule("kindred.admin.v1.Admin/MoveSlots", OPERATORS),
    MethodRule("kindred.admin.v1.Admin/RetireRegionKey", OPERATORS),
    MethodRule("kindred.admin.v1.Admin/RotateRegionKey", OPERATORS),
    MethodRule("kindred.admin.v1.Admin/SetClusterSetting", OPERATORS),
    MethodRule("kindred.admin.v1.Admin/SetNodeState", OPERATORS),
    MethodRule("kindred.admin.v1.Admin/SetRegionPolicy", OPERATORS),
    MethodRule("kindred.admin.v1.Admin/SweepSessions", OPERATORS),
    MethodRule("kindred.admin.v1.Admin/TransferLeader", OPERATORS),
    MethodRule("kindred.admin.v1.Backups/TakeBackup", OPERATORS),
    MethodRule("kindred.admin.v1.Bootstrap/Init", OPERATORS),
    MethodRule("kindred.admin.v1.Linking/ChangeRollout", OPERATORS),
    MethodRule("kindred.admin.v1.Linking/CloseIncident", OPERATORS),
    MethodRule("kindred.admin.v1.Linking/GetLinking", OPERATORS),
    MethodRule("kindred.admin.v1.Linking/OpenIncident", OPERATORS),
    MethodRule("kindred.admin.v1.Linking/StartRollout", OPERATORS),
    MethodRule("kindred.admin.v1.Placement/AbortSlotTransfer", OPERATORS),
    MethodRule("kindred.admin.v1.Placement/SetReplicaPolicy", OPERATORS),
    MethodRule("kindred.edge.v1.Keys/GetKeys", DEVICES),
    MethodRule("kindred.edge.v1.Revocations/Await", DEVICES),
    MethodRule("kindred.edge.v1.Revocations/Remind", DEVICES),
    MethodRule("kindred.edge.v1.Revocations/Watch", DEVICES),
    MethodRule("kindred.handoff.v1.Handoff/AckChunks", DEVICES),
    MethodRule("kindred.handoff.v1.Handoff/BeginHandoff", DEVICES),
    MethodRule("kindred.handoff.v1.Handoff/FailHandoff", DEVICES),
    MethodRule("kindred.handoff.v1.Handoff/Heartbeat", DEVICES),
    MethodRule("kindred.handoff.v1.Handoff/ResumeHandoffs", DEVICES),
    MethodRule("kindred.handoff.v1.Handoff/SkipHandoff", DEVICES),
    MethodRule("kindred.handoff.v1.Handoff/WatchHandoff", DEVICES),
    MethodRule("kindred.pairing.v1.Pairing/ApproveStream", DEVICES),
    MethodRule("kindred.pairing.v1.Pairing/ApproveTicket", DEVICES),
    MethodRule("kindred.pairing.v1.Pairing/CancelTicket", DEVICES),
    MethodRule("kindred.pairing.v1.Pairing/DenyTicket", DEVICES),
    MethodRule("kindred.pairing.v1.Pairing/OpenTicket", DEVICES),
    MethodRule("kindred.pairing.v1.Pairing/ScanTicket", DEVICES),
    MethodRule("kindred.pairing.v1.Pairing/WatchTicket", DEVICES),
    MethodRule("kindred.raft.v1.Peer/Exchange", NODES),
    MethodRule("kindred.session.v1.Nonces/GetNonce", DEVICES),
    MethodRule("kindred.session.v1.Session/AcquireConnection", DEVICES),
    MethodRule("kindred.session.v1.Session/ListSessions", DEVICES),
    MethodRule("kindred.session.v1.Session/Pin", DEVICES),
    MethodRule("kindred.session.v1.Session/Reconcile", DEVICES),
    MethodRule("kindred.session.v1.Session/RenewToken", DEVICES),
    MethodRule("kindred.session.v1.Session/RotateDeviceKey", DEVICES),
    MethodRule("kindred.session.v1.Session/Unlink", DEVICES),
    MethodRule("kindred.session.v1.Session/UnlinkOthers", DEVICES),
    MethodRule("kindred.session.v1.Session/Validate", DEVICES),
    MethodRule("kindred.session.v1.Session/ValidateStream", DEVICES),
    MethodRule("kindred.session.v1.Session/WatchAccount", DEVICES),
    MethodRule("kindred.session.v1.Session/WhySignedOut", DEVICES),
    MethodRule("kindred.status.v1.Status/Diagnose", DEVICES),
    MethodRule("kindred.status.v1.Status/GetHealth", OPERATORS),
    MethodRule("kindred.status.v1.Status/GetSummary", DEVICES),
    MethodRule("kindred.status.v1.Status/GetTicket", OPERATORS),
    MethodRule("kindred.testing.v1.Points/Hold", DEVICES),
    MethodRule("kindred.testing.v1.Points/Status", DEVICES),
];

/// Looks up the rule for `package.Service/Method`.
pub fn rule_for(method: &str) -> Option<&'static MethodRule> {
    METHODS.binary_search_by(|rule| rule.0.cmp(method)).ok().and_then(|at| METHODS.get(at))
}

pub(super) struct Authorizer(LogLimiter);

impl Authorizer {
    pub(super) fn new(env: &Env) -> Self {
        Self(LogLimiter::new(env.clone()))
    }

    /// Refuses a call unless its method has a `rule` that allows the caller's role.
    pub(super) fn authorize(&self, rule: Option<&MethodRule>, caller: Option<&Caller>) -> Result<(), Box<Status>> {
        let forbidden = |role: &str| refuse(Failure::new(Reason::CallerNotAllowed).with("role", role).into());
        let caller = caller.ok_or_else(|| forbidden("none"))?;
        let rule = rule.ok_or_else(unknown_method)?;
        if rule.1.contains(&caller.role) {
            return Ok(());
        }
        if self.0.allow() {
            tracing::warn!(
                method = rule.0,
                role = caller.role.name(),
                name = &*caller.name,
                "denied a call that the caller's role does not allow"
            );
        }
        Err(forbidden(caller.role.name()))
    }
}

/// Tools that probe for methods expect UNIMPLEMENTED.
pub(super) fn unknown_method() -> Box<Status> {
    refuse(with_reason(&Status::unimplemented("no such method"), Code::Unimplemented, Reason::InvalidRequest))
}

fn refuse(status: Status) -> Box<Status> {
    let reason = Reason::of(&status).map_or("none", Reason::name);
    ::metrics::counter!(metrics::REFUSALS, "reason" => reason).increment(1);
    Box::new(status)
}
