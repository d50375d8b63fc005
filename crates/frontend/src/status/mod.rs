//! The services of `kindred.status.v1` and the anomaly detector. They read what [`crate::health`] has counted.

pub(crate) mod detector;
mod diagnoses;
pub(crate) mod gateways;
mod lookups;

use std::sync::Arc;

use kindred_core::env::Env;
use kindred_core::linking::limits::TEXT_BYTES_MAX;
use kindred_health::diagnosis::Report;
use kindred_health::limits::{
    HISTORY_KEPT_SECONDS, LABEL_BYTES_MAX, SHORT_INTERVAL_SECONDS, WINDOW_SECONDS_DEFAULT, WINDOW_SECONDS_MAX,
};

use kindred_health::steps::Journey;
use kindred_health::steps::labels::{APPROVER_PREFIX, label};
use kindred_health::summary::JourneyState;
use kindred_wire::convert;
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::status::Failure;
use tonic::{Request, Response, Status};

use self::diagnoses::Diagnoses;
use self::lookups::Lookups;
use crate::health::cluster::ClusterHealth;
use crate::health::counting::callers::request_labels;
use crate::health::counting::sessions::count_report;
use crate::health::monitor::Monitor;
use crate::linking::incident::incident_updates;
use crate::request::reply::invalid;
use crate::routing::ShardRouter;
use crate::subsystems::Subsystems;

type RpcResult<T> = Result<Response<T>, Status>;

pub(crate) struct StatusService {
    env: Env,
    router: Arc<ShardRouter>,
    health: Arc<ClusterHealth>,
    monitor: Arc<Monitor>,
    diagnoses: Diagnoses,
    lookups: Lookups,
}

#[tonic::async_trait]
impl pb::status_server::Status for StatusService {
    async fn get_health(&self, request: Request<pb::GetHealthRequest>) -> RpcResult<pb::GetHealthReply> {
        let window_seconds = match request.into_inner().window_seconds {
            0 => WINDOW_SECONDS_DEFAULT,
            seconds @ SHORT_INTERVAL_SECONDS..=WINDOW_SECONDS_MAX => seconds,
            _ => return Err(invalid("window_seconds").into()),
        };
        Ok(Response::new(pb::GetHealthReply { snapshot: Some(self.health.full_snapshot(window_seconds).await.into()) }))
    }

    async fn get_summary(&self, _: Request<pb::GetSummaryRequest>) -> RpcResult<pb::GetSummaryReply> {
        let recent = self.health.recent().await;
        let summary = &recent.summary;
        let condition = |state| match state {
            JourneyState::Unknown => pb::Condition::Unspecified,
            JourneyState::Operational => pb::Condition::Operational,
            JourneyState::Recovering | JourneyState::Degraded => pb::Condition::Degraded,
            JourneyState::Outage => pb::Condition::Outage,
        };
        let of = |journeys: &[Journey]| {
            let states = summary.journeys.iter().filter(|it| journeys.contains(&it.journey)).map(|it| it.state);
            condition(states.max().unwrap_or_default()).into()
        };
        Ok(Response::new(pb::GetSummaryReply {
            condition: condition(summary.state).into(),
            linking: of(&[Journey::Linking]),
            history: of(&[Journey::LoadingHistory]),
            sessions: of(&[Journey::SigningIn, Journey::StayingConnected]),
            journeys: summary.journeys.iter().copied().map(Into::into).collect(),
            resolved_ms: summary.resolved_ms.unwrap_or_default(),
            incident_updates: incident_updates(&self.router.shards().registry()),
            message: summary.message.clone(),
            incidents: recent.longest().iter().flat_map(|it| &it.incidents).cloned().map(Into::into).collect(),
            is_partial: recent.longest().is_none_or(|it| !it.nodes_missing.is_empty()),
            server_time_ms: self.env.clock.wall_ms(),
        }))
    }

    async fn diagnose(&self, request: Request<pb::DiagnoseRequest>) -> RpcResult<pb::DiagnoseReply> {
        let (metadata, _, request) = request.into_parts();
        let mut report = decode_report(request)?;
        let details = request_labels(&metadata, if report.is_by_approver() { APPROVER_PREFIX } else { "" });
        count_report(&self.monitor, &metadata, &report, &details);
        if report.region.is_empty() {
            report.region = self.router.region_name(self.router.shards().region());
        }
        Ok(Response::new(self.diagnoses.diagnose(&self.health.recent().await, &report, &details)?.into()))
    }

