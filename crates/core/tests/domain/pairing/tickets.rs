//! The ticket state machine: a table of every command in every state, then races, retries and timers.

use crate::support::*;
use kindred_core::limits;
use kindred_core::outcome::Effect;
use kindred_core::state::due_timers;
use kindred_core::state_machine::apply::link_command;
use kindred_core::state_machine::command::Decision;

/// The companion's key.
const NEW: u8 = 100;
const OPENED_BY: u64 = 77;

struct Pairing {
    shard: Shard,
    ann: (AccountId, Session),
    bob: (AccountId, Session),
    ticket: TicketId,
}

impl Pairing {
    /// The shard's timers as `(due_ms, timer)`. Timers that share one `Record::Removals` are listed individually.
    /// The stored ticket, without the replies that any request may add.
    fn without_replies(&self) -> Option<Ticket> {
        let Record::Ticket(ticket) = self.shard.memory.records.get(&Key::Ticket(self.ticket))? else { return None };
        Some(Ticket { replies: None, ..Ticket::clone(ticket) })
    }

    fn timers(&self) -> Vec<(u64, Timer)> {
        let one_by_one = |(key, record): (&Key, &Record)| match (key, record) {
            (Key::Timer(due_ms, _), Record::Removals(timers)) => timers.iter().map(|t| (*due_ms, t.clone())).collect(),
            (Key::Timer(due_ms, timer), _) => vec![(*due_ms, timer.clone())],
            _ => Vec::new(),
        };
        self.shard.memory.records.iter().flat_map(one_by_one).collect()
    }

    fn at(state: &str) -> Self {
        let mut shard = Shard::default();
        let ann = shard.registered(1);
        let bob = shard.registered(2);
        let mut pairing = Self { shard, ann, bob, ticket: ticket_id(NEW, OPENED_BY) };
        let path: &[&str] = match state {
            "none" => &[],
            "open" => &["open"],
            "scanned" => &["open", "scan"],
            "approved" => &["open", "scan", "approve"],
            "linked" => &["open", "scan", "approve", "settle linked"],
            "refused" => &["open", "scan", "approve", "settle refused"],
            "expired" => &["open", "late expire"],
            "denied" => &["open", "scan", "deny"],
            "cancelled" => &["open", "cancel"],
            _ => panic!("no state {state}"),
        };
        for step in path {
            pairing.step(step).unwrap();
        }
        assert_eq!(pairing.state(), state);
        pairing
    }

    fn state(&self) -> &'static str {
        match self.shard.memory.records.get(&Key::Ticket(self.ticket)) {
            Some(Record::Ticket(ticket)) => state_name(&ticket.state),
            _ => "none",
        }
    }

    fn by_ann(&self) -> Principal {
        self.shard.principal(&self.ann.0, &self.ann.1)
    }

    fn approval(&self) -> Approval {
        approval(&self.shard.account(&self.ann.0), &self.ann.1, &self.ticket, NEW)
    }

    fn step(&mut self, step: &str) -> Reply {
        let ticket = self.ticket;
        let ann = self.shard.account(&self.ann.0);
        let bob = self.shard.account(&self.bob.0);
        let by_ann = session_principal(&ann, &self.ann.1);
        let by_bob = session_principal(&bob, &self.bob.1);
        let by_device = Principal::Key(key(NEW));
        if let Some(step) = step.strip_prefix("late ") {
            self.shard.sleep(limits::QR_TICKET_TTL_MS);
            return self.step(step);
        }
        let settle = |outcome| (Principal::Cluster, Command::Settle { ticket, outcome });
        let other_victim = ApprovalKind::LinkReplacing(unknown_session(5));
        let (principal, command) = match step {
            "open" => return self.shard.run(open(NEW, OPENED_BY)),
            "scan" => (by_ann, Command::Scan { ticket, scan: scan(&ann, &self.ann.1) }),
            "scan by another" => (by_bob, Command::Scan { ticket, scan: scan(&bob, &self.bob.1) }),
            "approve" => (by_ann, approve(ticket, self.approval())),
            "approve otherwise" => (by_ann, approve(ticket, Approval { kind: other_victim, ..self.approval() })),
            "approve by another" => (by_bob, approve(ticket, approval(&bob, &self.bob.1, &ticket, NEW))),
            "deny" => (by_ann, Command::Deny { ticket }),
            "deny by another" => (by_bob, Command::Deny { ticket }),
            "cancel" => (by_device, Command::Cancel { ticket }),
            "cancel by another" => (Principal::Key(key(9)), Command::Cancel { ticket }),
            "expire" => (Principal::Cluster, Command::Expire { tickets: vec![ticket] }),
            "settle linked" => settle(self.linked()),
            "settle refused" => settle(TicketOutcome::Refused(Rejection::ApprovalInvalid)),
            "settle cancelled" => settle(TicketOutcome::Cancelled),
            "settle expired" => settle(TicketOutcome::Expired),
            _ => panic!("no step {step}"),
        };
        self.shard.submit(principal, command)
    }

    fn linked(&mut self) -> TicketOutcome {
        let link = link(self.ticket, NEW, self.approval());
        TicketOutcome::Linked(receipt(&self.shard.by_cluster(link)))
    }
}

