//! Reports to the first node that takes the report: at the start, at each interval and at a clean stop.
//!
//! **Invariant:** a batch of counts keeps its number and its contents until a node has answered, so the nodes can
//! recognize a repeat. Later counts wait in their bounded table.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use kindred_health::facts::Log;
use kindred_wire::calls::REQUEST_BYTES_MAX;
use kindred_wire::gateways::{REPORT_BYTES_MAX, REPORT_INTERVAL_MS, clock_offset_ms, report_text};
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::pb::status::v1::gateways_client::GatewaysClient;
use kindred_wire::resend::resend_if_unsent;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::{facts, settings};
use crate::{ServerTls, State};

/// Time for one node to answer, and the most by which the last report delays a stop.
const TIMEOUT: Duration = Duration::from_secs(3);
const BATCH_BYTES_MAX: usize = REQUEST_BYTES_MAX - 2 * REPORT_BYTES_MAX - kindred_health::limits::FACT_LOG_BYTES_MAX;
const OBSERVATION_INTERVAL: Duration = Duration::from_millis(500);

/// It is kept apart from the reporter, which waits for nodes that may not answer.
struct Observer<'a> {
    state: &'a State,
    log: Mutex<Log>,
    /// The live gateways, according to the last node that answered.
    gateways: AtomicU32,
}

impl Observer<'_> {
    fn observe(&self) {
        let present = facts::observe(self.state, self.gateways.load(Ordering::Relaxed));
        // The node converts the times to its own clock.
        self.log.lock().observe(self.state.env.clock.monotonic_ms() + 1, &present);
    }

    async fn repeat(&self) {
        loop {
            self.observe();
            sleep(OBSERVATION_INTERVAL).await;
        }
    }
}

struct Reporter<'a> {
    state: &'a State,
    observer: &'a Observer<'a>,
    /// The time of the log that a node last took.
    facts_sent_ms: u64,
    started_ms: u64,
    /// The fields that last from one report to the next.
    report: pb::GatewayReport,
    /// The current batch, and the groups that did not fit into it.
    unsent: Vec<pb::UserGroup>,
    is_resent: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivery {
    Answered,
    Unanswered,
}

pub(crate) async fn run(state: &State, stop: &CancellationToken) {
    let instance = u64::from_be_bytes(state.env.random());
    let observer = Observer { state, log: Mutex::new(Log::new(instance)), gateways: AtomicU32::new(0) };
    let mut reporter = Reporter::new(&observer, instance);
    stop.run_until_cancelled(futures::future::join(observer.repeat(), reporter.repeat())).await;
    reporter.report.stopped_ms = state.env.clock.wall_ms();
    _ = timeout(TIMEOUT, reporter.flush()).await;
}

impl<'a> Reporter<'a> {
    fn new(observer: &'a Observer<'a>, instance: u64) -> Self {
        let state = observer.state;
        let State { config, env, .. } = state;
        let report = pb::GatewayReport {
            name: config.name.as_str().to_owned(),
            instance,
            batch: 1,
            release: report_text(&config.release),
            region: report_text(&config.home_region),
            started_ms: env.clock.wall_ms(),
            settings: settings::shared(config),
            ..Default::default()
        };
        Self {
            state,
            observer,
            facts_sent_ms: 0,
            started_ms: env.clock.monotonic_ms(),
            report,
            unsent: Vec::new(),
            is_resent: false,
        }
    }

    async fn repeat(&mut self) {
        loop {
            self.flush().await;
            sleep(Duration::from_millis(REPORT_INTERVAL_MS)).await;
        }
    }

    /// Sends all that has been counted until now.
    async fn flush(&mut self) -> Delivery {
        if self.is_resent && self.send_batches().await == Delivery::Unanswered {
            return Delivery::Unanswered;
        }
        self.unsent.extend(self.state.counts.take_groups().into_iter().map(pb::UserGroup::from));
        self.send_batches().await
    }

    async fn send_batches(&mut self) -> Delivery {
        loop {
            let length = batch_length(&self.unsent);
            let delivery = self.send_batch(length).await;
            if delivery == Delivery::Unanswered {
                return delivery;
            }
            // Also after a refusal, which a repeat would only meet again.
            self.unsent.drain(..length);
            self.report.batch += 1;
            self.is_resent = false;
            if self.unsent.is_empty() {
                return delivery;
            }
        }
    }

    async fn send_batch(&mut self, length: usize) -> Delivery {
        let State { cluster, env, .. } = self.state;
        let mut delivery = Delivery::Unanswered;
        for connection in cluster.connections() {
            self.observer.observe();
            let facts = self.observer.log.lock().news(self.facts_sent_ms);
            let request = pb::ReportGatewayRequest {
                facts,
                report: Some(self.next_report()),
                groups: self.unsent[..length].to_vec(),
                is_resent: std::mem::replace(&mut self.is_resent, true),
            };
            let sent_ms = env.clock.wall_ms();
            match call(&connection, &request).await {
                Ok(reply) => {
                    let node_ahead_ms = clock_offset_ms(reply.wall_ms, sent_ms, env.clock.wall_ms());
                    self.report.clock_offset_ms = node_ahead_ms.saturating_neg();
                    self.observer.gateways.store(reply.gateways, Ordering::Relaxed);
                    self.facts_sent_ms = request.facts.map_or(self.facts_sent_ms, |log| log.until_ms);
                    return Delivery::Answered;
                }
                Err(status) if status.code() == Code::InvalidArgument => {
                    tracing::debug!(error = status.message(), "a node refused the health report");
                    delivery = Delivery::Answered;
                }
                // The health checks log the failures of nodes.
                Err(_) => {}
            }
        }
        delivery
    }

    fn next_report(&mut self) -> pb::GatewayReport {
        let State { cluster, counts, env, quotas, tls, .. } = self.state;
        let expiries =
            [("cluster", cluster.certificate_expiry()), ("public", tls.as_ref().and_then(ServerTls::expiry))];
        let certificates = expiries.into_iter().filter_map(|(purpose, expiry)| {
            let expires_ms = expiry?.not_after.saturating_mul(1_000);
            Some(pb::GatewayCertificate { purpose: purpose.to_owned(), expires_ms, is_expiring: expiry?.is_due })
        });
        self.report.sequence += 1;
        pb::GatewayReport {
            uptime_ms: env.clock.monotonic_ms().saturating_sub(self.started_ms),
            connections: quotas.connections.total() as u64,
            refusals: counts.totals(),
            certificates: certificates.collect(),
            ..self.report.clone()
        }
    }
}

async fn call(connection: &Channel, request: &pb::ReportGatewayRequest) -> Result<pb::ReportGatewayReply, Status> {
    let attempt = || async { GatewaysClient::new(connection.clone()).report_gateway(request.clone()).await };
    let reply = timeout(TIMEOUT, resend_if_unsent(attempt)).await;
    Ok(reply.map_err(|_| Status::deadline_exceeded("no reply in time"))??.into_inner())
}

/// How many of the first groups fit into a request.
fn batch_length(groups: &[pb::UserGroup]) -> usize {
    let mut bytes = 0;
    let excess = groups.iter().position(|group| {
        bytes += group.encoded_len();
        bytes > BATCH_BYTES_MAX
    });
    excess.map_or(groups.len(), |length| length.max(1))
}
