//! Pairing by typed code.

use crate::support::{Cluster, FailAt, OPS, REGIONS, assert_advice, refusal_reason};
use kindred_admission::limits::WRONG_CODES_PER_MINUTE;
use kindred_client::{Approve, Client, Device, Error, LinkedDevice, Operator};
use kindred_core::code::{Code, MatchNumber};
use kindred_core::id::{AccountId, PublicKey, ShardId, TicketId};
use kindred_core::model::{Device as DeviceInfo, Requester};
use kindred_wire::convert::raw;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::pb::pairing::v1::cancel_ticket_reply::Outcome as Cancelled;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::pb::pairing::v1::watch_ticket_request::Access;
use kindred_wire::pb::session::v1::watch_account_reply::Event as AccountEvent;
use kindred_wire::reason::Reason;
use kindred_wire::shards::ShardError;
use kindred_wire::status::metadata;

fn reason_and_tries<T: std::fmt::Debug>(answer: Result<T, Error>) -> (Reason, Option<u64>) {
    let error = answer.unwrap_err();
    (error.reason().unwrap(), error.number("left"))
}

fn mismatch(left: u64) -> (Reason, Option<u64>) {
    (Reason::CodeMismatch, Some(left))
}

fn requester() -> Requester {
    let device = DeviceInfo { platform: "web".into(), app_version: "1.2".into(), display_name: b"desk".to_vec() };
    Requester { device, location: "Lyon".into() }
}

/// A companion with its open CODE ticket.
struct Companion {
    device: Device,
    opened: pb::OpenTicketReply,
    ticket: TicketId,
}

impl Companion {
    fn code(&self) -> Code {
        Code::parse(&self.opened.code).unwrap()
    }

    fn number(&self) -> MatchNumber {
        MatchNumber::of(&self.device.key(), &self.ticket)
    }

    /// A well-formed but wrong code.
    fn wrong(&self, n: usize) -> Code {
        let mut letters = *self.code().letters();
        let others: Vec<u8> = kindred_core::code::ALPHABET.iter().copied().filter(|l| *l != letters[7]).collect();
        letters[7] = others[n];
        Code::from_letters(&letters).unwrap()
    }

    fn approve(&self) -> Approve {
        Approve { ticket: self.ticket, device_key: self.device.key(), replaces: None, envelope: vec![7; 3] }
    }
}

async fn open(cluster: &Cluster, region: &str, account: &AccountId) -> Companion {
    let device = cluster.device();
    let opened = cluster.client(&[region]).open_code(&device, &requester(), account, cluster.request()).await.unwrap();
    let ticket = TicketId::from_slice(&opened.ticket).unwrap();
    Companion { device, opened, ticket }
}

async fn open_unbound(cluster: &Cluster, region: &str) -> Companion {
    let device = cluster.device();
    let client = cluster.client(&[region]);
    let opened = client.open_code_without_account(&device, &requester(), cluster.request()).await.unwrap();
    Companion { device, ticket: TicketId::from_slice(&opened.ticket).unwrap(), opened }
}

async fn try_code(cluster: &Cluster, phone: &mut LinkedDevice, code: &Code) -> Result<pb::ScanTicketReply, Error> {
    cluster.client(&["west"]).scan_code(phone, code, cluster.request()).await
}

