//! Session-set commands: permissions, limits, idempotency and retention.

use crate::support::*;
use kindred_core::limits;
use kindred_core::model::{Actor, Role};
use kindred_core::outcome::{Aggregate, Effect};
use kindred_core::state_machine::command::Decision;

/// An account with a primary, two companions past their quarantine and two within it.
struct Fixture {
    shard: Shard,
    id: AccountId,
    primary: Session,
    established: [Session; 2],
    quarantined: [Session; 2],
    stranger: (AccountId, Session),
}

impl Fixture {
    fn new() -> Self {
        let (mut shard, id, primary) = Shard::with_account();
        let stranger = shard.registered(2);
        let established = [10, 11].map(|n| shard.linked(&id, &primary, n));
        shard.pass_quarantine();
        let quarantined = [12, 13].map(|n| shard.linked(&id, &primary, n));
        Self { shard, id, primary, established, quarantined, stranger }
    }

    fn account(&self) -> Account {
        self.shard.account(&self.id)
    }

    fn session(&self, name: &str) -> Session {
        match name {
            "primary" => self.primary.clone(),
            "old" => self.established[0].clone(),
            "other old" => self.established[1].clone(),
            "new" => self.quarantined[0].clone(),
            "other new" => self.quarantined[1].clone(),
            "stranger" => self.stranger.1.clone(),
            _ => panic!("unknown session name {name}"),
        }
    }

    fn principal(&self, actor: &str) -> Principal {
        match actor {
            "operator" => operator(),
            "cluster" => Principal::Cluster,
            "key" => Principal::Key(self.primary.device_key),
            name => self.shard.principal(&self.id, &self.session(name)),
        }
    }

    fn unlink(&mut self, actor: &str, target: &str) -> Reply {
        let by = self.principal(actor);
        let session = self.session(target).id;
        self.shard.submit(by, unlink(&self.id, session))
    }

    fn link(&mut self, n: u8, kind: ApprovalKind) -> Reply {
        self.shard.link(&self.id, &self.primary, n, kind)
    }

    fn link_command(&self, approver: &Session) -> Command {
        let ticket = ticket_id(50, 1);
        link(ticket, 50, approval(&self.account(), approver, &ticket, 50))
    }

    fn others_command(&self, keep: &Session) -> Command {
        let set_version = self.account().set_version;
        Command::UnlinkOthers { account: self.id.clone(), keep: keep.id, set_version }
    }

    fn live(&self) -> Vec<SessionId> {
        self.shard.live(&self.id)
    }
}

#[test]
fn unlink_permissions() {
    let allowed = |reason: EndReason| format!("{reason:?}");
    let by_primary = allowed(EndReason::UserUnlinkedFromPrimary);
    let by_sibling = allowed(EndReason::UserUnlinkedFromSibling);
    let logout = allowed(EndReason::SelfLogout);
    let admin = allowed(EndReason::AdminRevoked);
    let no = "CallerNotAllowed".to_owned();
    let quarantined = "QuarantinedActor".to_owned();
    let invalid = "ProofInvalid".to_owned();
    let unknown = "SessionUnknown".to_owned();
    let targets = ["primary", "old", "other old", "new", "other new", "stranger"];
    let table = [
        ("primary", [&no, &by_primary, &by_primary, &by_primary, &by_primary, &unknown]),
        ("old", [&no, &logout, &by_sibling, &by_sibling, &by_sibling, &unknown]),
        ("new", [&no, &quarantined, &quarantined, &logout, &quarantined, &unknown]),
        ("operator", [&admin, &admin, &admin, &admin, &admin, &unknown]),
        ("stranger", [&invalid; 6]),
        ("cluster", [&invalid; 6]),
        ("key", [&invalid; 6]),
    ];
    for (actor, row) in table {
        for (target, expected) in targets.iter().zip(row) {
            let mut fixture = Fixture::new();
            let before = fixture.live();
            let reply = fixture.unlink(actor, target);
            let actual = match &reply {
                Ok(_) => format!("{:?}", reason(&reply)),
                Err(rejection) => rejection_name(rejection),
            };
            assert_eq!(&actual, expected, "{actor} ends {target}");
            let gone: Vec<_> = before.into_iter().filter(|id| !fixture.live().contains(id)).collect();
            let named = fixture.session(target).id;
            assert_eq!(gone, if reply.is_ok() { vec![named] } else { vec![] }, "{actor} ends {target}");
        }
    }
}

