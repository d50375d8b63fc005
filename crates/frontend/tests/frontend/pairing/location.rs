//! A gateway replaces the location that the companion claims.

use kindred_client::Device;
use kindred_core::model::{Device as DeviceInfo, Requester};
use kindred_wire::caller::LOCATION_METADATA;
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::metadata;
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::support::Cluster;

fn requester(location: &str) -> Requester {
    let device = DeviceInfo { platform: "web".into(), app_version: "1".into(), display_name: b"desk".to_vec() };
    Requester { device, location: location.into() }
}

/// Opens a ticket with a proof that covers the location "Lyon".
async fn open(cluster: &Cluster, claimed: &str, observed: &[u8]) -> Result<pb::OpenTicketReply, Status> {
    let device: Device = cluster.device();
    // Gives the device a nonce.
    cluster.client(&["north"]).open(&device, &requester("Lyon"), cluster.request()).await.unwrap();
    let mut request = tonic::Request::new(pb::OpenTicketRequest {
        proof: Some(device.sign_open(cluster.request(), &requester("Lyon"))),
        device_key: raw(device.key().as_bytes()),
        requester: Some(convert::requester(&requester(claimed))),
        ..Default::default()
    });
    request.metadata_mut().insert_bin(LOCATION_METADATA, MetadataValue::from_bytes(observed));
    Ok(pb::pairing_client::PairingClient::new(cluster.channel("north")).open_ticket(request).await?.into_inner())
}

#[tokio::test]
async fn owner_sees_the_gateways_location_and_the_proof_still_covers_the_claim() {
    let (cluster, mut phone) = Cluster::with_account("east").await;
    let opened = open(&cluster, "Lyon", "Zürich".as_bytes()).await.unwrap();
    let scanned = cluster.client(&["west"]).scan(&mut phone, &opened.reference, cluster.request()).await.unwrap();
    assert_eq!(scanned.requester.unwrap().location, "Zürich");

    let altered = open(&cluster, "Paris", b"Lyon").await.unwrap_err();
    assert_eq!(Reason::of(&altered), Some(Reason::ProofInvalid));
    for observed in [&[b'a'; 65][..], &[0xff]] {
        let refused = metadata(&open(&cluster, "Lyon", observed).await.unwrap_err());
        assert_eq!((&*refused["field"], &*refused["expected"]), (LOCATION_METADATA, "at most 64 bytes of UTF-8"));
    }
}