const STATES: [&str; 9] =
    ["none", "open", "scanned", "approved", "linked", "refused", "expired", "denied", "cancelled"];

// Replies in the five terminal states.
const REJECTED: [&str; 5] =
    ["TicketAlreadyUsed", "ApprovalInvalid", "TicketExpired", "TicketDenied", "TicketCancelled"];
const DENY_REPLIES: [&str; 5] = ["TicketAlreadyUsed", "ApprovalInvalid", "TicketExpired", "denied", "TicketCancelled"];
const UNCHANGED: [&str; 5] = ["linked", "refused", "expired", "denied", "cancelled"];

/// For each command, the reply in each of STATES, with → and the new state if the ticket changes.
const TABLE: &[(&str, [&str; 4], [&str; 5])] = &[
    ("open", ["open → open", "open", "scanned", "approved"], UNCHANGED),
    ("scan", ["TicketNotFound", "scanned → scanned", "scanned → scanned", "TicketAlreadyUsed"], REJECTED),
    ("late scan", ["TicketNotFound", "TicketExpired", "TicketExpired", "TicketAlreadyUsed"], REJECTED),
    // A scanned ticket stays bound and is marked contested.
    (
        "scan by another",
        ["TicketNotFound", "scanned → scanned", "TicketAlreadyUsed → scanned", "TicketAlreadyUsed"],
        REJECTED,
    ),
    ("approve", ["TicketNotFound", "TicketNotReady", "approved → approved", "approved"], REJECTED),
    ("late approve", ["TicketNotFound", "TicketNotReady", "TicketExpired", "approved"], REJECTED),
    ("approve otherwise", ["TicketNotFound", "TicketNotReady", "approved → approved", "TicketAlreadyUsed"], REJECTED),
    ("approve by another", ["TicketNotFound", "TicketNotReady", "ProofInvalid", "TicketAlreadyUsed"], REJECTED),
    ("deny", ["TicketNotFound", "TicketNotReady", "denied → denied", "TicketAlreadyUsed"], DENY_REPLIES),
    ("deny by another", ["TicketNotFound", "TicketNotReady", "ProofInvalid", "TicketAlreadyUsed"], DENY_REPLIES),
    ("cancel", ["TicketNotFound", "cancelled → cancelled", "cancelled → cancelled", "approved"], UNCHANGED),
    ("cancel by another", ["TicketNotFound", "ProofInvalid", "ProofInvalid", "ProofInvalid"], ["ProofInvalid"; 5]),
    ("expire", ["done", "done", "done", "done"], ["done"; 5]),
    ("late expire", ["done", "done → expired", "done → expired", "done"], ["done"; 5]),
    ("settle linked", ["TicketNotFound", "open", "scanned", "linked → linked"], UNCHANGED),
    ("settle refused", ["TicketNotFound", "open", "scanned", "refused → refused"], UNCHANGED),
    ("settle cancelled", ["TicketNotFound", "open", "scanned", "cancelled → cancelled"], UNCHANGED),
    ("settle expired", ["TicketNotFound", "open", "scanned", "expired → expired"], UNCHANGED),
];