#[test]
fn replacing_link_permissions() {
    let targets = ["primary", "old", "other old", "new", "other new", "stranger"];
    let yes = "linked";
    let no = "CallerNotAllowed";
    let quarantined = "QuarantinedActor";
    let unknown = "SessionUnknown";
    let table = [
        ("primary", [no, yes, yes, yes, yes, unknown]),
        ("old", [no, yes, yes, yes, yes, unknown]),
        // A quarantined session may end itself, so it may replace itself.
        ("new", [no, quarantined, quarantined, yes, quarantined, unknown]),
        ("stranger", ["ApprovalInvalid"; 6]),
    ];
    for (actor, row) in table {
        for (target, expected) in targets.iter().zip(row) {
            let mut fixture = Fixture::new();
            let id = fixture.id.clone();
            let approver = fixture.session(actor);
            let victim = fixture.session(target).id;
            let before = fixture.live();
            let reply = fixture.shard.link(&id, &approver, 50, ApprovalKind::LinkReplacing(victim));
            let actual = match &reply {
                Ok(Outcome::Decided(TicketOutcome::Linked(_))) => "linked".to_owned(),
                Ok(Outcome::Decided(TicketOutcome::Refused(reason))) => rejection_name(reason),
                other => panic!("{other:?}"),
            };
            assert_eq!(actual, expected, "{actor} replaces {target}");
            if expected != yes {
                assert_eq!(fixture.live(), before);
                continue;
            }
            let tombstone = fixture.shard.tombstone(&id, &victim).unwrap();
            assert_eq!(tombstone.reason, EndReason::ReplacedByLink);
            assert_eq!(tombstone.actor, Actor::Session(approver.id));
            let receipt = receipt(&reply);
            assert_eq!(receipt.version_after, receipt.version_before + 1, "one change, not two");
            assert_eq!((receipt.sessions_before, receipt.sessions_after.clone()), (before.clone(), fixture.live()));
            assert_eq!(fixture.live().len(), before.len());
        }
    }
}

#[test]
fn unlink_others_permissions() {
    for (actor, expected) in [
        ("primary", "ended 4"),
        ("old", "ended 3"),
        ("new", "QuarantinedActor"),
        ("operator", "ended 4"),
        ("stranger", "ProofInvalid"),
        ("cluster", "ProofInvalid"),
    ] {
        let mut fixture = Fixture::new();
        let keep = if matches!(actor, "old" | "new") { fixture.session(actor) } else { fixture.primary.clone() };
        let command = fixture.others_command(&keep);
        let by = fixture.principal(actor);
        let before = fixture.account();
        let actual = match fixture.shard.submit(by, command) {
            Ok(Outcome::EndedOthers { tombstones, auth_epoch, .. }) => {
                assert_eq!(auth_epoch, before.auth_epoch + 1);
                assert!(tombstones.iter().all(|t| t.reason == EndReason::LogoutOthers));
                format!("ended {}", tombstones.len())
            }
            Ok(other) => panic!("{other:?}"),
            Err(rejection) => rejection_name(&rejection),
        };
        assert_eq!(actual, expected, "{actor}");
        assert!(fixture.live().contains(&fixture.primary.id), "UnlinkOthers never ends the primary");
    }
}

