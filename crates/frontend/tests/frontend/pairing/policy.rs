//! Pairing under a linking policy and during an incident.

use kindred_client::{Approve, Device, LinkedDevice};
use kindred_core::code::MatchNumber;
use kindred_core::id::TicketId;
use kindred_core::limits::{QR_TICKET_TTL_MS, UNSCANNED_TICKET_KEPT_MS};
use kindred_core::linking::{LinkingPolicy, LinkingStep, Plan, RolloutAction, Stage, bucket};
use kindred_core::model::{Device as DeviceInfo, Requester, StepUp};
use kindred_wire::caller::LOCATION_METADATA;
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::pb::pairing::v1::cancel_ticket_reply::Outcome;
use kindred_wire::pb::pairing::v1::pairing_client::PairingClient;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::pb::pairing::v1::watch_ticket_request::Access;
use kindred_wire::reason::Reason;
use kindred_wire::status::metadata;
use tonic::metadata::MetadataValue;

use crate::support::{Cluster, refusal_reason};

const PERCENT: u32 = 90;

fn requester() -> Requester {
    let device = DeviceInfo { platform: "web".into(), app_version: "1.2".into(), display_name: b"desk".to_vec() };
    Requester { device, location: "Lyon".into() }
}

/// Starts the rollout of `policy` as version 1. The active policy stays version 0.
fn roll_out(cluster: &Cluster, policy: LinkingPolicy) {
    let stage = Stage {
        regions: Vec::new(),
        platforms: Vec::new(),
        min_app_version: None,
        max_app_version: None,
        percent: PERCENT,
        bake_ms: 3_600_000,
        min_attempts: 0,
    };
    let plan = Box::new(Plan { policy, stages: vec![stage], expected_reasons: Vec::new() });
    cluster.groups.change_linking(LinkingStep::Start { request: cluster.request(), plan });
}

fn roll_back(cluster: &Cluster) {
    let request = cluster.request();
    let action = RolloutAction::RollBack;
    cluster.groups.change_linking(LinkingStep::Change { request, rollout: 1, action, note: String::new() });
}

/// A device that gets the new policy.
fn candidate(cluster: &Cluster) -> Device {
    std::iter::repeat_with(|| cluster.device()).find(|device| bucket(1, &device.key()) < PERCENT).unwrap()
}

fn located<T>(message: T, location: Option<&str>) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    if let Some(location) = location {
        request.metadata_mut().insert_bin(LOCATION_METADATA, MetadataValue::from_bytes(location.as_bytes()));
    }
    request
}

struct Companion {
    device: Device,
    opened: pb::OpenTicketReply,
    ticket: TicketId,
}

impl Companion {
    /// Opens a QR ticket as a candidate that claims to be in Lyon, through a gateway that reports `location`.
    async fn open(cluster: &Cluster, location: Option<&str>) -> Self {
        let device = candidate(cluster);
        // Gives the device a nonce.
        cluster.client(&["north"]).open(&device, &requester(), cluster.request()).await.unwrap();
        let message = pb::OpenTicketRequest {
            proof: Some(device.sign_open(cluster.request(), &requester())),
            device_key: raw(device.key().as_bytes()),
            requester: Some(convert::requester(&requester())),
            ..Default::default()
        };
        let opened = PairingClient::new(cluster.channel("north")).open_ticket(located(message, location)).await;
        let opened = opened.unwrap().into_inner();
        Self { ticket: TicketId::from_slice(&opened.ticket).unwrap(), device, opened }
    }

    async fn scan(&self, cluster: &Cluster, phone: &mut LinkedDevice, location: Option<&str>) -> pb::ScanTicketReply {
        // Gives the phone a nonce. The second scan replaces this one.
        cluster.client(&["west"]).scan(phone, &self.opened.reference, cluster.request()).await.unwrap();
        let message = pb::ScanTicketRequest {
            proof: Some(phone.sign_scan(cluster.request(), &self.opened.reference)),
            reference: self.opened.reference.clone(),
            ..Default::default()
        };
        PairingClient::new(cluster.channel("west")).scan_ticket(located(message, location)).await.unwrap().into_inner()
    }