#[test]
fn transitions_match_the_table() {
    for (step, live, terminal) in TABLE {
        for (state, expected) in STATES.iter().zip(live.iter().chain(terminal)) {
            let mut pairing = Pairing::at(state);
            let before = pairing.without_replies();
            let reply = pairing.step(step);
            let (replied, leads_to) = expected.split_once(" → ").unwrap_or((expected, state));
            assert_eq!((reply_name(&reply).as_str(), pairing.state()), (replied, leads_to), "{step} in {state}");
            let after = pairing.without_replies();
            assert_eq!(before != after, expected.contains('→'), "{step} in {state} changes the ticket");
        }
    }
}

/// I13: every open ticket has a deadline or saga timer, every closed one a removal timer, and none has two.
#[test]
fn every_state_has_exactly_one_timer() {
    for (step, ..) in TABLE {
        for state in STATES {
            let mut pairing = Pairing::at(state);
            let _ = pairing.step(step);
            let of_ticket = pairing.timers().into_iter().filter_map(|(_, timer)| match timer {
                Timer::TicketDeadline(t) if t == pairing.ticket => Some("deadline"),
                // This timer is not deleted when the ticket stops waiting.
                Timer::TicketExpiry(t) if t == pairing.ticket && matches!(pairing.state(), "open" | "scanned") => {
                    Some("deadline")
                }
                Timer::Saga(t) if t == pairing.ticket => Some("saga"),
                Timer::TicketRemoval(t) if t == pairing.ticket => Some("removal"),
                _ => None,
            });
            let expected: &[&str] = match pairing.state() {
                "none" => &[],
                "open" | "scanned" => &["deadline"],
                "approved" => &["saga"],
                _ => &["removal"],
            };
            assert_eq!(of_ticket.collect::<Vec<_>>(), expected, "{step} in {state}");
        }
    }
}

#[test]
fn mismatched_approval_is_rejected() {
    type Corruption = fn(&mut Approval);
    let corrupt: [(&str, Corruption); 6] = [
        ("account", |a| a.account = account(2)),
        ("ticket", |a| a.ticket = ticket_id(NEW, 1)),
        ("key", |a| a.device_key_hash = sha256(&[key(9).as_bytes()])),
        ("approver", |a| a.approver = unknown_session(9)),
        ("envelope", |a| a.envelope_hash = sha256(&[b"another"])),
        ("epoch", |a| a.auth_epoch += 1),
    ];
    for (field, corrupt) in corrupt {
        let mut pairing = Pairing::at("scanned");
        let mut approval = pairing.approval();
        corrupt(&mut approval);
        let by_ann = pairing.by_ann();
        let reply = pairing.shard.submit(by_ann, approve(pairing.ticket, approval));
        let expected = if field == "epoch" { "EpochChanged" } else { "ApprovalInvalid" };
        assert_eq!((reply_name(&reply).as_str(), pairing.state()), (expected, "scanned"), "{field}");
    }
}

#[test]
fn approval_lifetime_starts_at_the_scan() {
    let mut pairing = Pairing::at("scanned");
    let approval = Approval { lifetime_ms: 30_000, ..pairing.approval() };
    let by_ann = pairing.by_ann();
    let mut late = pairing.shard.clone();
    pairing.shard.sleep(30_000);
    let reply = pairing.shard.submit(by_ann.clone(), approve(pairing.ticket, approval.clone()));
    assert_eq!(reply_name(&reply), "approved");
    late.sleep(30_001);
    assert_eq!(reply_name(&late.submit(by_ann, approve(pairing.ticket, approval))), "TicketExpired");
}

#[test]
fn oversized_envelope_is_rejected() {
    let mut pairing = Pairing::at("scanned");
    let by_ann = pairing.by_ann();
    let envelope = vec![0; limits::ENVELOPE_BYTES_MAX + 1];
    let command = Command::Approve {
        ticket: pairing.ticket,
        approval: pairing.approval(),
        envelope,
        number: None,
        session_lifetime_ms: 0,
    };
    assert_eq!(pairing.shard.submit(by_ann, command), Err(Rejection::InvalidRequest("envelope")));
}

