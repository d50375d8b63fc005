//! A history of any length migrates and is imported in pieces, and appears at once (I70).

use kindred_core::cluster::version::ClusterVersion;
use kindred_core::id::Digest;
use kindred_core::limits::{
    ACCOUNT_PAYLOAD_KEPT_MS, ACCOUNTS_SCANNED_MAX, ENTRY_BYTES_MAX, HISTORY_PIECE_RECORDS_MAX, TOMBSTONE_TTL_MS,
};
use kindred_core::migration::account::{MoveStep, staging_steps};
use kindred_core::migration::bundle::Bundle;
use kindred_core::state::{HistoryPiece, PieceSet};
use kindred_core::state_machine::query::SessionStatus;

use crate::support::samples::stub;
use crate::support::*;

const TOMBSTONES: u64 = 2_100;
const STUBS: u64 = 3_000;
const NO_PIECES: Reply = Err(Rejection::InvalidRequest("pieces"));

fn empty_shard() -> Shard {
    let mut shard = Shard::default();
    shard.has_revocation_rules = true;
    shard.has_removal_rules = true;
    shard.skip_checks();
    shard
}

/// An account with a primary, a laptop and a history that fits neither a bundle nor a payload.
fn busy_account() -> (Shard, AccountId) {
    let mut shard = empty_shard();
    let (id, primary) = shard.registered(1);
    shard.linked(&id, &primary, 2);
    let tablet = shard.linked(&id, &primary, 3);
    let sample = ended(&shard.by_operator(unlink(&id, tablet.id)));
    let mut account = shard.account(&id);
    let mut changes = Vec::new();
    for number in 0..TOMBSTONES + STUBS {
        let stub = stub(account.next_session_seq);
        account.next_session_seq += 1;
        account.set_version += 2;
        if number < TOMBSTONES {
            let session = Session { id: stub.session, seq: stub.seq, ticket: None, ..sample.session.clone() };
            let tombstone = Tombstone { session, set_version: account.set_version, ..sample.clone() };
            changes.push((Key::Tombstone(id.clone(), stub.session), Some(Record::Tombstone(tombstone))));
        } else {
            let hash = sha256(&[stub.session.as_bytes()]);
            changes.push((Key::Stub(id.clone(), stub.session), Some(Record::Stub(stub))));
            changes.push((Key::KeyIndex(id.clone(), hash), Some(Record::KeyIndex(stub.session))));
        }
    }
    changes.push((Key::Account(id.clone()), Some(Record::Account(account.into()))));
    shard.memory.write(&changes);
    (shard, id)
}

/// The ids of the tombstones and stubs, and the key index.
fn history(shard: &Shard, id: &AccountId) -> (Vec<SessionId>, Vec<(Digest, SessionId)>) {
    let tombstones = shard.memory.tombstones(id, usize::MAX).unwrap().into_iter().map(|it| it.session.id);
    let stubs = shard.memory.stubs(id, usize::MAX).unwrap().into_iter().map(|it| it.session);
    let mut ended: Vec<_> = tombstones.chain(stubs).collect();
    ended.sort();
    (ended, shard.memory.key_hashes(id, usize::MAX).unwrap())
}

fn staged_pieces(shard: &Shard) -> usize {
    shard.count(|key| matches!(key, Key::StagedPiece(..)))
}

/// Starts a migration, and returns its pieces, its Stage and its Activate.
fn begin_move(source: &mut Shard, id: &AccountId) -> (Vec<Command>, Command, Command) {
    source.by_operator(Command::MoveHome { account: id.clone(), to: OTHER_REGION }).unwrap();
    let mut steps: Vec<_> = staging_steps(&source.memory, id).unwrap().into_iter().map(Command::Move).collect();
    let stage = steps.pop().unwrap();
    let home_epoch = source.account(id).migration.outbound.unwrap().home_epoch;
    (steps, stage, Command::Move(MoveStep::Activate { account: id.clone(), home_epoch }))
}

