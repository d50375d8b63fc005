//! Session-set commands: permissions, limits, idempotency and retention.

use crate::support::*;
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::{AccountId, RegionIndex, SessionId};
use kindred_core::limits;
use kindred_core::model::{
    Actor, Approval, ApprovalKind, Device, EndReason, Receipt, Rejection, Role, Session, TicketOutcome, TicketState,
};
use kindred_core::state_machine::command::{Aggregate, Command, Decision, Effect, Outcome, Principal, Reply};
use kindred_core::state_machine::state::{Key, Record, View as _};

/// An account with a primary, two companions past their quarantine and two within it.
struct Fixture {
    shard: Shard,
    id: AccountId,
    primary: Session,
    established: [Session; 2],
    quarantined: [Session; 2],
    stranger: (AccountId, Session),
}

fn fixture() -> Fixture {
    let mut shard = Shard::default();
    let (id, primary) = shard.registered(1);
    let stranger = shard.registered(2);
    let established = [10, 11].map(|n| shard.linked(&id, &primary, n));
    shard.pass_quarantine();
    let quarantined = [12, 13].map(|n| shard.linked(&id, &primary, n));
    Fixture { shard, id, primary, established, quarantined, stranger }
}

impl Fixture {
    fn session(&self, name: &str) -> Session {
        match name {
            "primary" => self.primary.clone(),
            "old" => self.established[0].clone(),
            "other old" => self.established[1].clone(),
            "young" => self.quarantined[0].clone(),
            "other young" => self.quarantined[1].clone(),
            "stranger" => self.stranger.1.clone(),
            _ => panic!("unknown session name {name}"),
        }
    }

    fn principal(&self, actor: &str) -> Principal {
        match actor {
            "operator" => Principal::Operator("ops".into()),
            "cluster" => Principal::Cluster,
            "key" => Principal::Key(self.primary.device_key),
            name => session_principal(&self.shard.account(&self.id), &self.session(name)),
        }
    }

    fn unlink(&mut self, actor: &str, target: &str) -> Reply {
        let (by, session) = (self.principal(actor), self.session(target).id);
        self.shard.submit(by, Command::Unlink { account: self.id.clone(), session })
    }

    fn others_command(&self, keep: &Session) -> Command {
        let set_version = self.shard.account(&self.id).set_version;
        Command::UnlinkOthers { account: self.id.clone(), keep: keep.id, set_version }
    }

    fn live(&self) -> Vec<SessionId> {
        self.shard.account(&self.id).sessions.iter().map(|s| s.id).collect()
    }
}

#[test]
fn unlink_permissions() {
    let allowed = |reason: EndReason| format!("{reason:?}");
    let (by_primary, by_sibling) =
        (allowed(EndReason::UserUnlinkedFromPrimary), allowed(EndReason::UserUnlinkedFromSibling));
    let (logout, admin) = (allowed(EndReason::SelfLogout), allowed(EndReason::AdminRevoked));
    let (no, quarantined, invalid) =
        ("CallerNotAllowed".to_owned(), "QuarantinedActor".to_owned(), "ProofInvalid".to_owned());
    let unknown = "SessionUnknown".to_owned();
    let targets = ["primary", "old", "other old", "young", "other young", "stranger"];
    let table = [
        ("primary", [&no, &by_primary, &by_primary, &by_primary, &by_primary, &unknown]),
        ("old", [&no, &logout, &by_sibling, &by_sibling, &by_sibling, &unknown]),
        ("young", [&no, &quarantined, &quarantined, &logout, &quarantined, &unknown]),
        ("operator", [&admin, &admin, &admin, &admin, &admin, &unknown]),
        ("stranger", [&invalid; 6]),
        ("cluster", [&invalid; 6]),
        ("key", [&invalid; 6]),
    ];
    for (actor, row) in table {
        for (target, expected) in targets.iter().zip(row) {
            let mut family = fixture();
            let before = family.live();
            let reply = family.unlink(actor, target);
            let actual = match &reply {
                Ok(_) => format!("{:?}", reason(&reply)),
                Err(rejection) => rejection_name(rejection),
            };
            assert_eq!(&actual, expected, "{actor} ends {target}");
            let gone: Vec<_> = before.into_iter().filter(|id| !family.live().contains(id)).collect();
            let named = family.session(target).id;
            assert_eq!(gone, if reply.is_ok() { vec![named] } else { vec![] }, "{actor} ends {target}");
        }
    }
}

