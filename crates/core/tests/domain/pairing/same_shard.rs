//! A ticket in the same shard as its account is approved, linked and settled in one entry.

use crate::support::*;

/// A shard with one account, and tickets of its own region.
struct Fixture {
    shard: Shard,
    id: AccountId,
    primary: Session,
    counter: u64,
}

impl Fixture {
    fn new() -> Self {
        let (shard, id, primary) = Shard::with_account();
        Self { shard, id, primary, counter: 0 }
    }

    fn account(&self) -> Account {
        self.shard.account(&self.id)
    }

    /// A ticket of the device with `key(n)`, scanned by the primary.
    fn scanned(&mut self, n: u8) -> TicketId {
        self.counter += 1;
        let opened_by = request(7_000 + self.counter);
        let ticket = TicketId::compose(REGION, Slot::of(key(n).as_bytes()), &key(n), &opened_by);
        let open = Command::Open {
            ticket,
            device_key: key(n),
            method: Method::Qr,
            requester: Requester::default(),
            key: None,
            terms: None,
            code_digest: None,
            context: None,
            session_lifetime_ms: 0,
        };
        self.shard.run(invocation(opened_by, Principal::Key(key(n)), open)).unwrap();
        let scan = scan(&self.account(), &self.primary);
        self.shard.submit(self.principal(), Command::Scan { ticket, scan }).unwrap();
        ticket
    }

    fn principal(&self) -> Principal {
        self.shard.principal(&self.id, &self.primary)
    }

    fn approval(&self, ticket: &TicketId, n: u8) -> Approval {
        approval(&self.account(), &self.primary, ticket, n)
    }

    fn prepare_approval(&mut self, n: u8, kind: ApprovalKind) -> (TicketId, Invocation) {
        let ticket = self.scanned(n);
        self.counter += 1;
        let approval = Approval { kind, ..self.approval(&ticket, n) };
        (ticket, invocation(request(8_000 + self.counter), self.principal(), approve(ticket, approval)))
    }

    fn outbox(&self) -> usize {
        self.shard.count(|key| matches!(key, Key::Outbox(_)))
    }
}

fn state(reply: &Reply) -> TicketState {
    match reply {
        Ok(Outcome::Ticket(ticket)) => ticket.state.clone(),
        other => panic!("no ticket: {other:?}"),
    }
}

#[test]
fn one_entry_approves_links_and_settles() {
    let mut fixture = Fixture::new();
    let effects = fixture.outbox();
    let (ticket, approving) = fixture.prepare_approval(2, ApprovalKind::Link);
    let reply = fixture.shard.run(approving);
    let TicketState::Linked { account, receipt, envelope } = state(&reply) else { panic!("{reply:?}") };
    assert_eq!((account, envelope), (fixture.id.clone(), ENVELOPE.to_vec()));
    assert_eq!(receipt.sessions_after, [fixture.primary.id, receipt.session]);
    assert_eq!(receipt.log_index, fixture.shard.index);
    assert_eq!(fixture.shard.outcome(&fixture.id, &ticket), Some(TicketOutcome::Linked(receipt)));
    assert_eq!(fixture.outbox(), effects, "no Settle is emitted");
    assert_eq!(fixture.shard.count(|key| matches!(key, Key::Timer(_, Timer::Saga(_)))), 0);
}

#[test]
fn repeated_approval_returns_the_same_session() {
    let mut fixture = Fixture::new();
    let (_, approving) = fixture.prepare_approval(2, ApprovalKind::Link);
    let first = fixture.shard.run(approving.clone());
    let version = fixture.account().set_version;
    assert_eq!(state(&fixture.shard.run(approving.clone())), state(&first));
    let twice = fixture.shard.entry(0, vec![approving.clone(), approving]);
    assert!(twice.iter().all(|(reply, _)| state(reply) == state(&first)));
    assert_eq!(fixture.account().set_version, version);
}

#[test]
fn racing_approvals_respect_the_limit() {
    let mut fixture = Fixture::new();
    let limit = Command::SetLimit { account: fixture.id.clone(), limit: 1 };
    fixture.shard.submit(fixture.principal(), limit).unwrap();
    let (_, first) = fixture.prepare_approval(2, ApprovalKind::Link);
    let (late, second) = fixture.prepare_approval(3, ApprovalKind::Link);
    let replies = fixture.shard.entry(0, vec![first, second.clone()]);
    let TicketState::Linked { receipt, .. } = state(&replies[0].0) else { panic!("{replies:?}") };
    let reason = Rejection::CompanionLimitReached { now: 1, max: 1 };
    let refused = TicketState::Refused { account: fixture.id.clone(), reason: reason.clone() };
    assert_eq!(state(&replies[1].0), refused);
    assert_eq!(fixture.shard.ticket(&late).state, refused);
    assert_eq!(fixture.shard.run(second), Err(reason), "a retry gets the rejection");
    let sessions: Vec<_> = fixture.account().sessions.iter().map(|s| s.id).collect();
    assert_eq!(sessions, [fixture.primary.id, receipt.session]);
}

#[test]
fn replacing_link_ends_only_the_named_session() {
    let mut fixture = Fixture::new();
    let [victim, sibling] = [4, 5].map(|n| fixture.shard.linked(&fixture.id, &fixture.primary, n));
    let (_, approving) = fixture.prepare_approval(2, ApprovalKind::LinkReplacing(victim.id));
    let reply = fixture.shard.run(approving);
    let TicketState::Linked { receipt, .. } = state(&reply) else { panic!("{reply:?}") };
    assert_eq!(receipt.sessions_after, [fixture.primary.id, sibling.id, receipt.session]);
    assert_eq!(fixture.shard.tombstone(&fixture.id, &victim.id).unwrap().reason, EndReason::ReplacedByLink);
    assert_eq!(fixture.shard.tombstone(&fixture.id, &sibling.id), None);
}

#[test]
fn unlink_others_voids_earlier_approval() {
    let mut fixture = Fixture::new();
    let (ticket, approving) = fixture.prepare_approval(2, ApprovalKind::Link);
    let version = fixture.account().set_version;
    let others = Command::UnlinkOthers { account: fixture.id.clone(), keep: fixture.primary.id, set_version: version };
    fixture.shard.submit(fixture.principal(), others).unwrap();
    let reply = fixture.shard.run(approving);
    let TicketState::Refused { reason, .. } = state(&reply) else { panic!("{reply:?}") };
    assert_eq!(reason, Rejection::EpochChanged { auth_epoch: 2 });
    assert_eq!(fixture.account().sessions.len(), 1);
    assert!(matches!(fixture.shard.outcome(&fixture.id, &ticket), Some(TicketOutcome::Refused(_))));
}

#[test]
fn remote_account_leaves_ticket_approved() {
    let mut fixture = Fixture::new();
    let ticket = fixture.scanned(2);
    let approval = fixture.approval(&ticket, 2);
    // Remove the account, as if it were in another shard.
    fixture.shard.memory.records.remove(&Key::Account(fixture.id.clone()));

    let principal = Principal::Session { session: fixture.primary.id, key: key(1), auth_epoch: 1 };
    fixture.shard.skip_checks();
    let reply = fixture.shard.submit(principal, approve(ticket, approval));
    assert!(matches!(state(&reply), TicketState::Approved { .. }), "{reply:?}");
}