    async fn get_ticket(&self, request: Request<pb::GetTicketRequest>) -> RpcResult<pb::GetTicketReply> {
        let id = convert::ticket_id(&request.into_inner().ticket, "ticket").map_err(Failure::from)?;
        Ok(Response::new(self.lookups.ticket(id).await?))
    }
}

impl StatusService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self {
            env: shared.env.clone(),
            router: shared.router.clone(),
            health: shared.health.clone(),
            monitor: shared.monitor.clone(),
            diagnoses: Diagnoses::new(shared),
            lookups: Lookups::new(shared),
        }
    }
}

pub(crate) struct InspectionService {
    env: Env,
    health: Arc<ClusterHealth>,
    monitor: Arc<Monitor>,
    lookups: Lookups,
}

#[tonic::async_trait]
impl pb::inspection_server::Inspection for InspectionService {
    async fn get_history(&self, request: Request<pb::GetHistoryRequest>) -> RpcResult<pb::GetHistoryReply> {
        let pb::GetHistoryRequest { window_seconds, until_ms } = request.into_inner();
        let window_seconds = match window_seconds {
            0 => WINDOW_SECONDS_MAX,
            1..=HISTORY_KEPT_SECONDS => window_seconds,
            _ => return Err(invalid("window_seconds").expecting(format!("at most {HISTORY_KEPT_SECONDS}")).into()),
        };
        let now_ms = self.env.clock.wall_ms();
        let until_ms = if until_ms == 0 { now_ms } else { until_ms };
        let from_ms = until_ms.saturating_sub(1_000 * u64::from(window_seconds)).min(now_ms);
        let snapshot = self.health.history(from_ms..until_ms.min(now_ms + 1)).await;
        Ok(Response::new(pb::GetHistoryReply { snapshot: Some(snapshot.into()) }))
    }

    async fn post_notice(&self, request: Request<pb::PostNoticeRequest>) -> RpcResult<pb::PostNoticeReply> {
        let message = request.into_inner().message;
        if message.len() > TEXT_BYTES_MAX || message.contains(char::is_control) {
            return Err(invalid("message").expecting(format!("one line of at most {TEXT_BYTES_MAX} bytes")).into());
        }
        self.monitor.facts.lock().own.post_notice(self.monitor.counts.now_ms(), message.trim().to_owned());
        Ok(Response::new(pb::PostNoticeReply {}))
    }

    async fn get_pairings(&self, request: Request<pb::GetPairingsRequest>) -> RpcResult<pb::GetPairingsReply> {
        let account = convert::account_id(&request.into_inner().account, "account").map_err(Failure::from)?;
        Ok(Response::new(self.lookups.pairings(&account).await?))
    }

    async fn find_pairings(&self, request: Request<pb::FindPairingsRequest>) -> RpcResult<pb::FindPairingsReply> {
        Ok(Response::new(self.lookups.find(request.get_ref()).await?))
    }
}

impl InspectionService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self {
            env: shared.env.clone(),
            health: shared.health.clone(),
            monitor: shared.monitor.clone(),
            lookups: Lookups::new(shared),
        }
    }
}

/// Sanitizes the report's strings as the recorder does, so that they match its groups.
fn decode_report(mut request: pb::DiagnoseRequest) -> Result<Report, Failure> {
    pb::Stage::try_from(request.stage).map_err(|_| invalid("stage"))?;
    for (field, text) in [
        ("error", &mut request.error),
        ("region", &mut request.region),
        ("platform", &mut request.platform),
        ("app_version", &mut request.app_version),
        ("scope", &mut request.scope),
        ("home_region", &mut request.home_region),
        ("approver_platform", &mut request.approver_platform),
        ("approver_app_version", &mut request.approver_app_version),
    ] {
        if text.len() > LABEL_BYTES_MAX {
            return Err(invalid(field).expecting(format!("at most {LABEL_BYTES_MAX} bytes")));
        }
        *text = if text.trim().is_empty() { String::new() } else { label(text) };
    }
    Ok(request.into())
}
