//! Reconcile with current, stale, wrong, future and foreign views.

use crate::support::*;
use kindred_core::account::set_digest;
use kindred_core::id::Digest;
use kindred_core::limits::CHANGES_KEPT;
use kindred_core::reconcile::{ClientView, Differences, Set, StoredState, Verdict, omitted};
use kindred_core::state_machine::query::answer;
use proptest::prelude::*;

/// An account with its session set at every version.
struct History {
    shard: Shard,
    id: AccountId,
    primary: Session,
    /// The digest and sessions at each version; version 0 is empty.
    sets: Vec<(Digest, Vec<(SessionId, u64)>)>,
}

fn new_history() -> History {
    let (shard, id, primary) = Shard::with_account();
    let sets = vec![(set_digest::empty(&id), vec![])];
    let mut history = History { shard, id, primary, sets };
    history.record_version();
    history
}

impl History {
    fn account(&self) -> Account {
        self.shard.account(&self.id)
    }

    fn record_version(&mut self) {
        let account = self.account();
        assert_eq!(account.set_version, self.sets.len() as u64);
        self.sets.push((account.set_digest, account.sessions.iter().map(|s| (s.id, s.seq)).collect()));
    }

    fn link(&mut self, n: u8) -> SessionId {
        let session = self.shard.linked(&self.id, &self.primary, n).id;
        self.record_version();
        session
    }

    fn replace(&mut self, victim: SessionId, n: u8) {
        receipt(&self.shard.link(&self.id, &self.primary, n, ApprovalKind::LinkReplacing(victim)));
        self.record_version();
    }

    fn unlink(&mut self, session: SessionId) {
        let command = unlink(&self.id, session);
        self.shard.by_operator(command).unwrap();
        self.record_version();
    }

    fn by_digest(&self, version: u64) -> ClientView {
        let set = Set::Digest(self.sets[usize::try_from(version).unwrap()].0);
        ClientView { set_version: version, set }
    }

    fn by_list(&self, version: u64) -> ClientView {
        let set = Set::Sessions(self.sets[usize::try_from(version).unwrap()].1.clone());
        ClientView { set_version: version, set }
    }

    /// Runs Reconcile and checks that it does not change the state.
    fn verdict(&self, view: &ClientView) -> Verdict {
        let before = self.shard.memory.clone();
        let query = Query::Reconcile(self.id.clone(), view.clone());
        let Answer::Reconcile(Some(compared)) = answer(&self.shard.memory, &TICKET_KEYS, 0, &query).unwrap() else {
            panic!("no answer");
        };
        assert_eq!(self.shard.memory, before);
        assert_eq!(compared.account, self.account().into());
        compared.verdict
    }

    fn differences(&self, view: &ClientView) -> Differences {
        match self.verdict(view) {
            Verdict::Diverged(differences) => differences,
            other => panic!("{other:?}"),
        }
    }
}

fn sample_history() -> (History, SessionId) {
    let mut history = new_history();
    let first = history.link(10);
    let second = history.link(11);
    history.replace(first, 12);
    history.unlink(second);
    history.link(13);
    (history, second)
}

#[test]
fn past_view_is_behind_by_the_later_changes() {
    let (history, _) = sample_history();
    let now = history.account().set_version;
    for version in 0..=now {
        for view in [history.by_digest(version), history.by_list(version)] {
            match history.verdict(&view) {
                Verdict::InSync => assert_eq!(version, now),
                Verdict::Behind { changes, ended, stubs } => {
                    assert!(stubs.is_empty(), "no tombstone has become a stub yet");
                    let versions: Vec<_> = changes.iter().map(|c| c.version).collect();
                    assert_eq!(versions, (version + 1..=now).collect::<Vec<_>>());
                    // For a list, every session that has ended comes with its tombstone.
                    if let Set::Sessions(listed) = &view.set {
                        let live = &history.sets.last().unwrap().1;
                        let left = listed.iter().filter(|s| !live.contains(s)).count();
                        assert_eq!(ended.len(), left);
                    }
                }
                Verdict::Diverged(differences) => panic!("{version}: {differences:?}"),
            }
        }
    }
}