#[tokio::test]
async fn code_links_in_every_region_with_match_number() {
    let (cluster, mut phone) = Cluster::with_account("east").await;
    for region in REGIONS {
        let companion = open(&cluster, region, &phone.account).await;
        assert_eq!((companion.opened.qr_payload.as_str(), companion.opened.reference.len()), ("", 0));
        assert_eq!((companion.opened.ticket_ttl_ms, companion.opened.reference_ttl_ms), (180_000, 180_000));
        let client = cluster.client(&["north"]);
        let access = Access::Proof(companion.device.sign_watch(cluster.request(), &companion.ticket));
        let mut watch = client.watch_ticket(&companion.ticket, access);
        let first = watch.next().await.unwrap().unwrap().event;
        assert!(matches!(first, Some(Event::Offered(offered)) if offered.code == companion.opened.code));

        let scanned = try_code(&cluster, &mut phone, &companion.code()).await.unwrap();
        assert_eq!(PublicKey::from_slice(&scanned.device_key), Some(companion.device.key()));
        assert_eq!((scanned.number_match, scanned.requester.unwrap().location.as_str()), (true, "Lyon"));
        assert!(matches!(watch.next().await.unwrap().unwrap().event, Some(Event::Scanned(_))));

        let approval = companion.approve();
        assert_eq!(refusal_reason(client.approve(&phone, &approval, cluster.request()).await), Reason::StepUpRequired);
        let other = MatchNumber::new((companion.number().number() + 1) % 10_000).unwrap();
        let wrong = client.approve_with_number(&phone, &approval, other, cluster.request()).await;
        assert_eq!(refusal_reason(wrong), Reason::StepUpRequired);
        let receipt =
            client.approve_with_number(&phone, &approval, companion.number(), cluster.request()).await.unwrap();
        let linked = loop {
            if let Some(Event::Linked(linked)) = watch.next().await.unwrap().unwrap().event {
                break linked;
            }
        };
        assert_eq!((linked.session.as_ref(), linked.envelope.as_ref()), (receipt.session.as_bytes(), &[7; 3][..]));
    }
    assert_eq!(cluster.client(&["west"]).sessions(&phone.account, "").await.unwrap().sessions.len(), 4);
}

#[tokio::test]
async fn unsigned_match_number_is_refused() {
    let (cluster, mut phone) = Cluster::with_account("east").await;
    let companion = open(&cluster, "north", &phone.account).await;
    try_code(&cluster, &mut phone, &companion.code()).await.unwrap();
    let client = cluster.client(&["north"]);
    let tampered = pb::ApproveTicketRequest {
        number: companion.number().to_string(),
        ..client.approval(&phone, &companion.approve(), cluster.request())
    };
    assert_eq!(refusal_reason(client.send_approval(tampered).await), Reason::ProofInvalid);
}

#[tokio::test]
async fn five_wrong_codes_lock_ticket() {
    let (cluster, mut phone) = Cluster::with_account("east").await;
    let companion = open(&cluster, "north", &phone.account).await;
    let client = cluster.client(&["north"]);
    let mut watch = client.watch_ticket(&companion.ticket, Access::WatchSecret(companion.opened.watch_secret.clone()));
    watch.next().await.unwrap();
    // Retries of one attempt through other nodes count as one attempt.
    let request = cluster.request();
    let wrong = companion.wrong(0);
    for region in REGIONS {
        let again = cluster.client(&[region]).scan_code(&mut phone, &wrong, request).await;
        assert_eq!(reason_and_tries(again), mismatch(4));
    }
    assert_eq!(
        refusal_reason(cluster.client(&["east"]).scan_code(&mut phone, &companion.code(), request).await),
        Reason::RequestIdReused
    );
    for left in [3, 2, 1, 0] {
        assert_eq!(reason_and_tries(try_code(&cluster, &mut phone, &companion.wrong(1)).await), mismatch(left));
    }
    // Even the right code is now refused.
    assert_eq!(refusal_reason(try_code(&cluster, &mut phone, &companion.code()).await), Reason::TicketLocked);
    let Some(Event::Refused(refusal)) = watch.next().await.unwrap().unwrap().event else {
        panic!("the companion was not notified")
    };
    assert_eq!(refusal.reason().as_str_name(), "TICKET_LOCKED");
    let cancelled = client.cancel(&companion.device, &companion.ticket, cluster.request()).await.unwrap();
    assert!(matches!(cancelled.outcome, Some(Cancelled::Refused(r)) if r.reason().as_str_name() == "TICKET_LOCKED"));

    let next = open(&cluster, "north", &phone.account).await;
    try_code(&cluster, &mut phone, &next.code()).await.unwrap();
}