#[test]
fn only_the_primary_and_operators_change_the_limit() {
    for (actor, expected) in [
        ("primary", "done"),
        ("operator", "done"),
        ("old", "CallerNotAllowed"),
        ("new", "CallerNotAllowed"),
        ("stranger", "ProofInvalid"),
        ("key", "ProofInvalid"),
    ] {
        let mut fixture = Fixture::new();
        let reply =
            fixture.shard.submit(fixture.principal(actor), Command::SetLimit { account: fixture.id.clone(), limit: 9 });
        assert_eq!(reply_name(&reply), expected, "{actor}");
    }
    for (limit, fits) in [(0, false), (1, true), (64, true), (65, false)] {
        let mut fixture = Fixture::new();
        let reply = fixture
            .shard
            .submit(fixture.principal("primary"), Command::SetLimit { account: fixture.id.clone(), limit });
        assert_eq!(reply.is_ok(), fits, "{limit}");
    }
}

#[test]
fn lowered_limit_blocks_links_and_ends_no_session() {
    let mut fixture = Fixture::new();
    let before = fixture.live();
    let by = fixture.principal("primary");
    fixture.shard.submit(by, Command::SetLimit { account: fixture.id.clone(), limit: 2 }).unwrap();
    assert_eq!(fixture.live(), before);
    let full = |now| refused(Rejection::CompanionLimitReached { now, max: 2 });
    let victim = fixture.established[0].id;
    assert_eq!(fixture.link(50, ApprovalKind::Link), full(4));
    assert_eq!(fixture.link(51, ApprovalKind::LinkReplacing(victim)), full(3));
    assert_eq!(fixture.live(), before);
}

#[test]
fn link_at_limit_is_refused() {
    let mut fixture = Fixture::new();
    let before = fixture.account();
    let reply = fixture.link(50, ApprovalKind::Link);
    assert_eq!(reply, refused(Rejection::CompanionLimitReached { now: 4, max: 4 }));
    assert_eq!(fixture.account(), before);
}

#[test]
fn links_in_one_entry_respect_the_limit() {
    let mut fixture = Fixture::new();
    fixture.unlink("primary", "old").unwrap();
    let account = fixture.account();
    let link = |n: u8| {
        let ticket = ticket_id(n, u64::from(n));
        invocation(
            request(u64::from(n)),
            Principal::Cluster,
            link(ticket, n, approval(&account, &fixture.primary, &ticket, n)),
        )
    };
    let replies = fixture.shard.entry(0, vec![link(50), link(51), link(50)]);
    assert_eq!(replies[1].0, refused(Rejection::CompanionLimitReached { now: 4, max: 4 }));
    assert_eq!(replies[0].0, replies[2].0, "a repeat returns the same session");
    assert_eq!(fixture.account().sessions.len(), 5);
}

#[test]
fn links_in_one_entry_both_persist() {
    let (mut shard, id, primary) = Shard::with_account();
    let account = shard.account(&id);
    let link = |n: u8| {
        let ticket = ticket_id(n, u64::from(n));
        invocation(request(u64::from(n)), Principal::Cluster, link(ticket, n, approval(&account, &primary, &ticket, n)))
    };
    let replies = shard.entry(0, vec![link(50), link(51)]);
    let first = receipt(&replies[0].0);
    let second = receipt(&replies[1].0);
    assert_eq!(second.sessions_after, [primary.id, first.session, second.session]);
    assert_eq!(shard.live(&id), second.sessions_after);
}

#[test]
fn repeated_link_returns_the_same_session() {
    let mut fixture = Fixture::new();
    fixture.unlink("primary", "old").unwrap();
    let command = fixture.link_command(&fixture.primary);
    let first = fixture.shard.by_cluster(command.clone());
    assert_eq!(fixture.shard.by_cluster(command.clone()), first);
    let session = receipt(&first).session;
    fixture.shard.submit(fixture.principal("primary"), unlink(&fixture.id, session)).unwrap();
    assert_eq!(fixture.shard.by_cluster(command), first, "a repeat returns the original outcome");
    assert!(!fixture.live().contains(&session));
}

