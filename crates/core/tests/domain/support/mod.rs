//! Shared test support: an in-memory shard that checks the invariants and the reference model at every step,
//! constructors for ids, and the domain types that most tests use.

mod invariants;
mod model_check;
pub mod samples;
pub mod signing;

use std::sync::LazyLock;

use kindred_core::account::event_log::AccountEvent;
pub use kindred_core::account::join::Join;
pub use kindred_core::crypto::canonical::{TicketKey, sha256};
pub use kindred_core::crypto::ticket_keys::TicketKeys;
pub use kindred_core::id::{
    AccountId, ClaimId, PublicKey, RegionIndex, RequestId, SessionId, ShardId, Signature, Slot, TicketId,
};
use kindred_core::limits::SILENCE_MS;
pub use kindred_core::model::{
    Account, Approval, ApprovalKind, Device, EndReason, Method, Receipt, Rejection, Requester, Scan, Session, Stub,
    Ticket, TicketOutcome, TicketState, Tombstone,
};
pub use kindred_core::outcome::{Effect, Outcome, Reply};
pub use kindred_core::state::{Key, Record, Shard as Clock, Timer, View as _};
pub use kindred_core::state_machine::apply::apply;
pub use kindred_core::state_machine::command::{Command, Entry, Invocation, Principal};
pub use kindred_core::state_machine::memory::Memory;
pub use kindred_core::state_machine::query::{Answer, Query};
use proptest::test_runner::{Config, RngSeed};

pub const REGION: RegionIndex = RegionIndex(0);
/// Tickets are opened in this other region, so that the full saga runs. `same_shard` tests the shortcut.
pub const OTHER_REGION: RegionIndex = RegionIndex(1);
pub const HOUR_MS: u64 = 3_600_000;
pub const ENVELOPE: &[u8] = b"sealed for the companion";
pub const TICKET_KEY: TicketKey = TicketKey([0x44; 32]);
pub static TICKET_KEYS: LazyLock<TicketKeys> = LazyLock::new(|| TicketKeys::new(Some(TICKET_KEY.id()), [TICKET_KEY]));

/// One shard that stores accounts, tickets and directory entries.
#[derive(Clone)]
pub struct Shard {
    pub memory: Memory,
    pub index: u64,
    /// Whether its entries are those of cluster version 2.
    pub is_compact: bool,
    /// 0 by default, as in the entries of cluster versions 1 and 2.
    pub event_retention_ms: u64,
    pub has_revocation_rules: bool,
    pub has_removal_rules: bool,
    /// Time that has passed on the wall clock alone, as in an outage.
    pub outage_ms: u64,
    counter: u64,
    skip_checks: bool,
    checker: invariants::InvariantChecker,
    model_check: model_check::ModelCheck,
}

impl Default for Shard {
    fn default() -> Self {
        Self {
            memory: Memory::default(),
            index: 0,
            is_compact: crate::is_compact(),
            event_retention_ms: 0,
            has_revocation_rules: false,
            has_removal_rules: false,
            outage_ms: 0,
            counter: 0,
            skip_checks: false,
            checker: Default::default(),
            model_check: Default::default(),
        }
    }
}

impl Shard {
    /// A shard with `account(1)`, and that account's id and primary.
    pub fn with_account() -> (Self, AccountId, Session) {
        let mut shard = Self::default();
        let (id, primary) = shard.registered(1);
        (shard, id, primary)
    }

    /// Like [`Self::with_account`], at cluster version 4.
    pub fn at_version_4() -> (Self, AccountId, Session) {
        let mut shard =
            Self { is_compact: true, has_revocation_rules: true, event_retention_ms: HOUR_MS, ..Self::default() };
        let (id, primary) = shard.registered(1);
        (shard, id, primary)
    }

    /// Like [`Self::with_account`], at cluster version 5.
    pub fn at_version_5() -> (Self, AccountId, Session) {
        let (shard, id, primary) = Self::at_version_4();
        (Self { has_removal_rules: true, ..shard }, id, primary)
    }

