//! `ApproveStream` and the client's batching of approvals.

use crate::support::{Cluster, Strike};
use futures::channel::mpsc;
use futures::future::join_all;
use kindred_client::{Approve, Member, Patience};
use kindred_core::limits::APPROVALS_MAX;
use kindred_core::model::Receipt;
use kindred_wire::approvals::answered;
use kindred_wire::convert::receipt_in;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::pb::pairing::v1::pairing_client::PairingClient;
use kindred_wire::reason::Reason;
use kindred_wire::shards::ShardError;
use tonic::{Response, Status};

/// Registers a primary and has it scan a ticket.
async fn ready(cluster: &Cluster, name: &str, home: &str, opened_in: &str) -> (Member, Approve) {
    let mut phone = cluster.register(name, home).await;
    let (_, what) = cluster.scanned(opened_in, &mut phone).await;
    (phone, what)
}

/// An approval stream to the north region.
struct Line {
    say: mpsc::UnboundedSender<pb::ApproveStreamRequest>,
    hear: tonic::Streaming<pb::ApproveStreamReply>,
}

impl Line {
    async fn open(cluster: &Cluster) -> Self {
        let (say, said) = mpsc::unbounded();
        let mut client = PairingClient::new(cluster.channel("north"));
        let hear = client.approve_stream(said).await.unwrap().into_inner();
        Self { say, hear }
    }

    fn say(&self, requests: &[pb::ApproveTicketRequest]) {
        let numbered = |(number, request): (u64, &pb::ApproveTicketRequest)| pb::NumberedApproval {
            number,
            request: Some(Box::new(request.clone())),
        };
        let approvals = (10..).zip(requests).map(numbered).collect();
        self.say.unbounded_send(pb::ApproveStreamRequest { approvals }).unwrap();
    }

    /// Receives at least `count` answers, each with its index in the batch.
    async fn hear(&mut self, count: usize) -> Vec<(usize, Result<Response<pb::ApproveTicketReply>, Status>)> {
        let mut answers = Vec::new();
        while answers.len() < count {
            let reply = self.hear.message().await.unwrap().unwrap();
            assert!(!reply.answers.is_empty());
            answers.extend(reply.answers.into_iter().map(|a| (usize::try_from(a.number).unwrap() - 10, answered(a))));
        }
        answers
    }
}

#[tokio::test]
async fn each_approval_of_a_message_is_answered_as_it_would_be_alone() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&["north"]);
    let (ann, at_home) = ready(&cluster, "ann", "north", "north").await;
    let (bob, abroad) = ready(&cluster, "bob", "west", "east").await;
    let (cleo, denied) = ready(&cluster, "cleo", "east", "north").await;
    client.deny(&cleo, &denied.ticket, cluster.request()).await.unwrap();
    let (dan, forged) = ready(&cluster, "dan", "east", "north").await;
    let good = client.approval(&ann, &at_home, cluster.request());
    let mut requests = vec![
        good.clone(),
        client.approval(&bob, &abroad, cluster.request()),
        client.approval(&cleo, &denied, cluster.request()),
        client.approval(&dan, &forged, cluster.request()),
        pb::ApproveTicketRequest::default(),
        // Another account's ticket, then a duplicate request.
        client.approval(&dan, &at_home, cluster.request()),
        good,
    ];
    requests[3].approval.as_mut().unwrap().signature = vec![1; 64].into();
    let mut line = Line::open(&cluster).await;
    line.say(&requests);
    let mut answers = line.hear(requests.len()).await;
    answers.sort_by_key(|(at, _)| *at);
    let receipt = |at: usize| answers[at].1.as_ref().unwrap().get_ref().receipt.clone();
    assert_eq!(receipt(0), receipt(6));
    for (at, told) in &answers {
        // The unary call returns the same result.
        let alone = PairingClient::new(cluster.channel("east")).approve_ticket(requests[*at].clone()).await;
        match (told, alone) {
            (Ok(told), Ok(alone)) => {
                assert!(told.metadata().contains_key(kindred_wire::nonce::METADATA));
                assert_eq!(told.get_ref(), alone.get_ref());
            }
            (Err(told), Err(alone)) => {
                assert!(Reason::of(told).is_some());
                assert_eq!(
                    (told.code(), told.message(), told.details()),
                    (alone.code(), alone.message(), alone.details())
                );
            }
            other => panic!("{at}: {other:?}"),
        }
    }
    assert_eq!(answers.iter().filter(|(_, told)| told.is_ok()).count(), 3);
    for phone in [&ann, &bob] {
        assert_eq!(client.sessions(&phone.account, "").await.unwrap().sessions.len(), 2);
    }
}

#[tokio::test]
async fn an_approval_that_takes_long_holds_up_no_other() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&["north"]);
    let (ann, slow) = ready(&cluster, "ann", "west", "north").await;
    let (bob, quick) = ready(&cluster, "bob", "north", "north").await;
    let shard = cluster.groups.account_shard("west", &ann.account);
    cluster.groups.fail_submits(shard, &[(Strike::Before, ShardError::Unavailable { retry_after_ms: 500 })]);
    let requests = [client.approval(&ann, &slow, cluster.request()), client.approval(&bob, &quick, cluster.request())];
    let mut line = Line::open(&cluster).await;
    line.say(&requests);
    let answers = line.hear(1).await;
    assert!(matches!(&answers[..], [(1, Ok(_))]), "{answers:?}");
    assert!(matches!(&line.hear(1).await[..], [(0, Ok(_))]));
}