#[tokio::test]
async fn late_code_reports_ticket_state() {
    let (cluster, mut phone) = Cluster::with_account("east").await;
    let cancelled = open(&cluster, "north", &phone.account).await;
    cluster.client(&["west"]).cancel(&cancelled.device, &cancelled.ticket, cluster.request()).await.unwrap();
    assert_eq!(refusal_reason(try_code(&cluster, &mut phone, &cancelled.code()).await), Reason::TicketCancelled);
    let slow = open(&cluster, "north", &phone.account).await;
    cluster.advance(180_000);
    assert_eq!(refusal_reason(try_code(&cluster, &mut phone, &slow.code()).await), Reason::TicketExpired);
}

#[tokio::test]
async fn code_is_usable_only_by_its_account() {
    let (cluster, mut phone) = Cluster::with_account("east").await;
    let mut bob = cluster.register("bob", "east").await;
    let companion = open(&cluster, "north", &phone.account).await;
    // Bob learns only that his account has no pending code.
    assert_eq!(refusal_reason(try_code(&cluster, &mut bob, &companion.code()).await), Reason::TicketNotFound);
    // A caller without a session gets the same answer whether the account has a code, has none or does not exist.
    let mut answers = Vec::new();
    for (account, session) in
        [(&phone.account, phone.session), (&bob.account, bob.session), (&AccountId::new(b"x").unwrap(), bob.session)]
    {
        let mut stranger =
            LinkedDevice { device: cluster.device(), account: account.clone(), session, ..phone.clone() };
        for code in [companion.code(), companion.wrong(0)] {
            answers.push(reason_and_tries(try_code(&cluster, &mut stranger, &code).await));
        }
        let by_ref = cluster.client(&["west"]).scan(&mut stranger, &[0; 34], cluster.request()).await;
        assert!([Reason::ProofInvalid, Reason::TicketNotFound].contains(&refusal_reason(by_ref)));
    }
    assert!(answers.iter().all(|answer| *answer == (Reason::ProofInvalid, None)), "{answers:?}");
    assert_eq!(
        reason_and_tries(try_code(&cluster, &mut phone, &companion.wrong(0)).await),
        mismatch(4),
        "unauthenticated attempts are not counted"
    );
}

#[tokio::test]
async fn open_does_not_reveal_whether_account_exists() {
    let (cluster, phone) = Cluster::with_account("east").await;
    let known = open(&cluster, "north", &phone.account).await;
    let unknown = open(&cluster, "north", &AccountId::new(b"nobody").unwrap()).await;
    let shape = |opened: &pb::OpenTicketReply| {
        let code = Code::parse(&opened.code).map(|code| code.formatted() == opened.code);
        let sizes = (opened.ticket.len(), opened.watch_secret.len(), opened.reference.len());
        (code, sizes, opened.qr_payload.clone(), opened.reference_ttl_ms / 1_000, opened.ticket_ttl_ms / 1_000)
    };
    assert_eq!(shape(&known.opened), shape(&unknown.opened));
    // Both companions see the same final event.
    cluster.advance(180_000);
    let mut ends = Vec::new();
    for companion in [&known, &unknown] {
        let secret = Access::WatchSecret(companion.opened.watch_secret.clone());
        let mut watch = cluster.client(&["west"]).watch_ticket(&companion.ticket, secret);
        ends.push(watch.next().await.unwrap().unwrap());
    }
    assert_eq!(ends[0], ends[1]);
    assert!(matches!(&ends[0].event, Some(Event::Refused(r)) if r.reason().as_str_name() == "TICKET_EXPIRED"));
}

#[tokio::test]
async fn open_queries_no_account_or_directory_shard() {
    let (cluster, phone) = Cluster::with_account("east").await;
    cluster.groups.set_auto_deliver(false);
    let unavailable = ShardError::Unavailable { retry_after_ms: 10 };
    let here = |shard: &ShardId| (100..200).contains(&shard.0);
    for shard in cluster.groups.all().into_iter().filter(|shard| !here(shard)) {
        cluster.groups.fail_queries(shard, Some(unavailable));
        cluster.groups.fail_submits(shard, &[(FailAt::Before, unavailable); 3]);
    }
    let client = cluster.no_retry("north");
    for account in [phone.account, AccountId::new(b"nobody").unwrap()] {
        client.open_code(&cluster.device(), &requester(), &account, cluster.request()).await.unwrap();
    }
}

