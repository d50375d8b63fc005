use super::*;
use crate::checkers::testing::NONE;

struct LogBuilder {
    state: AppliedState,
}

impl LogBuilder {
    fn registered() -> Self {
        let mut state =
            AppliedState { node: "n1".into(), shard: 200, term: 1, account: "a".into(), ..AppliedState::default() };
        (state.log_index, state.set_version) = (10, 1);
        state.sessions = vec![live("s1", 1)];
        state.linked = vec!["s1".into()];
        let mut builder = Self { state };
        builder.update_digest();
        builder
    }

    /// Starts the next entry, with the sessions that it links and names.
    fn entry(&mut self, linked: &[&str], named: &[&str]) -> &mut Self {
        self.state.log_index += 1;
        self.state.linked = linked.iter().map(|id| (*id).to_owned()).collect();
        self.state.named = named.iter().map(|id| (*id).to_owned()).collect();
        self
    }

    fn link(&mut self, id: &str) -> &mut Self {
        self.state.set_version += 1;
        let seq = id[1..].parse().unwrap();
        self.state.sessions.push(live(id, seq));
        self.update_digest();
        self
    }

    fn end(&mut self, id: &str) -> &mut Self {
        self.state.set_version += 1;
        self.state.sessions.retain(|live| live.id != id);
        self.state.tombstones.push(Tombstone {
            session: id.into(),
            reason: "SELF_LOGOUT".into(),
            command: format!("r{id}"),
            log_index: self.state.log_index,
            set_version: self.state.set_version,
        });
        self.update_digest();
        self
    }

    fn update_digest(&mut self) {
        self.state.digest = format!("{:?}{:?}", self.state.sessions, self.state.tombstones);
    }
}

fn live(id: &str, seq: u64) -> LiveSession {
    LiveSession { id: id.into(), seq, digest: format!("record of {id}") }
}

/// An account's states after a registration, two links and an unlink.
fn valid_log() -> Vec<AppliedState> {
    let mut builder = LogBuilder::registered();
    let mut states = vec![builder.state.clone()];
    states.push(builder.entry(&["s2"], &[]).link("s2").state.clone());
    states.push(builder.entry(&["s3"], &[]).link("s3").state.clone());
    states.push(builder.entry(&[], &["s2"]).end("s2").state.clone());
    states
}

#[track_caller]
fn findings(change: impl FnOnce(&mut AppliedState)) -> Vec<String> {
    let mut states = valid_log();
    let last = states.last_mut().unwrap();
    change(last);
    last.digest = format!("{:?}{:?}", last.sessions, last.tombstones);
    run(&states)
}

fn run(states: &[AppliedState]) -> Vec<String> {
    let mut check = LogCheck::new();
    for state in states {
        let _ = check.applied(state);
    }
    let mut rules: Vec<_> = check.finish(&[]).into_iter().map(|v| v.checker).collect();
    rules.dedup();
    rules
}

fn on(node: &str, states: &[AppliedState]) -> Vec<AppliedState> {
    states.iter().map(|state| AppliedState { node: node.into(), replica: 7, ..state.clone() }).collect()
}

#[test]
fn valid_log_passes_on_all_replicas_and_on_replay() {
    let states = valid_log();
    let mut all = states.clone();
    all.extend(on("n2", &states));
    all.extend(states[2..].iter().cloned());
    // A late replica that starts from a snapshot.
    all.extend(on("n3", &states[3..]));
    assert_eq!(run(&all), NONE);
}

#[test]
fn entry_may_create_several_versions() {
    let mut builder = LogBuilder::registered();
    let first = builder.state.clone();
    let both = builder.entry(&["s2", "s3"], &["s2"]).link("s2").link("s3").end("s2").state.clone();
    assert_eq!(run(&[first.clone(), both]), NONE);
    // A replacing link adds one session and ends another in a single version.
    let mut builder = LogBuilder::registered();
    let two = builder.entry(&["s2"], &[]).link("s2").state.clone();
    builder.entry(&["s3"], &["s2"]).end("s2");
    builder.state.sessions.push(live("s3", 3));
    builder.update_digest();
    assert_eq!(run(&[first, two, builder.state]), NONE);
}

