//! Batched validation through `ValidateStream`.

use crate::support::{Cluster, OPS};
use kindred_client::{LinkedDevice, Operator};
use kindred_core::limits::SESSIONS_PER_QUERY_MAX;
use kindred_wire::convert::raw;
use kindred_wire::pb::error::v1::Reason as PbReason;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::pb::session::v1::{
    Level, Position, Question, ShardPosition, ValidateReply, ValidateRequest, ValidateStreamRequest,
};
use kindred_wire::reason::Reason;
use kindred_wire::shards::ShardError;

fn question(member: &LinkedDevice) -> Question {
    let account = raw(member.account.as_bytes());
    let session = raw(member.session.as_bytes());
    Question { account, session, ..Question::default() }
}

fn message(questions: Vec<Question>) -> ValidateStreamRequest {
    ValidateStreamRequest { batch: 9, level: Level::Linearizable.into(), questions, home_region: String::new() }
}

fn unary_request(question: &Question) -> ValidateRequest {
    ValidateRequest {
        account: question.account.clone(),
        session: question.session.clone(),
        level: Level::Linearizable.into(),
        min_set_version: question.min_set_version,
        min_position: question.min_position,
        ..ValidateRequest::default()
    }
}

fn undetermined_reason(reply: &ValidateReply) -> PbReason {
    let Some(Verdict::Undetermined(undetermined)) = &reply.verdict else { panic!("{reply:?}") };
    undetermined.reason()
}

#[tokio::test]
async fn batch_replies_match_unary_replies_in_order() {
    let (cluster, mut ann) = Cluster::with_account("west").await;
    let bob = cluster.register("bob", "east").await;
    let (unlinked, _) = cluster.link("north", &mut ann).await;
    let client = cluster.client(&["north"]);
    client.unlink(&ann, &unlinked.session, cluster.request()).await.unwrap();
    let unknown = Question { session: raw(&[7; 16]), ..question(&ann) };
    let no_account = Question { account: raw(b"nobody"), ..question(&ann) };
    let behind = Question { min_set_version: 99, ..question(&bob) };
    let current = client.validate(unary_request(&question(&ann))).await.unwrap();
    let later = |log_index| {
        let position = Some(Position { log_index, ..Position::default() });
        Some(ShardPosition { shard: current.shard, position })
    };
    let reached = Question { min_position: later(current.applied_index), ..question(&ann) };
    let not_reached = Question { min_position: later(u64::MAX), ..question(&ann) };
    let other_shard = Question { min_position: later(u64::MAX), ..question(&bob) };
    let ended = Question { min_position: later(u64::MAX), ..question(&unlinked) };
    let questions = vec![
        question(&bob),
        question(&unlinked),
        unknown,
        question(&ann),
        no_account,
        behind,
        reached,
        not_reached,
        other_shard,
        ended,
    ];
    // The home region is found with no hint, a partly correct hint or an invalid one.
    for home_region in ["", "west", "no such region"] {
        let request = ValidateStreamRequest { home_region: home_region.into(), ..message(questions.clone()) };
        let answer = client.validate_many(request).await.unwrap();
        assert_eq!((answer.batch, answer.replies.len()), (9, questions.len()));
        for (question, reply) in questions.iter().zip(&answer.replies) {
            let mut expected = client.validate(unary_request(question)).await.unwrap();
            if let Some(Verdict::Valid(valid)) = &mut expected.verdict {
                assert!(valid.session.take().is_some(), "the unary reply includes the session record");
            }
            assert_eq!((&reply.verdict, reply.set_version), (&expected.verdict, expected.set_version));
        }
        assert!(matches!(answer.replies[0].verdict, Some(Verdict::Valid(_))));
        assert!(matches!(&answer.replies[1].verdict, Some(Verdict::SignedOut(out)) if out.tombstone.is_some()));
        assert_eq!(
            undetermined_reason(&answer.replies[7]),
            PbReason::ShardUnavailable,
            "the shard has not reached that position"
        );
        assert!(matches!(answer.replies[6].verdict, Some(Verdict::Valid(_))));
    }
}

#[tokio::test]
async fn failing_shard_does_not_affect_other_verdicts() {
    let (cluster, ann) = Cluster::with_account("west").await;
    let bob = cluster.register("bob", "east").await;
    let shard = cluster.groups.account_shard("west", &ann.account);
    cluster.groups.fail_queries(shard, Some(ShardError::Overloaded { retry_after_ms: 9 }));
    let answer = cluster.client(&["north"]).validate_many(message(vec![question(&ann), question(&bob)])).await.unwrap();
    assert_eq!(undetermined_reason(&answer.replies[0]), PbReason::Overloaded);
    assert!(matches!(answer.replies[1].verdict, Some(Verdict::Valid(_))));
}

#[tokio::test]
async fn locked_account_sessions_are_suspended() {
    let (cluster, ann) = Cluster::with_account("east").await;
    let client = cluster.client(&[OPS]);
    Operator { client: &client, account: &ann.account, request: cluster.request() }.lock().await.unwrap();
    let answer = cluster.client(&["north"]).validate_many(message(vec![question(&ann)])).await.unwrap();
    assert!(matches!(&answer.replies[0].verdict, Some(Verdict::Suspended(it)) if it.session.is_none()), "{answer:?}");
}

#[tokio::test]
async fn malformed_item_fails_alone_and_bad_batch_size_is_refused() {
    let (cluster, ann) = Cluster::with_account("east").await;
    let client = cluster.client(&["north"]);
    let short = Question { session: raw(b"short"), ..question(&ann) };
    let long = Question { account: raw(&[1; 65]), ..question(&ann) };
    let answer = client.validate_many(message(vec![short, question(&ann), long])).await.unwrap();
    let is_malformed = |reply: &ValidateReply| matches!(reply.verdict, Some(Verdict::Malformed(_)));
    assert_eq!(answer.replies.iter().map(is_malformed).collect::<Vec<_>>(), [true, false, true]);
    assert!(matches!(answer.replies[1].verdict, Some(Verdict::Valid(_))));
    for wrong in [0, SESSIONS_PER_QUERY_MAX + 1] {
        let error = client.validate_many(message(vec![question(&ann); wrong])).await.unwrap_err();
        assert_eq!(error.reason(), Some(Reason::InvalidRequest));
    }
    let full_batch = client.validate_many(message(vec![question(&ann); SESSIONS_PER_QUERY_MAX])).await.unwrap();
    assert_eq!(full_batch.replies.len(), SESSIONS_PER_QUERY_MAX);
}
