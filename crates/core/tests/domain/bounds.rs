//! Values at a limit are accepted and values above it are rejected. `apply` depends on size estimates, so they must be
//! the same in every release.

use kindred_core::bundle::Bundle;
use kindred_core::canonical::sha256;
use kindred_core::command::{Command, Outcome, Proven};
use kindred_core::id::ShardId;
use kindred_core::limits::*;
use kindred_core::model::{Device, Rejection, Requester, Session, SetChange, Stub, TicketOutcome};
use kindred_core::moving::{Listed, Luggage};
use kindred_core::state::{Key, Record};
use kindred_core::suspension::Suspension;
use kindred_core::transfer::Parcel;

use crate::support::samples::{Samples, kept, stub};
use crate::support::*;

const KIB: usize = 1_024;

#[test]
fn the_limits_are_those_that_operators_read() {
    macro_rules! named {
        ($($limit:expr),*) => { [$((stringify!($limit), u64::try_from($limit).unwrap())),*] };
    }
    let limits = named![
        ACCOUNT_ID_BYTES_MAX,
        LABEL_BYTES_MAX,
        DISPLAY_NAME_BYTES_MAX,
        ENVELOPE_BYTES_MAX,
        COMPANION_LIMIT_DEFAULT,
        COMPANION_LIMIT_MAX,
        NONCE_TTL_MS,
        RESULT_TTL_MS,
        QR_TICKET_TTL_MS,
        CODE_TICKET_TTL_MS,
        CODE_TRIES_MAX,
        CODES_KEPT_MS,
        TICKET_KEPT_MS,
        OUTCOME_TTL_MS,
        QUARANTINE_MS,
        COMPANION_IDLE_MS,
        PRIMARY_IDLE_MS,
        IDLE_WARNINGS_MS[0],
        IDLE_WARNINGS_MS[1],
        SILENCE_MS,
        TOMBSTONE_TTL_MS,
        SUSPENSION_MS_MAX,
        SUSPENSION_TOLD_FOR_MS,
        SUSPENSION_TOLD_EVERY_MS,
        TOKEN_TTL_MS,
        TOKEN_SHORT_TTL_MS,
        TOKEN_RENEW_MS,
        TOKEN_RENEW_JITTER_MS,
        FAILSTATIC_MS_MAX,
        REVOCATION_TTL_MS,
        REGION_KEY_AHEAD_MS,
        REGION_KEY_TURN_MS,
        REGION_KEY_PASSIVE_MS,
        SIGNER_AGE_MS_MAX,
        NODES_MAX,
        SHARDS_PER_REGION_MAX,
        ENTRY_BYTES_MAX,
        BUNDLE_BYTES_MAX,
        LUGGAGE_BYTES_MAX,
        PARCEL_BYTES_MAX,
        INCARNATIONS_MAX
    ];
    let rows = include_str!("../../../../docs/reference/limits.md").lines().filter(|line| line.ends_with("` |"));
    let told = rows.map(|row| {
        let cells: Vec<_> = row.split('|').map(|cell| cell.trim_matches([' ', '`'])).collect();
        let (number, unit) = cells[2].split_once(' ').unwrap_or((cells[2], ""));
        let unit = match unit {
            "" | "bytes" => 1,
            "KiB" => 1 << 10,
            "MiB" => 1 << 20,
            "s" => 1_000,
            "min" => 60_000,
            "h" => HOUR_MS,
            "days" => 24 * HOUR_MS,
            other => panic!("unknown unit: {other}"),
        };
        (cells[3], number.replace(',', "").parse::<u64>().unwrap() * unit)
    });
    assert_eq!(told.collect::<Vec<_>>(), limits);
}

#[test]
fn labels_may_be_as_long_as_their_bound() {
    let opened = |more: [usize; 4]| {
        let label = |at: usize| "x".repeat(LABEL_BYTES_MAX + more[at]);
        let device = Device {
            platform: label(0),
            app_version: label(1),
            display_name: vec![1; DISPLAY_NAME_BYTES_MAX + more[2]],
        };
        let mut open = open(1, 1);
        let Command::Open { requester, .. } = &mut open.command else { panic!("expected Open") };
        *requester = Requester { device, location: label(3) };
        answer(&Shard::default().run(open))
    };
    assert_eq!(opened([0; 4]), "open");
    for longer in 0..4 {
        assert_eq!(opened(std::array::from_fn(|at| usize::from(at == longer))), "InvalidRequest");
    }
}