    /// Applies one entry, checks that doing so is deterministic (I14), and checks the invariants.
    pub fn entry(&mut self, elapsed_ms: u64, commands: Vec<Invocation>) -> Vec<(Reply, u64)> {
        self.index += 1;
        let mut entropy = [0; 32];
        entropy[..8].copy_from_slice(&self.index.to_be_bytes());
        let limits = commands.iter().filter_map(|invocation| match invocation.command {
            Command::SetLimit { limit, .. } => Some(limit),
            _ => None,
        });
        let limit = limits.max().unwrap_or_default();
        let wall_ms = 1_700_000_000_000 + self.index + self.outage_ms;
        let entry = Entry {
            elapsed_ms,
            wall_ms,
            entropy,
            assigns_status_indexes: true,
            is_compact: self.is_compact,
            event_retention_ms: self.event_retention_ms,
            commands,
            has_revocation_rules: self.has_revocation_rules,
            has_removal_rules: self.has_removal_rules,
            steady_wall_ms: if self.has_removal_rules { wall_ms } else { 0 },
            has_lock_events: false,
        };
        let applied = apply(&self.memory, &entry, self.index, REGION).unwrap();
        let before = if self.skip_checks { Memory::default() } else { self.memory.clone() };
        self.memory.write(&applied.changes);
        if !self.skip_checks {
            assert_eq!(applied, apply(&before, &entry, self.index, REGION).unwrap(), "I14");
            assert!(applied.changes.windows(2).all(|w| w[0].0 < w[1].0), "changes must be sorted and unique by key");
            self.checker.check(&before, &self.memory, limit);
            self.model_check.check(&before, &entry, self.index);
        }
        assert_eq!(applied.time_ms, self.now());
        applied.replies
    }

    /// Turns off the checks, for histories that are too long to check at every step or that bypass `apply`.
    pub fn skip_checks(&mut self) {
        self.skip_checks = true;
    }

    pub fn run(&mut self, invocation: Invocation) -> Reply {
        self.entry(0, vec![invocation]).remove(0).0
    }

    /// One command under a fresh request id.
    pub fn submit(&mut self, principal: Principal, command: Command) -> Reply {
        self.counter += 1;
        self.run(invocation(request(1 << 40 | self.counter), principal, command))
    }

    pub fn by_cluster(&mut self, command: Command) -> Reply {
        self.submit(Principal::Cluster, command)
    }

    pub fn by_operator(&mut self, command: Command) -> Reply {
        self.submit(operator(), command)
    }

    pub fn tick(&mut self, times: usize) {
        (0..times).for_each(|_| _ = self.by_cluster(Command::Tick).unwrap());
    }

    /// Advances shard time without applying an entry. No timer fires until a command handles it.
    pub fn sleep(&mut self, ms: u64) {
        let mut clock = self.clock();
        // The idle clock runs only until SILENCE_MS after the last activity.
        clock.idle_ms += ms.min((clock.last_activity_ms + SILENCE_MS).saturating_sub(clock.time_ms));
        clock.time_ms += ms;
        self.memory.records.insert(Key::Shard, Record::Shard(clock));
    }

    pub fn clock(&self) -> Clock {
        match self.memory.records.get(&Key::Shard) {
            Some(Record::Shard(clock)) => clock.clone(),
            _ => Clock::default(),
        }
    }

    pub fn now(&self) -> u64 {
        self.clock().time_ms
    }

    pub fn account(&self, id: &AccountId) -> Account {
        match self.memory.get(&Key::Account(id.clone())).unwrap() {
            Some(Record::Account(account)) => account.as_ref().clone(),
            _ => panic!("no account {id}"),
        }
    }

    pub fn live(&self, id: &AccountId) -> Vec<SessionId> {
        self.account(id).sessions.iter().map(|session| session.id).collect()
    }

    pub fn principal(&self, id: &AccountId, session: &Session) -> Principal {
        session_principal(&self.account(id), session)
    }

    pub fn effects(&self) -> Vec<Effect> {
        self.memory.outbox(0, usize::MAX).unwrap().into_iter().map(|item| item.effect).collect()
    }