#[test]
fn replacing_link_permissions() {
    let targets = ["primary", "old", "other old", "young", "other young", "stranger"];
    let (yes, no, quarantined, unknown) = ("linked", "CallerNotAllowed", "QuarantinedActor", "SessionUnknown");
    let table = [
        ("primary", [no, yes, yes, yes, yes, unknown]),
        ("old", [no, yes, yes, yes, yes, unknown]),
        // A quarantined session may end itself, so it may replace itself.
        ("young", [no, quarantined, quarantined, yes, quarantined, unknown]),
        ("stranger", ["ApprovalInvalid"; 6]),
    ];
    for (actor, row) in table {
        for (target, expected) in targets.iter().zip(row) {
            let mut family = fixture();
            let (id, approver, victim) = (family.id.clone(), family.session(actor), family.session(target).id);
            let before = family.live();
            let reply = family.shard.link(&id, &approver, 50, ApprovalKind::LinkReplacing(victim));
            let actual = match &reply {
                Ok(Outcome::Decided(TicketOutcome::Linked(_))) => "linked".to_owned(),
                Ok(Outcome::Decided(TicketOutcome::Refused(reason))) => rejection_name(reason),
                other => panic!("{other:?}"),
            };
            assert_eq!(actual, expected, "{actor} replaces {target}");
            if expected != yes {
                assert_eq!(family.live(), before);
                continue;
            }
            let tombstone = family.shard.tombstone(&id, &victim).unwrap();
            assert_eq!(tombstone.reason, EndReason::ReplacedByLink);
            assert_eq!(tombstone.actor, Actor::Session(approver.id));
            let receipt = receipt(&reply);
            assert_eq!(receipt.version_after, receipt.version_before + 1, "one change, not two");
            assert_eq!((receipt.sessions_before, receipt.sessions_after.clone()), (before.clone(), family.live()));
            assert_eq!(family.live().len(), before.len());
        }
    }
}

#[test]
fn unlink_others_permissions() {
    for (actor, expected) in [
        ("primary", "ended 4"),
        ("old", "ended 3"),
        ("young", "QuarantinedActor"),
        ("operator", "ended 4"),
        ("stranger", "ProofInvalid"),
        ("cluster", "ProofInvalid"),
    ] {
        let mut family = fixture();
        let keep = if matches!(actor, "old" | "young") { family.session(actor) } else { family.primary.clone() };
        let command = family.others_command(&keep);
        let by = family.principal(actor);
        let before = family.shard.account(&family.id);
        let actual = match family.shard.submit(by, command) {
            Ok(Outcome::EndedOthers { tombstones, auth_epoch, .. }) => {
                assert_eq!(auth_epoch, before.auth_epoch + 1);
                assert!(tombstones.iter().all(|t| t.reason == EndReason::LogoutOthers));
                format!("ended {}", tombstones.len())
            }
            Ok(other) => panic!("{other:?}"),
            Err(rejection) => rejection_name(&rejection),
        };
        assert_eq!(actual, expected, "{actor}");
        assert!(family.live().contains(&family.primary.id), "UnlinkOthers never ends the primary");
    }
}

#[test]
fn only_the_primary_and_operators_change_the_limit() {
    for (actor, expected) in [
        ("primary", "done"),
        ("operator", "done"),
        ("old", "CallerNotAllowed"),
        ("young", "CallerNotAllowed"),
        ("stranger", "ProofInvalid"),
        ("key", "ProofInvalid"),
    ] {
        let mut family = fixture();
        let by = family.principal(actor);
        let reply = family.shard.submit(by, Command::SetLimit { account: family.id.clone(), limit: 9 });
        assert_eq!(reply_name(&reply), expected, "{actor}");
    }
    for (limit, fits) in [(0, false), (1, true), (64, true), (65, false)] {
        let mut family = fixture();
        let by = family.principal("primary");
        let reply = family.shard.submit(by, Command::SetLimit { account: family.id.clone(), limit });
        assert_eq!(reply.is_ok(), fits, "{limit}");
    }
}