#[tokio::test]
async fn open_retry_returns_same_code() {
    let (cluster, phone) = Cluster::with_account("east").await;
    let device = cluster.device();
    let request = cluster.request();
    let client = cluster.client(&["north"]);
    let first = client.open_code(&device, &requester(), &phone.account, request).await.unwrap();
    let again = client.open_code(&device, &requester(), &phone.account, request).await.unwrap();
    assert_eq!((&first.code, &first.ticket), (&again.code, &again.ticket));
    let other = client.open_code(&device, &requester(), &AccountId::new(b"bob").unwrap(), request).await;
    assert_eq!(refusal_reason(other), Reason::RequestIdReused);
}

async fn next(watch: &mut kindred_client::watch::AccountWatch) -> AccountEvent {
    loop {
        match watch.next().await.unwrap() {
            AccountEvent::Heartbeat(_) => {}
            event => return event,
        }
    }
}

#[tokio::test]
async fn account_watch_reports_link_request_and_its_end() {
    let (cluster, mut phone) = Cluster::with_account("east").await;
    let client = cluster.client(&["west"]);
    let mut watch = client.watch_account(&phone.account, 1, "");
    let first = open(&cluster, "north", &phone.account).await;
    let AccountEvent::LinkRequested(request) = next(&mut watch).await else { panic!("not announced") };
    let device = request.device.unwrap();
    assert_eq!((request.ticket.as_ref(), request.location.as_str()), (first.ticket.as_bytes(), "Lyon"));
    assert_eq!(
        (device.platform.as_str(), device.app_version.as_str(), device.display_name.as_ref()),
        ("web", "1.2", &b"desk"[..])
    );
    assert!(
        request.age_ms < 1_000 && (179_000..=180_000).contains(&request.ttl_ms),
        "{} {}",
        request.age_ms,
        request.ttl_ms
    );

    // A newer request replaces it.
    let second = open(&cluster, "north", &phone.account).await;
    let AccountEvent::LinkRequestOver(over) = next(&mut watch).await else { panic!("expected LinkRequestOver") };
    assert_eq!(over.ticket.as_ref(), first.ticket.as_bytes());
    assert!(
        matches!(next(&mut watch).await, AccountEvent::LinkRequested(r) if r.ticket == raw(second.ticket.as_bytes()))
    );
    // A watch that starts now also gets the request.
    let mut late = client.watch_account(&phone.account, 1, "");
    assert!(
        matches!(next(&mut late).await, AccountEvent::LinkRequested(r) if r.ticket == raw(second.ticket.as_bytes()))
    );

    try_code(&cluster, &mut phone, &second.code()).await.unwrap();
    let number = second.number();
    client.approve_with_number(&phone, &second.approve(), number, cluster.request()).await.unwrap();
    let mut events = [next(&mut watch).await, next(&mut watch).await];
    events.sort_by_key(|event| matches!(event, AccountEvent::LinkRequestOver(_)));
    assert!(matches!(&events[0], AccountEvent::Change(change) if change.version == 2), "{events:?}");
    assert!(matches!(&events[1], AccountEvent::LinkRequestOver(over) if over.ticket == raw(second.ticket.as_bytes())));
}