#[test]
fn long_history_migrates_in_bounded_pieces_and_appears_at_once() {
    let (mut source, id) = busy_account();
    let (pieces, stage, activate) = begin_move(&mut source, &id);
    assert!(pieces.len() > 2);
    for command in pieces.iter().chain([&stage]) {
        assert!(command.properties().weight < ENTRY_BYTES_MAX);
        assert_eq!(command.required_version(), ClusterVersion::WHOLE_ACCOUNTS);
    }
    let mut destination = empty_shard();
    // In any order, and more than once.
    for piece in pieces[1..].iter().rev().chain(&pieces[1..]) {
        destination.by_cluster(piece.clone()).unwrap();
    }
    assert_eq!(destination.by_cluster(stage.clone()), NO_PIECES);
    destination.by_cluster(pieces[0].clone()).unwrap();
    destination.by_cluster(stage).unwrap();
    assert_eq!(history(&destination, &id), (Vec::new(), Vec::new()));

    // The source may be fenced and down for any time.
    for _ in 0..2 {
        destination.sleep(ACCOUNT_PAYLOAD_KEPT_MS);
        destination.tick(1);
    }
    destination.by_cluster(activate).unwrap();
    assert!(history(&destination, &id) == history(&source, &id));
    assert_eq!((destination.live(&id), staged_pieces(&destination)), (source.live(&id), 0));
    assert_eq!(destination.count(|key| matches!(key, Key::Change(..))), 4);

    destination.sleep(TOMBSTONE_TTL_MS);
    destination.tick(8);
    assert!(destination.memory.tombstones(&id, 1).unwrap().is_empty(), "the tombstones have their timers");
}

#[test]
fn pieces_of_different_reads_do_not_mix_and_abandoned_ones_expire() {
    let (mut source, id) = busy_account();
    let (old_pieces, _, activate) = begin_move(&mut source, &id);
    let first = source.memory.tombstones(&id, 1).unwrap().remove(0);
    let session = first.session.id;
    let aged = Some(Record::Stub(Stub::from(&first)));
    source.memory.write(&[(Key::Tombstone(id.clone(), session), None), (Key::Stub(id.clone(), session), aged)]);
    let (pieces, stage, _) = begin_move(&mut source, &id);

    let mut destination = empty_shard();
    for piece in pieces.iter().chain(&old_pieces[..1]) {
        destination.by_cluster(piece.clone()).unwrap();
    }
    destination.by_cluster(stage).unwrap();
    destination.by_cluster(activate).unwrap();
    assert!(history(&destination, &id) == history(&source, &id));
    assert_eq!(staged_pieces(&destination), 1);
    destination.sleep(ACCOUNT_PAYLOAD_KEPT_MS);
    destination.tick(1);
    assert_eq!(staged_pieces(&destination), 0);
}

/// Exports as a frontend does. `meanwhile` runs after each read.
fn export_in_pieces(
    source: &mut Shard,
    id: &AccountId,
    mut meanwhile: impl FnMut(&mut Shard, usize),
) -> (Bundle, Vec<Command>) {
    let Answer::Export(page) = source.query(&Query::ExportHead(id.clone())) else { panic!("expected a head") };
    let mut head = page.bundles.into_iter().chain(page.deleted.into_iter().flatten()).next().unwrap();
    let set = Digest([7; 32]);
    let mut steps = Vec::new();
    let mut after = None;
    loop {
        meanwhile(source, steps.len());
        let Answer::History(mut piece) = source.query(&Query::History(id.clone(), after)) else { panic!("no history") };
        assert!(piece.records.len() <= HISTORY_PIECE_RECORDS_MAX);
        let number = u32::try_from(steps.len()).unwrap();
        let Some((last, _)) = piece.records.last() else {
            head.pieces = Some(PieceSet { id: set, count: number });
            return (head, steps);
        };
        after = Some(last.clone());
        piece.retain_ended_in(&head.account);
        steps.push(Command::Move(MoveStep::StagePiece(Box::new(HistoryPiece { set, number, ..*piece }))));
    }
}

fn install(bundle: &Bundle) -> Command {
    Command::Install { bundle: Box::new(bundle.clone()), claim: claim(2), home: REGION }
}

#[test]
fn long_history_is_imported_as_it_was_when_its_account_was_read() {
    let (mut source, id) = busy_account();
    let before = source.clone();
    let (head, pieces) = export_in_pieces(&mut source, &id, |shard, read| match read {
        0 => {
            let live = shard.account(&id).sessions;
            let later = shard.linked(&id, &live[0], 9);
            for session in [live[1].id, later.id] {
                shard.by_operator(unlink(&id, session)).unwrap();
            }
        }
        // Tombstones on both sides of the cursor become stubs.
        1 => {
            shard.delete(&id);
            shard.tick(12);
        }
        _ => {}
    });
    let mut target = empty_shard();
    for piece in &pieces[1..] {
        target.by_cluster(piece.clone()).unwrap();
    }
    assert_eq!(target.by_operator(install(&head)), NO_PIECES);
    target.by_cluster(pieces[0].clone()).unwrap();
    let mut short = head.clone();
    short.pieces = head.pieces.map(|set| PieceSet { count: 2, ..set });
    assert_eq!(target.by_operator(install(&short)), Err(Rejection::InvalidRequest("next_session_seq")));
    assert_eq!(history(&target, &id).0, []);

    for again in [false, true] {
        let reply = target.by_operator(install(&head));
        assert!(matches!(reply, Ok(Outcome::Installed { again: found, .. }) if found == again), "{reply:?}");
    }
    assert!(history(&target, &id).0 == history(&before, &id).0);
    assert_eq!((target.live(&id), staged_pieces(&target)), (before.live(&id), 0));
    let Answer::Session { status, .. } = target.query(&Query::Session(id.clone(), stub(5_000).session)) else {
        panic!("expected a session")
    };
    assert!(matches!(status, SessionStatus::Stub(_)), "{status:?}");
}

