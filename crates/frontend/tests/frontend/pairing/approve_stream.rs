//! `ApproveStream` and the client's batching of approvals.

use crate::support::{Cluster, FailAt, REGIONS};
use futures::channel::mpsc;
use futures::future::join_all;
use kindred_client::{Approve, LinkedDevice, RetryPolicy};
use kindred_core::limits::APPROVALS_MAX;
use kindred_core::model::Receipt;
use kindred_wire::convert::approvals::decode_answer;
use kindred_wire::convert::decode_receipt;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::pb::pairing::v1::pairing_client::PairingClient;
use kindred_wire::reason::Reason;
use kindred_wire::shards::ShardError;
use tonic::{Response, Status};

async fn scanned_ticket(cluster: &Cluster, name: &str, home: &str, opened_in: &str) -> (LinkedDevice, Approve) {
    let mut phone = cluster.register(name, home).await;
    let (_, approval) = cluster.open_and_scan(opened_in, &mut phone).await;
    (phone, approval)
}

/// An approval stream to the north region.
struct TestStream {
    send: mpsc::UnboundedSender<pb::ApproveStreamRequest>,
    receive: tonic::Streaming<pb::ApproveStreamReply>,
}

impl TestStream {
    async fn open(cluster: &Cluster) -> Self {
        let (send, requests) = mpsc::unbounded();
        let mut client = PairingClient::new(cluster.channel("north"));
        let receive = client.approve_stream(requests).await.unwrap().into_inner();
        Self { send, receive }
    }

    fn send(&self, requests: &[pb::ApproveTicketRequest]) {
        let numbered = |(number, request): (u64, &pb::ApproveTicketRequest)| pb::NumberedApproval {
            number,
            request: Some(Box::new(request.clone())),
        };
        let approvals = (10..).zip(requests).map(numbered).collect();
        self.send.unbounded_send(pb::ApproveStreamRequest { approvals }).unwrap();
    }

    /// Receives at least `count` answers, each with its index in the batch.
    async fn receive(&mut self, count: usize) -> Vec<(usize, Result<Response<pb::ApproveTicketReply>, Status>)> {
        let mut answers = Vec::new();
        while answers.len() < count {
            let reply = self.receive.message().await.unwrap().unwrap();
            assert!(!reply.answers.is_empty());
            answers
                .extend(reply.answers.into_iter().map(|a| (usize::try_from(a.number).unwrap() - 10, decode_answer(a))));
        }
        answers
    }
}

#[tokio::test]
async fn batched_answers_match_unary_results() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&["north"]);
    let (ann, local) = scanned_ticket(&cluster, "ann", "north", "north").await;
    let (bob, remote) = scanned_ticket(&cluster, "bob", "west", "east").await;
    let (cleo, denied) = scanned_ticket(&cluster, "cleo", "east", "north").await;
    client.deny(&cleo, &denied.ticket, cluster.request()).await.unwrap();
    let (dan, forged) = scanned_ticket(&cluster, "dan", "east", "north").await;
    let good = client.approval(&ann, &local, cluster.request());
    let mut requests = vec![
        good.clone(),
        client.approval(&bob, &remote, cluster.request()),
        client.approval(&cleo, &denied, cluster.request()),
        client.approval(&dan, &forged, cluster.request()),
        pb::ApproveTicketRequest::default(),
        // Another account's ticket, then a duplicate request.
        client.approval(&dan, &local, cluster.request()),
        good,
    ];
    requests[3].approval.as_mut().unwrap().signature = vec![1; 64].into();
    let mut stream = TestStream::open(&cluster).await;
    stream.send(&requests);
    let mut answers = stream.receive(requests.len()).await;
    answers.sort_by_key(|(index, _)| *index);
    let receipt = |index: usize| answers[index].1.as_ref().unwrap().get_ref().receipt.clone();
    assert_eq!(receipt(0), receipt(6));
    for (index, streamed) in &answers {
        // The unary call returns the same result.
        let unary = PairingClient::new(cluster.channel("east")).approve_ticket(requests[*index].clone()).await;
        match (streamed, unary) {
            (Ok(streamed), Ok(unary)) => {
                assert!(streamed.metadata().contains_key(kindred_wire::nonce::METADATA));
                assert_eq!(streamed.get_ref(), unary.get_ref());
            }
            (Err(streamed), Err(unary)) => {
                assert!(Reason::of(streamed).is_some());
                assert_eq!(
                    (streamed.code(), streamed.message(), streamed.details()),
                    (unary.code(), unary.message(), unary.details())
                );
            }
            other => panic!("{index}: {other:?}"),
        }
    }
    assert_eq!(answers.iter().filter(|(_, streamed)| streamed.is_ok()).count(), 3);
    for phone in [&ann, &bob] {
        assert_eq!(client.sessions(&phone.account, "").await.unwrap().sessions.len(), 2);
    }
}