#[test]
fn lowered_limit_blocks_links_and_ends_no_session() {
    let mut family = fixture();
    let (before, by) = (family.live(), family.principal("primary"));
    family.shard.submit(by, Command::SetLimit { account: family.id.clone(), limit: 2 }).unwrap();
    assert_eq!(family.live(), before);
    let full = |now| refused(Rejection::CompanionLimitReached { now, max: 2 });
    let (id, primary, victim) = (family.id.clone(), family.primary.clone(), family.established[0].id);
    assert_eq!(family.shard.link(&id, &primary, 50, ApprovalKind::Link), full(4));
    assert_eq!(family.shard.link(&id, &primary, 51, ApprovalKind::LinkReplacing(victim)), full(3));
    assert_eq!(family.live(), before);
}

#[test]
fn link_at_limit_is_refused() {
    let mut family = fixture();
    let (id, primary, before) = (family.id.clone(), family.primary.clone(), family.shard.account(&family.id));
    let reply = family.shard.link(&id, &primary, 50, ApprovalKind::Link);
    assert_eq!(reply, refused(Rejection::CompanionLimitReached { now: 4, max: 4 }));
    assert_eq!(family.shard.account(&id), before);
}

#[test]
fn links_in_one_entry_respect_the_limit() {
    let mut family = fixture();
    family.unlink("primary", "old").unwrap();
    let account = family.shard.account(&family.id);
    let link = |n: u8| {
        let ticket = ticket_id(n, u64::from(n));
        envelope(
            request(u64::from(n)),
            Principal::Cluster,
            link(ticket, n, approval(&account, &family.primary, &ticket, n)),
        )
    };
    let replies = family.shard.entry(0, vec![link(50), link(51), link(50)]);
    assert_eq!(replies[1].0, refused(Rejection::CompanionLimitReached { now: 4, max: 4 }));
    assert_eq!(replies[0].0, replies[2].0, "a repeat returns the same session");
    assert_eq!(family.shard.account(&family.id).sessions.len(), 5);
}

#[test]
fn links_in_one_entry_both_persist() {
    let mut shard = Shard::default();
    let (id, primary) = shard.registered(1);
    let account = shard.account(&id);
    let link = |n: u8| {
        let ticket = ticket_id(n, u64::from(n));
        envelope(request(u64::from(n)), Principal::Cluster, link(ticket, n, approval(&account, &primary, &ticket, n)))
    };
    let replies = shard.entry(0, vec![link(50), link(51)]);
    let (first, second) = (receipt(&replies[0].0), receipt(&replies[1].0));
    assert_eq!(second.sessions_after, [primary.id, first.session, second.session]);
    assert_eq!(shard.account(&id).sessions.iter().map(|s| s.id).collect::<Vec<_>>(), second.sessions_after);
}

#[test]
fn repeated_link_returns_the_same_session() {
    let mut family = fixture();
    family.unlink("primary", "old").unwrap();
    let (account, ticket) = (family.shard.account(&family.id), ticket_id(50, 1));
    let command = link(ticket, 50, approval(&account, &family.primary, &ticket, 50));
    let first = family.shard.by_cluster(command.clone());
    assert_eq!(family.shard.by_cluster(command.clone()), first);
    let session = receipt(&first).session;
    let by = family.principal("primary");
    family.shard.submit(by, Command::Unlink { account: family.id.clone(), session }).unwrap();
    assert_eq!(family.shard.by_cluster(command), first, "a repeat returns the original outcome");
    assert!(!family.live().contains(&session));
}

#[test]
fn refused_ticket_stays_refused() {
    let mut family = fixture();
    let (account, ticket) = (family.shard.account(&family.id), ticket_id(50, 1));
    let command = link(ticket, 50, approval(&account, &family.primary, &ticket, 50));
    let first = family.shard.by_cluster(command.clone());
    family.unlink("primary", "old").unwrap();
    assert_eq!(family.shard.by_cluster(command), first);
    let decide = |decision| Command::DecideTicket { account: account.id.clone(), ticket, decision };
    assert_eq!(family.shard.by_cluster(decide(Decision::Cancelled)), first);
    assert_eq!(family.shard.by_cluster(decide(Decision::Expired)), first);
}

