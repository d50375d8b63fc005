//! The `kindred.status.v1.Status` service, and the counting behind it. See `docs/design/overload-and-rollouts.md`.
//!
//! ```text
//!   applied entry ── opened, scanned, approved, linked, history, sign-out ──► the proposer's counts ─┐
//!   refused call ─► classify ─► grace period, if retryable ─► one node per attempt ─► its counts ────┤
//!   GetHealth, GetSummary, Diagnose, the guardrail ◄── merge ◄── every node that answers ◄───────────┘
//! ```
//!
//! **Invariant:** an attempt counts once, however often and through whichever nodes it is retried.

pub(crate) mod calls;
mod classify;
pub(crate) mod cluster;
mod counts;
mod diagnoses;
mod endings;
mod events;
pub(crate) mod monitor;
mod ticket;
mod ticket_reads;

use std::sync::Arc;

use kindred_core::env::Env;
use kindred_health::diagnosis::{Cause, Diagnosis, Report};
use kindred_health::limits::{LABEL_BYTES_MAX, SHORT_INTERVAL_SECONDS, WINDOW_SECONDS_DEFAULT, WINDOW_SECONDS_MAX};
use kindred_health::recorder::label;
use kindred_health::snapshot::{Segment, Snapshot};
use kindred_health::summary::Condition;
use kindred_health::{diagnosis, summary};
use kindred_wire::convert;
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use tonic::{Request, Response, Status};

use self::cluster::{ClusterHealth, PUBLIC_WINDOWS};
use self::diagnoses::Diagnoses;
use self::ticket::describe_ticket;
use crate::request::reply::invalid;
use crate::routing::ShardRouter;
use crate::subsystems::Subsystems;

/// Attempts with which a window is long enough. With fewer, a public call looks further back.
const ENOUGH_ATTEMPTS: u64 = 100;

type RpcResult<T> = Result<Response<T>, Status>;

pub(crate) struct StatusService {
    env: Env,
    router: Arc<ShardRouter>,
    health: Arc<ClusterHealth>,
    diagnoses: Diagnoses,
}

#[tonic::async_trait]
impl pb::status_server::Status for StatusService {
    async fn get_health(&self, request: Request<pb::GetHealthRequest>) -> RpcResult<pb::GetHealthReply> {
        let window_seconds = match request.into_inner().window_seconds {
            0 => WINDOW_SECONDS_DEFAULT,
            seconds @ SHORT_INTERVAL_SECONDS..=WINDOW_SECONDS_MAX => seconds,
            _ => return Err(invalid("window_seconds").into()),
        };
        Ok(Response::new(pb::GetHealthReply { snapshot: Some(self.health.snapshot(window_seconds).await.into()) }))
    }

    async fn get_summary(&self, _: Request<pb::GetSummaryRequest>) -> RpcResult<pb::GetSummaryReply> {
        let mut snapshot = self.health.cached_snapshot(PUBLIC_WINDOWS[0]).await;
        for window_seconds in PUBLIC_WINDOWS.into_iter().skip(1).filter(|seconds| *seconds <= WINDOW_SECONDS_DEFAULT) {
            if attempts(&snapshot, |_| true) < ENOUGH_ATTEMPTS {
                snapshot = self.health.cached_snapshot(window_seconds).await;
            }
        }
        let summary = summary::summarize(&snapshot, self.router.shards().map().regions.len());
        let condition = match summary.condition {
            Condition::Unknown => pb::Condition::Unspecified,
            Condition::Operational => pb::Condition::Operational,
            Condition::Degraded => pb::Condition::Degraded,
            Condition::Outage => pb::Condition::Outage,
        };
        Ok(Response::new(pb::GetSummaryReply {
            condition: condition.into(),
            message: summary.message,
            incidents: snapshot.incidents.iter().cloned().map(Into::into).collect(),
            is_partial: !snapshot.nodes_missing.is_empty(),
            server_time_ms: self.env.clock.wall_ms(),
        }))
    }

