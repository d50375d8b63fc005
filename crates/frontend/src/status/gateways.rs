//! The Gateways service. A report has text that strangers chose, so nothing in it is kept as it came.

use std::sync::Arc;

use kindred_core::env::Env;
use kindred_health::facts::FactKind;
use kindred_health::limits::{FACT_LOG_BYTES_MAX, LABEL_BYTES_MAX, USER_HASHES_MAX};
use kindred_health::steps::labels::{APP_LABEL_PREFIX, APP_VERSION, APPROVER_PREFIX, GATEWAY, PLATFORM, label};
use kindred_health::steps::{GatewayRefusal, Labels, UserGroup};
use kindred_wire::caller::{Caller, Role};
use kindred_wire::gateways::{REPORT_BYTES_MAX, REPORT_ENTRIES_MAX, report_text};
use kindred_wire::labels::{APP_LABELS_MAX, ClientLabels, STANDARD_LABELS};
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, WHY};
use prost::Message as _;
use tonic::{Request, Response, Status};

use crate::health::monitor::Monitor;
use crate::request::reply::invalid;
use crate::subsystems::Subsystems;

/// The dimensions that a gateway knows besides a client's labels.
const DIMENSIONS: [&str; 3] = [PLATFORM, APP_VERSION, GATEWAY];

pub(crate) struct GatewaysService {
    env: Env,
    monitor: Arc<Monitor>,
}

impl GatewaysService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self { env: shared.env.clone(), monitor: shared.monitor.clone() }
    }
}

#[tonic::async_trait]
impl pb::gateways_server::Gateways for GatewaysService {
    async fn report_gateway(
        &self,
        request: Request<pb::ReportGatewayRequest>,
    ) -> Result<Response<pb::ReportGatewayReply>, Status> {
        let role = request.extensions().get::<Caller>().map(|caller| caller.role);
        let pb::ReportGatewayRequest { report, groups, is_resent, facts } = request.into_inner();
        let is_of_probe = report.is_none() && facts.is_some();
        let mut kinds = facts.iter().flat_map(|log| &log.entries).map(|entry| FactKind::from_name(&entry.kind));
        if role == Some(Role::Probe) && !(is_of_probe && kinds.all(|kind| kind == Some(FactKind::ProbeFailed))) {
            return Err(Failure::new(Reason::CallerNotAllowed)
                .with(WHY, "a probe reports only its own failures")
                .into());
        }
        let report = if is_of_probe { None } else { Some(checked_report(report.unwrap_or_default())?) };
        if let Some(log) = facts.map(checked_facts).transpose()? {
            let now_ms = self.monitor.counts.now_ms();
            let offset_ms = now_ms.wrapping_sub(log.until_ms).cast_signed();
            self.monitor.facts.lock().merge(vec![log], offset_ms, now_ms);
        }
        if let Some(report) = report {
            self.monitor
                .gateways
                .receive(report, groups.into_iter().filter_map(checked_group).collect(), is_resent)
                .await;
        }
        let gateways = u32::try_from(self.monitor.gateways.live()).unwrap_or(u32::MAX);
        Ok(Response::new(pb::ReportGatewayReply { wall_ms: self.env.clock.wall_ms(), gateways }))
    }

    async fn list_gateways(
        &self,
        _: Request<pb::ListGatewaysRequest>,
    ) -> Result<Response<pb::ListGatewaysReply>, Status> {
        Ok(Response::new(self.monitor.gateways.list().await))
    }
}

fn checked_report(mut report: pb::GatewayReport) -> Result<pb::GatewayReport, Status> {
    if !(1..=LABEL_BYTES_MAX).contains(&report.name.len()) {
        return Err(invalid("name").expecting(format!("1 to {LABEL_BYTES_MAX} bytes")).into());
    }
    let entries = report.refusals.len().max(report.certificates.len()).max(report.settings.len());
    if entries > REPORT_ENTRIES_MAX || report.encoded_len() > REPORT_BYTES_MAX {
        let expected = format!("at most {REPORT_BYTES_MAX} bytes, and {REPORT_ENTRIES_MAX} entries in each list");
        return Err(invalid("size").expecting(expected).into());
    }
    report.name = label(&report.name);
    let texts = [&mut report.release, &mut report.region]
        .into_iter()
        .chain(report.refusals.iter_mut().flat_map(|it| [&mut it.reason, &mut it.latest]))
        .chain(report.certificates.iter_mut().map(|it| &mut it.purpose))
        .chain(report.settings.iter_mut().flat_map(|it| [&mut it.name, &mut it.value]));
    texts.for_each(|text| *text = report_text(text));
    Ok(report)
}

/// The caller is no node, so it has no vote on the cluster and posts no notices.
fn checked_facts(log: pb::FactLog) -> Result<pb::FactLog, Status> {
    if log.encoded_len() > FACT_LOG_BYTES_MAX {
        return Err(invalid("facts").expecting(format!("at most {FACT_LOG_BYTES_MAX} bytes")).into());
    }
    let mut log = pb::FactLog { node: String::new(), stop_cause: String::new(), notices: Vec::new(), ..log };
    for pb::FactEntry { subject, detail, regions, .. } in &mut log.entries {
        [subject, detail].into_iter().for_each(|text| *text = report_text(text));
        regions.iter_mut().for_each(|region| *region = label(region));
    }
    Ok(log)
}

/// Keeps only what a gateway can know. With another reason, or with a policy's labels, a loss could page someone or
/// blame a rollout. The rest is dropped without an error, because it may come from a later release.
fn checked_group(mut group: pb::UserGroup) -> Option<UserGroup> {
    group.steps.retain(|count| count.step() != pb::Step::Unspecified);
    for count in &mut group.steps {
        count.durations.truncate(kindred_health::latency::BUCKETS);
        count.reports.clear();
        count.routine.clear();
        count.losses.retain(|loss| GatewayRefusal::from_name(&loss.reason).is_some());
        for loss in &mut count.losses {
            loss.tickets.clear();
            loss.declined = 0;
            loss.user_hashes.truncate(USER_HASHES_MAX);
        }
    }
    let mut group = UserGroup::from(group);
    let known = group.labels.iter().filter(|(dimension, _)| is_known_to_gateways(dimension));
    group.labels = Labels::from_iter(known.take(DIMENSIONS.len() + STANDARD_LABELS.len() + APP_LABELS_MAX));
    (!group.steps.is_empty()).then_some(group)
}

fn is_known_to_gateways(dimension: &str) -> bool {
    let dimension = dimension.strip_prefix(APPROVER_PREFIX).unwrap_or(dimension);
    match dimension.strip_prefix(APP_LABEL_PREFIX) {
        Some(name) => ClientLabels::default().insert(name, "any").is_ok(),
        None => DIMENSIONS.contains(&dimension) || STANDARD_LABELS.contains(&dimension),
    }
}