#[test]
fn unnamed_removal_is_detected() {
    assert_eq!(findings(|last| last.named.clear()), [INVARIANTS]);
    assert_eq!(findings(|last| last.sessions.clear()), [INVARIANTS]);
}

#[test]
fn session_added_without_link_is_detected() {
    assert_eq!(findings(|last| last.sessions.push(live("s9", 9))), [INVARIANTS]);
    let mut builder = LogBuilder::registered();
    builder.state.linked.clear();
    assert_eq!(run(&[builder.state]), [INVARIANTS]);
}

#[test]
fn removal_needs_a_tombstone_from_the_entry() {
    assert_eq!(findings(|last| last.tombstones.clear()), [INVARIANTS]);
    assert_eq!(findings(|last| last.tombstones[0].log_index = 4), [INVARIANTS]);
    assert_eq!(findings(|last| last.tombstones[0].set_version = 9), [INVARIANTS]);
    assert_eq!(findings(|last| last.sessions.push(live("s2", 2))), [INVARIANTS]);
}

#[test]
fn tombstones_only_change_into_stubs() {
    let next = |change: fn(&mut Tombstone)| {
        let mut states = valid_log();
        let mut last = states.last().unwrap().clone();
        last.log_index += 1;
        last.named.clear();
        change(&mut last.tombstones[0]);
        states.push(last);
        run(&states)
    };
    assert_eq!(next(|_| {}), NONE);
    let to_stub = |t: &mut Tombstone| (t.command, t.set_version) = (String::new(), 0);
    assert_eq!(next(to_stub), NONE);
    assert_eq!(next(|t| t.reason = "LOGOUT_OTHERS".into()), [INVARIANTS]);
    let mut states = valid_log();
    let mut last = states.last().unwrap().clone();
    last.log_index += 1;
    last.tombstones.clear();
    states.push(last);
    assert_eq!(run(&states), [INVARIANTS]);
}

#[test]
fn version_grows_by_one_per_change() {
    assert_eq!(findings(|last| last.set_version = 3), [INVARIANTS, AGREEMENT]);
    assert_eq!(findings(|last| (last.set_version, last.tombstones[0].set_version) = (6, 6)), [INVARIANTS]);
}

#[test]
fn sibling_keeps_its_seq_and_record() {
    assert_eq!(findings(|last| last.sessions[1].digest = "another".into()), [INVARIANTS]);
    assert_eq!(findings(|last| last.sessions[1].seq = 8), [INVARIANTS]);
    let touched = |last: &mut AppliedState| {
        last.sessions[1].digest = "another key".into();
        last.touched = vec!["s3".into()];
    };
    assert_eq!(findings(touched), NONE);
}

#[test]
fn seq_is_never_reused() {
    let mut states = valid_log();
    let mut builder = LogBuilder { state: states.last().unwrap().clone() };
    builder.entry(&["s4"], &[]).link("s4");
    builder.state.sessions.last_mut().unwrap().seq = 2;
    states.push(builder.state);
    assert_eq!(run(&states), [INVARIANTS]);
}

#[test]
fn diverging_replica_is_detected() {
    let states = valid_log();
    let mut other = on("n2", &states);
    other[3].tombstones[0].reason = "LOGOUT_OTHERS".into();
    other[3].digest.push('!');
    assert_eq!(run(&[states.clone(), other].concat()), [AGREEMENT]);
    let mut term = on("n2", &states[3..]);
    term[0].term = 2;
    assert_eq!(run(&[states.clone(), term].concat()), [AGREEMENT]);
    let mut alone = on("n2", &states[1..2]);
    alone[0].log_index = 100;
    let mut late = states.clone();
    late.extend(alone);
    assert_eq!(run(&late), [INVARIANTS], "an old state reappears");
}