#[test]
fn link_needs_a_matching_current_approval() {
    type Corruption = fn(&mut Approval, &Fixture);
    let corrupt: [(&str, Corruption, Rejection); 6] = [
        ("ticket", |a, _| a.ticket = ticket_id(50, 2), Rejection::ApprovalInvalid),
        ("key", |a, _| a.device_key_hash = sha256(&[key(51).as_bytes()]), Rejection::ApprovalInvalid),
        ("nobody", |a, _| a.approver = unknown_session(1), Rejection::ApprovalInvalid),
        ("a stranger", |a, f| a.approver = f.stranger.1.id, Rejection::ApprovalInvalid),
        ("an older epoch", |a, _| a.auth_epoch -= 1, Rejection::EpochChanged { auth_epoch: 1 }),
        ("a later epoch", |a, _| a.auth_epoch += 1, Rejection::EpochChanged { auth_epoch: 1 }),
    ];
    for (what, corrupt, expected) in corrupt {
        let mut family = fixture();
        family.unlink("primary", "old").unwrap();
        let (account, ticket) = (family.shard.account(&family.id), ticket_id(50, 1));
        let mut approval = approval(&account, &family.primary, &ticket, 50);
        corrupt(&mut approval, &family);
        assert_eq!(family.shard.by_cluster(link(ticket, 50, approval)), refused(expected), "{what}");
        assert_eq!(family.shard.account(&family.id), account, "{what}");
    }
}

#[test]
fn approval_by_ended_session_is_refused() {
    let mut family = fixture();
    let (account, ticket, established) =
        (family.shard.account(&family.id), ticket_id(50, 1), family.established[0].clone());
    let command = link(ticket, 50, approval(&account, &established, &ticket, 50));
    family.unlink("primary", "old").unwrap();
    assert_eq!(family.shard.by_cluster(command), refused(Rejection::ApprovalInvalid));
}

#[test]
fn unlink_others_voids_earlier_approval() {
    let mut family = fixture();
    let (account, ticket) = (family.shard.account(&family.id), ticket_id(50, 1));
    let command = link(ticket, 50, approval(&account, &family.primary, &ticket, 50));
    let (by, others) = (family.principal("primary"), family.others_command(&family.primary));
    // Even within one entry.
    let entry = vec![envelope(request(1), by, others), envelope(request(2), Principal::Cluster, command)];
    let replies = family.shard.entry(0, entry);
    assert_eq!(replies[1].0, refused(Rejection::EpochChanged { auth_epoch: 2 }));
    assert_eq!(family.live(), [family.primary.id]);
}

#[test]
fn unlink_others_raises_epoch_even_if_nothing_ends() {
    let mut shard = Shard::default();
    let (id, primary) = shard.registered(1);
    let before = shard.account(&id);
    let others = Command::UnlinkOthers { account: id.clone(), keep: primary.id, set_version: before.set_version };
    shard.submit(session_principal(&before, &primary), others).unwrap();
    let after = shard.account(&id);
    assert_eq!((after.auth_epoch, after.set_version), (before.auth_epoch + 1, before.set_version));
}

#[test]
fn unlink_others_checks_version_and_kept_session() {
    let mut family = fixture();
    let (by, others) = (family.principal("primary"), family.others_command(&family.primary));
    family.unlink("primary", "old").unwrap();
    let current = family.shard.account(&family.id).set_version;
    let before = family.live();
    assert_eq!(family.shard.submit(by, others), Err(Rejection::SetVersionConflict { current }));
    assert_eq!(family.live(), before);
    // Keeping another session would end the caller implicitly.
    let (by, others) = (family.principal("other old"), family.others_command(&family.primary));
    assert_eq!(family.shard.submit(by, others), Err(Rejection::CallerNotAllowed));
    let (by, others) = (family.principal("operator"), family.others_command(&family.established[0]));
    assert_eq!(family.shard.submit(by, others), Err(Rejection::SessionUnknown), "the kept session has ended");
}