#[test]
fn refused_ticket_stays_refused() {
    let mut fixture = Fixture::new();
    let command = fixture.link_command(&fixture.primary);
    let first = fixture.shard.by_cluster(command.clone());
    fixture.unlink("primary", "old").unwrap();
    assert_eq!(fixture.shard.by_cluster(command), first);
    let decide = |decision| Command::DecideTicket { account: account(1), ticket: ticket_id(50, 1), decision };
    assert_eq!(fixture.shard.by_cluster(decide(Decision::Cancelled)), first);
    assert_eq!(fixture.shard.by_cluster(decide(Decision::Expired)), first);
}

#[test]
fn link_needs_a_matching_current_approval() {
    type Corruption = fn(&mut Approval, &Fixture);
    let corrupt: [(&str, Corruption, Rejection); 6] = [
        ("ticket", |a, _| a.ticket = ticket_id(50, 2), Rejection::ApprovalInvalid),
        ("key", |a, _| a.device_key_hash = sha256(&[key(51).as_bytes()]), Rejection::ApprovalInvalid),
        ("unknown approver", |a, _| a.approver = unknown_session(1), Rejection::ApprovalInvalid),
        ("a stranger", |a, f| a.approver = f.stranger.1.id, Rejection::ApprovalInvalid),
        ("an older epoch", |a, _| a.auth_epoch -= 1, Rejection::EpochChanged { auth_epoch: 1 }),
        ("a later epoch", |a, _| a.auth_epoch += 1, Rejection::EpochChanged { auth_epoch: 1 }),
    ];
    for (what, corrupt, expected) in corrupt {
        let mut fixture = Fixture::new();
        fixture.unlink("primary", "old").unwrap();
        let account = fixture.account();
        let ticket = ticket_id(50, 1);
        let mut approval = approval(&account, &fixture.primary, &ticket, 50);
        corrupt(&mut approval, &fixture);
        assert_eq!(fixture.shard.by_cluster(link(ticket, 50, approval)), refused(expected), "{what}");
        assert_eq!(fixture.account(), account, "{what}");
    }
}

#[test]
fn approval_by_ended_session_is_refused() {
    let mut fixture = Fixture::new();
    let command = fixture.link_command(&fixture.established[0]);
    fixture.unlink("primary", "old").unwrap();
    assert_eq!(fixture.shard.by_cluster(command), refused(Rejection::ApprovalInvalid));
}

#[test]
fn unlink_others_voids_earlier_approval() {
    let mut fixture = Fixture::new();
    let command = fixture.link_command(&fixture.primary);
    let by = fixture.principal("primary");
    let others = fixture.others_command(&fixture.primary);
    // Even within one entry.
    let entry = vec![invocation(request(1), by, others), invocation(request(2), Principal::Cluster, command)];
    let replies = fixture.shard.entry(0, entry);
    assert_eq!(replies[1].0, refused(Rejection::EpochChanged { auth_epoch: 2 }));
    assert_eq!(fixture.live(), [fixture.primary.id]);
}

#[test]
fn unlink_others_raises_epoch_even_if_nothing_ends() {
    let (mut shard, id, primary) = Shard::with_account();
    let before = shard.account(&id);
    let others = Command::UnlinkOthers { account: id.clone(), keep: primary.id, set_version: before.set_version };
    shard.submit(session_principal(&before, &primary), others).unwrap();
    let after = shard.account(&id);
    assert_eq!((after.auth_epoch, after.set_version), (before.auth_epoch + 1, before.set_version));
}

#[test]
fn unlink_others_checks_version_and_kept_session() {
    let mut fixture = Fixture::new();
    let by = fixture.principal("primary");
    let others = fixture.others_command(&fixture.primary);
    fixture.unlink("primary", "old").unwrap();
    let current = fixture.account().set_version;
    let before = fixture.live();
    assert_eq!(fixture.shard.submit(by, others), Err(Rejection::SetVersionConflict { current }));
    assert_eq!(fixture.live(), before);
    // Keeping another session would end the caller implicitly.
    let by = fixture.principal("other old");
    let others = fixture.others_command(&fixture.primary);
    assert_eq!(fixture.shard.submit(by, others), Err(Rejection::CallerNotAllowed));
    let by = fixture.principal("operator");
    let others = fixture.others_command(&fixture.established[0]);
    assert_eq!(fixture.shard.submit(by, others), Err(Rejection::SessionUnknown), "the kept session has ended");
}