#[test]
fn a_record_weighs_by_what_it_holds() {
    let mut samples = Samples::new();
    for limit in 5..17 {
        samples.shard.ask(Proven::Operator("ops".into()), Command::SetLimit { account: account(1), limit }).unwrap();
    }
    let mut ann = samples.shard.account(&account(1));
    ann.moves.listed =
        vec![Listed { home: ABROAD, shard: Some(ShardId(200)), session: nobody(1), status_index: 1, until_ms: 1 }; 64];
    let ended = vec![samples.tablet.clone(); 5];
    let receipt = samples.bundle().linked.into_iter().map(|(_, receipt)| receipt).find(|receipt| receipt.seq == 3);
    let weights = [
        (Record::Stub(stub(1)), 256),
        (Record::Outcome(TicketOutcome::Linked(receipt.unwrap())), 356),
        (Record::Ticket(samples.approved(vec![0; ENVELOPE_BYTES_MAX])), 69 * KIB),
        (Record::Account(ann), 10 * KIB),
        (Record::Change(SetChange { ended: ended.clone(), ..samples.change(3) }), 7 * KIB),
        (kept(Ok(Outcome::EndedOthers { tombstones: ended, set_version: 4, auth_epoch: 2 })), 6 * KIB),
        (
            Record::Suspensions(vec![Suspension { session: nobody(1), since_ms: 0, due_ms: 0, unlink: None }; 64]),
            17 * KIB,
        ),
    ];
    for (record, weight) in &weights {
        assert_eq!(record.weight(), *weight, "{record:?}");
    }
    let sum: usize = weights.iter().map(|(_, weight)| weight).sum();
    let luggage = samples.luggage(weights.map(|(record, _)| (Key::Shard, record)).into());
    let records = vec![(Key::Luggage(account(1)), Record::Luggage(Box::new(luggage)))];
    assert_eq!(Parcel { epoch: 1, time_ms: 0, idle_ms: 0, records }.weight(), sum);
}

#[test]
fn old_changes_stay_behind_when_luggage_is_full_and_nothing_else_does() {
    let samples = Samples::new();
    let heavy = SetChange { ended: vec![samples.tablet.clone(); 63], ..samples.change(4) };
    let moved = |record: &dyn Fn(u64) -> (Key, Record)| {
        let mut shard = samples.shard.clone();
        shard.memory.records.extend((10..60).map(record));
        shard.ask(Proven::Operator("ops".into()), Command::MoveHome { account: account(1), to: ABROAD })?;
        Ok(Luggage::pack(&shard.memory, &account(1)).unwrap().unwrap())
    };
    let luggage = moved(&|version| (Key::Change(account(1), version), Record::Change(heavy.clone()))).unwrap();
    let has = |key| luggage.records.iter().any(|(packed, _)| *packed == key);
    assert!(has(Key::Account(account(1))) && has(Key::Change(account(1), 59)) && !has(Key::Change(account(1), 10)));
    assert!(luggage.weight() <= LUGGAGE_BYTES_MAX);
    let reply = kept(Ok(Outcome::EndedOthers { tombstones: heavy.ended.clone(), set_version: 4, auth_epoch: 2 }));
    assert_eq!(
        moved(&|n| (Key::AccountReply(account(1), request(n)), reply.clone())),
        Err(Rejection::InvalidRequest("size"))
    );
}

/// The sample bundle with this many additional stubs.
fn with_stubs(stubs: usize) -> Bundle {
    let mut bundle = Samples::new().bundle();
    bundle.stubs = (4..).map(stub).take(stubs).collect();
    bundle.account.next_session_seq += stubs as u64;
    bundle.account.set_version += stubs as u64;
    bundle
}

