//! What a recovery does to voters and counters, and how it is repeated or undone.

use kindred_core::cluster::registry::NodeState;
use kindred_core::disaster_recovery::incarnation;
use kindred_core::limits::INCARNATION_NUMBERS;
use kindred_core::state::{Key, Record};

use super::support::{CLUSTER, HOME, METADATA, NODES, disk, id, map};
use crate::disaster_recovery::{Incarnations, plan};
use crate::error::Error;

#[test]
fn survivor_becomes_sole_voter_and_counters_advance() {
    let survivor = disk(0, 6, 2);
    let before = survivor.inspect();
    let planned = plan(std::slice::from_ref(&before), &map()).unwrap();
    assert!(!planned.is_lossless() && planned.incarnation == 1);
    assert_eq!((before.shards[&HOME].last, before.shards[&HOME].wall_ms), (2, 2_000));
    assert_eq!(before.shards[&HOME].voters(), NODES);

    let report = survivor.recover(&[]).unwrap();
    assert_eq!((report.accounts, report.entries, report.missing, report.missing_sample), (2, 8, 1, vec![id("cleo")]));
    let after = survivor.inspect();
    assert_eq!((after.incarnations.own.number, after.incarnations.is_fenced()), (1, false));
    for (shard, kept) in &after.shards {
        let old = &before.shards[shard];
        assert_eq!(kept.voters(), ["a"]);
        // One more entry installs the new shard map.
        assert!(kept.replica != old.replica && kept.last == INCARNATION_NUMBERS + old.last + 1);
        assert!(kept.term > INCARNATION_NUMBERS && kept.applied == kept.last);
    }
    assert!(plan(&[after], &map()).unwrap().is_lossless(), "the survivor is the only voter");

    let ann = survivor.account("ann").unwrap();
    assert_eq!((ann.sessions.len(), ann.sessions[0].seq), (1, 1));
    let numbers = [ann.set_version, ann.next_session_seq, ann.auth_epoch, ann.record_version];
    assert_eq!(numbers, [1, 2, 0, 0].map(|number| INCARNATION_NUMBERS + number));
    let Some(Record::Registry(registry)) = survivor.get(METADATA, &Key::Registry) else { panic!("no registry") };
    assert_eq!(
        NODES.map(|name| registry.state(name)),
        [Some(NodeState::Active), None, None],
        "the other names are free for new nodes"
    );
}

#[test]
fn interrupted_recovery_can_be_repeated() {
    let survivor = disk(0, 6, 3);
    let before = survivor.inspect();
    let untouched = survivor.dump();
    survivor.0.fail_next_sync();
    assert!(matches!(survivor.recover(&[]), Err(Error::Engine(_))));
    survivor.0.crash(usize::MAX);
    assert_eq!(survivor.dump(), untouched);
    // This time the staged data survives the crash.
    survivor.0.fail_next_sync();
    survivor.recover(&[]).unwrap_err();
    survivor.0.crash(1);
    assert_eq!(survivor.inspect().shards[&HOME].replica, before.shards[&HOME].replica);
    assert_eq!(survivor.recover(&[]).unwrap().accounts, 3);
    assert_eq!(survivor.account("cleo").unwrap().set_version, INCARNATION_NUMBERS + 1);
}

#[test]
fn fenced_majority_can_undo_a_recovery() {
    let mistaken = disk(0, 6, 1);
    let one = disk(1, 6, 3);
    let other = disk(2, 6, 2);
    mistaken.recover(&[]).unwrap();
    // The other two were healthy and are now fenced.
    let latest = mistaken.inspect().incarnations.own;
    for remaining in [&one, &other] {
        remaining.set_identity(CLUSTER, Incarnations { latest, ..Incarnations::default() });
        assert!(plan(&[remaining.inspect()], &map()).is_err(), "one fenced node is not a quorum");
    }
    let planned = plan(&[one.inspect(), other.inspect()], &map()).unwrap();
    assert_eq!((planned.incarnation, planned.supersedes), (2, Some(1)));
    assert_eq!(one.recover(&[&other]).unwrap().accounts, 3);
    let before = mistaken.inspect();
    let after = one.inspect();
    assert_eq!((after.incarnations.own.number, after.incarnations.is_fenced()), (2, false));
    assert!(after.shards[&HOME].last > before.shards[&HOME].last + INCARNATION_NUMBERS);
    let ann = one.account("ann").unwrap();
    let numbers = [ann.set_version, ann.next_session_seq, ann.auth_epoch, ann.record_version];
    assert_eq!(
        numbers,
        [1, 2, 0, 0].map(|number| 2 * INCARNATION_NUMBERS + number),
        "counters must pass those of the mistaken recovery"
    );
}

#[test]
fn reregistered_account_starts_past_its_lost_counters() {
    let log_index = incarnation::with_incarnation(40, 2);
    let [version, seq] = [0, 1].map(|number| incarnation::initial(number, log_index));
    assert_eq!((version, seq), (2 * INCARNATION_NUMBERS, 2 * INCARNATION_NUMBERS + 1));
}