#[tokio::test]
async fn second_scan_is_refused_and_marks_ticket_contested() {
    let cluster = Cluster::start().await;
    let mut ann = cluster.register("ann", "east").await;
    let mut bob = cluster.register("bob", "west").await;
    let client = cluster.client(&["north"]);
    let device = cluster.device();
    let opened = client.open(&device, &requester(), cluster.request()).await.unwrap();
    let ticket = TicketId::from_slice(&opened.ticket).unwrap();
    let mut watch = client.watch_ticket(&ticket, Access::WatchSecret(opened.watch_secret));
    watch.next().await.unwrap();
    client.scan(&mut ann, &opened.reference, cluster.request()).await.unwrap();
    assert!(matches!(watch.next().await.unwrap().unwrap().event, Some(Event::Scanned(_))));
    let second = client.scan(&mut bob, &opened.reference, cluster.request()).await;
    assert_eq!(refusal_reason(second), Reason::TicketAlreadyUsed);
    assert!(matches!(watch.next().await.unwrap().unwrap().event, Some(Event::Contested(_))));
    let approval = Approve { ticket, device_key: device.key(), replaces: None, envelope: Vec::new() };
    client.approve(&ann, &approval, cluster.request()).await.unwrap();
}

#[tokio::test]
async fn invalid_scan_or_open_names_field() {
    let (cluster, phone) = Cluster::with_account("east").await;
    let mut pairing = pb::pairing_client::PairingClient::new(cluster.channel("north"));
    let proof = || Some(phone.sign_scan(cluster.request(), &[0; 34]));
    let scan = |reference: &[u8], code: &str| pb::ScanTicketRequest {
        proof: proof(),
        reference: raw(reference),
        home_region: String::new(),
        code: code.to_owned(),
    };
    let long = "B".repeat(100_000);
    for (request, field) in [
        (scan(&[], ""), "reference"),
        (scan(&[0; 33], ""), "reference"),
        (scan(&[0; 34], "BCDF-GHJK"), "code"),
        (scan(&[], "BCDF-GHJ"), "code"),
        (scan(&[], "ABCD-EFGH"), "code"),
        (scan(&[], &long), "code"),
    ] {
        let status = pairing.scan_ticket(request).await.unwrap_err();
        assert_eq!(metadata(&status)["field"], field);
    }
    let device = cluster.device();
    let open = |method: i32, account: &[u8]| pb::OpenTicketRequest {
        proof: Some(device.sign_open(cluster.request(), &Requester::default())),
        device_key: raw(device.key().as_bytes()),
        requester: None,
        method,
        account: raw(account),
        session_lifetime_ms: 0,
    };
    for (request, field) in [(open(2, &[1; 65]), "account"), (open(0, b"ann"), "account"), (open(77, b""), "method")] {
        let status = pairing.open_ticket(request).await.unwrap_err();
        assert_eq!(metadata(&status)["field"], field);
    }
    // An account that the proof does not cover.
    let status = pairing.open_ticket(open(2, b"ann")).await.unwrap_err();
    assert_eq!(Reason::of(&status), Some(Reason::ProofInvalid));
}

#[tokio::test]
async fn code_pairing_futures_are_send() {
    fn spawnable<T: Send>(value: T) -> T {
        value
    }
    let (cluster, mut phone) = Cluster::with_account("east").await;
    let companion = open(&cluster, "north", &phone.account.clone()).await;
    let client: Client = cluster.client(&["north"]);
    spawnable(client.scan_code(&mut phone, &companion.code(), cluster.request())).await.unwrap();
    let approval = companion.approve();
    let number = companion.number();
    spawnable(client.approve_with_number(&phone, &approval, number, cluster.request())).await.unwrap();
}

#[tokio::test]
async fn strangers_cannot_void_or_lock_the_owners_code() {
    let (cluster, mut phone) = Cluster::with_account("east").await;
    let owner = open(&cluster, "north", &phone.account).await;
    for region in REGIONS.iter().cycle().take(kindred_core::limits::CODES_OVER_MAX + 2) {
        open(&cluster, region, &phone.account).await;
    }
    // The owner's typos lock the latest ticket, which is a stranger's.
    for left in (0..5).rev() {
        assert_eq!(reason_and_tries(try_code(&cluster, &mut phone, &owner.wrong(0)).await), mismatch(left));
    }
    let scanned = try_code(&cluster, &mut phone, &owner.code()).await.unwrap();
    assert_eq!(scanned.ticket, raw(owner.ticket.as_bytes()));
    let client = cluster.client(&["north"]);
    client.approve_with_number(&phone, &owner.approve(), owner.number(), cluster.request()).await.unwrap();
}

