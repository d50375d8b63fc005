//! A scan reports the network, place and origin that gateways observed (I44).

use kindred_client::{Device, LinkedDevice};
use kindred_core::id::RequestId;
use kindred_core::model::Requester;
use kindred_wire::caller::{CLIENT_ADDRESS_METADATA, ORIGIN_METADATA, PLACE_METADATA};
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::pairing::v1::pairing_client::PairingClient;
use kindred_wire::pb::pairing::v1::{self as pb, NetworkMatch};
use kindred_wire::status::metadata;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

use crate::support::Cluster;

const ORIGIN: &str = "https://app.example";

/// A client's address, place and origin. Empty ones are not sent.
type Client<'a> = [&'a str; 3];

fn relayed<T>(message: T, [address, place, origin]: Client<'_>) -> Request<T> {
    let mut request = Request::new(message);
    for (key, value) in [(CLIENT_ADDRESS_METADATA, address), (ORIGIN_METADATA, origin)] {
        if !value.is_empty() {
            request.metadata_mut().insert(key, value.parse().unwrap());
        }
    }
    request.metadata_mut().insert_bin(PLACE_METADATA, MetadataValue::from_bytes(place.as_bytes()));
    request
}

struct Fixture {
    cluster: Cluster,
    phone: LinkedDevice,
    laptop: Device,
}

impl Fixture {
    async fn new() -> Self {
        let (cluster, phone) = Cluster::with_account("east").await;
        let laptop = cluster.device();
        // Gives the laptop a nonce.
        cluster.client(&["north"]).open(&laptop, &Requester::default(), cluster.request()).await.unwrap();
        Self { cluster, phone, laptop }
    }

    async fn open(&self, request: RequestId, from: Client<'_>) -> Result<pb::OpenTicketReply, Status> {
        let message = pb::OpenTicketRequest {
            proof: Some(self.laptop.sign_open(request, &Requester::default())),
            device_key: raw(self.laptop.key().as_bytes()),
            requester: Some(convert::requester(&Requester::default())),
            ..Default::default()
        };
        Ok(PairingClient::new(self.cluster.channel("north")).open_ticket(relayed(message, from)).await?.into_inner())
    }

    async fn scan(&mut self, opened: &pb::OpenTicketReply, from: Client<'_>) -> Option<pb::RequestContext> {
        // Gives the phone a nonce.
        let reference = &opened.reference;
        self.cluster.client(&["west"]).scan(&mut self.phone, reference, self.cluster.request()).await.unwrap();
        let proof = Some(self.phone.sign_scan(self.cluster.request(), reference));
        let message = pb::ScanTicketRequest { proof, reference: reference.clone(), ..Default::default() };
        let reply = PairingClient::new(self.cluster.channel("west")).scan_ticket(relayed(message, from)).await;
        reply.unwrap().into_inner().context
    }
}

#[tokio::test]
async fn networks_are_compared_within_one_ip_version() {
    let mut fixture = Fixture::new().await;
    for (laptop, phone, expected) in [
        ("192.0.2.1", "192.0.2.200", NetworkMatch::Same),
        ("192.0.2.1", "::ffff:192.0.2.7", NetworkMatch::Same),
        ("192.0.2.1", "192.0.3.1", NetworkMatch::Different),
        ("2001:db8:0:100::1", "2001:db8:0:1ff::2", NetworkMatch::Same),
        ("2001:db8:0:100::1", "2001:db8:0:200::1", NetworkMatch::Different),
        ("192.0.2.1", "2001:db8::1", NetworkMatch::Unspecified),
        ("192.0.2.1", "unreadable", NetworkMatch::Unspecified),
        ("", "", NetworkMatch::Unspecified),
    ] {
        let opened = fixture.open(fixture.cluster.request(), [laptop, "", ORIGIN]).await.unwrap();
        assert_eq!(fixture.scan(&opened, [phone, "", ""]).await.unwrap().network(), expected, "{laptop}, {phone}");
    }
}

#[tokio::test]
async fn a_retry_from_the_owners_network_does_not_change_the_context() {
    let mut fixture = Fixture::new().await;
    let request = fixture.cluster.request();
    let home = ["192.0.2.1", "Liège", "https://other.example"];
    let opened = fixture.open(request, ["198.51.100.1", "Zürich", ORIGIN]).await.unwrap();
    assert_eq!(fixture.open(request, home).await.unwrap().ticket, opened.ticket);
    let expected = pb::RequestContext {
        network: NetworkMatch::Different.into(),
        place: "Zürich".into(),
        approver_place: "Liège".into(),
        origin: ORIGIN.into(),
    };
    assert_eq!(fixture.scan(&opened, home).await, Some(expected));
}

#[tokio::test]
async fn there_is_no_context_without_a_gateway() {
    let mut fixture = Fixture::new().await;
    let home = ["192.0.2.1", "Liège", ORIGIN];
    let opened = fixture.open(fixture.cluster.request(), [""; 3]).await.unwrap();
    assert_eq!(fixture.scan(&opened, home).await, None);
}

#[tokio::test]
async fn an_overlong_place_or_origin_is_refused() {
    let fixture = Fixture::new().await;
    let long = "a".repeat(256);
    for (from, field) in [(["", &long[..65], ""], PLACE_METADATA), (["", "", &long], ORIGIN_METADATA)] {
        let refused = metadata(&fixture.open(fixture.cluster.request(), from).await.unwrap_err());
        assert_eq!(refused["field"], field);
        assert!(refused["expected"].starts_with("at most"), "{refused:?}");
    }
}
