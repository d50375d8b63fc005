//! A sample of every variant. Where possible, fields differ from their defaults and from each other.

use kindred_core::crypto::canonical::DeviceProof;
use kindred_core::id::*;
use kindred_core::model::*;
use kindred_core::outcome::*;
use kindred_core::state::{Key, Record, Shard, Timer};
use kindred_core::state_machine::command::*;
use kindred_core::state_machine::query::*;

/// A seeded random generator (splitmix64), so that failures are reproducible.
pub struct Random(pub u64);

impl Random {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.next() % end as u64).unwrap()
    }
}

pub fn account_id() -> AccountId {
    AccountId::new(b"anna").unwrap()
}

pub fn session(n: u8) -> Session {
    Session {
        id: SessionId([n; 16]),
        seq: n.into(),
        device_key: PublicKey::ed25519([n + 1; 32]),
        role: Role::Companion,
        device: Device { platform: "web".into(), app_version: "1.2".into(), display_name: vec![0xFF, n] },
        linked_at_ms: 1_000,
        linked_wall_ms: 1_700_000_000_000,
        linked_by: Some(SessionId([9; 16])),
        ticket: Some(TicketId([8; 16])),
        policy_version: 3,
        key_generation: 4,
        record_version: 5,
        quarantine_until_ms: 86_400_000,
        pinned: false,
        activity: Default::default(),
        status_index: 0,
        connection: None,
        joined: false,
        lifetime_ms: 0,
        expires_at_ms: 0,
    }
}

pub fn primary() -> Session {
    Session { role: Role::Primary, linked_by: None, ticket: None, quarantine_until_ms: 0, ..session(1) }
}

pub fn account() -> Account {
    Account {
        id: account_id(),
        home: RegionIndex(2),
        home_epoch: 3,
        auth_epoch: 4,
        set_version: 5,
        set_digest: Digest([6; 32]),
        next_session_seq: 7,
        companion_limit: 8,
        claim: ClaimId([9; 16]),
        registered_at_ms: 10,
        sessions: vec![primary().into(), session(2).into()],
        locked_at_ms: None,
        record_version: 0,
        migration: Default::default(),
        audit_trail: Vec::new(),
        account_recovery: None,
        awaits_primary: false,
        logins_revoked_wall_ms: 0,
        name: String::new(),
        signed_out_wall_ms: 0,
        never_had_primary: false,
    }
}

pub fn tombstone(n: u8) -> Tombstone {
    Tombstone {
        session: session(n),
        reason: EndReason::SelfLogout,
        actor: Actor::Session(SessionId([n; 16])),
        command: RequestId([7; 16]),
        log_index: 70,
        set_version: u64::from(n) * 10,
        at_ms: 71,
        wall_ms: 72,
        region: RegionIndex(1),
        policy_version: 73,
    }
}

pub fn change() -> SetChange {
    SetChange {
        version: 5,
        digest: Digest([1; 32]),
        added: vec![session(3)],
        ended: vec![tombstone(4)],
        command: RequestId([2; 16]),
        log_index: 6,
        wall_ms: 7,
    }
}

pub fn scan() -> Scan {
    Scan {
        account: account_id(),
        home: RegionIndex(1),
        approver: SessionId([2; 16]),
        approver_key: PublicKey::ed25519([3; 32]),
        auth_epoch: 4,
        scanned_at_ms: 5,
        location: None,
    }
}

pub fn approval(kind: ApprovalKind) -> Approval {
    Approval {
        kind,
        account: account_id(),
        auth_epoch: 1,
        ticket: TicketId([2; 16]),
        device_key_hash: Digest([3; 32]),
        approver: SessionId([4; 16]),
        envelope_hash: Digest([5; 32]),
        lifetime_ms: 6,
        signature: Signature([7; 64]),
    }
}

pub fn receipt() -> Receipt {
    Receipt {
        session: SessionId([1; 16]),
        seq: 2,
        version_before: 3,
        version_after: 4,
        digest_after: Digest([5; 32]),
        sessions_before: vec![SessionId([6; 16])],
        sessions_after: vec![SessionId([6; 16]), SessionId([1; 16])],
        log_index: 7,
    }
}

