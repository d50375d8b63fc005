//! Round-trip and golden tests for account bundles and reconcile messages.

use kindred_core::id::{AccountId, ClaimId, Digest, RegionIndex, RequestId, SessionId, TicketId};
use kindred_core::migration::bundle::Bundle;
use kindred_core::migration::export::ExportPage;
use kindred_core::model::{EndReason, Stub};
use kindred_core::outcome::Outcome;
use kindred_core::reconcile::{ClientView, Differences, Set, StoredState, UnexpectedSession, Verdict};
use kindred_core::state_machine::command::{Command, Entry, Invocation, Principal, Submission};
use kindred_core::state_machine::query::{Answer, Comparison, Query};
use kindred_store::codec;

use crate::samples;
use crate::support::{Golden, check_answer, check_committed, check_entry, check_query, commit_result};

const GOLDEN: &str = include_str!("golden_bundles.txt");

fn bundle() -> Bundle {
    Bundle {
        account: samples::account(),
        tombstones: vec![samples::tombstone(4), samples::tombstone(5)],
        stubs: vec![],
        key_hashes: vec![],
        linked: vec![(TicketId([1; 16]), samples::receipt())],
        time_ms: 99,
        idle_ms: 0,
        pieces: None,
    }
}

fn install() -> Command {
    Command::Install { bundle: Box::new(bundle()), claim: ClaimId([2; 16]), home: RegionIndex(3) }
}

fn outcomes() -> [Outcome; 2] {
    [false, true].map(|again| Outcome::Installed { set_version: 4, auth_epoch: 5, again })
}

fn queries() -> Vec<Query> {
    let ann = samples::account_id();
    let view = |set| Query::Reconcile(ann.clone(), ClientView { set_version: 6, set });
    vec![
        Query::Export(None, None),
        Query::Export(Some(ann.clone()), None),
        view(Set::Digest(Digest([7; 32]))),
        view(Set::Sessions(vec![])),
        view(Set::Sessions(vec![(SessionId([8; 16]), 9), (SessionId([1; 16]), 0)])),
    ]
}

fn answers() -> Vec<Answer> {
    let verdict =
        |verdict| Answer::Reconcile(Some(Box::new(Comparison { account: samples::account().into(), verdict })));
    let statuses =
        [StoredState::Ended(Box::new(samples::tombstone(4))), StoredState::OtherSeq(0), StoredState::Unknown];
    let unexpected =
        statuses.into_iter().map(|status| UnexpectedSession { session: SessionId([2; 16]), seq: 3, state: status });
    let differences = Differences {
        unexpected: unexpected.collect(),
        missing: vec![SessionId([4; 16])],
        digest: Some((5, Digest([6; 32]))),
    };
    let named = |id: &[u8]| AccountId::new(id).unwrap();
    vec![
        Answer::Export(Box::default()),
        Answer::Export(Box::new(ExportPage {
            bundles: vec![bundle()],
            deleted: None,
            too_large: vec![named(b"bert")],
            moved: Vec::new(),
            revoked: Vec::new(),
            passed: Vec::new(),
            last: Some(named(b"cleo")),
        })),
        Answer::Reconcile(None),
        verdict(Verdict::InSync),
        verdict(Verdict::Behind {
            changes: vec![samples::change()],
            ended: vec![samples::tombstone(4)],
            stubs: vec![],
        }),
        verdict(Verdict::Behind { changes: vec![], ended: vec![], stubs: vec![] }),
        verdict(Verdict::Diverged(differences)),
        verdict(Verdict::Diverged(Differences::default())),
    ]
}

#[test]
fn round_trips() {
    let invocation = samples::invocation(Principal::Operator("ops".into()), install());
    check_entry(samples::entry(vec![invocation.clone()]));
    let submission =
        Submission { envelope: invocation, proof: None, reference: None, possession: None, propose_within_ms: 5 };
    assert_eq!(codec::decode_submission(&codec::encode_submission(&submission)), Ok(submission));
    for outcome in outcomes() {
        check_committed(commit_result(Ok(outcome)));
    }
    queries().into_iter().for_each(check_query);
    answers().into_iter().for_each(check_answer);
}

#[test]
fn truncated_answer_never_equals_the_original() {
    for answer in answers() {
        let bytes = codec::encode_answer(&answer);
        for len in 0..bytes.len() {
            // Truncated at a field boundary it may still decode, but never to the same value.
            assert_ne!(codec::decode_answer(&bytes.slice(..len)), Ok(answer.clone()));
        }
    }
}

#[test]
fn matches_golden_file() {
    let mut golden = Golden::default();
    let entry = samples::entry(vec![samples::invocation(Principal::Operator("ops".into()), install())]);
    golden.add("entry.install", &codec::encode_entry(&entry));
    golden.add_all("committed", outcomes().map(Ok).map(commit_result), codec::encode_committed);
    golden.add_all("query", queries(), codec::encode_query);
    golden.add_all("answer", answers(), codec::encode_answer);
    golden.check(GOLDEN);
}

#[test]
fn stubs_round_trip() {
    let stub =
        Stub { session: SessionId([6; 16]), seq: 7, reason: EndReason::SelfLogout, log_index: 8, status_index: 0 };
    let account = samples::account_id();
    let command = Command::Install {
        bundle: Box::new(Bundle { stubs: vec![stub], key_hashes: vec![(Digest([5; 32]), stub.session)], ..bundle() }),
        claim: ClaimId([2; 16]),
        home: RegionIndex(3),
    };
    let invocation =
        Invocation { request: RequestId([1; 16]), policy_version: 0, principal: Principal::Cluster, command };
    let entry = Entry {
        elapsed_ms: 1,
        wall_ms: 2,
        entropy: [3; 32],
        assigns_status_indexes: false,
        is_compact: false,
        event_retention_ms: 0,
        commands: vec![invocation],
        has_revocation_rules: false,
        has_removal_rules: false,
        steady_wall_ms: 0,
        has_lock_events: false,
    };
    check_entry(entry);
    let before = UnexpectedSession { session: stub.session, seq: stub.seq, state: StoredState::EndedBefore(stub) };
    for verdict in [
        Verdict::Behind { changes: vec![], ended: vec![], stubs: vec![stub] },
        Verdict::Diverged(Differences { unexpected: vec![before], ..Differences::default() }),
    ] {
        let answer = Answer::Reconcile(Some(Box::new(Comparison { account: samples::account().into(), verdict })));
        assert_eq!(codec::decode_answer(&codec::encode_answer(&answer)), Ok(answer), "{account}");
    }
}

#[test]
fn page_without_deleted_accounts_differs_from_one_that_omits_them() {
    let page = |deleted| Answer::Export(Box::new(ExportPage { deleted, ..ExportPage::default() }));
    [None, Some(vec![]), Some(vec![bundle()])].map(page).into_iter().for_each(check_answer);
    assert_eq!(codec::encode_answer(&page(Some(vec![]))), [0x82, 0x05, 0x02, 0x22, 0x00][..]);
}