    fn approval(&self) -> Approve {
        Approve { ticket: self.ticket, device_key: self.device.key(), replaces: None, envelope: Vec::new() }
    }

    async fn state(&self, cluster: &Cluster) -> Result<Event, kindred_client::Error> {
        let access = Access::WatchSecret(self.opened.watch_secret.clone());
        Ok(cluster.client(&["east"]).watch_ticket(&self.ticket, access).next().await?.unwrap().event.unwrap())
    }
}

#[tokio::test]
async fn node_opens_no_ticket_until_it_has_read_the_registry() {
    let (cluster, _) = Cluster::with_account("east").await;
    roll_out(&cluster, LinkingPolicy { qr_ticket_ttl_ms: 20_000, ..LinkingPolicy::default() });
    let client = cluster.client(&["north"]);
    let device = candidate(&cluster);
    cluster.groups.set_registry_unread(true);
    assert_eq!(refusal_reason(client.open(&device, &requester(), cluster.request()).await), Reason::ShardUnavailable);
    cluster.groups.set_registry_unread(false);
    assert_eq!(client.open(&device, &requester(), cluster.request()).await.unwrap().policy_version, 1);
}

#[tokio::test]
async fn number_match_is_needed_unless_gateways_report_the_same_location() {
    for (opened_in, scanned_in, needs_number) in [
        (Some("Lyon"), Some("Lyon"), false),
        (Some("Lyon"), Some("Oslo"), true),
        (Some("Lyon"), None, true),
        (Some(""), Some(""), true),
        // The companion's own claim does not count.
        (None, Some("Lyon"), true),
    ] {
        let (cluster, mut phone) = Cluster::with_account("east").await;
        roll_out(&cluster, LinkingPolicy { step_up: StepUp::DifferentContext, ..LinkingPolicy::default() });
        let companion = Companion::open(&cluster, opened_in).await;
        let scanned = companion.scan(&cluster, &mut phone, scanned_in).await;
        assert_eq!(scanned.number_match, needs_number, "{opened_in:?} {scanned_in:?}");
        let shown = Event::Scanned(pb::Scanned { number_match: needs_number });
        assert_eq!(companion.state(&cluster).await.unwrap(), shown);

        let client = cluster.client(&["west"]);
        let approval = companion.approval();
        if needs_number {
            let refused = client.approve(&phone, &approval, cluster.request()).await.unwrap_err();
            assert_eq!((refused.reason(), refused.number("policy_version")), (Some(Reason::StepUpRequired), Some(1)));
        }
        let number = needs_number.then(|| MatchNumber::of(&companion.device.key(), &companion.ticket));
        client.approve_with_policy_version(&phone, &approval, number, cluster.request()).await.unwrap();
    }
}

#[tokio::test]
async fn ticket_keeps_its_policy_after_a_rollback_and_every_receipt_names_it() {
    let (cluster, mut phone) = Cluster::with_account("east").await;
    roll_out(&cluster, LinkingPolicy { qr_ticket_ttl_ms: 20_000, ..LinkingPolicy::default() });
    let companion = Companion::open(&cluster, None).await;
    assert_eq!((companion.opened.policy_version, companion.opened.ticket_ttl_ms), (1, 20_000));
    roll_back(&cluster);
    assert_eq!(Companion::open(&cluster, None).await.opened.policy_version, 0);

    companion.scan(&cluster, &mut phone, None).await;
    let client = cluster.client(&["west"]);
    let approved = client.approve_with_policy_version(&phone, &companion.approval(), None, cluster.request()).await;
    assert_eq!(approved.unwrap().1, 1);
    let Event::Linked(watched) = companion.state(&cluster).await.unwrap() else { panic!("not linked") };
    let cancelled = client.cancel(&companion.device, &companion.ticket, cluster.request()).await.unwrap();
    let Some(Outcome::Linked(cancelled)) = cancelled.outcome else { panic!("not linked") };
    assert_eq!([watched, cancelled].map(|linked| linked.receipt.unwrap().policy_version), [1, 1]);
    assert_eq!(client.sessions(&phone.account, "").await.unwrap().sessions[1].policy_version, 1);
}