    pub fn ticket(&self, id: &TicketId) -> Ticket {
        match self.memory.get(&Key::Ticket(*id)).unwrap() {
            Some(Record::Ticket(ticket)) => ticket.as_ref().clone(),
            _ => panic!("no ticket {id}"),
        }
    }

    pub fn tombstone(&self, account: &AccountId, session: &SessionId) -> Option<Tombstone> {
        match self.memory.get(&Key::Tombstone(account.clone(), *session)).unwrap() {
            Some(Record::Tombstone(tombstone)) => Some(tombstone),
            _ => None,
        }
    }

    pub fn stub(&self, account: &AccountId, session: &SessionId) -> Option<Stub> {
        match self.memory.get(&Key::Stub(account.clone(), *session)).unwrap() {
            Some(Record::Stub(stub)) => Some(stub),
            _ => None,
        }
    }

    pub fn outcome(&self, account: &AccountId, ticket: &TicketId) -> Option<TicketOutcome> {
        match self.memory.get(&Key::Outcome(account.clone(), *ticket)).unwrap() {
            Some(Record::Outcome(outcome)) => Some(outcome),
            _ => invariants::outcome_in_ticket(&self.memory, account, ticket),
        }
    }

    pub fn query(&self, query: &Query) -> Answer {
        kindred_core::state_machine::query::answer(&self.memory, &TICKET_KEYS, self.now(), query).unwrap()
    }

    /// The due times of this timer, including batched occurrences.
    pub fn due(&self, timer: &Timer) -> Vec<u64> {
        let set = self.memory.records.iter().filter_map(|pair| match pair {
            (Key::Timer(due_ms, _), Record::Removals(many)) => many.contains(timer).then_some(*due_ms),
            (Key::Timer(due_ms, one), _) => (one == timer).then_some(*due_ms),
            _ => None,
        });
        set.collect()
    }

    pub fn count(&self, wanted: impl Fn(&Key) -> bool) -> usize {
        self.memory.records.keys().filter(|key| wanted(key)).count()
    }

    /// A registered account with its primary, whose key is `key(n)`.
    pub fn registered(&mut self, n: u8) -> (AccountId, Session) {
        let id = account(n);
        let reply = self.submit(Principal::Key(key(n)), register(&id, key(n)));
        assert!(matches!(reply, Ok(Outcome::Registered { .. })), "{reply:?}");
        (id.clone(), self.account(&id).sessions[0].to_session())
    }

    /// A companion with `key(n)`, linked by `approver`.
    pub fn linked(&mut self, account: &AccountId, approver: &Session, n: u8) -> Session {
        let receipt = match self.link(account, approver, n, ApprovalKind::Link) {
            Ok(Outcome::Decided(TicketOutcome::Linked(receipt))) => receipt,
            other => panic!("not linked: {other:?}"),
        };
        self.account(account).sessions.into_iter().find(|s| s.id == receipt.session).unwrap().to_session()
    }

    /// Submits a Link with a valid approval: the account's half of a pairing.
    pub fn link(&mut self, account: &AccountId, approver: &Session, n: u8, kind: ApprovalKind) -> Reply {
        self.counter += 1;
        let ticket = ticket_id(n, 1 << 41 | self.counter);
        let approval = Approval { kind, ..approval(&self.account(account), approver, &ticket, n) };
        self.by_cluster(link(ticket, n, approval))
    }

    pub fn join(&mut self, join: Join) -> Reply {
        self.submit(Principal::Key(join.device_key), Command::Join(Box::new(join)))
    }

    /// A companion with `key(n)` that has joined.
    pub fn joined(&mut self, id: &AccountId, n: u8, session_lifetime_ms: u64) -> Session {
        match self.join(Join { session_lifetime_ms, ..join_request(id, n) }) {
            Ok(Outcome::Session(session)) => *session,
            other => panic!("not joined: {other:?}"),
        }
    }

    /// Deletes the account as an operator, and returns the version of the deletion.
    pub fn delete(&mut self, id: &AccountId) -> u64 {
        match self.by_operator(Command::Delete { account: id.clone(), set_version: self.account(id).set_version }) {
            Ok(Outcome::Deleted { set_version, .. }) => set_version,
            other => panic!("not deleted: {other:?}"),
        }
    }

