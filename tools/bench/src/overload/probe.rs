//! Linearizable validations at a steady rate. They have their own thread and connections, so that their latency does
//! not include the time that the generator spends on the storm.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kindred_wire::convert::raw;
use kindred_wire::net::{Net, channel};
use kindred_wire::pb::session::v1 as session;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::time::{Instant, interval};

use crate::harness::Harness;
use crate::harness::raw_rpc::unary;
use crate::loadgen::stats::{CallStats, status_label};
use crate::loadgen::thread::ProbeThread;
use crate::workloads::validate::{VALIDATE, expect_valid};

const INTERVAL: Duration = Duration::from_millis(10);

type Samples = Arc<Mutex<Vec<Sample>>>;

/// One validation. Its durations count from when it was due.
struct Sample {
    due: Instant,
    send_delay: Duration,
    latency: Result<Duration, String>,
}

pub(super) struct Validations {
    pub(super) latency: CallStats,
    /// The part of the latency in which the probe waited for its timer, and for the processor that it shares with the
    /// generator.
    pub(super) send_delay: CallStats,
}

/// Validates until dropped.
pub(super) struct Probe {
    samples: Samples,
    _thread: ProbeThread,
}

impl Probe {
    /// Validates one session in each region, at that region's node.
    pub(super) async fn start(harness: &Harness<'_>) -> anyhow::Result<Self> {
        let mut targets = Vec::new();
        for (home, address) in harness.cluster.gateways().into_iter().enumerate() {
            let primary = harness.fixtures.register(home).await?.primary;
            let request = session::ValidateRequest {
                account: raw(primary.account.as_bytes()),
                session: raw(primary.session.as_bytes()),
                level: session::Level::Linearizable.into(),
                home_region: primary.home_region,
                ..session::ValidateRequest::default()
            };
            targets.push((address, Bytes::from(request.encode_to_vec())));
        }
        let samples = Samples::default();
        let net = harness.net.clone();
        let recorded = samples.clone();
        Ok(Self { samples, _thread: ProbeThread::spawn(move || validate(net, targets, recorded))? })
    }

    /// The finished validations that were due in this period.
    pub(super) fn between(&self, from: Instant, until: Instant) -> anyhow::Result<Validations> {
        let mut latency = CallStats::new()?;
        let mut send_delay = CallStats::new()?;
        for sample in self.samples.lock().iter().filter(|sample| (from..until).contains(&sample.due)) {
            send_delay.record(sample.send_delay, None);
            match &sample.latency {
                Ok(time) => latency.record(*time, None),
                Err(label) => latency.record_error(label.clone()),
            }
        }
        anyhow::ensure!(latency.succeeded() + latency.failed() > 0, "no validation finished");
        Ok(Validations { latency, send_delay })
    }
}

async fn validate(net: Arc<dyn Net>, targets: Vec<(String, Bytes)>, samples: Samples) -> anyhow::Result<()> {
    let connect = |(address, request): (String, Bytes)| Ok((channel(net.clone(), &address)?, request));
    let targets = targets.into_iter().map(connect).collect::<anyhow::Result<Vec<_>>>()?;
    let mut ticks = interval(INTERVAL);
    for (channel, request) in targets.into_iter().cycle() {
        let due = ticks.tick().await;
        let samples = samples.clone();
        tokio::spawn(async move {
            let send_delay = due.elapsed();
            let reply = unary::<session::ValidateReply>(&channel, VALIDATE, request).await;
            let verdict = reply.map_err(|status| status_label(&status)).and_then(|r| expect_valid(r.verdict.as_ref()));
            samples.lock().push(Sample { due, send_delay, latency: verdict.map(|_| due.elapsed()) });
        });
    }
    Ok(())
}