#[tokio::test]
async fn policy_refuses_new_tickets_but_not_the_retry_of_an_open_one() {
    let (cluster, phone) = Cluster::with_account("east").await;
    let client = cluster.client(&["north"]);
    let device = candidate(&cluster);
    let request = cluster.request();
    let opened = client.open(&device, &requester(), request).await.unwrap();
    let min_app_versions = [("web".to_owned(), "2.0".to_owned())].into();
    roll_out(&cluster, LinkingPolicy { min_app_versions, allows_code: false, ..LinkingPolicy::default() });
    let retried = client.open(&device, &requester(), request).await.unwrap();
    assert_eq!((retried.ticket, retried.policy_version), (opened.ticket, 0));

    let outdated = client.open(&device, &requester(), cluster.request()).await.unwrap_err();
    assert_eq!((outdated.reason(), outdated.number("policy_version")), (Some(Reason::ClientOutdated), Some(1)));
    assert_eq!(metadata(outdated.status().unwrap())["min_app_version"], "2.0");
    let by_code = client.open_code(&device, &Requester::default(), &phone.account, cluster.request()).await;
    let by_code = by_code.unwrap_err();
    assert_eq!((by_code.reason(), by_code.number("policy_version")), (Some(Reason::CallerNotAllowed), Some(1)));
    assert_eq!(metadata(by_code.status().unwrap())["allowed_methods"], "qr");
}

#[tokio::test]
async fn policy_limit_is_reported_to_both_devices_with_its_scope_and_the_incident() {
    let (cluster, mut phone) = Cluster::with_account("east").await;
    cluster.link("north", &mut phone).await;
    roll_out(&cluster, LinkingPolicy { companions_max: Some(1), ..LinkingPolicy::default() });
    let companion = Companion::open(&cluster, None).await;
    assert_eq!(companion.scan(&cluster, &mut phone, None).await.companion_limit, 1);
    // The incident is in the ticket's region, and both devices call nodes in others.
    let request = cluster.request();
    let region = Some(cluster.groups.region("north"));
    let message = "Linking is slow";
    let incident = LinkingStep::OpenIncident { request, region, message: message.into(), tickets_per_second: 100 };
    cluster.groups.change_linking(incident);

    let client = cluster.client(&["west"]);
    let full = client.approve(&phone, &companion.approval(), cluster.request()).await.unwrap_err();
    assert_eq!(full.reason(), Some(Reason::CompanionLimitReached));
    let Event::Refused(watched) = companion.state(&cluster).await.unwrap() else { panic!("not refused") };
    let told = metadata(full.status().unwrap());
    let expected = [("scope", "policy"), ("policy_version", "1"), ("incident", "1"), ("incident_message", message)];
    for (key, value) in expected {
        assert_eq!((told[key].as_str(), watched.metadata[key].as_str()), (value, value), "{key}");
    }
    assert_eq!(client.sessions(&phone.account, "").await.unwrap().sessions.len(), 2);
}

#[tokio::test]
async fn late_watch_of_an_unscanned_ticket_finds_nothing() {
    let cluster = Cluster::start().await;
    let companion = Companion::open(&cluster, None).await;
    cluster.advance(QR_TICKET_TTL_MS);
    let Event::Refused(expired) = companion.state(&cluster).await.unwrap() else { panic!("not refused") };
    assert_eq!((expired.reason().as_str_name(), &*expired.metadata["policy_version"]), ("TICKET_EXPIRED", "0"));
    cluster.advance(UNSCANNED_TICKET_KEPT_MS);
    assert_eq!(refusal_reason(companion.state(&cluster).await), Reason::TicketNotFound);
}