#[test]
fn proof_under_old_epoch_is_rejected() {
    let mut fixture = Fixture::new();
    let by = fixture.principal("primary");
    let others = fixture.others_command(&fixture.primary);
    let stale = fixture.principal("primary");
    fixture.shard.submit(by, others).unwrap();
    let expected = Err(Rejection::EpochChanged { auth_epoch: 2 });
    let unlink = unlink(&fixture.id, fixture.primary.id);
    assert_eq!(fixture.shard.submit(stale.clone(), unlink), expected);
    assert_eq!(fixture.shard.submit(stale, Command::SetLimit { account: fixture.id.clone(), limit: 9 }), expected);
}

#[test]
fn ended_actor_gets_its_tombstone_only_with_its_key() {
    let mut fixture = Fixture::new();
    let ended = ended(&fixture.unlink("primary", "old"));
    let result = fixture.unlink("old", "other old");
    assert_eq!(result, Err(Rejection::SessionEnded(Box::new(ended))));
    let Principal::Session { session, auth_epoch, .. } = fixture.principal("old") else { panic!() };
    let forged = Principal::Session { session, key: key(99), auth_epoch };
    let unlink = unlink(&fixture.id, fixture.established[1].id);
    assert_eq!(fixture.shard.submit(forged, unlink), Err(Rejection::ProofInvalid));
}

#[test]
fn second_unlink_returns_the_first_tombstone() {
    let mut fixture = Fixture::new();
    let first = ended(&fixture.unlink("primary", "old"));
    let before = fixture.account();
    assert_eq!(ended(&fixture.unlink("other old", "old")), first);
    assert_eq!(fixture.account(), before);
}

#[test]
fn old_unlink_does_not_end_a_relinked_device() {
    let mut fixture = Fixture::new();
    let id = fixture.id.clone();
    let primary = fixture.primary.clone();
    let first = fixture.established[0].clone();
    let unlink = invocation(request(1), fixture.principal("primary"), unlink(&id, first.id));
    fixture.shard.run(unlink.clone()).unwrap();
    let again = fixture.shard.linked(&id, &primary, 10);
    assert_eq!(again.device_key, first.device_key);
    assert!(again.id != first.id && again.seq > fixture.quarantined[1].seq);
    fixture.shard.run(unlink).unwrap();
    assert!(fixture.live().contains(&again.id));
}

#[test]
fn device_has_one_session_per_account() {
    let mut fixture = Fixture::new();
    fixture.unlink("primary", "old").unwrap();
    let other = fixture.established[1].clone();
    for (n, session) in [(11, other.id), (1, fixture.primary.id)] {
        let reply = fixture.link(n, ApprovalKind::Link);
        assert_eq!(reply, refused(Rejection::DeviceKeyAlreadyLinked { session }));
    }
    // A device may replace its own session.
    let reply = fixture.link(11, ApprovalKind::LinkReplacing(other.id));
    assert_eq!(receipt(&reply).sessions_after.len(), 4);
}

#[test]
fn link_records_its_origin_and_preserves_siblings() {
    let (mut shard, id, primary) = Shard::with_account();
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
    let (mut shard, id, primary) = Shard::with_account();
    let mut recovered = shard.clone();
    recovered.index += 1;
    let lost = shard.linked(&id, &primary, 10);
    let found = recovered.linked(&id, &primary, 10);
    assert_eq!(lost.seq, found.seq);
    assert_ne!(lost.id, found.id);
}

#[test]
fn quarantine_ends_on_the_millisecond() {
    for (early_ms, expected) in [(1, "QuarantinedActor"), (0, "UserUnlinkedFromSibling")] {
        let mut fixture = Fixture::new();
        fixture.shard.sleep(limits::QUARANTINE_MS - early_ms);
        let reply = fixture.unlink("new", "old");
        let actual = reply.map_or_else(|r| rejection_name(&r), |o| format!("{:?}", reason(&Ok(o))));
        assert_eq!(actual, expected);
    }
}