#[tokio::test]
async fn a_message_of_none_or_too_many_ends_the_stream_after_what_came_before_is_answered() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&["north"]);
    for (name, wrong) in [("ann", 0), ("bob", APPROVALS_MAX + 1)] {
        let (phone, what) = ready(&cluster, name, "west", "north").await;
        let request = client.approval(&phone, &what, cluster.request());
        let mut line = Line::open(&cluster).await;
        line.say(std::slice::from_ref(&request));
        line.say(&vec![pb::ApproveTicketRequest::default(); wrong]);
        assert!(line.hear(1).await[0].1.is_ok());
        let status = line.hear.message().await.unwrap_err();
        assert_eq!(Reason::of(&status), Some(Reason::InvalidRequest));
    }
}

#[tokio::test]
async fn many_callers_share_a_stream_and_each_gets_its_own_receipt() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&["north"]);
    let mut phones = Vec::new();
    for number in 0..150 {
        let home = crate::support::REGIONS[number % 3];
        phones.push(ready(&cluster, &format!("phone-{number}"), home, "north").await);
    }
    // An envelope that fills a whole message.
    phones[7].1.envelope = vec![7; kindred_core::limits::ENVELOPE_BYTES_MAX];
    let receipts: Vec<Receipt> = join_all(phones.iter().map(|(phone, what)| {
        let (client, request) = (&client, cluster.request());
        async move { client.approve(phone, what, request).await.unwrap() }
    }))
    .await;
    assert_eq!((cluster.calls("ApproveTicket"), cluster.calls("ApproveStream")), (1, 1));
    for ((phone, _), receipt) in phones.iter().zip(&receipts) {
        let listed = client.sessions(&phone.account, "").await.unwrap();
        assert!(listed.sessions.iter().any(|s| s.session.as_ref() == receipt.session.as_bytes()));
        assert_eq!((listed.sessions.len(), listed.set_version), (2, receipt.version_after));
    }
    // No approval is in flight, so the next one uses the unary call.
    let (phone, what) = ready(&cluster, "last", "west", "north").await;
    client.approve(&phone, &what, cluster.request()).await.unwrap();
    assert_eq!((cluster.calls("ApproveTicket"), cluster.calls("ApproveStream")), (2, 1));
}

#[tokio::test]
async fn whoever_gives_up_takes_nobody_along_and_its_repeat_goes_on_another_stream() {
    let cluster = Cluster::start().await;
    let (ann, slow) = ready(&cluster, "ann", "west", "north").await;
    let shard = cluster.groups.account_shard("west", &ann.account);
    cluster.groups.fail_submits(shard, &[(Strike::Before, ShardError::Unavailable { retry_after_ms: 900 }); 2]);
    let mut others = Vec::new();
    for name in ["bob", "cleo"] {
        others.push(ready(&cluster, name, "east", "north").await);
    }
    let client = cluster.client(&["north"]);
    let hasty = client
        .clone()
        .with_patience(Patience { attempt: std::time::Duration::from_millis(100), ..Patience::default() });
    // The first approval is unary, and the others share a stream.
    let one = async |at: usize| {
        let (phone, what) = &others[at];
        client.approve(phone, what, cluster.request()).await.unwrap()
    };
    let (_, receipt, _) = tokio::join!(one(0), hasty.approve(&ann, &slow, cluster.request()), one(1));
    assert!(cluster.calls("ApproveStream") + cluster.calls("ApproveTicket") > 3, "the approval was not retried");
    let listed = client.sessions(&ann.account, "").await.unwrap();
    assert_eq!((listed.sessions.len(), listed.set_version), (2, receipt.unwrap().version_after));
}

#[tokio::test]
async fn a_shard_without_an_answer_is_unknown_to_those_who_asked_it_and_the_same_requests_tell() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&["north"]);
    let (ann, lost) = ready(&cluster, "ann", "north", "north").await;
    let (bob, told) = ready(&cluster, "bob", "west", "west").await;
    let requests = [client.approval(&ann, &lost, cluster.request()), client.approval(&bob, &told, cluster.request())];
    cluster
        .groups
        .fail_submits(cluster.groups.ticket_shard(&lost.ticket), &[(Strike::After, ShardError::OutcomeUnknown)]);
    let mut line = Line::open(&cluster).await;
    line.say(&requests);
    for (at, told) in line.hear(2).await {
        assert_eq!(told.as_ref().err().and_then(Reason::of), (at == 0).then_some(Reason::OutcomeUnknown));
    }
    line.say(&requests);
    for (_, told) in line.hear(2).await {
        assert_eq!(receipt_in(told.unwrap().into_inner().receipt).unwrap().sessions_after.len(), 2);
    }
}