#[test]
fn proof_under_old_epoch_is_rejected() {
    let mut family = fixture();
    let (by, others) = (family.principal("primary"), family.others_command(&family.primary));
    let stale = family.principal("primary");
    family.shard.submit(by, others).unwrap();
    let expected = Err(Rejection::EpochChanged { auth_epoch: 2 });
    let unlink = Command::Unlink { account: family.id.clone(), session: family.primary.id };
    assert_eq!(family.shard.submit(stale.clone(), unlink), expected);
    assert_eq!(family.shard.submit(stale, Command::SetLimit { account: family.id.clone(), limit: 9 }), expected);
}

#[test]
fn ended_actor_gets_its_tombstone_only_with_its_key() {
    let mut family = fixture();
    let ended = ended(&family.unlink("primary", "old"));
    let result = family.unlink("old", "other old");
    assert_eq!(result, Err(Rejection::SessionEnded(Box::new(ended))));
    let Principal::Session { session, auth_epoch, .. } = family.principal("old") else { panic!() };
    let forged = Principal::Session { session, key: key(99), auth_epoch };
    let unlink = Command::Unlink { account: family.id.clone(), session: family.established[1].id };
    assert_eq!(family.shard.submit(forged, unlink), Err(Rejection::ProofInvalid));
}

#[test]
fn second_unlink_returns_the_first_tombstone() {
    let mut family = fixture();
    let first = ended(&family.unlink("primary", "old"));
    let before = family.shard.account(&family.id);
    assert_eq!(ended(&family.unlink("other old", "old")), first);
    assert_eq!(family.shard.account(&family.id), before);
}

#[test]
fn old_unlink_does_not_end_a_relinked_device() {
    let mut family = fixture();
    let (id, primary, first) = (family.id.clone(), family.primary.clone(), family.established[0].clone());
    let unlink =
        envelope(request(1), family.principal("primary"), Command::Unlink { account: id.clone(), session: first.id });
    family.shard.run(unlink.clone()).unwrap();
    let again = family.shard.linked(&id, &primary, 10);
    assert_eq!(again.device_key, first.device_key);
    assert!(again.id != first.id && again.seq > family.quarantined[1].seq);
    family.shard.run(unlink).unwrap();
    assert!(family.live().contains(&again.id));
}

#[test]
fn device_has_one_session_per_account() {
    let mut family = fixture();
    family.unlink("primary", "old").unwrap();
    let (id, primary, other) = (family.id.clone(), family.primary.clone(), family.established[1].clone());
    for (n, session) in [(11, other.id), (1, primary.id)] {
        let reply = family.shard.link(&id, &primary, n, ApprovalKind::Link);
        assert_eq!(reply, refused(Rejection::DeviceKeyAlreadyLinked { session }));
    }
    // A device may replace its own session.
    let reply = family.shard.link(&id, &primary, 11, ApprovalKind::LinkReplacing(other.id));
    assert_eq!(receipt(&reply).sessions_after.len(), 4);
}

#[test]
fn link_records_its_origin_and_preserves_siblings() {
    let mut shard = Shard::default();
    let (id, primary) = shard.registered(1);
    shard.sleep(1_000);
    let first = shard.linked(&id, &primary, 10);
    assert_eq!((first.role, first.seq, first.linked_by), (Role::Companion, 2, Some(primary.id)));
    assert!(first.ticket.is_some());
    assert_eq!((first.linked_at_ms, first.quarantine_until_ms), (1_000, 1_000 + limits::QUARANTINE_MS));
    assert_eq!((first.policy_version, first.key_generation, first.record_version), (3, 1, 1));
    let second = shard.linked(&id, &primary, 11);
    assert_eq!(shard.account(&id).sessions, [primary, first, second]);
}

/// If a lost log tail made a seq repeat, the entry's entropy would still keep the ids distinct (I4, I24).
#[test]
fn session_ids_differ_even_for_equal_seq() {
    let mut shard = Shard::default();
    let (id, primary) = shard.registered(1);
    let mut recovered = shard.clone();
    recovered.index += 1;
    let (lost, found) = (shard.linked(&id, &primary, 10), recovered.linked(&id, &primary, 10));
    assert_eq!(lost.seq, found.seq);
    assert_ne!(lost.id, found.id);
}