#[test]
fn import_keeps_void_logins_the_latest_sign_out_the_lock_and_the_generation() {
    let (mut source, id, _) = Shard::at_version_5();
    let primary = source.reregistered(&id, 2);
    let laptop = source.linked(&id, &primary, 3);
    source.by_operator(unlink(&id, laptop.id)).unwrap();
    source.by_operator(Command::RevokeAccess { account: id.clone(), end_companions: false, set_version: 0 }).unwrap();
    source.by_operator(Command::Lock { account: id.clone(), locked: true }).unwrap();
    source.sleep(TOMBSTONE_TTL_MS);
    source.tick(4);
    let Answer::Export(mut page) = source.query(&Query::Export(None, None)) else { panic!("expected an export page") };
    let bundle = page.bundles.remove(0);
    assert_eq!((bundle.tombstones.len(), bundle.required_version()), (0, ClusterVersion::WHOLE_ACCOUNTS));

    let mut target = Shard::default();
    target.has_revocation_rules = true;
    target.has_removal_rules = true;
    target.by_cluster(Command::Claim { account: id.clone(), claim: claim(2), home: REGION }).unwrap();
    let import = |n| invocation(request(n), operator(), install(&bundle));
    for again in [false, true] {
        assert!(matches!(target.run(import(77)), Ok(Outcome::Installed { again: found, .. }) if found == again));
    }
    assert_eq!(target.run(import(78)), Err(Rejection::AccountExists));
    let access =
        |it: Account| (it.logins_revoked_wall_ms, it.signed_out_wall_ms, it.locked_at_ms.is_some(), it.generation());
    let expected = access(source.account(&id));
    assert!(expected.0 > 0 && expected.1 > 0 && expected.2 && expected.3 > 0, "{expected:?}");
    assert_eq!(access(target.account(&id)), expected);

    let [Effect::ConfirmClaim { account, claim, home_epoch }] = &target.effects()[..] else {
        panic!("no confirmation")
    };
    target
        .by_cluster(Command::ConfirmClaim { account: account.clone(), claim: *claim, home_epoch: *home_epoch })
        .unwrap();
    let Answer::Directory(Some(entry)) = target.query(&Query::Directory(id.clone())) else { panic!("no entry") };
    assert_eq!(entry.claim, target.account(&id).claim);
}

#[test]
fn export_finds_the_revocations_of_ids_without_an_account() {
    let mut shard = empty_shard();
    let named = |number: usize| AccountId::new(format!("id-{number:05}").as_bytes()).unwrap();
    for number in 0..2 * ACCOUNTS_SCANNED_MAX {
        shard.by_cluster(Command::Claim { account: named(number), claim: claim(1), home: REGION }).unwrap();
    }
    let unclaimed = named(99_999);
    shard.by_cluster(Command::RevokeUnclaimed { account: unclaimed.clone() }).unwrap();
    shard.by_operator(Command::RevokeAccess { account: named(5), end_companions: false, set_version: 0 }).unwrap();
    let mut revoked = Vec::new();
    let mut after = None;
    while let Answer::Export(page) = shard.query(&Query::Export(after, None))
        && page.last.is_some()
    {
        assert!(page.revoked.iter().all(|(_, wall_ms)| *wall_ms > 0));
        revoked.extend(page.revoked.into_iter().map(|(id, _)| id));
        after = page.last;
    }
    assert_eq!(revoked, [named(5), unclaimed]);
}

#[test]
fn timer_of_an_earlier_stay_does_not_reduce_a_tombstone_early() {
    let mut shard = empty_shard();
    let (id, primary) = shard.registered(1);
    let laptop = shard.linked(&id, &primary, 2);
    let tombstone = ended(&shard.by_operator(unlink(&id, laptop.id)));
    // A migration does not count the time for which a piece was staged.
    let returned = Record::Tombstone(Tombstone { at_ms: tombstone.at_ms + HOUR_MS, ..tombstone });
    shard.memory.write(&[(Key::Tombstone(id.clone(), laptop.id), Some(returned))]);
    shard.sleep(TOMBSTONE_TTL_MS);
    shard.tick(2);
    assert!(shard.tombstone(&id, &laptop.id).is_some());
}