#[test]
fn wrong_digest_reports_first_mismatch() {
    let (history, _) = sample_history();
    let now = history.account().set_version;
    for version in 0..now {
        let wrong = ClientView { set_version: version, set: Set::Digest(Digest([9; 32])) };
        let at = usize::try_from(version + 1).unwrap();
        let expected = Differences { digest: Some((version + 1, history.sets[at].0)), ..Differences::default() };
        assert_eq!(history.differences(&wrong), expected);
    }
    for version in [now, now + 1, u64::MAX] {
        let wrong = ClientView { set_version: version, set: Set::Digest(Digest([9; 32])) };
        assert_eq!(history.differences(&wrong).digest, Some((now, history.account().set_digest)));
    }
    // The current digest with a future version.
    let ahead = ClientView { set_version: now + 1, set: Set::Digest(history.account().set_digest) };
    assert!(history.differences(&ahead).digest.is_some());
}

#[test]
fn wrong_list_reports_each_difference() {
    let (history, ended) = sample_history();
    let now = history.account().set_version;
    let live = history.sets.last().unwrap().1.clone();
    let seq = history.shard.tombstone(&history.id, &ended).unwrap().session.seq;
    let mut listed = live[1..].to_vec();
    listed.extend([(ended, seq), (unknown_session(9), 77), (live[0].0, 55)]);
    let differences = history.differences(&ClientView { set_version: now, set: Set::Sessions(listed) });
    let actual: Vec<_> = differences.unexpected.iter().map(|u| (u.session, u.state.clone())).collect();
    let tombstone = Box::new(history.shard.tombstone(&history.id, &ended).unwrap());
    assert_eq!(actual.len(), 3);
    assert!(actual.contains(&(ended, StoredState::Ended(tombstone))));
    assert!(actual.contains(&(unknown_session(9), StoredState::Unknown)));
    assert!(actual.contains(&(live[0].0, StoredState::OtherSeq(live[0].1))));
    assert_eq!(differences.missing, []);
    // A tombstone matches only under its own seq.
    let wrong_seq = ClientView { set_version: now - 1, set: Set::Sessions(vec![(ended, seq + 1)]) };
    assert_eq!(history.differences(&wrong_seq).unexpected[0].state, StoredState::Unknown);
}

#[test]
fn incomplete_list_reports_the_missing_session() {
    let (history, _) = sample_history();
    let now = history.account().set_version;
    for (session, _) in history.sets.last().unwrap().1.clone() {
        let less: Vec<_> = history.sets.last().unwrap().1.iter().copied().filter(|(id, _)| *id != session).collect();
        let differences = history.differences(&ClientView { set_version: now, set: Set::Sessions(less.clone()) });
        assert_eq!((differences.missing, differences.unexpected), (vec![session], vec![]));
        let account = history.account();
        assert_eq!(omitted(&account, &less).iter().map(|s| s.id).collect::<Vec<_>>(), [session]);
    }
    // An old list that was incomplete at its own version.
    let mut early = history.sets[3].1.clone();
    early.pop();
    assert!(matches!(history.verdict(&ClientView { set_version: 3, set: Set::Sessions(early) }), Verdict::Diverged(_)));
}

#[test]
fn session_with_wrong_seq_counts_as_omitted() {
    let history = new_history();
    let account = history.account();
    let wrong = [(account.sessions[0].id, account.sessions[0].seq + 1)];
    assert_eq!(omitted(&account, &wrong).len(), 1);
}

