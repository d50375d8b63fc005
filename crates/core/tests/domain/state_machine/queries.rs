//! Queries, client-side digest verification, ref windows and shard routing.

use crate::support::*;
use kindred_core::account::set_digest;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::invariants::check_change;
use kindred_core::limits::{CHANGES_KEPT, QR_TICKET_TTL_MS, REF_WINDOW_FIRST_MS, REF_WINDOW_MS};
use kindred_core::model::{Role, SetChange};
use kindred_core::state_machine::query::{SessionStatus, TicketAnswer, answer};

fn status(shard: &Shard, account: &AccountId, session: SessionId) -> (SessionStatus, Option<u64>) {
    match shard.query(&Query::Session(account.clone(), session)) {
        Answer::Session { status, set_version } => (status, set_version),
        other => panic!("{other:?}"),
    }
}

fn changes(shard: &Shard, account: &AccountId, from: u64) -> Vec<SetChange> {
    match shard.query(&Query::Changes(account.clone(), from)) {
        Answer::Changes { changes, .. } => changes,
        other => panic!("{other:?}"),
    }
}

/// An account after links, a replacement and unlinks, left with the primary and one companion.
fn account_with_history() -> (Shard, AccountId, Session) {
    let (mut shard, id, primary) = Shard::with_account();
    for n in 10..13 {
        shard.linked(&id, &primary, n);
    }
    let victim = shard.account(&id).sessions[1].id;
    receipt(&shard.link(&id, &primary, 20, ApprovalKind::LinkReplacing(victim)));
    let session = shard.account(&id).sessions[1].id;
    shard.submit(shard.principal(&id, &primary), unlink(&id, session)).unwrap();
    let set_version = shard.account(&id).set_version;
    let others = Command::UnlinkOthers { account: id.clone(), keep: primary.id, set_version };
    shard.submit(shard.principal(&id, &primary), others).unwrap();
    shard.linked(&id, &primary, 30);
    (shard, id, primary)
}

#[test]
fn session_status_is_active_ended_or_unknown() {
    let (shard, id, primary) = account_with_history();
    let version = Some(shard.account(&id).set_version);
    assert_eq!(status(&shard, &id, primary.id), (SessionStatus::Active(primary.into()), version));
    assert_eq!(status(&shard, &id, unknown_session(1)), (SessionStatus::Unknown, version));
    assert_eq!(status(&shard, &account(9), unknown_session(1)), (SessionStatus::Unknown, None), "unknown account");
    let ended = changes(&shard, &id, 0).into_iter().flat_map(|change| change.ended);
    let mut count = 0;
    for tombstone in ended {
        let actual = status(&shard, &id, tombstone.session.id);
        assert_eq!(actual, (SessionStatus::Ended(Box::new(tombstone)), version));
        count += 1;
    }
    assert_eq!(count, 4);
}

#[test]
fn lookup_by_key_finds_live_or_latest_session() {
    let (mut shard, id, primary) = Shard::with_account();
    let (other, other_primary) = shard.registered(2);
    let by_key = |shard: &Shard, id: &AccountId| match shard.query(&Query::SessionByKey(id.clone(), key(10))) {
        Answer::Session { status, .. } => status,
        answer => panic!("{answer:?}"),
    };
    assert_eq!(by_key(&shard, &id), SessionStatus::Unknown);
    let mut last = None;
    for _ in 0..2 {
        let session = shard.linked(&id, &primary, 10);
        assert_eq!(by_key(&shard, &id), SessionStatus::Active(session.clone().into()));
        let unlink = unlink(&id, session.id);
        last = Some(ended(&shard.submit(shard.principal(&id, &primary), unlink)));
    }
    shard.linked(&other, &other_primary, 10);
    assert_eq!(
        by_key(&shard, &id),
        SessionStatus::Ended(Box::new(last.unwrap())),
        "the latest tombstone of this account"
    );
}

/// A client that rebuilds the session set from changes alone.
struct Client {
    version: u64,
    digest: kindred_core::id::Digest,
    sessions: Vec<Session>,
}

impl Client {
    fn follow(&mut self, change: &SetChange) {
        assert_eq!(change.version, self.version + 1);
        self.version = change.version;
        self.digest = set_digest::next(&self.digest, change.version, &change.added, &change.ended);
        assert_eq!(self.digest, change.digest);
        self.sessions.retain(|s| change.ended.iter().all(|t| t.session.id != s.id));
        self.sessions.extend(change.added.iter().cloned());
    }
}