#[test]
fn request_id_cannot_be_reused_with_other_arguments() {
    let mut fixture = Fixture::new();
    let by = fixture.principal("primary");
    let end = |session| invocation(request(1), by.clone(), unlink(&fixture.id, session));
    let first = end(fixture.established[0].id);
    let other = end(fixture.established[1].id);
    let limit = invocation(request(1), by.clone(), Command::SetLimit { account: fixture.id.clone(), limit: 9 });
    let (reply, index) = fixture.shard.entry(0, vec![first.clone()]).remove(0);
    let replies = fixture.shard.entry(0, vec![first, other, limit]);
    assert_eq!(replies[0], (reply, index));
    assert_eq!(replies[1], (Err(Rejection::RequestIdReused), index));
    assert_eq!(replies[2], (Err(Rejection::RequestIdReused), index));
    assert_eq!(fixture.live().len(), 4);
}

#[test]
fn rejections_are_stored_and_replies_outlive_epochs() {
    let mut fixture = Fixture::new();
    let command = unlink(&fixture.id, fixture.established[0].id);
    let early_unlink = invocation(request(1), fixture.principal("new"), command.clone());
    let refused = fixture.shard.run(early_unlink.clone());
    assert!(matches!(refused, Err(Rejection::QuarantinedActor { .. })));
    // The stored rejection is returned until it expires.
    fixture.shard.sleep(limits::RESULT_TTL_MS - 1);
    fixture.shard.tick(1);
    assert_eq!(fixture.shard.run(early_unlink), refused);

    let done = invocation(request(2), fixture.principal("primary"), command);
    let answer = fixture.shard.run(done.clone());
    fixture.shard.submit(fixture.principal("primary"), fixture.others_command(&fixture.primary)).unwrap();
    assert_eq!(fixture.shard.run(done), answer, "the stored reply outlives its epoch");
}

#[test]
fn duplicate_within_one_entry_runs_once() {
    let mut fixture = Fixture::new();
    let by = fixture.principal("primary");
    let others = invocation(request(1), by, fixture.others_command(&fixture.primary));
    let replies = fixture.shard.entry(0, vec![others.clone(), others]);
    assert_eq!(replies[0], replies[1]);
    assert_eq!(fixture.account().auth_epoch, 2);
}

#[test]
fn stored_replies_expire_at_their_ttl() {
    let mut fixture = Fixture::new();
    let kept = |key: &Key| matches!(key, Key::AccountReply(..) | Key::TicketReply(..));
    fixture.unlink("primary", "old").unwrap();
    fixture.shard.sleep(limits::RESULT_TTL_MS - 1);
    fixture.shard.tick(1);
    assert_eq!(fixture.shard.count(kept), 1, "only the previous day's replies have expired");
    fixture.shard.sleep(1);
    fixture.shard.tick(1);
    assert_eq!(fixture.shard.count(kept), 0);
}

#[test]
fn only_permanent_records_outlive_retention() {
    let mut fixture = Fixture::new();
    fixture.unlink("primary", "old").unwrap();
    fixture.shard.submit(fixture.principal("primary"), fixture.others_command(&fixture.primary)).unwrap();
    fixture.shard.sleep(limits::OUTCOME_TTL_MS);
    fixture.shard.tick(1);
    let items: Vec<_> = fixture.shard.memory.outbox(0, 1_000).unwrap().into_iter().map(|item| item.id).collect();
    fixture.shard.by_cluster(Command::AckEffects { effects: items }).unwrap();
    let kept =
        |key: &Key| matches!(key, Key::Shard | Key::Directory(_) | Key::Account(_) | Key::Stub(..) | Key::Change(..));
    assert_eq!(fixture.shard.count(|key| !kept(key)), 0, "{:?}", fixture.shard.memory.records.keys());
}