#[test]
fn quarantine_ends_on_the_millisecond() {
    for (early_ms, expected) in [(1, "QuarantinedActor"), (0, "UserUnlinkedFromSibling")] {
        let mut family = fixture();
        family.shard.sleep(limits::QUARANTINE_MS - early_ms);
        let reply = family.unlink("young", "old");
        let actual = reply.map_or_else(|r| rejection_name(&r), |o| format!("{:?}", reason(&Ok(o))));
        assert_eq!(actual, expected);
    }
}

#[test]
fn request_id_cannot_be_reused_with_other_arguments() {
    let mut family = fixture();
    let by = family.principal("primary");
    let unlink = |session| envelope(request(1), by.clone(), Command::Unlink { account: family.id.clone(), session });
    let (first, other) = (unlink(family.established[0].id), unlink(family.established[1].id));
    let limit = envelope(request(1), by.clone(), Command::SetLimit { account: family.id.clone(), limit: 9 });
    let (reply, index) = family.shard.entry(0, vec![first.clone()]).remove(0);
    let replies = family.shard.entry(0, vec![first, other, limit]);
    assert_eq!(replies[0], (reply, index));
    assert_eq!(replies[1], (Err(Rejection::RequestIdReused), index));
    assert_eq!(replies[2], (Err(Rejection::RequestIdReused), index));
    assert_eq!(family.live().len(), 4);
}

#[test]
fn rejections_are_stored_and_replies_outlive_epochs() {
    let mut family = fixture();
    let account = family.id.clone();
    let early_unlink = envelope(
        request(1),
        family.principal("young"),
        Command::Unlink { account: account.clone(), session: family.established[0].id },
    );
    let refused = family.shard.run(early_unlink.clone());
    assert!(matches!(refused, Err(Rejection::QuarantinedActor { .. })));
    // The stored rejection is returned until it expires.
    family.shard.sleep(limits::RESULT_TTL_MS - 1);
    family.shard.by_cluster(Command::Tick).unwrap();
    assert_eq!(family.shard.run(early_unlink), refused);

    let done = envelope(
        request(2),
        family.principal("primary"),
        Command::Unlink { account, session: family.established[0].id },
    );
    let answer = family.shard.run(done.clone());
    let (by, others) = (family.principal("primary"), family.others_command(&family.primary));
    family.shard.submit(by, others).unwrap();
    assert_eq!(family.shard.run(done), answer, "the stored reply outlives its epoch");
}

#[test]
fn duplicate_within_one_entry_runs_once() {
    let mut family = fixture();
    let by = family.principal("primary");
    let others = envelope(request(1), by, family.others_command(&family.primary));
    let replies = family.shard.entry(0, vec![others.clone(), others]);
    assert_eq!(replies[0], replies[1]);
    assert_eq!(family.shard.account(&family.id).auth_epoch, 2);
}

#[test]
fn stored_replies_expire_at_their_ttl() {
    let mut family = fixture();
    let kept = |key: &Key| matches!(key, Key::AccountReply(..) | Key::TicketReply(..));
    family.unlink("primary", "old").unwrap();
    family.shard.sleep(limits::RESULT_TTL_MS - 1);
    family.shard.by_cluster(Command::Tick).unwrap();
    assert_eq!(family.shard.count(kept), 1, "only the previous day's replies have expired");
    family.shard.sleep(1);
    family.shard.by_cluster(Command::Tick).unwrap();
    assert_eq!(family.shard.count(kept), 0);
}

#[test]
fn only_permanent_records_outlive_retention() {
    let mut family = fixture();
    family.unlink("primary", "old").unwrap();
    let (by, others) = (family.principal("primary"), family.others_command(&family.primary));
    family.shard.submit(by, others).unwrap();
    family.shard.sleep(limits::OUTCOME_TTL_MS);
    family.shard.by_cluster(Command::Tick).unwrap();
    let items: Vec<_> = family.shard.memory.outbox(0, 1_000).unwrap().into_iter().map(|item| item.id).collect();
    family.shard.by_cluster(Command::AckEffects { effects: items }).unwrap();
    let kept =
        |key: &Key| matches!(key, Key::Shard | Key::Directory(_) | Key::Account(_) | Key::Stub(..) | Key::Change(..));
    assert_eq!(family.shard.count(|key| !kept(key)), 0, "{:?}", family.shard.memory.records.keys());
}