pub fn ticket(state: TicketState) -> Ticket {
    Ticket {
        id: TicketId([1; 16]),
        device_key: PublicKey::ed25519([2; 32]),
        method: Method::Qr,
        contested: false,
        opened_by: RequestId([3; 16]),
        requester: Requester { device: session(1).device, location: "Ghent".into() },
        context: None,
        key: None,
        terms: None,
        opened_at_ms: 4,
        deadline_ms: 5,
        version: 6,
        replies: None,
        state,
        session_lifetime_ms: 0,
        reference_salt: 0,
    }
}

/// A linked compact ticket. Its receipt lists `sessions` sessions before the link, of which one may be replaced.
pub fn compact_ticket(sessions: u8, replaced: Option<u8>) -> Ticket {
    let id = |n: u8| SessionId([10 + n; 16]);
    let sessions_after = (0..sessions).filter(|n| Some(*n) != replaced).map(id).chain([receipt().session]).collect();
    let receipt = Receipt { sessions_before: (0..sessions).map(id).collect(), sessions_after, ..receipt() };
    let inline = [(3, Some(kindred_core::id::ShardId(100))), (4, None), (5, None)].map(|(n, shard)| {
        kindred_core::model::InlineReply {
            request: RequestId([n; 16]),
            command_hash: [9; 16],
            log_index: n.into(),
            shard,
        }
    });
    let replies =
        Some(kindred_core::model::TicketReplies { inline: inline.to_vec(), has_overflow: replaced.is_some() });
    Ticket { replies, ..ticket(TicketState::Linked { account: account_id(), receipt, envelope: b"sealed".to_vec() }) }
}

pub fn directory_entry(state: DirectoryState) -> DirectoryEntry {
    DirectoryEntry {
        account: account_id(),
        claim: ClaimId([1; 16]),
        home: RegionIndex(2),
        state,
        logins_revoked_wall_ms: 0,
    }
}

pub fn ticket_outcomes() -> Vec<TicketOutcome> {
    vec![
        TicketOutcome::Linked(receipt()),
        TicketOutcome::Refused(Rejection::TicketDenied),
        TicketOutcome::Cancelled,
        TicketOutcome::Expired,
    ]
}

pub fn ticket_states() -> Vec<TicketState> {
    vec![
        TicketState::Open,
        TicketState::Scanned(scan()),
        TicketState::Approved {
            scan: scan(),
            approval: approval(ApprovalKind::LinkReplacing(SessionId([8; 16]))),
            envelope: vec![1, 2, 3],
            approved_at_ms: 4,
            approved_by: RequestId([5; 16]),
        },
        TicketState::Linked { account: account_id(), receipt: receipt(), envelope: vec![1, 2, 3] },
        TicketState::Refused { account: account_id(), reason: Rejection::CompanionLimitReached { now: 4, max: 4 } },
        TicketState::Expired,
        TicketState::Denied,
        TicketState::Cancelled,
    ]
}

pub fn rejections() -> Vec<Rejection> {
    vec![
        Rejection::TicketNotFound,
        Rejection::TicketExpired,
        Rejection::TicketCancelled,
        Rejection::TicketDenied,
        Rejection::TicketAlreadyUsed,
        Rejection::TicketNotReady,
        Rejection::ApprovalInvalid,
        Rejection::EpochChanged { auth_epoch: 1 },
        Rejection::CompanionLimitReached { now: 2, max: 3 },
        Rejection::DeviceKeyAlreadyLinked { session: SessionId([4; 16]) },
        Rejection::QuarantinedActor { until_ms: 5 },
        Rejection::CallerNotAllowed,
        Rejection::ProofInvalid,
        Rejection::RequestIdReused,
        Rejection::AccountExists,
        Rejection::AccountNotFound,
        Rejection::SessionUnknown,
        Rejection::SessionEnded(Box::new(Tombstone {
            reason: EndReason::AdminRevoked,
            actor: Actor::Operator("root".into()),
            ..tombstone(2)
        })),
        Rejection::SetVersionConflict { current: 6 },
        Rejection::InvalidRequest("limit"),
    ]
}