#[test]
fn change_on_one_replica_only_is_detected() {
    let states = valid_log();
    let mut odd = on("n2", &states[1..2]);
    odd[0].log_index = 12;
    let gap: Vec<_> = states.iter().filter(|state| state.log_index != 12).cloned().collect();
    let mut check = LogCheck::new();
    for state in &gap {
        let _ = check.applied(state);
    }
    assert_eq!(check.applied(&odd[0]).unwrap_err().checker, AGREEMENT);
}

#[test]
fn deletion_leaves_stubs_and_is_permanent() {
    let mut states = valid_log();
    let mut gone = states.last().unwrap().clone();
    gone.log_index += 1;
    (gone.set_version, gone.named) = (0, vec!["s1".into(), "s3".into()]);
    for live in std::mem::take(&mut gone.sessions) {
        let (command, set_version) = (String::new(), 0);
        let (session, reason, log_index) = (live.id, "ACCOUNT_DELETED".to_owned(), gone.log_index);
        gone.tombstones.push(Tombstone { session, reason, command, log_index, set_version });
    }
    states.push(gone.clone());
    assert_eq!(run(&states), NONE);
    let mut back = gone;
    (back.log_index, back.set_version) = (back.log_index + 1, 5);
    states.push(back);
    assert_eq!(run(&states), [INVARIANTS]);
}

#[test]
fn replicas_must_converge() {
    let at = |node: &str, log_index, digest: &str| {
        let states = valid_log();
        let last = states.last().unwrap();
        let accounts = BTreeMap::from([("a".to_owned(), last.digest.clone())]);
        ReplicaState { node: node.into(), replica: 1, shard: 200, log_index, digest: digest.into(), accounts }
    };
    let end = |replicas: &[ReplicaState]| {
        let mut check = LogCheck::new();
        for state in valid_log() {
            check.applied(&state).unwrap();
        }
        check.finish(replicas).into_iter().map(|v| v.checker).collect::<Vec<_>>()
    };
    assert_eq!(end(&[at("n1", 20, "x"), at("n2", 20, "x"), at("n3", 19, "w")]), NONE);
    assert_eq!(end(&[at("n1", 20, "x"), at("n2", 20, "y")]), [CONVERGENCE]);
    assert_eq!(end(&[at("n1", 200, "x"), at("n2", 20, "y")]), [CONVERGENCE]);
    let mut stale = at("n2", 20, "");
    stale.accounts.insert("a".into(), "an older state".into());
    assert_eq!(end(&[at("n1", 20, "x"), stale]), [CONVERGENCE]);
}

/// An account in shard 200, with one ended companion, migrates to shard 300.
fn migration() -> Vec<AppliedState> {
    let mut states = valid_log();
    states.iter_mut().for_each(|state| state.home_epoch = 1);
    let mut builder = LogBuilder { state: states[3].clone() };
    let mut destination = builder.state.clone();
    (destination.shard, destination.log_index, destination.home_epoch) = (300, 5, 2);
    (destination.linked, destination.named) = (vec![], vec![]);
    states.push(destination.clone());
    let away = AppliedState { log_index: 20, is_moved_out: true, ..AppliedState::default() };
    let AppliedState { node, shard, term, account, .. } = builder.state.clone();
    states.push(AppliedState { node, shard, term, account, ..away });
    builder.state = destination;
    states.push(builder.entry(&["s4"], &[]).link("s4").state.clone());
    states
}

fn migration_findings(change: impl FnOnce(&mut Vec<AppliedState>)) -> Vec<String> {
    let mut states = migration();
    change(&mut states);
    run(&states)
}

#[test]
fn account_may_migrate_back() {
    let back = |states: &mut Vec<AppliedState>| {
        let last = states.last().unwrap().clone();
        states.push(AppliedState { shard: 200, log_index: 30, home_epoch: 3, linked: vec![], ..last });
    };
    assert_eq!(migration_findings(back), NONE);
}

