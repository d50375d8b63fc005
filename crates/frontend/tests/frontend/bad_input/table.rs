//! The expected result of each kind of bad request, per RPC. A new RPC needs a row here and a request builder.

use kindred_wire::reason::Reason;

/// A kind of bad request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Case {
    Empty,
    /// A field over its limit, in a message of acceptable size.
    Oversized,
    /// A message over the size limit.
    TooLarge,
    Malformed,
    /// An id, key or digest of the wrong length.
    WrongLength,
    WrongKey,
    /// A request from an ended session, or for an expired ticket.
    Expired,
    /// The caller's deadline passes before the shards answer.
    Deadline,
    /// A valid request, sent a second time.
    Replayed,
    /// A proof signed for another method.
    WrongMethod,
    /// A request from or about another account.
    ForeignAccount,
    /// A request sent by each role that may not call the method.
    WrongRole,
    /// A request that names the wrong region.
    WrongRegion,
    /// A request that names a region that does not exist.
    UnknownRegion,
    /// An undefined enum value.
    UnknownEnum,
}

/// Every case. Each row must cover them all.
pub const CASES: [Case; 15] = [
    Case::Empty,
    Case::Oversized,
    Case::TooLarge,
    Case::Malformed,
    Case::WrongLength,
    Case::WrongKey,
    Case::Expired,
    Case::Deadline,
    Case::Replayed,
    Case::WrongMethod,
    Case::ForeignAccount,
    Case::WrongRole,
    Case::WrongRegion,
    Case::UnknownRegion,
    Case::UnknownEnum,
];