    /// Deletes the account and registers its id again. Returns the new primary, whose key is `key(n)`.
    pub fn reregistered(&mut self, id: &AccountId, n: u8) -> Session {
        let claim = ClaimId::after_deletion(self.delete(id));
        self.submit(Principal::Key(key(n)), register_under(id, claim, key(n))).unwrap();
        self.account(id).sessions[0].to_session()
    }

    /// A SignOutPrimary for the account's current version.
    pub fn sign_out(&self, id: &AccountId, end_companions: bool) -> Command {
        Command::SignOutPrimary {
            account: id.clone(),
            end_companions,
            set_version: self.account(id).set_version,
            keeps_wait: false,
        }
    }

    /// Waits out the quarantine of all current sessions.
    pub fn pass_quarantine(&mut self) {
        self.sleep(24 * HOUR_MS);
    }
}

pub fn account(n: u8) -> AccountId {
    AccountId::new(format!("account-{n}").as_bytes()).unwrap()
}

pub fn key(n: u8) -> PublicKey {
    PublicKey::ed25519([n; 32])
}

pub fn request(n: u64) -> RequestId {
    let mut id = [0; 16];
    id[8..].copy_from_slice(&n.to_be_bytes());
    RequestId(id)
}

pub fn claim(n: u8) -> ClaimId {
    ClaimId([n; 16])
}

pub fn unknown_session(n: u8) -> SessionId {
    SessionId([n; 16])
}

/// The ticket that the device with `key(n)` opens under that request id.
pub fn ticket_id(n: u8, opened_by: u64) -> TicketId {
    TicketId::compose(OTHER_REGION, Slot::of(key(n).as_bytes()), &key(n), &request(opened_by))
}

pub fn invocation(request: RequestId, principal: Principal, command: Command) -> Invocation {
    Invocation { request, policy_version: 3, principal, command }
}

pub fn operator() -> Principal {
    Principal::Operator("ops".into())
}

pub fn unlink(account: &AccountId, session: SessionId) -> Command {
    Command::Unlink { account: account.clone(), session }
}

pub fn register(account: &AccountId, device_key: PublicKey) -> Command {
    register_under(account, claim(1), device_key)
}

pub fn register_under(account: &AccountId, claim: ClaimId, device_key: PublicKey) -> Command {
    Command::Register {
        account: account.clone(),
        claim,
        home: REGION,
        device_key,
        device: Device::default(),
        login: Default::default(),
    }
}

/// A join by the device with `key(n)`, which may create the account.
pub fn join_request(account: &AccountId, n: u8) -> Join {
    Join {
        account: account.clone(),
        claim: Some(claim(1)),
        home: REGION,
        device_key: key(n),
        device: Device::default(),
        login: Default::default(),
        is_login_undated: false,
        session_lifetime_ms: 0,
        needs_approval: false,
        needs_primary: false,
        companions_max: None,
    }
}

/// An Open, Approve or Link that asks for this session lifetime.
pub fn with_lifetime(mut command: Command, lifetime_ms: u64) -> Command {
    match &mut command {
        Command::Open { session_lifetime_ms, .. }
        | Command::Approve { session_lifetime_ms, .. }
        | Command::Link { session_lifetime_ms, .. } => *session_lifetime_ms = lifetime_ms,
        other => panic!("{other:?} has no lifetime"),
    }
    command
}

/// The retained events of a shard, in order.
pub fn logged_events(memory: &Memory) -> Vec<AccountEvent> {
    memory.events(0, usize::MAX).unwrap().into_iter().flat_map(|batch| batch.events).collect()
}

pub fn open(n: u8, opened_by: u64) -> Invocation {
    let command = Command::Open {
        ticket: ticket_id(n, opened_by),
        device_key: key(n),
        method: Method::Qr,
        requester: Requester::default(),
        key: Some(TICKET_KEY.id()),
        terms: None,
        code_digest: None,
        context: None,
        session_lifetime_ms: 0,
    };
    invocation(request(opened_by), Principal::Key(key(n)), command)
}