    async fn diagnose(&self, request: Request<pb::DiagnoseRequest>) -> RpcResult<pb::DiagnoseReply> {
        let mut report = decode_report(request.into_inner())?;
        if report.region.is_empty() {
            report.region = self.router.region_name(self.router.shards().region());
        }
        Ok(Response::new(self.diagnose_recent(&report).await?.into()))
    }

    async fn get_ticket(&self, request: Request<pb::GetTicketRequest>) -> RpcResult<pb::GetTicketReply> {
        let id = convert::ticket_id(&request.into_inner().ticket, "ticket").map_err(Failure::from)?;
        Ok(Response::new(describe_ticket(&self.router, &id).await?))
    }
}

impl StatusService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self {
            env: shared.env.clone(),
            router: shared.router.clone(),
            health: Arc::new(ClusterHealth::new(shared)),
            diagnoses: Diagnoses::new(shared),
        }
    }

    /// Diagnoses from the shortest window that shows a fault or has enough attempts like the client's. A fresh fault is
    /// then not diluted by earlier successes, and a past one is forgotten as soon as there is newer evidence.
    async fn diagnose_recent(&self, report: &Report) -> Result<Diagnosis, Failure> {
        let [shorter @ .., longest] = PUBLIC_WINDOWS;
        for window_seconds in shorter {
            let snapshot = self.health.cached_snapshot(window_seconds).await;
            let diagnosis = self.diagnoses.diagnose(&snapshot, report)?;
            let total = attempts(&snapshot, |_| true);
            let alike = attempts(&snapshot, |segment| is_like(segment, report));
            // A rare or invented app version never has enough attempts, so the default window needs only the minimum.
            let is_enough = (total >= ENOUGH_ATTEMPTS && alike >= diagnosis::GROUP_ATTEMPTS_MIN)
                || (total >= diagnosis::ATTEMPTS_MIN && window_seconds >= WINDOW_SECONDS_DEFAULT);
            let shows_fault = match diagnosis.cause {
                // CLIENT_OUTDATED alone gives this cause, but more attempts may show that a rollout is behind it.
                Cause::AppVersion => report.error != Reason::ClientOutdated.name(),
                Cause::Platform | Cause::Region | Cause::Rollout | Cause::Server => true,
                _ => false,
            };
            if is_enough || (shows_fault && total >= diagnosis::ATTEMPTS_MIN) {
                return Ok(diagnosis);
            }
        }
        self.diagnoses.diagnose(&self.health.cached_snapshot(longest).await, report)
    }
}

fn attempts(snapshot: &Snapshot, is_counted: impl Fn(&Segment) -> bool) -> u64 {
    snapshot.segments.iter().filter(|segment| is_counted(segment)).map(Segment::attempts).fold(0, u64::saturating_add)
}

/// Whether the segment agrees with every dimension that the report states.
fn is_like(segment: &Segment, report: &Report) -> bool {
    let agrees = |stated: &str, found: &str| stated.is_empty() || stated.eq_ignore_ascii_case(found);
    agrees(&report.region, &segment.region)
        && agrees(&report.platform, &segment.platform)
        && agrees(&report.app_version, &segment.app_version)
        && report.policy_version.is_none_or(|version| version == segment.policy_version)
}

/// Sanitizes the report's strings as the recorder does, so that they match its segments.
fn decode_report(mut request: pb::DiagnoseRequest) -> Result<Report, Failure> {
    pb::Stage::try_from(request.stage).map_err(|_| invalid("stage"))?;
    for (field, text) in [
        ("error", &mut request.error),
        ("region", &mut request.region),
        ("platform", &mut request.platform),
        ("app_version", &mut request.app_version),
        ("scope", &mut request.scope),
    ] {
        if text.len() > LABEL_BYTES_MAX {
            return Err(invalid(field).expecting(format!("at most {LABEL_BYTES_MAX} bytes")));
        }
        *text = if text.trim().is_empty() { String::new() } else { label(text) };
    }
    Ok(request.into())
}