#[tokio::test]
async fn slow_approval_does_not_block_others() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&["north"]);
    let (ann, slow) = scanned_ticket(&cluster, "ann", "west", "north").await;
    let (bob, quick) = scanned_ticket(&cluster, "bob", "north", "north").await;
    let shard = cluster.groups.account_shard("west", &ann.account);
    cluster.groups.fail_submits(shard, &[(FailAt::Before, ShardError::Unavailable { retry_after_ms: 500 })]);
    let requests = [client.approval(&ann, &slow, cluster.request()), client.approval(&bob, &quick, cluster.request())];
    let mut stream = TestStream::open(&cluster).await;
    stream.send(&requests);
    let answers = stream.receive(1).await;
    assert!(matches!(&answers[..], [(1, Ok(_))]), "{answers:?}");
    assert!(matches!(&stream.receive(1).await[..], [(0, Ok(_))]));
}

#[tokio::test]
async fn bad_batch_size_ends_stream_after_earlier_answers() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&["north"]);
    for (name, wrong) in [("ann", 0), ("bob", APPROVALS_MAX + 1)] {
        let (phone, approval) = scanned_ticket(&cluster, name, "west", "north").await;
        let request = client.approval(&phone, &approval, cluster.request());
        let mut stream = TestStream::open(&cluster).await;
        stream.send(std::slice::from_ref(&request));
        stream.send(&vec![pb::ApproveTicketRequest::default(); wrong]);
        assert!(stream.receive(1).await[0].1.is_ok());
        let status = stream.receive.message().await.unwrap_err();
        assert_eq!(Reason::of(&status), Some(Reason::InvalidRequest));
    }
}

#[tokio::test]
async fn concurrent_callers_share_one_stream() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&["north"]);
    let mut phones = Vec::new();
    for number in 0..150 {
        let home = REGIONS[number % 3];
        phones.push(scanned_ticket(&cluster, &format!("phone-{number}"), home, "north").await);
    }
    // An envelope that fills a whole message.
    phones[7].1.envelope = vec![7; kindred_core::limits::ENVELOPE_BYTES_MAX];
    let receipts: Vec<Receipt> = join_all(phones.iter().map(|(phone, approval)| {
        let client = &client;
        let request = cluster.request();
        async move { client.approve(phone, approval, request).await.unwrap() }
    }))
    .await;
    assert_eq!((cluster.calls("ApproveTicket"), cluster.calls("ApproveStream")), (1, 1));
    for ((phone, _), receipt) in phones.iter().zip(&receipts) {
        let listed = client.sessions(&phone.account, "").await.unwrap();
        assert!(listed.sessions.iter().any(|s| s.session.as_ref() == receipt.session.as_bytes()));
        assert_eq!((listed.sessions.len(), listed.set_version), (2, receipt.version_after));
    }
    // No approval is in flight, so the next one uses the unary call.
    let (phone, approval) = scanned_ticket(&cluster, "last", "west", "north").await;
    client.approve(&phone, &approval, cluster.request()).await.unwrap();
    assert_eq!((cluster.calls("ApproveTicket"), cluster.calls("ApproveStream")), (2, 1));
}

#[tokio::test]
async fn timed_out_caller_retries_without_affecting_others() {
    let cluster = Cluster::start().await;
    let (ann, slow) = scanned_ticket(&cluster, "ann", "west", "north").await;
    let shard = cluster.groups.account_shard("west", &ann.account);
    cluster.groups.fail_submits(shard, &[(FailAt::Before, ShardError::Unavailable { retry_after_ms: 900 }); 2]);
    let mut others = Vec::new();
    for name in ["bob", "cleo"] {
        others.push(scanned_ticket(&cluster, name, "east", "north").await);
    }
    let client = cluster.client(&["north"]);
    let impatient = client
        .clone()
        .with_retry_policy(RetryPolicy { attempt: std::time::Duration::from_millis(100), ..RetryPolicy::default() });
    // The first approval is unary, and the others share a stream.
    let one = async |index: usize| {
        let (phone, approval) = &others[index];
        client.approve(phone, approval, cluster.request()).await.unwrap()
    };
    let (_, receipt, _) = tokio::join!(one(0), impatient.approve(&ann, &slow, cluster.request()), one(1));
    assert!(cluster.calls("ApproveStream") + cluster.calls("ApproveTicket") > 3, "the approval was not retried");
    let listed = client.sessions(&ann.account, "").await.unwrap();
    assert_eq!((listed.sessions.len(), listed.set_version), (2, receipt.unwrap().version_after));
}

#[tokio::test]
async fn shard_failure_affects_only_its_approvals() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&["north"]);
    let (ann, lost) = scanned_ticket(&cluster, "ann", "north", "north").await;
    let (bob, streamed) = scanned_ticket(&cluster, "bob", "west", "west").await;
    let requests =
        [client.approval(&ann, &lost, cluster.request()), client.approval(&bob, &streamed, cluster.request())];
    cluster
        .groups
        .fail_submits(cluster.groups.ticket_shard(&lost.ticket), &[(FailAt::After, ShardError::OutcomeUnknown)]);
    let mut stream = TestStream::open(&cluster).await;
    stream.send(&requests);
    for (index, streamed) in stream.receive(2).await {
        assert_eq!(streamed.as_ref().err().and_then(Reason::of), (index == 0).then_some(Reason::OutcomeUnknown));
    }
    stream.send(&requests);
    for (_, streamed) in stream.receive(2).await {
        assert_eq!(decode_receipt(streamed.unwrap().into_inner().receipt).unwrap().sessions_after.len(), 2);
    }
}