/// The expected result. Except with `Applied`, no record may change, although stored replies may be added.
#[derive(Debug, PartialEq, Eq)]
pub enum Expect {
    /// A status with this reason.
    Reason(Reason),
    /// INVALID_REQUEST that names this field.
    Field(&'static str),
    /// A reply that embeds this reason, with this field in its metadata.
    Embedded(Reason, &'static str),
    /// A replayed request gets the same reply as the original.
    Same,
    /// A normal reply without a state change. The string says why.
    Accepted(&'static str),
    /// The request takes effect. The string says why.
    Applied(&'static str),
    /// The case does not apply. The string says why.
    NotApplicable(&'static str),
}

type Expectations = &'static [(Case, Expect)];

pub struct Row {
    /// The RPC's name, as `package.Service/Method`.
    pub method: &'static str,
    shared: &'static [Expectations],
    own: Expectations,
}

impl Row {
    /// Returns the expectation for `case`: the first match in `own`, `shared` and [`COMMON`]. Panics if there is none.
    pub fn expected(&self, case: Case) -> &'static Expect {
        let mut all = self.own.iter().chain(self.shared.iter().copied().flatten()).chain(COMMON);
        let found = all.find(|(listed, _)| *listed == case);
        &found.unwrap_or_else(|| panic!("{} has no expectation for {case:?}", self.method)).1
    }
}

use Case as C;
use Expect::{Accepted, Applied, Embedded, Field, NotApplicable, Same};

const fn refused(reason: Reason) -> Expect {
    Expect::Reason(reason)
}

const INVALID: Expect = refused(Reason::InvalidRequest);
const UNPROVEN: Expect = refused(Reason::ProofInvalid);
const UNKNOWN: Expect = refused(Reason::OutcomeUnknown);
const FORBIDDEN: Expect = refused(Reason::CallerNotAllowed);
const NO_TICKET: Expect = refused(Reason::TicketNotFound);
const SIGNED_OUT: Expect = refused(Reason::SignedOut);

const NO_PROOF: Expect = NotApplicable("has no proof: gateways authenticate by certificate");
const BY_OPERATOR: Expect = NotApplicable("has no proof: operators authenticate by certificate");
const BY_TOKEN: Expect = NotApplicable("has a token instead of a proof; covered by the token tests");
const KEY_NAMES: Expect = NotApplicable("key names have no fixed length");
const NODE_NAMES: Expect = NotApplicable("node names have no fixed length");
const NO_ACCOUNT: Expect = NotApplicable("it names no account");
const NO_REGION: Expect = NotApplicable("it names no region");
const NO_ENUM: Expect = NotApplicable("it has no enum");
const NOTHING_EXPIRES: Expect = NotApplicable("nothing in it expires");
const ACCOUNT_IDS: Expect = NotApplicable("account ids have no fixed length");
const NO_FIELDS: Expect = NotApplicable("it has no fields");
const STREAM_START: Expect = NotApplicable("the deadline covers only the start of the stream, which is immediate");
const HINT_READ: Expect = Accepted("home_region is only a hint");
const HINT_WRITE: Expect = Applied("home_region is only a hint; the command reaches the real home region");

/// The expectations that apply to every RPC, unless its row overrides them.
const COMMON: Expectations = &[
    (C::TooLarge, INVALID),
    (C::Malformed, INVALID),
    (C::Deadline, UNKNOWN),
    (C::Replayed, Same),
    (C::WrongRole, FORBIDDEN),
    (C::UnknownEnum, NO_ENUM),
];

// How the caller authenticates.
const SIGNED: Expectations =
    &[(C::WrongKey, UNPROVEN), (C::Expired, SIGNED_OUT), (C::WrongMethod, UNPROVEN), (C::ForeignAccount, UNPROVEN)];
const GATEWAY: Expectations = &[(C::WrongKey, NO_PROOF), (C::Expired, NOTHING_EXPIRES), (C::WrongMethod, NO_PROOF)];
const OPERATOR: Expectations =
    &[(C::WrongKey, BY_OPERATOR), (C::Expired, NOTHING_EXPIRES), (C::WrongMethod, BY_OPERATOR)];

// How the request is routed.
const WATCHES: Expectations = &[
    (C::Empty, Field("action")),
    (C::Oversized, Embedded(Reason::InvalidRequest, "account")),
    (C::WrongLength, Embedded(Reason::InvalidRequest, "ticket")),
    (C::ForeignAccount, Accepted("a gateway may watch any account")),
    (C::Deadline, STREAM_START),
];
const ACCOUNT_READ: Expectations = &[(C::WrongRegion, HINT_READ), (C::UnknownRegion, HINT_READ)];
const ACCOUNT_WRITE: Expectations = &[(C::WrongRegion, HINT_WRITE), (C::UnknownRegion, HINT_WRITE)];
const TICKET: Expectations = &[(C::WrongRegion, NO_TICKET), (C::UnknownRegion, NO_TICKET)];
const CLUSTER_WIDE: Expectations =
    &[(C::ForeignAccount, NO_ACCOUNT), (C::WrongRegion, NO_REGION), (C::UnknownRegion, NO_REGION)];
const ANY_REGION: Expectations =
    &[(C::ForeignAccount, NO_ACCOUNT), (C::WrongRegion, NotApplicable("any existing region is valid"))];

// Which fields the request has.
const HAS_REQUEST_ID: Expectations = &[(C::Empty, Field("request_id")), (C::WrongLength, Field("request_id"))];
const NAMES_ACCOUNT: Expectations = &[
    (C::Empty, Field("account")),
    (C::Oversized, Field("account")),
    (C::ForeignAccount, refused(Reason::AccountNotFound)),
];
const NAMES_ENDPOINT: Expectations = &[
    (C::Empty, Field("name")),
    (C::Oversized, Field("name")),
    (C::WrongLength, NotApplicable("endpoint names have no fixed length")),
];
const WINDOW: Expectations = &[
    (C::Empty, Accepted("the window has a default")),
    (C::Oversized, Field("window_seconds")),
    (C::WrongLength, NotApplicable("it has no bytes fields")),
    (C::Deadline, NotApplicable("it queries no shard")),
];
const FIELDLESS: Expectations =
    &[(C::Empty, Accepted("its message has no fields")), (C::Oversized, NO_FIELDS), (C::WrongLength, NO_FIELDS)];

pub const TABLE: &[Row] = &[
    Row {
        method: "kindred.account.v1.Account/Delete",
        shared: &[SIGNED, ACCOUNT_WRITE],
        own: &[
            (C::Empty, FORBIDDEN),
            (C::Oversized, Field("proof.account")),
            (C::WrongLength, Field("proof.request_id")),
        ],
    },
    Row {
        method: "kindred.account.v1.Account/GetAccount",
        shared: &[GATEWAY, ACCOUNT_READ, NAMES_ACCOUNT],
        own: &[(C::WrongLength, ACCOUNT_IDS)],
    },
    Row {
        method: "kindred.account.v1.Account/GetCluster",
        shared: &[GATEWAY, CLUSTER_WIDE, FIELDLESS],
        own: &[(C::Deadline, NotApplicable("it queries no shard"))],
    },
    Row {
        method: "kindred.account.v1.Account/Lock",
        shared: &[OPERATOR, ACCOUNT_WRITE, NAMES_ACCOUNT],
        own: &[(C::WrongLength, Field("request_id"))],
    },
    Row {
        method: "kindred.account.v1.Account/Register",
        shared: &[SIGNED],
        own: &[
            (C::Empty, Field("proof")),
            (C::Oversized, Field("device.platform")),
            (C::WrongLength, Field("device_key")),
            (C::Expired, NOTHING_EXPIRES),
            (C::ForeignAccount, refused(Reason::AccountExists)),
            (C::WrongRegion, Applied("a new account may be in any region")),
            (C::UnknownRegion, Field("home_region")),
        ],
    },
    Row {
        method: "kindred.account.v1.Account/ReplacePrimary",
        shared: &[SIGNED, ACCOUNT_WRITE],
        own: &[(C::Empty, FORBIDDEN), (C::Oversized, Field("device.platform")), (C::WrongLength, Field("device_key"))],
    },
    Row {
        method: "kindred.account.v1.Account/SetLimit",
        shared: &[SIGNED, ACCOUNT_WRITE],
        own: &[(C::Empty, FORBIDDEN), (C::Oversized, Field("limit")), (C::WrongLength, Field("proof.request_id"))],
    },
    Row {
        method: "kindred.account.v1.Account/Unlock",
        shared: &[OPERATOR, ACCOUNT_WRITE, NAMES_ACCOUNT],
        own: &[(C::WrongLength, Field("request_id"))],
    },
    Row {
        method: "kindred.account.v1.AccountRecovery/CancelRecovery",
        shared: &[SIGNED, ACCOUNT_READ],
        own: &[(C::Empty, Field("proof")), (C::Oversized, Field("recovery")), (C::WrongLength, Field("recovery"))],
    },
    Row {
        method: "kindred.account.v1.AccountRecovery/CompleteRecovery",
        shared: &[SIGNED, ACCOUNT_READ],
        own: &[
            (C::Empty, Field("proof")),
            (C::Oversized, Field("proof.account")),
            (C::WrongLength, Field("device_key")),
            (C::Expired, NotApplicable("an expired recovery is a status; covered by the domain tests")),
        ],
    },
    Row {
        method: "kindred.account.v1.AccountRecovery/StartRecovery",
        shared: &[SIGNED, ACCOUNT_WRITE],
        own: &[
            (C::Empty, Field("proof")),
            (C::Oversized, Field("device.platform")),
            (C::WrongLength, Field("device_key")),
            (C::Expired, NOTHING_EXPIRES),
        ],
    },
    Row {
        method: "kindred.account.v1.Lifecycle/ApproveRecovery",
        shared: &[SIGNED, ACCOUNT_READ],
        own: &[(C::Empty, FORBIDDEN), (C::Oversized, Field("recovery")), (C::WrongLength, Field("recovery"))],
    },
    Row {
        method: "kindred.account.v1.Lifecycle/RejectRecovery",
        shared: &[OPERATOR, NAMES_ACCOUNT, CLUSTER_WIDE],
        own: &[(C::WrongLength, Field("request_id"))],
    },
    Row {
        method: "kindred.account.v1.Lifecycle/RevokeAccess",
        shared: &[OPERATOR, NAMES_ACCOUNT, CLUSTER_WIDE],
        own: &[(C::WrongLength, Field("request_id")), (C::ForeignAccount, Applied("the id needs no account"))],
    },
    Row {
        method: "kindred.account.v1.Lifecycle/SignOutPrimary",
        shared: &[SIGNED, ACCOUNT_WRITE],
        own: &[
            (C::Empty, FORBIDDEN),
            (C::Oversized, Field("proof.account")),
            (C::WrongLength, Field("proof.request_id")),
        ],
    },
    Row {
        method: "kindred.account.v1.Logins/Join",
        shared: &[SIGNED, ACCOUNT_WRITE],
        own: &[
            (C::Empty, Field("proof")),
            (C::Oversized, Field("session_lifetime_ms")),
            (C::WrongLength, Field("device_key")),
        ],
    },
    Row {
        method: "kindred.account.v1.Logins/SetName",
        shared: &[OPERATOR, ACCOUNT_WRITE, NAMES_ACCOUNT],
        own: &[(C::Oversized, Field("account_name")), (C::WrongLength, Field("request_id"))],
    },
    Row {
        method: "kindred.admin.v1.Accounts/ListAccounts",
        shared: &[OPERATOR, ANY_REGION],
        own: &[
            (C::Empty, Accepted("it selects the first page of all accounts")),
            (C::Oversized, Field("page_size")),
            (C::WrongLength, Field("prefix")),
            (C::UnknownRegion, Field("region")),
        ],
    },
    Row {
        method: "kindred.admin.v1.Admin/ExportAccounts",
        shared: &[GATEWAY],
        own: &[
            (C::Empty, Accepted("without a cursor, the export starts from the beginning")),
            (C::Oversized, Field("after.account")),
            (C::WrongLength, ACCOUNT_IDS),
            (C::Deadline, STREAM_START),
            (C::ForeignAccount, Accepted("the cursor's account need not exist")),
            (C::WrongRegion, Field("after")),
            (C::UnknownRegion, Field("after")),
        ],
    },
    Row { method: "kindred.admin.v1.Admin/FinalizeUpgrade", shared: &[OPERATOR, CLUSTER_WIDE, FIELDLESS], own: &[] },
    Row { method: "kindred.admin.v1.Admin/GetClusterStatus", shared: &[OPERATOR, CLUSTER_WIDE, FIELDLESS], own: &[] },
    Row { method: "kindred.admin.v1.Admin/GetTopology", shared: &[OPERATOR, CLUSTER_WIDE, FIELDLESS], own: &[] },
    Row {
        method: "kindred.admin.v1.Admin/ImportAccounts",
        shared: &[GATEWAY],
        own: &[
            (C::Empty, Accepted("no items, no results")),
            (C::Oversized, Field("items")),
            (C::WrongLength, Embedded(Reason::InvalidRequest, "request_id")),
            (C::Replayed, Accepted("the second reply has `again` set")),
            (C::ForeignAccount, Embedded(Reason::AccountExists, "")),
            (C::WrongRegion, Applied("the operator chooses the home region")),
            (C::UnknownRegion, Embedded(Reason::InvalidRequest, "home_region")),
            (C::UnknownEnum, Embedded(Reason::InvalidRequest, "session.role")),
        ],
    },
    Row {
        method: "kindred.admin.v1.Admin/ImportDeletedAccounts",
        shared: &[GATEWAY],
        own: &[
            (C::Empty, Accepted("no items, no results")),
            (C::Oversized, Field("items")),
            (C::WrongLength, Embedded(Reason::InvalidRequest, "request_id")),
            (C::Replayed, Accepted("the second reply has `again` set")),
            (C::ForeignAccount, Embedded(Reason::AccountExists, "")),
            (C::WrongRegion, Applied("the operator chooses the home region")),
            (C::UnknownRegion, Embedded(Reason::InvalidRequest, "home_region")),
            (C::UnknownEnum, Embedded(Reason::InvalidRequest, "tombstone.reason")),
        ],
    },
    Row { method: "kindred.admin.v1.Admin/ListRegionKeys", shared: &[OPERATOR, CLUSTER_WIDE, FIELDLESS], own: &[] },
    Row {
        method: "kindred.admin.v1.Admin/MoveAccount",
        shared: &[OPERATOR, NAMES_ACCOUNT],
        own: &[
            (C::WrongLength, Field("request_id")),
            (C::WrongRegion, Applied("any region is a valid destination")),
            (C::UnknownRegion, Field("region")),
        ],
    },
    Row {
        method: "kindred.admin.v1.Admin/MoveShard",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[(C::Empty, Field("shard")), (C::Oversized, Field("voters")), (C::WrongLength, NODE_NAMES)],
    },
    Row {
        method: "kindred.admin.v1.Admin/MoveSlots",
        shared: &[OPERATOR],
        own: &[
            (C::Empty, Field("map_epoch")),
            (C::Oversized, Field("shard")),
            (C::WrongLength, NotApplicable("it has only numeric fields")),
            (C::Expired, Field("map_epoch")),
            (C::Replayed, Accepted("the migration is already in progress")),
            (C::ForeignAccount, NO_ACCOUNT),
            (C::WrongRegion, Field("shard")),
            (C::UnknownRegion, Field("shard")),
        ],
    },
    Row {
        method: "kindred.admin.v1.Admin/RetireRegionKey",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[
            (C::Empty, Field("name")),
            (C::Oversized, Field("name")),
            (C::WrongLength, KEY_NAMES),
            (C::Replayed, Accepted("the key is already retired; the keys are listed again")),
        ],
    },
    Row {
        method: "kindred.admin.v1.Admin/RotateRegionKey",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[
            (C::Empty, Field("name")),
            (C::Oversized, Field("name")),
            (C::WrongLength, KEY_NAMES),
            (C::Replayed, Accepted("the key is no longer active; the keys are listed again")),
        ],
    },
    Row {
        method: "kindred.admin.v1.Admin/SetClusterSetting",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[
            (C::Empty, Field("key")),
            (C::Oversized, Field("value")),
            (C::WrongLength, NotApplicable("settings have no fixed length")),
        ],
    },
    Row {
        method: "kindred.admin.v1.Admin/SetNodeState",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[
            (C::Empty, Field("state")),
            (C::Oversized, Field("node")),
            (C::WrongLength, NODE_NAMES),
            (C::UnknownEnum, Field("state")),
        ],
    },
    Row {
        method: "kindred.admin.v1.Admin/SetRegionPolicy",
        shared: &[OPERATOR],
        own: &[
            (C::Empty, Field("region")),
            (C::Oversized, Field("voters")),
            (C::WrongLength, NODE_NAMES),
            (C::ForeignAccount, NO_ACCOUNT),
            (C::WrongRegion, NotApplicable("any existing region is valid")),
            (C::UnknownRegion, Field("region")),
            (C::UnknownEnum, Field("survives")),
        ],
    },
    Row {
        method: "kindred.admin.v1.Admin/SweepSessions",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[
            (C::Empty, Accepted("no sessions, nothing done")),
            (C::Oversized, Field("sessions")),
            (C::WrongLength, Field("sessions.session")),
            (C::Replayed, Accepted("nothing is due a second time")),
            (C::ForeignAccount, Accepted("an unknown session is skipped")),
        ],
    },
    Row {
        method: "kindred.admin.v1.Admin/TransferLeader",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[(C::Empty, Field("shard")), (C::Oversized, Field("node")), (C::WrongLength, NODE_NAMES)],
    },
    Row {
        method: "kindred.admin.v1.Regions/AddRegion",
        shared: &[OPERATOR, ANY_REGION],
        own: &[
            (C::Empty, Field("region")),
            (C::Oversized, Field("region")),
            (C::WrongLength, NotApplicable("region names have no fixed length")),
            (C::UnknownRegion, Field("region")),
        ],
    },
    Row {
        method: "kindred.admin.v1.Placement/AbortSlotTransfer",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[
            (C::Empty, Field("map_epoch")),
            (C::Oversized, Field("map_epoch")),
            (C::WrongLength, NotApplicable("its only field is a number")),
            (C::Expired, Field("map_epoch")),
        ],
    },
    Row {
        method: "kindred.admin.v1.Placement/SetReplicaPolicy",
        shared: &[OPERATOR, ANY_REGION],
        own: &[
            (C::Empty, Field("region")),
            (C::Oversized, Field("learners")),
            (C::WrongLength, NotApplicable("region names have no fixed length")),
            (C::UnknownRegion, Field("region")),
        ],
    },
    Row { method: "kindred.admin.v1.Trust/GetTrust", shared: &[OPERATOR, CLUSTER_WIDE, FIELDLESS], own: &[] },
    Row {
        method: "kindred.admin.v1.Trust/AdmitMachine",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[(C::Empty, Field("name")), (C::Oversized, Field("address")), (C::WrongLength, Field("certificate"))],
    },
    Row {
        method: "kindred.admin.v1.Trust/RemoveMachine",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[(C::Empty, Field("name")), (C::Oversized, Field("name")), (C::WrongLength, Field("certificate"))],
    },
    Row {
        method: "kindred.admin.v1.Trust/RefuseCertificate",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[(C::Empty, Field("id")), (C::Oversized, Field("note")), (C::WrongLength, Field("id"))],
    },
    Row {
        method: "kindred.admin.v1.Trust/AllowCertificate",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[(C::Empty, Field("id")), (C::Oversized, Field("id")), (C::WrongLength, Field("id"))],
    },
    Row {
        method: "kindred.admin.v1.Backups/ConfirmBackup",
        shared: &[OPERATOR, CLUSTER_WIDE, FIELDLESS],
        own: &[(C::Deadline, NotApplicable("it waits for no shard"))],
    },
    Row {
        method: "kindred.admin.v1.Backups/HoldBackup",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[(C::Empty, Field("node")), (C::Oversized, Field("node")), (C::WrongLength, NODE_NAMES)],
    },
    Row { method: "kindred.admin.v1.Backups/OpenBackup", shared: &[OPERATOR, CLUSTER_WIDE, FIELDLESS], own: &[] },
    Row {
        method: "kindred.admin.v1.Backups/ReadBackup",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[(C::Empty, Field("node")), (C::Oversized, Field("node")), (C::WrongLength, NODE_NAMES)],
    },
    Row {
        method: "kindred.admin.v1.Backups/SetArchive",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[
            (C::Empty, Field("location")),
            (C::Oversized, Field("location")),
            (C::WrongLength, NotApplicable("no field has a fixed length")),
        ],
    },
    Row {
        method: "kindred.admin.v1.Backups/TakeBackup",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[
            (C::Empty, Accepted("its only field is optional")),
            (C::Oversized, NotApplicable("its only field is a flag")),
            (C::WrongLength, NotApplicable("its only field is a flag")),
        ],
    },
    Row {
        method: "kindred.admin.v1.Linking/ChangeRollout",
        shared: &[OPERATOR, CLUSTER_WIDE, HAS_REQUEST_ID],
        own: &[(C::Oversized, Field("note")), (C::UnknownEnum, Field("action"))],
    },
    Row {
        method: "kindred.admin.v1.Linking/UpdateIncident",
        shared: &[OPERATOR, CLUSTER_WIDE, HAS_REQUEST_ID],
        own: &[(C::Oversized, Field("message"))],
    },
    Row {
        method: "kindred.admin.v1.Linking/CloseIncident",
        shared: &[OPERATOR, CLUSTER_WIDE, HAS_REQUEST_ID],
        own: &[(C::Oversized, Field("note"))],
    },
    Row {
        method: "kindred.admin.v1.Bootstrap/Init",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[
            (C::Empty, Accepted("a node that belongs to a cluster ignores it")),
            (C::Oversized, NotApplicable("its only field is a flag")),
            (C::WrongLength, NotApplicable("its only field is a flag")),
            (C::Deadline, NotApplicable("it waits for no shard")),
        ],
    },
    Row { method: "kindred.admin.v1.Linking/GetLinking", shared: &[OPERATOR, CLUSTER_WIDE, FIELDLESS], own: &[] },
    Row {
        method: "kindred.admin.v1.Linking/OpenIncident",
        shared: &[OPERATOR, ANY_REGION, HAS_REQUEST_ID],
        own: &[(C::Oversized, Field("message")), (C::UnknownRegion, Field("region"))],
    },
    Row {
        method: "kindred.admin.v1.Linking/StartRollout",
        shared: &[OPERATOR, ANY_REGION, HAS_REQUEST_ID],
        own: &[
            (C::Oversized, Field("stages")),
            (C::UnknownRegion, Field("stages[0].regions")),
            (C::UnknownEnum, Field("policy.step_up")),
        ],
    },
    Row {
        method: "kindred.edge.v1.Keys/GetKeys",
        shared: &[GATEWAY, CLUSTER_WIDE],
        own: &[
            (C::Empty, Accepted("without a version, all keys are returned")),
            (C::Oversized, NotApplicable("a version has no bound")),
            (C::WrongLength, NotApplicable("it has no bytes fields")),
        ],
    },
    Row {
        method: "kindred.edge.v1.Revocations/Await",
        shared: &[GATEWAY, CLUSTER_WIDE],
        own: &[
            (C::Empty, Field("position")),
            (C::Oversized, Accepted("the wait is capped at 10 s")),
            (C::WrongLength, NotApplicable("it has no bytes fields")),
            (C::Deadline, NotApplicable("it queries no shard")),
        ],
    },
    Row {
        method: "kindred.edge.v1.Revocations/Remind",
        shared: &[GATEWAY, CLUSTER_WIDE],
        own: &[
            (C::Empty, Field("shard")),
            (C::Oversized, Field("revocations")),
            (C::WrongLength, Field("revocations.session")),
            (C::UnknownEnum, Accepted("an unknown reason falls back to a default")),
        ],
    },
    Row {
        method: "kindred.edge.v1.Revocations/Watch",
        shared: &[GATEWAY, CLUSTER_WIDE],
        own: &[
            (C::Empty, Field("follow")),
            (C::Oversized, Field("after")),
            (C::WrongLength, Field("gateway")),
            (C::Expired, Accepted("an expired position starts with a snapshot")),
            (C::Deadline, STREAM_START),
        ],
    },
    Row { method: "kindred.edge.v1.Watches/Multiplex", shared: &[GATEWAY, ACCOUNT_READ], own: WATCHES },
    Row { method: "kindred.edge.v1.Watches/Relay", shared: &[GATEWAY, ACCOUNT_READ], own: WATCHES },
    Row {
        method: "kindred.events.v1.Events/ListRefusedEvents",
        shared: &[OPERATOR, CLUSTER_WIDE, NAMES_ENDPOINT],
        own: &[],
    },
    Row { method: "kindred.events.v1.Events/ListWebhooks", shared: &[OPERATOR, CLUSTER_WIDE, FIELDLESS], own: &[] },
    Row {
        method: "kindred.events.v1.Events/ReplayWebhook",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[
            (C::Empty, Field("name")),
            (C::Oversized, Field("since_wall_ms")),
            (C::WrongLength, NotApplicable("endpoint names have no fixed length")),
            (C::Replayed, NotApplicable("each call begins the replay again; covered by the webhook tests")),
        ],
    },
    Row {
        method: "kindred.events.v1.Events/ResolveRefusedEvents",
        shared: &[OPERATOR, CLUSTER_WIDE, NAMES_ENDPOINT],
        own: &[(C::Replayed, NotApplicable("each call selects the events again; covered by the webhook tests"))],
    },
    Row {
        method: "kindred.events.v1.Events/WatchEvents",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[
            (C::Empty, Accepted("the stream begins at the present")),
            (C::Oversized, Field("since_wall_ms")),
            (C::WrongLength, Field("cursor")),
            (C::Expired, NotApplicable("an old cursor gets a gap; covered by the event tests")),
            (C::Deadline, STREAM_START),
            (C::Replayed, Accepted("the shards answer in any order")),
        ],
    },
    Row {
        method: "kindred.handoff.v1.Handoff/AckChunks",
        shared: &[SIGNED, ACCOUNT_WRITE],
        own: &[
            (C::Empty, Field("proof")),
            (C::Oversized, Field("chunks_acked")),
            (C::WrongLength, Field("proof.session")),
        ],
    },
    Row {
        method: "kindred.handoff.v1.Handoff/BeginHandoff",
        shared: &[SIGNED, ACCOUNT_WRITE],
        own: &[
            (C::Empty, Field("proof")),
            (C::Oversized, Field("manifest.references")),
            (C::WrongLength, Field("companion")),
        ],
    },
    Row {
        method: "kindred.handoff.v1.Handoff/FailHandoff",
        shared: &[SIGNED, ACCOUNT_WRITE],
        own: &[(C::Empty, Field("proof")), (C::Oversized, Field("failure")), (C::WrongLength, Field("companion"))],
    },
    Row {
        method: "kindred.handoff.v1.Handoff/Heartbeat",
        shared: &[SIGNED, ACCOUNT_WRITE],
        own: &[(C::Empty, Field("proof")), (C::Oversized, Field("chunks_sent")), (C::WrongLength, Field("companion"))],
    },
    Row {
        method: "kindred.handoff.v1.Handoff/ResumeHandoffs",
        shared: &[SIGNED, ACCOUNT_WRITE],
        own: &[
            (C::Empty, Field("proof")),
            (C::Oversized, Field("proof.account")),
            (C::WrongLength, Field("proof.session")),
        ],
    },
    Row {
        method: "kindred.handoff.v1.Handoff/SkipHandoff",
        shared: &[SIGNED, ACCOUNT_WRITE],
        own: &[
            (C::Empty, Field("proof")),
            (C::Oversized, Field("proof.account")),
            (C::WrongLength, Field("proof.session")),
        ],
    },
    Row {
        method: "kindred.handoff.v1.Handoff/WatchHandoff",
        shared: &[SIGNED, ACCOUNT_READ],
        own: &[
            (C::Empty, Field("proof")),
            (C::Oversized, Field("proof.account")),
            (C::WrongLength, Field("proof.session")),
        ],
    },
    Row {
        method: "kindred.pairing.v1.Pairing/ApproveStream",
        shared: &[],
        own: &[
            (C::Empty, Field("approvals")),
            (C::Oversized, Field("approvals")),
            (C::WrongLength, Embedded(Reason::InvalidRequest, "approval.device_key_hash")),
            (C::WrongKey, Embedded(Reason::ProofInvalid, "")),
            (C::Expired, Embedded(Reason::TicketExpired, "")),
            (C::Deadline, STREAM_START),
            (C::WrongMethod, Embedded(Reason::ProofInvalid, "")),
            (C::ForeignAccount, Embedded(Reason::ProofInvalid, "")),
            (C::WrongRegion, Embedded(Reason::TicketNotFound, "")),
            (C::UnknownRegion, Embedded(Reason::TicketNotFound, "")),
        ],
    },
    Row {
        method: "kindred.pairing.v1.Pairing/ApproveTicket",
        shared: &[SIGNED, TICKET],
        own: &[
            (C::Empty, Field("proof")),
            (C::Oversized, Field("envelope")),
            (C::WrongLength, Field("approval.device_key_hash")),
            (C::Expired, refused(Reason::TicketExpired)),
        ],
    },
    Row {
        method: "kindred.pairing.v1.Pairing/CancelTicket",
        shared: &[SIGNED, TICKET],
        own: &[
            (C::Empty, Field("proof")),
            (C::Oversized, Field("proof.account")),
            (C::WrongLength, Field("ticket")),
            (C::Expired, Embedded(Reason::TicketExpired, "")),
        ],
    },
    Row {
        method: "kindred.pairing.v1.Pairing/DenyTicket",
        shared: &[SIGNED, TICKET],
        own: &[
            (C::Empty, Field("proof")),
            (C::Oversized, Field("proof.account")),
            (C::WrongLength, Field("ticket")),
            (C::Expired, refused(Reason::TicketExpired)),
        ],
    },
    Row {
        method: "kindred.pairing.v1.Pairing/OpenTicket",
        shared: &[SIGNED],
        own: &[
            (C::Empty, Field("proof")),
            (C::Oversized, Field("requester.location")),
            (C::WrongLength, Field("device_key")),
            (C::Expired, NOTHING_EXPIRES),
            (C::WrongRegion, NotApplicable("a ticket is opened in the region of the node that is called")),
            (C::UnknownRegion, NotApplicable("a ticket is opened in the region of the node that is called")),
            (C::UnknownEnum, Field("method")),
        ],
    },
    Row {
        method: "kindred.pairing.v1.Pairing/ScanTicket",
        shared: &[SIGNED, TICKET],
        own: &[
            (C::Empty, Field("proof")),
            (C::Oversized, Field("code")),
            (C::WrongLength, Field("reference")),
            (C::Expired, refused(Reason::TicketExpired)),
        ],
    },
    Row {
        method: "kindred.pairing.v1.Pairing/WatchTicket",
        shared: &[SIGNED, TICKET],
        own: &[
            (C::Empty, Field("ticket")),
            (C::Oversized, UNPROVEN),
            (C::WrongLength, Field("ticket")),
            (C::Expired, Embedded(Reason::TicketExpired, "")),
        ],
    },
    Row {
        method: "kindred.session.v1.Nonces/GetNonce",
        shared: &[GATEWAY],
        own: &[
            (C::Empty, Field("subject")),
            (C::Oversized, Field("account")),
            (C::WrongLength, Field("ticket")),
            (C::Deadline, NotApplicable("it waits for no shard")),
            (C::ForeignAccount, Accepted("the reply does not reveal whether the account exists")),
            (C::WrongRegion, HINT_READ),
            (C::UnknownRegion, HINT_READ),
        ],
    },
    Row {
        method: "kindred.session.v1.Session/AcquireConnection",
        shared: &[CLUSTER_WIDE],
        own: &[
            (C::Empty, Field("request_id")),
            (C::Oversized, Field("gateway")),
            (C::WrongLength, Field("request_id")),
            (C::WrongKey, UNPROVEN),
            (C::Expired, BY_TOKEN),
            (C::Replayed, BY_TOKEN),
            (C::WrongMethod, BY_TOKEN),
            (C::ForeignAccount, BY_TOKEN),
        ],
    },
    Row {
        method: "kindred.session.v1.Session/ListSessions",
        shared: &[GATEWAY, ACCOUNT_READ, NAMES_ACCOUNT],
        own: &[(C::WrongLength, ACCOUNT_IDS)],
    },
    Row {
        method: "kindred.session.v1.Session/Pin",
        shared: &[SIGNED, ACCOUNT_WRITE],
        own: &[(C::Empty, FORBIDDEN), (C::Oversized, Field("proof.account")), (C::WrongLength, Field("session"))],
    },
    Row {
        method: "kindred.session.v1.Session/Reconcile",
        shared: &[SIGNED, ACCOUNT_READ],
        own: &[(C::Empty, Field("account")), (C::Oversized, Field("sessions")), (C::WrongLength, Field("set_digest"))],
    },
    Row {
        method: "kindred.session.v1.Session/RenewToken",
        shared: &[SIGNED, ACCOUNT_READ],
        own: &[
            (C::Empty, Field("proof")),
            (C::Oversized, Field("proof.account")),
            (C::WrongLength, Field("proof.session")),
            (C::Replayed, Accepted("returns another token while the nonce is fresh")),
            (C::UnknownEnum, Field("audience")),
        ],
    },
    Row {
        method: "kindred.session.v1.Session/RotateDeviceKey",
        shared: &[SIGNED, ACCOUNT_WRITE],
        own: &[
            (C::Empty, Field("proof")),
            (C::Oversized, Field("proof.account")),
            (C::WrongLength, Field("device_key")),
        ],
    },
    Row {
        method: "kindred.session.v1.Session/Unlink",
        shared: &[SIGNED, ACCOUNT_WRITE],
        own: &[
            (C::Empty, FORBIDDEN),
            (C::Oversized, Field("proof.account")),
            (C::WrongLength, Field("session")),
            (C::ForeignAccount, refused(Reason::SessionUnknown)),
        ],
    },
    Row {
        method: "kindred.session.v1.Session/UnlinkOthers",
        shared: &[SIGNED, ACCOUNT_WRITE],
        own: &[(C::Empty, FORBIDDEN), (C::Oversized, Field("proof.account")), (C::WrongLength, Field("proof.session"))],
    },
    Row {
        method: "kindred.session.v1.Session/Validate",
        shared: &[GATEWAY, ACCOUNT_READ, NAMES_ACCOUNT],
        own: &[
            (C::WrongLength, Field("session")),
            (C::Expired, Embedded(Reason::SignedOut, "")),
            (C::ForeignAccount, Embedded(Reason::SessionUnknown, "")),
            (C::UnknownEnum, Field("level")),
        ],
    },
    Row {
        method: "kindred.session.v1.Session/ValidateStream",
        shared: &[GATEWAY, ACCOUNT_READ],
        own: &[
            (C::Empty, Field("questions")),
            (C::Oversized, Field("questions")),
            (C::WrongLength, Accepted("only the malformed item gets the verdict MALFORMED")),
            (C::Expired, Embedded(Reason::SignedOut, "")),
            (C::Deadline, STREAM_START),
            (C::ForeignAccount, Embedded(Reason::SessionUnknown, "")),
            (C::UnknownEnum, Field("level")),
        ],
    },
    Row {
        method: "kindred.session.v1.Session/WatchAccount",
        shared: &[GATEWAY, ACCOUNT_READ, NAMES_ACCOUNT],
        own: &[(C::WrongLength, ACCOUNT_IDS)],
    },
    Row {
        method: "kindred.session.v1.Session/WhySignedOut",
        shared: &[ACCOUNT_READ, NAMES_ACCOUNT],
        own: &[
            (C::WrongLength, Field("session")),
            (C::WrongKey, Field("device_key")),
            (C::Expired, Accepted("this RPC exists to explain ended sessions")),
            (C::WrongMethod, NO_PROOF),
            (C::ForeignAccount, refused(Reason::SessionUnknown)),
        ],
    },
    Row {
        method: "kindred.status.v1.Gateways/ListGateways",
        shared: &[OPERATOR, CLUSTER_WIDE, FIELDLESS],
        own: &[(C::Deadline, NotApplicable("it queries no shard"))],
    },
    Row {
        method: "kindred.status.v1.Gateways/ReportGateway",
        shared: &[GATEWAY, CLUSTER_WIDE],
        own: &[
            (C::Empty, Field("name")),
            (C::Oversized, Field("name")),
            (C::WrongLength, NotApplicable("it has no bytes fields")),
            (C::Deadline, NotApplicable("it queries no shard")),
            (C::UnknownEnum, Accepted("a step of a later release is left out")),
        ],
    },
    Row { method: "kindred.status.v1.Inspection/GetHistory", shared: &[OPERATOR, CLUSTER_WIDE, WINDOW], own: &[] },
    Row {
        method: "kindred.status.v1.Inspection/GetPairings",
        shared: &[OPERATOR, NAMES_ACCOUNT],
        own: &[(C::WrongLength, ACCOUNT_IDS), (C::WrongRegion, NO_REGION), (C::UnknownRegion, NO_REGION)],
    },
    Row {
        method: "kindred.status.v1.Inspection/FindPairings",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[
            (C::Empty, Field("code")),
            (C::Oversized, Field("code")),
            (C::WrongLength, NotApplicable("it has no bytes fields")),
            (C::Deadline, NotApplicable("it queries no shard for an unknown code")),
        ],
    },
    Row {
        method: "kindred.status.v1.Inspection/PostNotice",
        shared: &[OPERATOR, CLUSTER_WIDE],
        own: &[
            (C::Empty, Accepted("it withdraws the notice")),
            (C::Oversized, Field("message")),
            (C::WrongLength, NotApplicable("it has no bytes fields")),
            (C::Deadline, NotApplicable("it queries no shard")),
        ],
    },
    Row {
        method: "kindred.status.v1.Status/Diagnose",
        shared: &[GATEWAY, ANY_REGION],
        own: &[
            (C::Empty, Accepted("a client may know nothing about its failure")),
            (C::Oversized, Field("error")),
            (C::WrongLength, NotApplicable("it has no bytes fields")),
            (C::Deadline, NotApplicable("it queries no shard")),
            (C::UnknownRegion, Accepted("a region without attempts is left out of the diagnosis")),
            (C::UnknownEnum, Field("stage")),
        ],
    },
    Row { method: "kindred.status.v1.Status/GetHealth", shared: &[OPERATOR, CLUSTER_WIDE, WINDOW], own: &[] },
    Row {
        method: "kindred.status.v1.Status/GetSummary",
        shared: &[GATEWAY, CLUSTER_WIDE, FIELDLESS],
        own: &[(C::Deadline, NotApplicable("it queries no shard"))],
    },
    Row {
        method: "kindred.status.v1.Status/GetTicket",
        shared: &[OPERATOR, TICKET],
        own: &[
            (C::Empty, Field("ticket")),
            (C::Oversized, Field("ticket")),
            (C::WrongLength, Field("ticket")),
            (C::ForeignAccount, NO_ACCOUNT),
        ],
    },
];