#[test]
fn changes_rebuild_the_set_from_any_version() {
    let (shard, id, _) = account_with_history();
    let account = shard.account(&id);
    let all = changes(&shard, &id, 0);
    for from in 0..=account.set_version {
        let mut client = Client { version: 0, digest: set_digest::empty(&id), sessions: Vec::new() };
        let at = usize::try_from(from).unwrap();
        all[..at].iter().for_each(|change| client.follow(change));
        changes(&shard, &id, from).iter().for_each(|change| client.follow(change));
        let found = (client.version, client.digest, client.sessions);
        assert_eq!(
            found,
            (account.set_version, account.set_digest, account.live_sessions().cloned().collect()),
            "from {from}"
        );
    }
}

#[test]
fn digest_covers_every_field_of_a_change() {
    let (shard, id, _) = account_with_history();
    let change = changes(&shard, &id, 0).into_iter().find(|c| !c.added.is_empty() && !c.ended.is_empty()).unwrap();
    let base = set_digest::next(&set_digest::empty(&id), change.version, &change.added, &change.ended);
    let with = |corrupt: fn(&mut SetChange)| {
        let mut change = change.clone();
        corrupt(&mut change);
        set_digest::next(&set_digest::empty(&id), change.version, &change.added, &change.ended)
    };
    let others = [
        set_digest::next(&set_digest::empty(&account(2)), change.version, &change.added, &change.ended),
        with(|c| c.version += 1),
        with(|c| c.added.clear()),
        with(|c| c.added[0].id = unknown_session(1)),
        with(|c| c.added[0].seq += 1),
        with(|c| c.added[0].device_key = key(99)),
        with(|c| c.ended.clear()),
        with(|c| c.ended[0].session.id = unknown_session(1)),
        with(|c| c.ended[0].session.seq += 1),
        with(|c| c.ended[0].reason = EndReason::AdminRevoked),
    ];
    for (n, other) in others.iter().enumerate() {
        assert!(*other != base && !others[..n].contains(other), "{n}");
    }
}

#[test]
fn partially_expired_changes_are_not_returned() {
    let (mut shard, id, primary) = Shard::with_account();
    shard.skip_checks();
    for _ in 0..=CHANGES_KEPT / 2 {
        let session = shard.linked(&id, &primary, 10).id;
        shard.submit(shard.principal(&id, &primary), unlink(&id, session)).unwrap();
    }
    let version = shard.account(&id).set_version;
    let oldest = version - CHANGES_KEPT;
    assert_eq!(changes(&shard, &id, oldest).len(), usize::try_from(CHANGES_KEPT).unwrap());
    assert_eq!(changes(&shard, &id, oldest - 1), [], "the client needs a snapshot");
    assert_eq!(changes(&shard, &id, version - 1).len(), 1);
}

#[test]
fn future_version_has_no_changes() {
    let (shard, id, _) = account_with_history();
    let version = shard.account(&id).set_version;
    for from in [version, version + 1, u64::MAX - 1, u64::MAX] {
        assert_eq!(changes(&shard, &id, from), []);
    }
}

#[test]
fn missing_records_give_empty_answers() {
    let shard = Shard::default();
    let ticket = TicketId([1; 16]);
    assert_eq!(shard.query(&Query::Account(account(1))), Answer::Account(None));
    assert_eq!(shard.query(&Query::Directory(account(1))), Answer::Directory(None));
    assert_eq!(shard.query(&Query::Outcome(account(1), ticket)), Answer::Outcome(None));
    assert_eq!(shard.query(&Query::Ticket(ticket)), Answer::Ticket(None));
    let changes = Answer::Changes { account: None, changes: Vec::new() };
    assert_eq!(shard.query(&Query::Changes(account(1), 0)), changes);
}

fn ticket(shard: &Shard, id: TicketId) -> TicketAnswer {
    match shard.query(&Query::Ticket(id)) {
        Answer::Ticket(Some(answer)) => *answer,
        other => panic!("{other:?}"),
    }
}