#[test]
fn ticket_id_must_match_key_and_request() {
    let mut shard = Shard::default();
    let mut wrong = open(NEW, OPENED_BY);
    wrong.request = request(OPENED_BY + 1);
    assert_eq!(shard.run(wrong), Err(Rejection::InvalidRequest("ticket")));
    let mut stranger = open(NEW, OPENED_BY);
    stranger.principal = Principal::Key(key(9));
    assert_eq!(shard.run(stranger), Err(Rejection::ProofInvalid));
}

#[test]
fn cancel_and_link_race_has_one_winner() {
    for cancel_first in [true, false] {
        for one_entry in [true, false] {
            let mut pairing = Pairing::at("approved");
            let account = pairing.ann.0.clone();
            let decision = Decision::Cancelled;
            let decide = Command::DecideTicket { account: account.clone(), ticket: pairing.ticket, decision };
            let link = link(pairing.ticket, NEW, pairing.approval());
            let mut commands = vec![
                invocation(request(1), Principal::Cluster, link),
                invocation(request(2), Principal::Cluster, decide),
            ];
            if cancel_first {
                commands.reverse();
            }
            let entries = if one_entry { vec![commands] } else { commands.into_iter().map(|c| vec![c]).collect() };
            let mut replied = Vec::new();
            for entry in entries {
                replied.extend(pairing.shard.entry(0, entry).into_iter().map(|(reply, _)| reply));
            }
            assert_eq!(replied[0], replied[1], "both get the same outcome");
            let cancelled = replied[0] == Ok(Outcome::Decided(TicketOutcome::Cancelled));
            assert_eq!(cancelled, cancel_first);
            let live = pairing.shard.account(&account).sessions.len();
            assert_eq!(live, if cancel_first { 1 } else { 2 });

            // Only one Settle is emitted, and a conflicting one has no effect.
            let outbox = pairing.shard.memory.outbox(0, 100).unwrap();
            let settles: Vec<_> = outbox.iter().filter(|i| matches!(i.effect, Effect::Settle { .. })).collect();
            assert_eq!(settles.len(), 1);
            let Effect::Settle { ticket, outcome } = settles[0].effect.clone() else { panic!() };
            pairing.shard.by_cluster(Command::Settle { ticket, outcome }).unwrap();
            pairing.step("settle refused").unwrap();
            assert_eq!(pairing.state(), if cancel_first { "cancelled" } else { "linked" });
        }
    }
}

#[test]
fn retry_returns_the_current_ticket() {
    let mut pairing = Pairing::at("scanned");
    let by_ann = pairing.by_ann();
    let approve = invocation(request(1), by_ann, approve(pairing.ticket, pairing.approval()));
    let (first, decided_at) = pairing.shard.entry(0, vec![approve.clone()]).remove(0);
    assert_eq!(reply_name(&first), "approved");
    let outcome = pairing.linked();
    pairing.shard.by_cluster(Command::Settle { ticket: pairing.ticket, outcome }).unwrap();
    let (again, index) = pairing.shard.entry(0, vec![approve.clone()]).remove(0);
    assert_eq!((reply_name(&again).as_str(), index), ("linked", decided_at), "a retry returns the original log index");

    let mut refused = Pairing::at("scanned");
    refused.shard.run(approve.clone()).unwrap();
    refused.step("settle refused").unwrap();
    assert_eq!(refused.shard.run(approve), Err(Rejection::ApprovalInvalid), "a retry returns the rejection");
}

#[test]
fn rescan_refreshes_the_epoch() {
    let mut pairing = Pairing::at("scanned");
    let account = pairing.shard.account(&pairing.ann.0);
    let by_ann = session_principal(&account, &pairing.ann.1);
    let others =
        Command::UnlinkOthers { account: account.id.clone(), keep: pairing.ann.1.id, set_version: account.set_version };
    pairing.shard.submit(by_ann, others).unwrap();
    assert_eq!(reply_name(&pairing.step("approve")), "EpochChanged");
    pairing.step("scan").unwrap();
    assert_eq!(reply_name(&pairing.step("approve")), "approved");
}

