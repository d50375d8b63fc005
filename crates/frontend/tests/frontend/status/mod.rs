//! The Status service, with four frontends. The north node, `a`, leads every shard.

mod counts;
mod gateways;
mod public;
mod ticket;

use std::time::Duration;

use kindred_client::{Approve, Client, Device, Error, LinkedDevice, Qr};
use kindred_core::linking::{LinkingPolicy, LinkingStep, Plan, Stage as RolloutStage, bucket};
use kindred_core::model::{Device as DeviceInfo, Requester};
use kindred_health::funnel::{ReasonCount, Segment};
use kindred_health::snapshot::Snapshot;

use crate::support::{Cluster, OPS};

fn requester(app_version: &str) -> Requester {
    let device = DeviceInfo { platform: "web".into(), app_version: app_version.into(), display_name: Vec::new() };
    Requester { device, location: "Lyon".into() }
}

/// A companion and its QR ticket.
struct Companion {
    device: Device,
    qr: Qr,
}

impl Companion {
    async fn open(cluster: &Cluster, client: &Client, device: Device, app_version: &str) -> Result<Self, Error> {
        let opened = client.open(&device, &requester(app_version), cluster.request()).await?;
        Ok(Self { device, qr: Qr::parse(&opened.qr_payload).unwrap() })
    }

    /// A new device with version 1.0, and a ticket in the north region.
    async fn new(cluster: &Cluster) -> Self {
        Self::open(cluster, &cluster.client(&["north"]), cluster.device(), "1.0").await.unwrap()
    }

    async fn scan(&self, cluster: &Cluster, phone: &mut LinkedDevice) -> Result<Approve, Error> {
        cluster.no_retry("east").scan(phone, &self.qr.reference, cluster.request()).await?;
        let ticket = self.qr.ticket().unwrap();
        let device_key = self.device.key();
        Ok(Approve { ticket, device_key, replaces: None, envelope: Vec::new() })
    }

    async fn link(self, cluster: &Cluster, phone: &mut LinkedDevice) -> Result<LinkedDevice, Error> {
        let approval = self.scan(cluster, phone).await?;
        let receipt = cluster.no_retry("west").approve(phone, &approval, cluster.request()).await?;
        Ok(LinkedDevice { device: self.device, session: receipt.session, ..phone.clone() })
    }
}

/// Starts the rollout of `policy`, as version 1, to half of all devices.
fn roll_out(cluster: &Cluster, policy: LinkingPolicy) {
    let stage = RolloutStage {
        regions: Vec::new(),
        platforms: Vec::new(),
        min_app_version: None,
        max_app_version: None,
        percent: 50,
        bake_ms: 3_600_000,
        min_attempts: 0,
    };
    let plan = Box::new(Plan { policy, stages: vec![stage], expected_reasons: Vec::new() });
    cluster.groups.change_linking(LinkingStep::Start { request: cluster.request(), plan });
}

fn requiring_version(app_version: &str) -> LinkingPolicy {
    LinkingPolicy { min_app_versions: [("web".into(), app_version.into())].into(), ..LinkingPolicy::default() }
}

fn device_in_arm(cluster: &Cluster, is_candidate: bool) -> Device {
    std::iter::repeat_with(|| cluster.device()).find(|device| (bucket(1, &device.key()) < 50) == is_candidate).unwrap()
}

/// Advances all clocks, and lets the nodes pass on what is due before and after.
async fn pass(cluster: &Cluster, ms: u64) {
    tokio::time::sleep(Duration::from_millis(250)).await;
    cluster.advance(ms);
    tokio::time::sleep(Duration::from_millis(250)).await;
}

/// The last hour.
async fn snapshot(cluster: &Cluster) -> Snapshot {
    pass(cluster, 0).await;
    cluster.client(&[OPS]).health(3_600).await.unwrap().into()
}

async fn totals(cluster: &Cluster) -> Segment {
    Segment::total(&snapshot(cluster).await.funnel.segments)
}

fn funnel(counts: &Segment) -> [u64; 5] {
    [counts.opened, counts.scanned, counts.approved, counts.linked, counts.history_complete]
}

/// `Open OVERLOADED 2, Scan TICKET_EXPIRED 1`.
fn listed(counts: &[ReasonCount]) -> String {
    let rows = counts.iter().map(|row| format!("{:?} {} {}", row.stage, row.reason, row.count));
    rows.collect::<Vec<_>>().join(", ")
}