#[test]
fn only_the_latest_changes_are_kept() {
    let (mut shard, id, primary) = Shard::with_account();
    shard.skip_checks();
    for _ in 0..limits::CHANGES_KEPT {
        let session = shard.linked(&id, &primary, 10);
        let by = shard.principal(&id, &session);
        shard.submit(by, unlink(&id, session.id)).unwrap();
    }
    let version = shard.account(&id).set_version;
    let versions = shard.memory.records.keys().filter_map(|key| match key {
        Key::Change(_, version) => Some(*version),
        _ => None,
    });
    assert_eq!(versions.collect::<Vec<_>>(), (version - limits::CHANGES_KEPT + 1..=version).collect::<Vec<_>>());
}

#[test]
fn commands_for_unknown_account_are_rejected() {
    let mut fixture = Fixture::new();
    let by = fixture.principal("primary");
    let unknown = account(9);
    for command in [
        unlink(&unknown, unknown_session(1)),
        Command::UnlinkOthers { account: unknown.clone(), keep: unknown_session(1), set_version: 0 },
        Command::SetLimit { account: unknown.clone(), limit: 1 },
    ] {
        assert_eq!(fixture.shard.submit(by.clone(), command), Err(Rejection::AccountNotFound));
    }
    let ticket = ticket_id(50, 1);
    let approval = Approval { account: unknown, ..approval(&fixture.account(), &fixture.primary, &ticket, 50) };
    let reply = fixture.shard.by_cluster(link(ticket, 50, approval));
    assert_eq!(reply, refused(Rejection::AccountNotFound));
}

#[test]
fn apply_reports_touched_aggregates_and_effects() {
    let mut fixture = Fixture::new();
    let touched = |shard: &Shard, command| {
        let entry = Entry {
            elapsed_ms: 0,
            wall_ms: 0,
            entropy: [1; 32],
            assigns_status_indexes: true,
            is_compact: crate::is_compact(),
            event_retention_ms: 0,
            commands: vec![invocation(request(1), Principal::Cluster, command)],
            has_revocation_rules: false,
            has_removal_rules: false,
            steady_wall_ms: 0,
            has_lock_events: false,
        };
        let applied = apply(&shard.memory, &entry, shard.index + 1, REGION).unwrap();
        (applied.touched, applied.effects)
    };
    fixture.unlink("primary", "old").unwrap();
    let ticket = ticket_id(50, 1);
    let command = fixture.link_command(&fixture.primary);
    assert_eq!(touched(&fixture.shard, command), (vec![Aggregate::Account(fixture.id.clone())], true));
    assert_eq!(touched(&fixture.shard, Command::Tick), (vec![], false));
    fixture.shard.run(open(50, 1)).unwrap();
    fixture.shard.sleep(limits::QR_TICKET_TTL_MS);
    let expire = Command::Expire { tickets: vec![ticket] };
    assert_eq!(touched(&fixture.shard, expire), (vec![Aggregate::Ticket(ticket)], false));
}

#[test]
fn effects_stay_until_acknowledged() {
    let mut fixture = Fixture::new();
    let ids =
        |shard: &Shard| -> Vec<u64> { shard.memory.outbox(0, 100).unwrap().into_iter().map(|item| item.id).collect() };
    let before = ids(&fixture.shard);
    assert_eq!(before, (0..6).collect::<Vec<_>>(), "two registrations and four links");
    fixture.shard.by_cluster(Command::AckEffects { effects: before }).unwrap();
    assert_eq!(ids(&fixture.shard), Vec::<u64>::new());
    fixture.unlink("primary", "old").unwrap();
    fixture.shard.linked(&fixture.id, &fixture.primary, 50);
    assert_eq!(ids(&fixture.shard), [6], "effect ids are not reused");
    let item = fixture.shard.memory.outbox(0, 1).unwrap().remove(0);
    assert!(matches!(item.effect, Effect::Settle { outcome: TicketOutcome::Linked(Receipt { seq: 6, .. }), .. }));
}