#[test]
fn view_older_than_retention_gets_only_tombstones() {
    let mut history = new_history();
    history.shard.skip_checks();
    let old = history.link(10);
    for _ in 0..CHANGES_KEPT / 2 {
        let next = history.link(11);
        history.unlink(next);
    }
    history.unlink(old);
    let now = history.account().set_version;
    let edge = now - CHANGES_KEPT;
    for version in [edge - 1, 2] {
        let verdict = history.verdict(&history.by_digest(version));
        assert_eq!(verdict, Verdict::Behind { changes: vec![], ended: vec![], stubs: vec![] });
        let Verdict::Behind { changes, ended, .. } = history.verdict(&history.by_list(version)) else { panic!() };
        let ids: Vec<_> = ended.iter().map(|t| t.session.id).collect();
        assert!(changes.is_empty() && ids.contains(&old));
    }
    let Verdict::Behind { changes, .. } = history.verdict(&history.by_digest(edge)) else { panic!() };
    assert_eq!(changes.len() as u64, CHANGES_KEPT);
    // The oldest retained version is still checked.
    let wrong = ClientView { set_version: edge, set: Set::Digest(Digest([9; 32])) };
    assert!(history.differences(&wrong).digest.is_some());
    // An unknown session is reported even in a very old view.
    let strange = ClientView { set_version: 2, set: Set::Sessions(vec![(unknown_session(1), 2)]) };
    assert_eq!(history.differences(&strange).unexpected[0].state, StoredState::Unknown);
}

#[test]
fn unknown_account_has_no_verdict() {
    let query = Query::Reconcile(account(9), ClientView { set_version: 0, set: Set::Sessions(vec![]) });
    assert_eq!(answer(&Shard::default().memory, &TICKET_KEYS, 0, &query).unwrap(), Answer::Reconcile(None));
}

proptest! {
    #![proptest_config(seeded(48, 0x7265_636f))]

    /// The verdict is IN_SYNC or BEHIND exactly if the view equals the set at its version.
    #[test]
    fn only_a_past_set_is_in_sync_or_behind(
        ops in proptest::collection::vec((any::<u8>(), 0..3u8), 0..12),
        version in 0..14u64,
        taken in 0..14usize,
        dropped in proptest::option::of(any::<u8>()),
        renumbered in proptest::option::weighted(0.3, any::<u8>()),
    ) {
        let mut history = new_history();
        for (n, (pick, op)) in (20..).zip(ops) {
            let companions = history.sets.last().unwrap().1[1..].to_vec();
            match companions.get(usize::from(pick) % companions.len().max(1)) {
                Some((victim, _)) if op == 1 => history.replace(*victim, n),
                Some((session, _)) if op == 2 || companions.len() == 4 => history.unlink(*session),
                _ => _ = history.link(n),
            }
        }
        let mut listed = history.sets[taken.min(history.sets.len() - 1)].1.clone();
        if let Some(at) = dropped.filter(|_| !listed.is_empty()) {
            listed.remove(usize::from(at) % listed.len());
        }
        if let Some(at) = renumbered.filter(|_| !listed.is_empty()) {
            let at = usize::from(at) % listed.len();
            listed[at].1 += 1;
        }
        let was = history.sets.get(usize::try_from(version).unwrap()).map(|(_, set)| set.clone());
        let verdict = history.verdict(&ClientView { set_version: version, set: Set::Sessions(listed.clone()) });
        prop_assert_eq!(!matches!(verdict, Verdict::Diverged(_)), was == Some(listed));
    }
}

#[test]
fn stub_is_reported_as_ended() {
    let (mut history, ended) = sample_history();
    history.shard.sleep(kindred_core::limits::TOMBSTONE_TTL_MS);
    history.shard.tick(4);
    let seq = history.shard.stub(&history.id, &ended).unwrap().seq;
    let listed = ClientView { set_version: history.account().set_version, set: Set::Sessions(vec![(ended, seq)]) };
    let state = &history.differences(&listed).unexpected[0].state;
    assert!(matches!(state, StoredState::EndedBefore(stub) if stub.session == ended), "{state:?}");
    let Verdict::Behind { stubs, .. } = history.verdict(&history.by_list(3)) else { panic!() };
    assert!(!stubs.is_empty());
}