#[test]
fn account_has_one_owner() {
    // The former owner applies another entry, at the new `home_epoch` or at its own.
    let stays = |home_epoch, version| {
        migration_findings(|states| {
            let mut old = states[3].clone();
            (old.log_index, old.home_epoch) = (14, home_epoch);
            old.set_version += version;
            states.insert(5, old);
            states.truncate(6);
        })
    };
    assert_eq!(stays(1, 0), NONE, "an unchanged leftover copy is allowed");
    assert_eq!(stays(2, 0), [HOME]);
    assert!(stays(1, 1).contains(&HOME.to_owned()));
    // The account leaves before another shard has it.
    assert_eq!(migration_findings(|states| drop(states.remove(4))), [HOME]);
}

#[test]
fn account_arrives_unchanged() {
    assert_eq!(migration_findings(|states| states.truncate(5)), NONE);
    let arrival = |change: fn(&mut AppliedState)| {
        migration_findings(|states| {
            states.truncate(5);
            change(&mut states[4]);
        })
    };
    assert_eq!(arrival(|destination| destination.tombstones.clear()), [INVARIANTS]);
    assert_eq!(arrival(|destination| destination.set_version -= 1), [HOME]);
    assert_eq!(arrival(|destination| drop(destination.sessions.pop())), [HOME]);
}

#[test]
fn slot_migration_keeps_home_epoch_and_freezes_source() {
    let slot_import = |change: fn(&mut Vec<AppliedState>)| {
        migration_findings(|states| {
            (states[4].home_epoch, states[4].is_slot_import, states[6].home_epoch) = (1, true, 1);
            change(states);
        })
    };
    assert_eq!(slot_import(|_| {}), NONE);
    assert!(slot_import(|states| states[4].is_slot_import = false).contains(&HOME.to_owned()));
    assert!(slot_import(|states| states.swap(3, 4)).contains(&HOME.to_owned()));
}

#[test]
fn source_goes_on_after_an_abort_only_if_the_copy_is_never_used() {
    let after_abort = |last: fn(&[AppliedState]) -> AppliedState| {
        migration_findings(|states| {
            (states[4].home_epoch, states[4].is_slot_import, states[4].is_unowned) = (1, true, true);
            let mut source = LogBuilder { state: states[3].clone() };
            states[6] = source.entry(&["s4"], &[]).link("s4").state.clone();
            states.swap(5, 6);
            states[6] = last(states);
        })
    };
    assert_eq!(after_abort(|states| AppliedState { shard: 300, ..states[6].clone() }), NONE, "the copy is deleted");
    assert!(after_abort(|states| states[6].clone()).contains(&HOME.to_owned()), "the original is deleted");
    let used = |states: &[AppliedState]| AppliedState {
        log_index: 9,
        is_slot_import: false,
        is_unowned: false,
        ..states[4].clone()
    };
    assert!(after_abort(used).contains(&HOME.to_owned()));
}

#[test]
fn neither_shard_may_write_between_a_copy_and_its_use() {
    let with_write = |write: fn(&[AppliedState]) -> AppliedState| {
        migration_findings(|states| {
            (states[4].home_epoch, states[4].is_slot_import, states[6].home_epoch) = (1, true, 1);
            states.insert(5, write(states));
        })
    };
    // Such as a lock, which leaves the session set as it is.
    let at_source = |states: &[AppliedState]| AppliedState {
        log_index: states[3].log_index + 1,
        linked: vec![],
        ..states[3].clone()
    };
    assert!(with_write(at_source).contains(&HOME.to_owned()));
    let at_destination = |states: &[AppliedState]| {
        let mut copy = LogBuilder { state: AppliedState { is_slot_import: false, ..states[4].clone() } };
        AppliedState { is_unowned: true, ..copy.entry(&["s4"], &[]).link("s4").state.clone() }
    };
    assert!(with_write(at_destination).contains(&HOME.to_owned()));
}