#[test]
fn only_the_latest_changes_are_kept() {
    let mut shard = Shard::default();
    let (id, primary) = shard.registered(1);
    shard.skip_checks();
    for _ in 0..limits::CHANGES_KEPT {
        let session = shard.linked(&id, &primary, 10);
        let by = session_principal(&shard.account(&id), &session);
        shard.submit(by, Command::Unlink { account: id.clone(), session: session.id }).unwrap();
    }
    let version = shard.account(&id).set_version;
    let versions = shard.memory.records.keys().filter_map(|key| match key {
        Key::Change(_, version) => Some(*version),
        _ => None,
    });
    assert_eq!(versions.collect::<Vec<_>>(), (version - limits::CHANGES_KEPT + 1..=version).collect::<Vec<_>>());
}

#[test]
fn register_is_idempotent() {
    let mut shard = Shard::default();
    let command = envelope(request(1), Principal::Key(key(1)), register(&account(1), key(1)));
    let first = shard.run(command.clone());
    assert_eq!(shard.run(command), first);
    let other = envelope(request(2), Principal::Key(key(2)), register(&account(1), key(2)));
    assert_eq!(shard.run(other), Err(Rejection::AccountExists));
    let effects: Vec<_> = shard.memory.outbox(0, 9).unwrap().into_iter().map(|item| item.effect).collect();
    assert_eq!(effects, [Effect::ConfirmClaim { account: account(1), claim: claim(1), home_epoch: 1 }]);
}

#[test]
fn register_checks_region_key_and_lengths() {
    let mut shard = Shard::default();
    let id = account(1);
    let base =
        |home, device| Command::Register { account: id.clone(), claim: claim(1), home, device_key: key(1), device };
    let wrong_region = base(RegionIndex(7), Device::default());
    assert_eq!(shard.submit(Principal::Key(key(1)), wrong_region), Err(Rejection::InvalidRequest("home")));
    assert_eq!(shard.submit(Principal::Key(key(2)), base(REGION, Device::default())), Err(Rejection::ProofInvalid));
    let long = |n: usize| "x".repeat(n + 1);
    for (field, device) in [
        ("platform", Device { platform: long(limits::LABEL_BYTES_MAX), ..Device::default() }),
        ("app_version", Device { app_version: long(limits::LABEL_BYTES_MAX), ..Device::default() }),
        ("display_name", Device { display_name: vec![0; limits::DISPLAY_NAME_BYTES_MAX + 1], ..Device::default() }),
    ] {
        let reply = shard.submit(Principal::Key(key(1)), base(REGION, device));
        assert_eq!(reply, Err(Rejection::InvalidRequest(field)));
    }
    assert_eq!(shard.count(|key| matches!(key, Key::Account(_))), 0);
}

#[test]
fn the_first_claim_wins_and_only_it_is_confirmed() {
    let mut shard = Shard::default();
    let claiming = |n, home| Command::Claim { account: account(1), claim: claim(n), home: RegionIndex(home) };
    let confirm = |n| Command::ConfirmClaim { account: account(1), claim: claim(n), home_epoch: 1 };
    assert_eq!(shard.by_cluster(confirm(1)), Err(Rejection::AccountNotFound));
    let first = shard.by_cluster(claiming(1, 0));
    assert_eq!(shard.by_cluster(claiming(1, 5)), first, "a repeated claim returns the original home region");
    assert_eq!(shard.by_cluster(claiming(2, 0)), Err(Rejection::AccountExists));
    assert_eq!(shard.by_cluster(confirm(2)), Err(Rejection::AccountExists));
    assert_eq!(shard.by_cluster(confirm(1)), Ok(Outcome::Done));
    let confirmed = shard.memory.get(&Key::Directory(account(1))).unwrap();
    assert_eq!(shard.by_cluster(confirm(1)), Ok(Outcome::Done));
    assert_eq!(shard.memory.get(&Key::Directory(account(1))).unwrap(), confirmed);
}