#[test]
fn outcome_outlives_the_settled_ticket() {
    let mut pairing = Pairing::at("approved");
    let outcome = pairing.linked();
    let settle = Command::Settle { ticket: pairing.ticket, outcome: outcome.clone() };
    pairing.shard.by_cluster(settle).unwrap();
    pairing.shard.sleep(limits::TICKET_KEPT_MS - 1);
    pairing.shard.tick(1);
    assert_eq!(pairing.state(), "linked");
    pairing.shard.sleep(1);
    pairing.shard.tick(1);
    assert_eq!(pairing.state(), "none");
    assert_eq!(pairing.shard.outcome(&pairing.ann.0, &pairing.ticket), Some(outcome));
    // A Link repeated after the ticket's removal still gets the recorded outcome.
    let again = link(pairing.ticket, NEW, pairing.approval());
    assert!(matches!(pairing.shard.by_cluster(again), Ok(Outcome::Decided(TicketOutcome::Linked(_)))));
    assert_eq!(pairing.shard.account(&pairing.ann.0).sessions.len(), 2);
    pairing.shard.sleep(limits::OUTCOME_TTL_MS);
    pairing.shard.tick(1);
    assert_eq!(pairing.shard.outcome(&pairing.ann.0, &pairing.ticket), None);
}

#[test]
fn removals_of_one_entry_share_a_timer() {
    let mut shard = Shard::default();
    let opened: Vec<_> = (1..=40).map(|n| open(n, OPENED_BY)).collect();
    let tickets: Vec<_> = (1..=40).map(|n| ticket_id(n, OPENED_BY)).collect();
    shard.is_compact = false;
    shard.entry(0, opened);
    let stored = |shard: &Shard| shard.count(|key| matches!(key, Key::TicketReply(..)));
    let removals = |shard: &Shard| shard.count(|key| matches!(key, Key::Timer(_, timer) if timer.is_removal()));
    assert_eq!((stored(&shard), removals(&shard)), (40, 1));
    shard.sleep(limits::QR_TICKET_TTL_MS);
    shard.by_cluster(Command::Expire { tickets: tickets.clone() }).unwrap();
    assert_eq!(removals(&shard), 2);
    shard.sleep(limits::RESULT_TTL_MS - limits::QR_TICKET_TTL_MS - 1);
    shard.tick(1);
    assert_eq!(stored(&shard), 40);
    shard.sleep(1);
    shard.tick(1);
    assert_eq!((stored(&shard), removals(&shard)), (0, 1), "the stored replies have expired");
    assert_eq!(shard.count(|key| matches!(key, Key::Ticket(_))), 40, "the tickets have not expired");
    shard.sleep(limits::TICKET_KEPT_MS);
    shard.tick(1);
    assert_eq!(shard.count(|key| matches!(key, Key::Ticket(_) | Key::Timer(..))), 0);
}

#[test]
fn stuck_sagas_do_not_starve_removals() {
    let mut pairing = Pairing::at("denied");
    let stuck = limits::TICK_REMOVALS_MAX + limits::TIMERS_SEEN_MAX + 1;
    for n in 0..u64::try_from(stuck).unwrap() {
        let timer = Key::Timer(0, Timer::Saga(ticket_id(NEW, 10_000 + n)));
        pairing.shard.memory.records.insert(timer, Record::Timer);
    }
    pairing.shard.sleep(limits::TICKET_KEPT_MS);
    pairing.shard.tick(1);
    assert_eq!(pairing.state(), "none");
    let sagas = |key: &Key| matches!(key, Key::Timer(_, Timer::Saga(_)));
    assert_eq!(pairing.shard.count(sagas), stuck, "Tick leaves them to the leader");
}

#[test]
fn removal_backlog_clears_in_one_round() {
    let mut pairing = Pairing::at("open");
    // More expired replies than one timer scan covers.
    let busy = AccountId::new(b"busy").unwrap();
    for n in 0..20_000 {
        let timer = Timer::AccountReplyRemoval(busy.clone(), request(100_000 + n));
        pairing.shard.memory.records.insert(Key::Timer(0, timer), Record::Timer);
    }
    pairing.shard.sleep(limits::QR_TICKET_TTL_MS);
    let find = |shard: &Shard, wanted: fn(&Timer) -> bool| {
        due_timers(&shard.memory, shard.now(), 1, |_, timer| wanted(timer)).unwrap().len()
    };
    let is_deadline = |timer: &Timer| matches!(timer, Timer::TicketDeadline(_));
    assert_eq!(find(&pairing.shard, is_deadline), 0, "hidden");
    let mut ticks = 0;
    while find(&pairing.shard, Timer::is_removal) > 0 {
        pairing.shard.tick(1);
        ticks += 1;
    }
    assert!(ticks <= limits::TICKS_AT_ONCE_MAX, "{ticks}");
    // Tick itself expires a compact ticket.
    let expected = if crate::is_compact() { (0, "expired") } else { (1, "open") };
    assert_eq!((find(&pairing.shard, is_deadline), pairing.state()), expected);
}