/// Like [`open`], with a typed code that names no account.
pub fn open_unbound(n: u8, opened_by: u64) -> Invocation {
    let mut opening = open(n, opened_by);
    let Command::Open { ticket, method, code_digest, .. } = &mut opening.command else { panic!("expected Open") };
    *method = Method::UnboundCode;
    *code_digest = Some(TICKET_KEY.unbound_code(ticket).unbound_digest());
    opening
}

/// The query of a device that has typed such a ticket's code.
pub fn find_unbound(ticket: &TicketId) -> Query {
    let code = TICKET_KEY.unbound_code(ticket);
    Query::UnboundCode(code.slot(), code.unbound_digest())
}

pub fn scan(account: &Account, session: &Session) -> Scan {
    Scan {
        account: account.id.clone(),
        home: REGION,
        approver: session.id,
        approver_key: session.device_key,
        auth_epoch: account.auth_epoch,
        scanned_at_ms: 0,
        location: None,
    }
}

/// The principal of this session under the account's current epoch.
pub fn session_principal(account: &Account, session: &Session) -> Principal {
    Principal::Session { session: session.id, key: session.device_key, auth_epoch: account.auth_epoch }
}

/// A valid approval for the device with `key(n)`. The signature is a placeholder, because only `authenticate` verifies
/// it.
pub fn approval(account: &Account, approver: &Session, ticket: &TicketId, n: u8) -> Approval {
    Approval {
        kind: ApprovalKind::Link,
        account: account.id.clone(),
        auth_epoch: account.auth_epoch,
        ticket: *ticket,
        device_key_hash: sha256(&[key(n).as_bytes()]),
        approver: approver.id,
        envelope_hash: sha256(&[ENVELOPE]),
        lifetime_ms: 160_000,
        signature: Signature([9; 64]),
    }
}

pub fn link(ticket: TicketId, n: u8, approval: Approval) -> Command {
    Command::Link {
        ticket,
        device_key: key(n),
        device: Device::default(),
        approval,
        approver_key: None,
        companions_max: None,
        session_lifetime_ms: 0,
    }
}

pub fn approve(ticket: TicketId, approval: Approval) -> Command {
    Command::Approve { ticket, approval, envelope: ENVELOPE.to_vec(), number: None, session_lifetime_ms: 0 }
}

pub fn receipt(reply: &Reply) -> Receipt {
    match reply {
        Ok(Outcome::Decided(TicketOutcome::Linked(receipt))) => receipt.clone(),
        other => panic!("not linked: {other:?}"),
    }
}

pub fn refused(reason: Rejection) -> Reply {
    Ok(Outcome::Decided(TicketOutcome::Refused(reason)))
}

pub fn ended(reply: &Reply) -> Tombstone {
    match reply {
        Ok(Outcome::Ended(tombstone)) => tombstone.as_ref().clone(),
        other => panic!("not ended: {other:?}"),
    }
}

pub fn reason(reply: &Reply) -> EndReason {
    ended(reply).reason
}

pub fn state_name(state: &TicketState) -> &'static str {
    match state {
        TicketState::Open => "open",
        TicketState::Scanned(_) => "scanned",
        TicketState::Approved { .. } => "approved",
        TicketState::Linked { .. } => "linked",
        TicketState::Refused { .. } => "refused",
        TicketState::Expired => "expired",
        TicketState::Denied => "denied",
        TicketState::Cancelled => "cancelled",
        TicketState::Locked => "locked",
    }
}

/// The state of the returned ticket, or the name of the rejection.
pub fn reply_name(reply: &Reply) -> String {
    match reply {
        Ok(Outcome::Ticket(ticket)) => state_name(&ticket.state).to_owned(),
        Ok(Outcome::Done) => "done".to_owned(),
        Ok(other) => format!("{other:?}"),
        Err(rejection) => rejection_name(rejection),
    }
}

pub fn rejection_name(rejection: &Rejection) -> String {
    let text = format!("{rejection:?}");
    text.split([' ', '(', '{']).next().unwrap_or_default().to_owned()
}

pub fn seeded(cases: u32, seed: u64) -> Config {
    Config { cases, rng_seed: RngSeed::Fixed(seed), failure_persistence: None, ..Config::default() }
}
