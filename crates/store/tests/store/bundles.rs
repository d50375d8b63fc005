//! Round-trip and golden tests for account bundles and reconcile messages.

use std::fmt::Write as _;

use kindred_core::account::bundle::{Bundle, ExportPage};
use kindred_core::id::{AccountId, ClaimId, Digest, RegionIndex, RequestId, SessionId, TicketId, hex};
use kindred_core::model::{EndReason, SetChange, Stub};
use kindred_core::reconcile::{ClientView, Differences, Set, StoredState, UnexpectedSession, Verdict};
use kindred_core::state_machine::command::{
    Answer, Command, CommitResult, Comparison, Entry, Envelope, Outcome, Principal, Query, Submission,
};
use kindred_store::codec;

use crate::samples;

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
        Query::Export(None),
        Query::Export(Some(ann.clone())),
        view(Set::Digest(Digest([7; 32]))),
        view(Set::Sessions(vec![])),
        view(Set::Sessions(vec![(SessionId([8; 16]), 9), (SessionId([1; 16]), 0)])),
    ]
}

fn answers() -> Vec<Answer> {
    let verdict = |verdict| Answer::Reconcile(Some(Box::new(Comparison { account: samples::account(), verdict })));
    let change = SetChange {
        version: 5,
        digest: Digest([1; 32]),
        added: vec![samples::session(3)],
        ended: vec![samples::tombstone(4)],
        command: kindred_core::id::RequestId([2; 16]),
        log_index: 6,
        wall_ms: 7,
    };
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
            too_large: vec![named(b"bert")],
            last: Some(named(b"cleo")),
        })),
        Answer::Reconcile(None),
        verdict(Verdict::InSync),
        verdict(Verdict::Behind { changes: vec![change], ended: vec![samples::tombstone(4)], stubs: vec![] }),
        verdict(Verdict::Behind { changes: vec![], ended: vec![], stubs: vec![] }),
        verdict(Verdict::Diverged(differences)),
        verdict(Verdict::Diverged(Differences::default())),
    ]
}

#[test]
fn round_trips() {
    let envelope = samples::envelope(Principal::Operator("ops".into()), install());
    let entry = samples::entry(vec![envelope.clone()]);
    assert_eq!(codec::decode_entry(&codec::encode_entry(&entry)), Ok(entry));
    let submission = Submission { envelope, proof: None, reference: None, possession: None, propose_within_ms: 5 };
    assert_eq!(codec::decode_submission(&codec::encode_submission(&submission)), Ok(submission));
    for outcome in outcomes() {
        let committed =
            CommitResult { reply: Ok(outcome), log_index: 1, shard_time_ms: 2, nonce: Vec::new(), shard: None };
        assert_eq!(codec::decode_committed(&codec::encode_committed(&committed)), Ok(committed));
    }
    for query in queries() {
        assert_eq!(codec::decode_query(&codec::encode_query(&query)), Ok(query));
    }
    for answer in answers() {
        assert_eq!(codec::decode_answer(&codec::encode_answer(&answer)), Ok(answer));
    }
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
    let mut actual = String::new();
    let entry = samples::entry(vec![samples::envelope(Principal::Operator("ops".into()), install())]);
    writeln!(actual, "entry.install {}", hex(&codec::encode_entry(&entry))).unwrap();
    for (n, outcome) in outcomes().into_iter().enumerate() {
        let committed =
            CommitResult { reply: Ok(outcome), log_index: 1, shard_time_ms: 2, nonce: Vec::new(), shard: None };
        writeln!(actual, "committed.{n} {}", hex(&codec::encode_committed(&committed))).unwrap();
    }
    for (n, query) in queries().into_iter().enumerate() {
        writeln!(actual, "query.{n} {}", hex(&codec::encode_query(&query))).unwrap();
    }
    for (n, answer) in answers().into_iter().enumerate() {
        writeln!(actual, "answer.{n} {}", hex(&codec::encode_answer(&answer))).unwrap();
    }
    assert_eq!(actual, GOLDEN, "the format has changed:\n{actual}");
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
    let envelope = Envelope { request: RequestId([1; 16]), policy_version: 0, principal: Principal::Cluster, command };
    let entry =
        Entry { elapsed_ms: 1, wall_ms: 2, entropy: [3; 32], assigns_status_indexes: false, commands: vec![envelope] };
    assert_eq!(codec::decode_entry(&codec::encode_entry(&entry)), Ok(entry));
    let before = UnexpectedSession { session: stub.session, seq: stub.seq, state: StoredState::EndedBefore(stub) };
    for verdict in [
        Verdict::Behind { changes: vec![], ended: vec![], stubs: vec![stub] },
        Verdict::Diverged(Differences { unexpected: vec![before], ..Differences::default() }),
    ] {
        let answer = Answer::Reconcile(Some(Box::new(Comparison { account: samples::account(), verdict })));
        assert_eq!(codec::decode_answer(&codec::encode_answer(&answer)), Ok(answer), "{account}");
    }
}