#[test]
fn a_bundle_weighs_by_what_it_holds() {
    let mut bundle = with_stubs(3);
    bundle.key_marks = vec![(sha256(&[]), stub(4).session)];
    bundle.account.sessions[0].device =
        Device { platform: "ios".into(), display_name: vec![1; 20], ..Device::default() };
    assert_eq!((bundle.weight(), bundle.check()), (2_999, Ok(())));
    let room = BUNDLE_BYTES_MAX - bundle.weight();
    for (more, wrong) in [(0, "tombstones.device"), (1, "size")] {
        bundle.tombstones[0].session.device.display_name = vec![0; room + more];
        assert_eq!(bundle.check(), Err(wrong));
    }
    assert_eq!([0, 1].map(|more| with_stubs(BUNDLE_RECORDS_MAX + more).check()), [Ok(()), Err("size")]);
}

#[test]
fn a_bundle_has_as_many_companions_as_an_account_can() {
    for (companions, checked) in [(COMPANION_LIMIT_MAX, Ok(())), (COMPANION_LIMIT_MAX + 1, Err("sessions"))] {
        let mut bundle = with_stubs(companions as usize - 1);
        let laptop = bundle.account.sessions[1].clone();
        let live = |(Stub { session, seq, .. }, n)| Session { id: session, seq, device_key: key(n), ..laptop.clone() };
        bundle.account.sessions.extend(bundle.stubs.drain(..).zip(10..).map(live));
        assert_eq!(bundle.check(), checked);
    }
}

#[test]
fn numbers_and_times_of_a_bundle_go_up_to_their_bounds() {
    let checked = |change: fn(&mut Bundle)| {
        let mut bundle = with_stubs(2);
        change(&mut bundle);
        bundle.check()
    };
    assert_eq!(checked(|b| b.account.record_version = COUNTER_MAX), Ok(()));
    assert_eq!(checked(|b| b.account.locked_at_ms = Some(b.time_ms)), Ok(()));
    assert_eq!(checked(|b| b.account.locked_at_ms = Some(b.time_ms + 1)), Err("time_ms"));
    assert_eq!(checked(|b| b.tombstones[0].session.seq = b.account.next_session_seq), Err("session.seq"));
    assert_eq!(checked(|b| b.stubs[1].seq = b.account.next_session_seq), Err("session.seq"));
    assert_eq!(checked(|b| b.stubs[0].session = b.account.sessions[0].id), Err("session.seq"));
    assert_eq!(checked(|b| b.key_marks = vec![(sha256(&[]), b.stubs[0].session); 2]), Err("key_marks"));
    assert_eq!(checked(|b| b.linked[1] = b.linked[0].clone()), Err("linked"));
}

#[test]
fn an_account_is_exported_whole_or_named_as_too_large() {
    for (stubs, exported) in [(BUNDLE_RECORDS_MAX, vec![BUNDLE_RECORDS_MAX, 0]), (BUNDLE_RECORDS_MAX + 1, vec![0])] {
        let mut samples = Samples::new();
        samples.shard.registered(2);
        let stubs = (4..).map(stub).take(stubs);
        samples
            .shard
            .memory
            .records
            .extend(stubs.map(|stub| (Key::Stub(account(1), stub.session), Record::Stub(stub))));
        let page = samples.page();
        assert_eq!(page.bundles.iter().map(|bundle| bundle.stubs.len()).collect::<Vec<_>>(), exported);
        assert_eq!(
            (page.too_large.len(), page.bundles[0].idle_ms),
            (2 - exported.len(), samples.shard.clock().idle_ms)
        );
    }
}

#[test]
fn a_page_ends_before_the_account_that_does_not_fit() {
    let mut samples = Samples::new();
    samples.shard.registered(2);
    for id in [1, 2].map(account) {
        let ended = |seq| (Key::Tombstone(id.clone(), stub(seq).session), Record::Tombstone(samples.tablet.clone()));
        samples.shard.memory.records.extend((0..700).map(ended));
    }
    let page = samples.page();
    assert_eq!((page.bundles.len(), page.last), (1, Some(account(1))));
}