#[tokio::test]
async fn code_is_found_after_its_account_migrates() {
    let (cluster, mut phone) = Cluster::with_account("east").await;
    let owner = open(&cluster, "north", &phone.account).await;
    open(&cluster, "north", &phone.account).await;
    let operator = cluster.client(&[OPS]);
    Operator { client: &operator, account: &phone.account, request: cluster.request() }.move_to("west").await.unwrap();
    assert_eq!(operator.account(&phone.account, "").await.unwrap().home_region, "west");
    assert_eq!(try_code(&cluster, &mut phone, &owner.code()).await.unwrap().ticket, raw(owner.ticket.as_bytes()));
}

#[tokio::test]
async fn code_without_an_account_goes_to_the_first_that_types_it() {
    let (cluster, mut phone) = Cluster::with_account("east").await;
    let mut bob = cluster.register("bob", "west").await;
    let client = cluster.client(&["north"]);
    // The account's own code does not get in the way.
    open(&cluster, "north", &phone.account).await;
    for region in REGIONS {
        let companion = open_unbound(&cluster, region).await;
        assert!(try_code(&cluster, &mut phone, &companion.code()).await.unwrap().number_match);
        assert_eq!(refusal_reason(try_code(&cluster, &mut bob, &companion.code()).await), Reason::TicketAlreadyUsed);
        let approval = companion.approve();
        assert_eq!(refusal_reason(client.approve(&phone, &approval, cluster.request()).await), Reason::StepUpRequired);
        client.approve_with_number(&phone, &approval, companion.number(), cluster.request()).await.unwrap();
    }
}

#[tokio::test]
async fn region_that_is_down_breaks_only_its_own_codes() {
    let (cluster, mut phone) = Cluster::with_account("east").await;
    let lost = open_unbound(&cluster, "north").await;
    for shard in cluster.groups.all().into_iter().filter(|shard| (100..200).contains(&shard.0)) {
        cluster.groups.fail_queries(shard, Some(ShardError::Unavailable { retry_after_ms: 10 }));
    }
    assert_advice(try_code(&cluster, &mut phone, &lost.code()).await, Reason::TicketNotFound, "region north");
    try_code(&cluster, &mut phone, &open_unbound(&cluster, "west").await.code()).await.unwrap();
    let own = open(&cluster, "west", &phone.account).await;
    assert_eq!(reason_and_tries(try_code(&cluster, &mut phone, &own.wrong(0)).await), mismatch(4));
}

#[tokio::test]
async fn wrong_codes_are_limited_for_the_account_that_types_them() {
    let (cluster, mut phone) = Cluster::with_account("east").await;
    let mut stranger = LinkedDevice { device: cluster.device(), ..phone.clone() };
    let companion = open_unbound(&cluster, "north").await;
    // Neither a right code, nor a stranger's guess, nor a repeat counts.
    try_code(&cluster, &mut phone, &open_unbound(&cluster, "north").await.code()).await.unwrap();
    assert_eq!(refusal_reason(try_code(&cluster, &mut stranger, &companion.wrong(18)).await), Reason::ProofInvalid);
    for n in (0..WRONG_CODES_PER_MINUTE as usize).chain([0]) {
        assert_eq!(refusal_reason(try_code(&cluster, &mut phone, &companion.wrong(n)).await), Reason::TicketNotFound);
    }
    assert_advice(try_code(&cluster, &mut phone, &companion.code()).await, Reason::RateLimited, "wrong codes");

    let mut bob = cluster.register("bob", "west").await;
    try_code(&cluster, &mut bob, &open_unbound(&cluster, "north").await.code()).await.unwrap();
    let own = open(&cluster, "north", &phone.account).await;
    try_code(&cluster, &mut phone, &own.code()).await.unwrap();
    cluster.advance(60_000);
    try_code(&cluster, &mut phone, &companion.code()).await.unwrap();
}