#[test]
fn commands_for_unknown_account_are_rejected() {
    let mut family = fixture();
    let by = family.principal("primary");
    let unknown = account(9);
    for command in [
        Command::Unlink { account: unknown.clone(), session: unknown_session(1) },
        Command::UnlinkOthers { account: unknown.clone(), keep: unknown_session(1), set_version: 0 },
        Command::SetLimit { account: unknown.clone(), limit: 1 },
    ] {
        assert_eq!(family.shard.submit(by.clone(), command), Err(Rejection::AccountNotFound));
    }
    let ticket = ticket_id(50, 1);
    let approval =
        Approval { account: unknown, ..approval(&family.shard.account(&family.id), &family.primary, &ticket, 50) };
    let reply = family.shard.by_cluster(link(ticket, 50, approval));
    assert_eq!(reply, refused(Rejection::AccountNotFound));
}

#[test]
fn shard_time_step_is_capped() {
    let mut shard = Shard::default();
    for (elapsed_ms, expected_ms) in [(0, 0), (700, 700), (u64::MAX, 700 + limits::SHARD_TIME_STEP_MS_MAX)] {
        shard.entry(elapsed_ms, Vec::new());
        assert_eq!(shard.now(), expected_ms);
    }
}

#[test]
fn apply_reports_touched_aggregates_and_effects() {
    let mut family = fixture();
    let touched = |shard: &Shard, command| {
        let entry = kindred_core::state_machine::command::Entry {
            elapsed_ms: 0,
            wall_ms: 0,
            entropy: [1; 32],
            assigns_status_indexes: true,
            commands: vec![envelope(request(1), Principal::Cluster, command)],
        };
        let applied =
            kindred_core::state_machine::apply::apply(&shard.memory, &entry, shard.index + 1, REGION).unwrap();
        (applied.touched, applied.effects)
    };
    family.unlink("primary", "old").unwrap();
    let ticket = ticket_id(50, 1);
    let command = link(ticket, 50, approval(&family.shard.account(&family.id), &family.primary, &ticket, 50));
    assert_eq!(touched(&family.shard, command), (vec![Aggregate::Account(family.id.clone())], true));
    assert_eq!(touched(&family.shard, Command::Tick), (vec![], false));
    family.shard.run(open(50, 1)).unwrap();
    family.shard.sleep(limits::QR_TICKET_TTL_MS);
    let expire = Command::Expire { tickets: vec![ticket] };
    assert_eq!(touched(&family.shard, expire), (vec![Aggregate::Ticket(ticket)], false));
}

#[test]
fn effects_stay_until_acknowledged() {
    let mut family = fixture();
    let ids =
        |shard: &Shard| -> Vec<u64> { shard.memory.outbox(0, 100).unwrap().into_iter().map(|item| item.id).collect() };
    let before = ids(&family.shard);
    assert_eq!(before, (0..6).collect::<Vec<_>>(), "two registrations and four links");
    family.shard.by_cluster(Command::AckEffects { effects: before }).unwrap();
    assert_eq!(ids(&family.shard), Vec::<u64>::new());
    family.unlink("primary", "old").unwrap();
    let (id, primary) = (family.id.clone(), family.primary.clone());
    family.shard.linked(&id, &primary, 50);
    assert_eq!(ids(&family.shard), [6], "effect ids are not reused");
    let item = family.shard.memory.outbox(0, 1).unwrap().remove(0);
    assert!(matches!(item.effect, Effect::Settle { outcome: TicketOutcome::Linked(Receipt { seq: 6, .. }), .. }));
}

/// A complete pairing, from Open to LINKED.
#[test]
fn full_pairing_produces_a_matching_receipt() {
    let mut shard = Shard::default();
    let (id, primary) = shard.registered(1);
    let (ticket, account) = (ticket_id(50, 1), shard.account(&id));
    shard.run(open(50, 1)).unwrap();
    shard
        .submit(session_principal(&account, &primary), Command::Scan { ticket, scan: scan(&account, &primary) })
        .unwrap();
    shard
        .submit(session_principal(&account, &primary), approve(ticket, approval(&account, &primary, &ticket, 50)))
        .unwrap();
    let link = kindred_core::state_machine::apply::link_command(&shard.ticket(&ticket)).unwrap();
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
    assert_eq!(kindred_core::state_machine::apply::link_command(&shard.ticket(&ticket)), None);
    let change = shard.memory.get(&Key::Change(id, 2)).unwrap();
    assert!(matches!(change, Some(Record::Change(change)) if change.log_index == result.log_index));
}