#[test]
fn refs_rotate_after_a_minute_and_then_every_twenty_seconds() {
    let id = ticket_id(50, 1);
    for (age_ms, window, left_ms) in [
        (0, 0u16, REF_WINDOW_FIRST_MS),
        (1, 0, REF_WINDOW_FIRST_MS - 1),
        (REF_WINDOW_FIRST_MS - 1, 0, 1),
        (REF_WINDOW_FIRST_MS, 1, REF_WINDOW_MS),
        (REF_WINDOW_FIRST_MS + REF_WINDOW_MS - 1, 1, 1),
        (REF_WINDOW_FIRST_MS + REF_WINDOW_MS, 2, REF_WINDOW_MS),
        (150_000, 5, 10_000),
        (QR_TICKET_TTL_MS, 6, 0),
        (QR_TICKET_TTL_MS + 24 * HOUR_MS, 4326, 0),
    ] {
        let mut shard = Shard::default();
        shard.sleep(12_345);
        shard.run(open(50, 1)).unwrap();
        shard.sleep(age_ms);
        let answer = ticket(&shard, id);
        assert_eq!(answer.reference, TICKET_KEY.reference(&id, window), "after {age_ms} ms");
        assert_eq!(answer.reference_ttl_ms, left_ms, "after {age_ms} ms");
        assert_eq!(answer.ticket_ttl_ms, QR_TICKET_TTL_MS.saturating_sub(age_ms));
        assert_eq!(answer.watch_secret, TICKET_KEY.watch_secret(&id));
    }
}

#[test]
fn ticket_query_tolerates_any_clock_value() {
    let mut shard = Shard::default();
    shard.sleep(HOUR_MS);
    shard.run(open(50, 1)).unwrap();
    for now_ms in [0, u64::MAX] {
        let answer = answer(&shard.memory, &TICKET_KEYS, now_ms, &Query::Ticket(ticket_id(50, 1))).unwrap();
        assert!(matches!(answer, Answer::Ticket(Some(_))));
    }
}

#[test]
fn replica_without_key_returns_no_ref_or_secret() {
    let mut shard = Shard::default();
    shard.run(open(50, 1)).unwrap();
    // A replica with other keys knows that this key was removed. A replica with no keys does not.
    let other = TicketKey([1; 32]);
    for (keys, is_keyless) in [(TicketKeys::default(), false), (TicketKeys::new(Some(other.id()), [other]), true)] {
        let answer = answer(&shard.memory, &keys, 0, &Query::Ticket(ticket_id(50, 1))).unwrap();
        let Answer::Ticket(Some(answer)) = answer else { panic!("expected the ticket") };
        assert_eq!((answer.reference.len(), answer.watch_secret.0), (0, [0; 32]));
        assert_eq!(answer.is_keyless, is_keyless);
    }
}

#[test]
fn every_slot_of_every_region_has_exactly_one_owner() {
    let regions: Vec<String> = ["east", "west", "north"].map(str::to_owned).into();
    for per_region in [1, 2, 3, 7, 100, 1_024] {
        let map = ShardMap::initial(&regions, per_region);
        let all = map.shards();
        let mut ids: Vec<_> = all.iter().map(|(id, _)| *id).collect();
        ids.dedup();
        assert_eq!(ids.len(), 1 + 3 * usize::try_from(per_region).unwrap(), "shard ids must be unique: {per_region}");
        for region in 0..3 {
            let region = RegionIndex(region);
            let owners: Vec<ShardId> = (0..Slot::COUNT).map(|s| map.slot(region, Slot(s)).unwrap()).collect();
            assert!(owners.is_sorted(), "ranges");
            let used = owners.windows(2).filter(|w| w[0] != w[1]).count() + 1;
            assert_eq!(used, usize::try_from(per_region).unwrap(), "every shard has slots");
            assert!(owners.iter().all(|owner| all.contains(&(*owner, Some(region)))));
        }
        assert_eq!(map.slot(REGION, Slot(Slot::COUNT)), None);
        assert_eq!(map.slot(RegionIndex(3), Slot(0)), None);
    }
}