#[test]
fn timer_scan_filters_in_order() {
    let mut shard = Shard::default();
    for n in 0..1_000u64 {
        let timer = if n % 100 == 99 { Timer::TicketDeadline } else { Timer::Saga };
        shard.memory.records.insert(Key::Timer(n, timer(ticket_id(NEW, n))), Record::Timer);
    }
    let deadlines = |_: u64, timer: &Timer| matches!(timer, Timer::TicketDeadline(_));
    let dues = |until_ms, limit| -> Vec<u64> {
        due_timers(&shard.memory, until_ms, limit, deadlines).unwrap().into_iter().map(|(due_ms, _)| due_ms).collect()
    };
    assert_eq!(dues(u64::MAX, 3), [99, 199, 299]);
    assert_eq!(dues(250, 3), [99, 199]);
    assert_eq!(dues(u64::MAX, 64).len(), 10);
}

#[test]
fn two_ticks_in_one_entry_do_not_remove_what_was_written_between_them() {
    let mut pairing = Pairing::at("open");
    pairing.step("late expire").unwrap();
    pairing.shard.sleep(limits::RESULT_TTL_MS);
    let tick = || invocation(request(0), Principal::Cluster, Command::Tick);
    pairing.shard.entry(0, vec![tick(), open(NEW, OPENED_BY), tick()]);
    assert_eq!(pairing.state(), "open", "the reopened ticket survives");
    let reopened_at = pairing.shard.index;
    assert_eq!(pairing.shard.entry(0, vec![open(NEW, OPENED_BY)])[0].1, reopened_at, "its stored reply survives");
}

#[test]
fn expire_is_bounded() {
    let mut shard = Shard::default();
    let count = u64::try_from(limits::EXPIRE_TICKETS_MAX + 1).unwrap();
    let tickets: Vec<_> = (0..count).map(|n| ticket_id(NEW, n)).collect();
    (0..count).for_each(|n| drop(shard.run(open(NEW, n))));
    shard.sleep(limits::QR_TICKET_TTL_MS);
    shard.by_cluster(Command::Expire { tickets: tickets.clone() }).unwrap();
    let open = tickets.iter().filter(|t| shard.ticket(t).state == TicketState::Open).count();
    assert_eq!(open, 1);
}

#[test]
fn full_pairing_produces_a_matching_receipt() {
    let (mut shard, id, primary) = Shard::with_account();
    let ticket = ticket_id(50, 1);
    let account = shard.account(&id);
    shard.run(open(50, 1)).unwrap();
    shard
        .submit(session_principal(&account, &primary), Command::Scan { ticket, scan: scan(&account, &primary) })
        .unwrap();
    shard
        .submit(session_principal(&account, &primary), approve(ticket, approval(&account, &primary, &ticket, 50)))
        .unwrap();
    let link = link_command(&shard.ticket(&ticket)).unwrap();
    let receipt = receipt(&shard.run(link));
    let item = shard.memory.outbox(0, 9).unwrap().pop().unwrap();
    let Effect::Settle { ticket: settled, outcome } = item.effect else { panic!() };
    shard.by_cluster(Command::Settle { ticket: settled, outcome }).unwrap();
    let TicketState::Linked { account: linked, receipt: result, envelope } = shard.ticket(&ticket).state else {
        panic!()
    };
    assert_eq!((linked, result.clone(), envelope.as_slice()), (id.clone(), receipt, ENVELOPE));
    let account = shard.account(&id);
    assert_eq!((result.version_after, result.digest_after), (account.set_version, account.set_digest));
    assert_eq!(link_command(&shard.ticket(&ticket)), None);
    let change = shard.memory.get(&Key::Change(id, 2)).unwrap();
    assert!(matches!(change, Some(Record::Change(change)) if change.log_index == result.log_index));
}