/// Rejection samples that are listed last, so that the other lines of golden.txt keep their numbers.
pub fn later_rejections() -> Vec<Rejection> {
    vec![
        Rejection::NonceStale { nonce: vec![1; 24] },
        Rejection::AccountLocked,
        Rejection::SessionPinned { session: SessionId([2; 16]) },
    ]
}

/// Outcome samples that are listed last, like [`later_rejections`].
pub fn later_outcomes() -> Vec<Outcome> {
    vec![
        Outcome::EndedBefore(stub()),
        Outcome::Locked { locked: true, auth_epoch: 1, set_version: 0 },
        Outcome::Session(Box::new(Session { pinned: true, ..session(1) })),
        Outcome::Replaced {
            session: SessionId([1; 16]),
            tombstones: vec![tombstone(2)],
            set_version: 3,
            auth_epoch: 4,
        },
        Outcome::Deleted { stubs: vec![stub()], set_version: 5 },
    ]
}

pub fn stub() -> Stub {
    Stub { session: SessionId([1; 16]), seq: 2, reason: EndReason::AccountDeleted, log_index: 3, status_index: 0 }
}

pub fn deletion() -> Deletion {
    Deletion { set_version: 1, log_index: 2, at_ms: 3 }
}

pub fn outcomes() -> Vec<Outcome> {
    vec![
        Outcome::Done,
        Outcome::Claimed(directory_entry(DirectoryState::Claimed)),
        Outcome::Registered { session: SessionId([1; 16]), set_version: 1 },
        Outcome::Ticket(ticket(TicketState::Open).into()),
        Outcome::Decided(TicketOutcome::Expired),
        Outcome::Ended(Box::new(tombstone(1))),
        Outcome::EndedOthers { tombstones: vec![tombstone(1), tombstone(2)], set_version: 3, auth_epoch: 4 },
    ]
}

pub fn replies() -> Vec<Reply> {
    outcomes().into_iter().map(Ok).chain(rejections().into_iter().map(Err)).collect()
}

pub fn later_replies() -> Vec<Reply> {
    later_outcomes().into_iter().map(Ok).chain(later_rejections().into_iter().map(Err)).collect()
}

pub fn reply_record(reply: Reply) -> Record {
    Record::Reply(IdempotencyRecord { command_hash: Digest([1; 32]), log_index: 2, reply, shard: None })
}

pub fn timers() -> Vec<Timer> {
    let ticket = TicketId([1; 16]);
    let request = RequestId([2; 16]);
    vec![
        Timer::TicketDeadline(ticket),
        Timer::Saga(ticket),
        Timer::TicketRemoval(ticket),
        Timer::AccountReplyRemoval(account_id(), request),
        Timer::TicketReplyRemoval(ticket, request),
        Timer::OutcomeRemoval(account_id(), ticket),
    ]
}

/// Every record variant and nested variant, each under a matching key.
pub fn records() -> Vec<(Key, Record)> {
    let account = account_id();
    let mut all = vec![
        (Key::Shard, Record::Shard(Shard { time_ms: 1, next_effect: 2, ..Shard::default() })),
        (Key::Directory(account.clone()), Record::Directory(directory_entry(DirectoryState::Claimed))),
        (Key::Directory(account.clone()), Record::Directory(directory_entry(DirectoryState::Home { home_epoch: 0 }))),
        (Key::Account(account.clone()), Record::Account(self::account().into())),
        (Key::Change(account.clone(), 5), Record::Change(change())),
        (
            Key::Outbox(9),
            Record::Outbox(OutboxItem {
                id: 9,
                due_ms: 10,
                effect: Effect::Settle { ticket: TicketId([1; 16]), outcome: TicketOutcome::Cancelled },
            }),
        ),
        (
            Key::Outbox(10),
            Record::Outbox(OutboxItem {
                id: 10,
                due_ms: 11,
                effect: Effect::ConfirmClaim { account: account.clone(), claim: ClaimId([2; 16]), home_epoch: 1 },
            }),
        ),
    ];
    let reasons = [
        EndReason::UserUnlinkedFromPrimary,
        EndReason::UserUnlinkedFromSibling,
        EndReason::SelfLogout,
        EndReason::LogoutOthers,
        EndReason::ReplacedByLink,
        EndReason::AdminRevoked,
    ];
    for (n, reason) in (1..).zip(reasons) {
        let ended = Tombstone { reason, ..tombstone(n) };
        all.push((Key::Tombstone(account.clone(), ended.session.id), Record::Tombstone(ended)));
    }
    let ticket_id = TicketId([1; 16]);
    all.extend(
        ticket_outcomes()
            .into_iter()
            .map(|outcome| (Key::Outcome(account.clone(), ticket_id), Record::Outcome(outcome))),
    );
    all.extend(ticket_states().into_iter().map(|state| (Key::Ticket(ticket_id), Record::Ticket(ticket(state).into()))));
    all.extend(
        replies()
            .into_iter()
            .map(|reply| (Key::AccountReply(account.clone(), RequestId([1; 16])), reply_record(reply))),
    );
    all.push((Key::TicketReply(ticket_id, RequestId([1; 16])), reply_record(Ok(Outcome::Done))));
    all.extend(timers().into_iter().map(|timer| (Key::Timer(77, timer), Record::Timer)));
    let removals = timers().into_iter().filter(|timer| timer.is_batchable()).collect();
    all.push((Key::Timer(77, Timer::Removals(7)), Record::Removals(removals)));
    all.extend(later_records());
    all
}