#[test]
fn ids_route_to_their_shards() {
    let map = ShardMap::initial(&["east".to_owned(), "west".to_owned()], 4);
    assert_eq!(map.region("west"), Some(RegionIndex(1)));
    assert_eq!(map.region("south"), None);
    let ticket = TicketId::compose(RegionIndex(1), Slot(1023), &key(1), &request(1));
    assert_eq!((ticket.region(), ticket.slot()), (RegionIndex(1), Slot(1023)));
    assert_eq!(map.ticket(&ticket), Some(ShardId(203)));
    // A ticket id is untrusted input.
    assert_eq!(map.ticket(&TicketId([0xFF; 16])), None);
    let mut beyond = ticket;
    beyond.0[2..4].copy_from_slice(&Slot::COUNT.to_be_bytes());
    assert_eq!(map.ticket(&beyond), None);
    let ann = account(1);
    assert_eq!(map.account(RegionIndex(1), &ann), map.slot(RegionIndex(1), Slot::of(ann.as_bytes())));
    assert_eq!(map.directory(&ann), Some(ShardId(1)));
    assert!((0..200u8).all(|n| Slot::of(&[n]).0 < Slot::COUNT));
}

#[test]
fn invalid_link_change_is_detected() {
    let (shard, id, primary) = account_with_history();
    let after = shard.account(&id);
    let change = changes(&shard, &id, after.set_version - 1).remove(0);
    let before = Account {
        sessions: vec![primary.into()],
        set_version: after.set_version - 1,
        set_digest: changes(&shard, &id, after.set_version - 2)[0].digest,
        next_session_seq: after.next_session_seq - 1,
        ..after.clone()
    };
    assert_eq!(check_change(&before, &after, &change), Ok(()));
    type Corruption = fn(&mut Account, &mut SetChange);
    let corruptions: [(&str, Corruption); 15] = [
        ("I1", |a, _| a.sessions[0].device.platform = "changed".into()),
        ("I1", |_, c| c.added.clear()),
        ("I1", |a, _| drop(a.sessions.pop())),
        ("I1", |_, c| c.added.push(c.added[0].clone())),
        ("I2", |a, _| drop(a.sessions.remove(0))),
        ("I4", |a, c| {
            a.sessions[1].seq = 1;
            c.added[0].seq = 1;
        }),
        ("I4", |a, _| a.next_session_seq -= 1),
        ("I4", |a, _| a.next_session_seq = 0),
        ("I4", |a, _| a.sessions.push(a.sessions[0].clone())),
        ("I5", |a, _| a.set_version += 1),
        ("I5", |_, c| c.version += 1),
        ("I5", |a, _| a.set_digest.0[0] ^= 1),
        ("I5", |_, c| c.digest.0[0] ^= 1),
        ("I8", |a, _| a.companion_limit = 0),
        ("I22", |a, _| a.auth_epoch -= 1),
    ];
    for (n, (invariant, corrupt)) in corruptions.into_iter().enumerate() {
        let mut after = after.clone();
        let mut change = change.clone();
        corrupt(&mut after, &mut change);
        let violation = check_change(&before, &after, &change).unwrap_err();
        assert!(violation.contains(invariant), "{n}: {violation}");
    }
    let mut twice = after.clone();
    twice.sessions[1].device_key = twice.sessions[0].device_key;
    let mut same_key = change;
    same_key.added[0].device_key = twice.sessions[0].device_key;
    same_key.digest = set_digest::next(&before.set_digest, twice.set_version, &same_key.added, &[]);
    twice.set_digest = same_key.digest;
    assert!(check_change(&before, &twice, &same_key).unwrap_err().contains("I6"));
}

#[test]
fn missing_or_wrong_tombstone_is_detected() {
    let (mut shard, id, primary) = Shard::with_account();
    let session = shard.linked(&id, &primary, 10);
    let before = shard.account(&id);
    shard.by_operator(unlink(&id, session.id)).unwrap();
    let after = shard.account(&id);
    let change = changes(&shard, &id, 2).remove(0);
    assert_eq!(check_change(&before, &after, &change), Ok(()));
    type Corruption = fn(&mut Account, &mut SetChange);
    let corruptions: [(&str, Corruption); 4] = [
        ("I2", |_, c| c.ended.clear()),
        ("I3", |_, c| c.ended[0].session.seq = 9),
        ("I3", |_, c| c.ended.push(c.ended[0].clone())),
        ("I3", |a, c| a.sessions.push(c.ended[0].session.clone().into())),
    ];
    for (invariant, corrupt) in corruptions {
        let mut after = after.clone();
        let mut change = change.clone();
        corrupt(&mut after, &mut change);
        let violation = check_change(&before, &after, &change).unwrap_err();
        assert!(violation.contains(invariant), "{violation}");
    }
    assert!(after.sessions.iter().all(|s| s.role == Role::Primary));
}
