//! Values at a limit are accepted and values above it are rejected. `apply` depends on size estimates, so they must be
//! the same in every release.

use kindred_core::account::suspension::Suspension;
use kindred_core::limits::*;
use kindred_core::migration::bundle::Bundle;
use kindred_core::migration::slots::SlotBatch;
use kindred_core::model::{FormerStatusIndex, RequesterContext, SetChange};
use kindred_core::state::AccountPayload;

use crate::support::samples::{Samples, stored_reply, stub};
use crate::support::*;

const KIB: usize = 1_024;

#[test]
fn label_lengths_are_bounded() {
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
        reply_name(&Shard::default().run(open))
    };
    assert_eq!(opened([0; 4]), "open");
    for longer in 0..4 {
        assert_eq!(opened(std::array::from_fn(|at| usize::from(at == longer))), "InvalidRequest");
    }
}

#[test]
fn the_requesters_context_is_bounded() {
    let opened = |place: usize, origin: usize| {
        let mut open = open(1, 1);
        let Command::Open { context, .. } = &mut open.command else { panic!("expected Open") };
        let place = "x".repeat(LABEL_BYTES_MAX + place);
        let origin = "x".repeat(ORIGIN_BYTES_MAX + origin);
        *context = Some(RequesterContext { network: Vec::new(), place, origin }.into());
        reply_name(&Shard::default().run(open))
    };
    assert_eq!([opened(0, 0), opened(1, 0), opened(0, 1)], ["open", "InvalidRequest", "InvalidRequest"]);
}

#[test]
fn record_size_estimates_are_stable() {
    let mut samples = Samples::new();
    for limit in 5..17 {
        samples.shard.by_operator(Command::SetLimit { account: account(1), limit }).unwrap();
    }
    let mut ann = samples.shard.account(&account(1));
    ann.migration.former_indexes = vec![
        FormerStatusIndex {
            home: OTHER_REGION,
            shard: Some(ShardId(200)),
            session: unknown_session(1),
            status_index: 1,
            until_ms: 1
        };
        64
    ];
    let ended = vec![samples.tablet.clone(); 5];
    let receipt = samples.bundle().linked.into_iter().map(|(_, receipt)| receipt).find(|receipt| receipt.seq == 3);
    let sizes = [
        (Record::Stub(stub(1)), 256),
        (Record::Outcome(TicketOutcome::Linked(receipt.unwrap())), 356),
        (Record::Ticket(samples.approved(vec![0; ENVELOPE_BYTES_MAX]).into()), 69 * KIB),
        (Record::Account(ann.into()), 10 * KIB),
        (Record::Change(SetChange { ended: ended.clone(), ..samples.change(3) }), 7 * KIB),
        (stored_reply(Ok(Outcome::EndedOthers { tombstones: ended, set_version: 4, auth_epoch: 2 })), 6 * KIB),
        (
            Record::Suspensions(vec![
                Suspension { session: unknown_session(1), since_ms: 0, due_ms: 0, unlink: None };
                64
            ]),
            17 * KIB,
        ),
    ];
    for (record, size) in &sizes {
        assert_eq!(record.size_estimate(), *size, "{record:?}");
    }
    let sum: usize = sizes.iter().map(|(_, size)| size).sum();
    let payload = samples.payload(sizes.map(|(record, _)| (Key::Shard, record)).into());
    let records = vec![(Key::StagedPayload(account(1)), Record::StagedPayload(Box::new(payload)))];
    assert_eq!(SlotBatch { epoch: 1, time_ms: 0, idle_ms: 0, records }.size_estimate(), sum);
}

#[test]
fn full_payload_drops_only_old_changes() {
    let samples = Samples::new();
    let large = SetChange { ended: vec![samples.tablet.clone(); 63], ..samples.change(4) };
    let moved = |record: &dyn Fn(u64) -> (Key, Record)| {
        let mut shard = samples.shard.clone();
        shard.memory.records.extend((10..60).map(record));
        shard.by_operator(Command::MoveHome { account: account(1), to: OTHER_REGION })?;
        Ok(AccountPayload::collect(&shard.memory, &account(1)).unwrap().unwrap())
    };
    let payload = moved(&|version| (Key::Change(account(1), version), Record::Change(large.clone()))).unwrap();
    let has = |key| payload.records.iter().any(|(packed, _)| *packed == key);
    assert!(has(Key::Account(account(1))) && has(Key::Change(account(1), 59)) && !has(Key::Change(account(1), 10)));
    assert!(payload.size_estimate() <= ACCOUNT_PAYLOAD_BYTES_MAX);
    let reply =
        stored_reply(Ok(Outcome::EndedOthers { tombstones: large.ended.clone(), set_version: 4, auth_epoch: 2 }));
    assert_eq!(
        moved(&|n| (Key::AccountReply(account(1), request(n)), reply.clone())),
        Err(Rejection::InvalidRequest("size"))
    );
}

fn with_stubs(stubs: usize) -> Bundle {
    let mut bundle = Samples::new().bundle();
    bundle.stubs = (4..).map(stub).take(stubs).collect();
    bundle.account.next_session_seq += stubs as u64;
    bundle.account.set_version += stubs as u64;
    bundle
}

#[test]
fn bundle_size_estimate_is_stable() {
    let mut bundle = with_stubs(3);
    bundle.key_hashes = vec![(sha256(&[]), stub(4).session)];
    bundle.account.sessions[0].device =
        Device { platform: "ios".into(), display_name: vec![1; 20], ..Device::default() };
    assert_eq!((bundle.size_estimate(), bundle.check()), (2_999, Ok(())));
    let room = BUNDLE_BYTES_MAX - bundle.size_estimate();
    for (more, wrong) in [(0, "tombstones.device"), (1, "size")] {
        bundle.tombstones[0].session.device.display_name = vec![0; room + more];
        assert_eq!(bundle.check(), Err(wrong));
    }
    assert_eq!([0, 1].map(|more| with_stubs(BUNDLE_RECORDS_MAX + more).check()), [Ok(()), Err("size")]);
}

#[test]
fn bundle_companions_are_bounded() {
    for (companions, checked) in [(COMPANION_LIMIT_MAX, Ok(())), (COMPANION_LIMIT_MAX + 1, Err("sessions"))] {
        let mut bundle = with_stubs(companions as usize - 1);
        let laptop = bundle.account.sessions[1].clone();
        let live =
            |(Stub { session, seq, .. }, n)| Session { id: session, seq, device_key: key(n), ..laptop.to_session() };
        bundle.account.sessions.extend(bundle.stubs.drain(..).zip(10..).map(live).map(Into::into));
        assert_eq!(bundle.check(), checked);
    }
}

#[test]
fn bundle_counters_and_times_are_bounded() {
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
    assert_eq!(checked(|b| b.key_hashes = vec![(sha256(&[]), b.stubs[0].session); 2]), Err("key_marks"));
    assert_eq!(checked(|b| b.linked[1] = b.linked[0].clone()), Err("linked"));
}

#[test]
fn account_is_exported_or_reported_too_large() {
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
fn export_page_stops_at_its_size_limit() {
    let mut samples = Samples::new();
    samples.shard.registered(2);
    for id in [1, 2].map(account) {
        let ended = |seq| (Key::Tombstone(id.clone(), stub(seq).session), Record::Tombstone(samples.tablet.clone()));
        samples.shard.memory.records.extend((0..700).map(ended));
    }
    let page = samples.page();
    assert_eq!((page.bundles.len(), page.last), (1, Some(account(1))));
}