/// Record samples that are listed last, like [`later_rejections`].
fn later_records() -> Vec<(Key, Record)> {
    let account = account_id();
    let effect = Effect::MarkDeleted { account: account.clone(), claim: ClaimId([2; 16]) };
    let mut all = vec![
        (Key::Stub(account.clone(), SessionId([1; 16])), Record::Stub(stub())),
        (Key::Deleted(account.clone()), Record::Deleted(deletion())),
        (Key::Directory(account.clone()), Record::Directory(directory_entry(DirectoryState::Deleted))),
        (
            Key::Account(account.clone()),
            Record::Account(
                Account {
                    locked_at_ms: Some(0),
                    record_version: 11,
                    sessions: vec![Session { pinned: true, ..session(2) }.into()],
                    ..self::account()
                }
                .into(),
            ),
        ),
        (Key::Outbox(11), Record::Outbox(OutboxItem { id: 11, due_ms: 12, effect })),
        (Key::Timer(77, Timer::TombstoneAgeing(account.clone(), SessionId([1; 16]))), Record::Timer),
        (Key::Timer(77, Timer::Erasure(account.clone())), Record::Timer),
    ];
    let reasons = [EndReason::PrimaryReplaced, EndReason::AccountDeleted, EndReason::CredentialCompromised];
    for (n, reason) in (20..).zip(reasons) {
        let ended = Tombstone { reason, ..tombstone(n) };
        all.push((Key::Tombstone(account.clone(), ended.session.id), Record::Tombstone(ended)));
    }
    let request = RequestId([3; 16]);
    all.extend(
        later_replies().into_iter().map(|reply| (Key::AccountReply(account.clone(), request), reply_record(reply))),
    );
    all
}

pub fn commands() -> Vec<Command> {
    let account = account_id();
    let ticket = TicketId([1; 16]);
    let claim = ClaimId([2; 16]);
    let device_key = PublicKey::ed25519([3; 32]);
    let device = session(1).device;
    let requester = Requester { device: device.clone(), location: "Ghent".into() };
    vec![
        Command::Claim { account: account.clone(), claim, home: RegionIndex(0) },
        Command::ConfirmClaim { account: account.clone(), claim, home_epoch: 1 },
        Command::Register {
            account: account.clone(),
            claim,
            home: RegionIndex(1),
            device_key,
            device: device.clone(),
            login: Default::default(),
        },
        Command::SetLimit { account: account.clone(), limit: 5 },
        Command::Open {
            ticket,
            device_key,
            method: Method::Qr,
            requester,
            key: None,
            terms: None,
            code_digest: None,
            context: None,
            session_lifetime_ms: 0,
        },
        Command::Scan { ticket, scan: scan() },
        Command::Approve {
            ticket,
            approval: approval(ApprovalKind::Link),
            envelope: vec![1, 2],
            number: None,
            session_lifetime_ms: 0,
        },
        Command::Deny { ticket },
        Command::Cancel { ticket },
        Command::Expire { tickets: vec![ticket, TicketId([2; 16])] },
        Command::Settle { ticket, outcome: TicketOutcome::Linked(receipt()) },
        Command::Link {
            ticket,
            device_key,
            device,
            approval: approval(ApprovalKind::LinkReplacing(SessionId([8; 16]))),
            approver_key: None,
            companions_max: None,
            session_lifetime_ms: 0,
        },
        Command::DecideTicket { account: account.clone(), ticket, decision: Decision::Cancelled },
        Command::Unlink { account: account.clone(), session: SessionId([4; 16]) },
        Command::UnlinkOthers { account, keep: SessionId([4; 16]), set_version: 5 },
        Command::Tick,
        Command::AckEffects { effects: vec![1, 300] },
    ]
    .into_iter()
    .chain(later_commands())
    .collect()
}

/// Command samples that are listed last, like [`later_rejections`].
fn later_commands() -> Vec<Command> {
    let account = account_id();
    let session = SessionId([4; 16]);
    let device_key = PublicKey::ed25519([3; 32]);
    let device = self::session(1).device;
    vec![
        Command::Revoke { account: account.clone(), session },
        Command::Lock { account: account.clone(), locked: true },
        Command::Pin { account: account.clone(), session, pinned: true },
        Command::RotateDeviceKey { account: account.clone(), session, device_key },
        Command::ReplacePrimary {
            account: account.clone(),
            device_key,
            device: device.clone(),
            keep_companions: true,
            ends: vec![session, SessionId([5; 16])],
        },
        Command::Delete { account: account.clone(), set_version: 6 },
        Command::MarkDeleted { account, claim: ClaimId([2; 16]) },
        Command::Link {
            ticket: TicketId([1; 16]),
            device_key,
            device,
            approval: approval(ApprovalKind::Link),
            approver_key: Some(PublicKey::ed25519([6; 32])),
            companions_max: None,
            session_lifetime_ms: 0,
        },
    ]
}

pub fn invocation(principal: Principal, command: Command) -> Invocation {
    Invocation { request: RequestId([5; 16]), policy_version: 6, principal, command }
}

pub fn entry(commands: Vec<Invocation>) -> Entry {
    Entry {
        elapsed_ms: 1,
        wall_ms: 1_700_000_000_000,
        entropy: [2; 32],
        assigns_status_indexes: false,
        is_compact: false,
        event_retention_ms: 0,
        commands,
        has_revocation_rules: false,
        has_removal_rules: false,
        steady_wall_ms: 0,
        has_lock_events: false,
    }
}

/// One entry per command, cycling through the principals; then one with all commands; then an empty one.
pub fn entries() -> Vec<Entry> {
    let principals = [
        Principal::Cluster,
        Principal::Key(PublicKey::ed25519([1; 32])),
        Principal::Session { session: SessionId([2; 16]), key: PublicKey::ed25519([3; 32]), auth_epoch: 4 },
        Principal::Operator("root".into()),
    ];
    let invocations: Vec<_> =
        commands().into_iter().zip(principals.iter().cycle()).map(|(c, by)| invocation(by.clone(), c)).collect();
    let mut all: Vec<_> = invocations.iter().map(|invocation| entry(vec![invocation.clone()])).collect();
    all.push(entry(invocations));
    all.push(entry(vec![]));
    all
}

pub fn submissions() -> Vec<Submission> {
    let proof = DeviceProof {
        account: Some(account_id()),
        session: Some(SessionId([1; 16])),
        request: RequestId([2; 16]),
        auth_epoch: 3,
        nonce: vec![4],
        signature: Signature([5; 64]),
    };
    let bare = DeviceProof { account: None, session: None, nonce: vec![], ..proof.clone() };
    let of = |command, proof, reference| Submission {
        envelope: invocation(Principal::Cluster, command),
        proof,
        possession: None,
        reference,
        propose_within_ms: 60_000,
    };
    let mut all: Vec<_> = commands().into_iter().map(|command| of(command, None, None)).collect();
    all.push(of(Command::Tick, Some(proof), Some(vec![1; 34])));
    all.push(of(Command::Tick, Some(bare.clone()), Some(vec![])));
    all.push(Submission { possession: Some(bare), ..of(Command::Tick, None, None) });
    all
}

pub fn revoked() -> RevocationBatch {
    RevocationBatch {
        previous: 3,
        at_ms: 4,
        sessions: vec![stub(), Stub { session: SessionId([9; 16]), ..stub() }],
        status_indexes: vec![],
        notices: vec![],
        token_floors: Vec::new(),
        key_floors: vec![],
    }
}

pub fn queries() -> Vec<Query> {
    let account = account_id();
    vec![
        Query::Account(account.clone()),
        Query::Session(account.clone(), SessionId([1; 16])),
        Query::Sessions(vec![(account.clone(), SessionId([1; 16])), (account.clone(), SessionId([2; 16]))]),
        Query::Sessions(vec![]),
        Query::SessionByKey(account.clone(), PublicKey::ed25519([2; 32])),
        Query::Changes(account.clone(), 3),
        Query::Ticket(TicketId([4; 16])),
        Query::Directory(account.clone()),
        Query::Outcome(account, TicketId([5; 16])),
        Query::Nonce(ShardId(100), vec![6; 24]),
        Query::Nonce(ShardId(0), vec![]),
        Query::Revoked(0),
        Query::Revoked(7),
        Query::Sign { key: RegionKeyId([1; 32]), encrypted: vec![2; 60], message: b"a.b".to_vec() },
    ]
}

pub fn answers() -> Vec<Answer> {
    let change = SetChange { added: vec![], ..change() };
    vec![
        Answer::Revoked { last: 0, last_status_index: 0, entries: vec![] },
        Answer::Revoked { last: 9, last_status_index: 0, entries: vec![(7, revoked()), (8, revoked())] },
        Answer::Account(None),
        Answer::Account(Some(account().into())),
        Answer::Session { status: SessionStatus::Active(session(1).into()), set_version: Some(0) },
        Answer::Session { status: SessionStatus::Ended(Box::new(tombstone(1))), set_version: Some(7) },
        Answer::Session { status: SessionStatus::Unknown, set_version: None },
        Answer::Sessions(vec![
            (SessionStatusSummary::Active { connection: 0 }, Some(4)),
            (SessionStatusSummary::Active { connection: 5 }, Some(4)),
            (SessionStatusSummary::Ended(Box::new(tombstone(1))), Some(7)),
            (SessionStatusSummary::Unknown, None),
            (SessionStatusSummary::Suspended { since_ms: 0 }, Some(2)),
            (SessionStatusSummary::Stub(stub()), Some(2)),
        ]),
        Answer::Changes { account: None, changes: vec![] },
        Answer::Changes { account: Some(account().into()), changes: vec![change] },
        Answer::Ticket(None),
        Answer::Ticket(Some(Box::new(TicketAnswer {
            ticket: ticket(TicketState::Open).into(),
            reference: vec![1; 34],
            reference_ttl_ms: 2,
            ticket_ttl_ms: 3,
            watch_secret: Digest([4; 32]),
            is_keyless: false,
        }))),
        Answer::Ticket(Some(Box::new(TicketAnswer {
            ticket: ticket(TicketState::Open).into(),
            reference: vec![],
            reference_ttl_ms: 0,
            ticket_ttl_ms: 0,
            watch_secret: Digest([0; 32]),
            is_keyless: true,
        }))),
        Answer::Directory(None),
        Answer::Directory(Some(directory_entry(DirectoryState::Home { home_epoch: 1 }))),
        Answer::Outcome(None),
        Answer::Outcome(Some(TicketOutcome::Linked(receipt()))),
        Answer::Session {
            status: SessionStatus::Suspended { session: session(1).into(), since_ms: 0 },
            set_version: Some(1),
        },
        Answer::Session { status: SessionStatus::Stub(stub()), set_version: Some(2) },
        Answer::Deleted(deletion()),
        Answer::Nonce { is_fresh: false, next: vec![] },
        Answer::Nonce { is_fresh: true, next: vec![7; 24] },
        Answer::Signed(None),
        Answer::Signed(Some(Signature([3; 64]))),
    ]
}
