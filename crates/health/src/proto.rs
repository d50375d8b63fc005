//! Conversions between this crate's types and the messages of `kindred.status.v1`, as `From` in both directions.
//!
//! They never fail. An enum value that this release does not know becomes the type's "unknown", or is dropped.

use std::collections::BTreeMap;

use kindred_wire::pb::status::v1 as pb;

use crate::diagnosis::{Advice, Cause, Diagnosis, Evidence, Report, SafeStep};
use crate::faults::{Difference, Fault, FaultState, Severity};
use crate::funnel::{Funnel, Interval, ReasonCount, Segment};
use crate::outcome::Outcome;
use crate::snapshot::{Anomaly, Baseline, Cohort, IncidentNotice, Marker, OperatorAction, Snapshot, Stage};
use crate::sources::Sources;
use crate::steps::{Journey, Labels, Loss, Step, StepCount, StepInterval, StepTotal, UserGroup, Users};
use crate::summary::{JourneyState, JourneyStatus};

fn convert_all<A: Into<B>, B>(items: Vec<A>) -> Vec<B> {
    items.into_iter().map(Into::into).collect()
}

/// Converts the variants that two enums share. The protobuf enum's `Unspecified` becomes `$unspecified`.
macro_rules! enums {
    ($($name:ident, $unspecified:ident => $encoded:ident, [$($variant:ident),*];)*) => {$(
        impl From<$name> for pb::$name {
            fn from(value: $name) -> Self {
                match value {
                    $name::$unspecified => Self::$encoded,
                    $($name::$variant => Self::$variant,)*
                }
            }
        }

        impl From<pb::$name> for $name {
            fn from(value: pb::$name) -> Self {
                match value {
                    $(pb::$name::$variant => Self::$variant,)*
                    _ => Self::$unspecified,
                }
            }
        }
    )*};
}

enums! {
    Stage, Unknown => Unspecified, [Open, Scan, Approve, Link, History, Session];
    Cohort, None => Unspecified, [Candidate, Control];
    JourneyState, Unknown => Unspecified, [Operational, Recovering, Degraded, Outage];
    Outcome, LinkFailed => LinkFailed, [
        ScanUnfinished, Denied, HandoffNotBegun, HandoffStalled, HandoffFailed, HandoffSkipped, SignedOut,
        RenewalRefused, RenewalStopped, Other
    ];
    Step, Unknown => Unspecified,
        [SignIn, Open, Scan, Answer, Approve, Link, HistoryStart, History, Connect, StayLinked, SignOut];
    Severity, Notice => Unspecified, [Warning, Critical, Outage];
    FaultState, Active => Unspecified, [Recovering, Ended];
    SafeStep, Refresh => Refresh, [OtherBrowser, PrivateWindow, CheckClock, OtherNetwork];
    Cause, Unknown => Unknown,
        [LocalClock, LocalNetwork, LocalState, AppVersion, Platform, Region, Rollout, Account, Server];
}

/// Converts structs whose fields have the same names. A plain field also has the same type. Any other is followed by
/// the functions that encode and decode it.
macro_rules! structs {
    ($($name:ident as $message:ident { $($plain:ident),* ; $($field:ident: $encode:expr, $decode:expr;)* })*) => {$(
        impl From<$name> for pb::$message {
            fn from(value: $name) -> Self {
                Self { $($plain: value.$plain,)* $($field: $encode(value.$field),)* }
            }
        }

        impl From<pb::$message> for $name {
            fn from(value: pb::$message) -> Self {
                Self { $($plain: value.$plain,)* $($field: $decode(value.$field),)* }
            }
        }
    )*};
}

structs! {
    Interval as Interval {
        age_seconds, opened, linked, failed, unfinished, history_complete, history_failed, sign_outs;
    }
    IncidentNotice as IncidentNotice { id, region, message; }
    OperatorAction as OperatorAction { wall_ms, operator, method, detail, outcome, count; }
    Evidence as Evidence { dimension, value, attempts, failures, other_attempts, other_failures, score; }
    ReasonCount as ReasonCount {
        reason, count;
        stage: encode_enum::<_, pb::Stage>, decode_enum::<_, pb::Stage>;
        sources: encode_sources, Sources;
    }
    Anomaly as Anomaly {
        dimension, value, platform, reason, count, total, expected, window_seconds, first_seen_ms, last_seen_ms;
        outcome: encode_enum::<_, pb::Outcome>, decode_enum::<_, pb::Outcome>;
        step: encode_enum::<_, pb::Step>, decode_enum::<_, pb::Step>;
        severity: encode_enum::<_, pb::Severity>, decode_enum::<_, pb::Severity>;
        labels: encode_labels, Labels;
    }
    Marker as Marker { wall_ms, subject, change; }
    Difference as Difference { dimension, value, affected_percent, others_percent; }
    Fault as Fault {
        id, started_ms, detected_ms, last_seen_ms, last_loss_ms, ended_ms, cause, next_step, users, tickets,
        window_seconds, fact, subject, regions;
        journeys: encode_journeys, decode_journeys;
        state: encode_enum::<_, pb::FaultState>, decode_enum::<_, pb::FaultState>;
        severity: encode_enum::<_, pb::Severity>, decode_enum::<_, pb::Severity>;
        symptoms: convert_all, convert_all;
        differences: convert_all, convert_all;
        user_hashes: encode_users, Users;
    }
    Loss as Loss {
        reason, count, other_users, tickets, first_ms, last_ms, declined;
        user_hashes: encode_users, Users;
        sources: encode_sources, Sources;
    }
    StepCount as StepCount {
        succeeded, durations, last_success_ms, routine;
        step: encode_enum::<_, pb::Step>, decode_enum::<_, pb::Step>;
        losses: convert_all, convert_all;
        reports: convert_all, convert_all;
    }
    UserGroup as UserGroup {
        ;
        labels: encode_labels, Labels;
        steps: convert_all, convert_all;
    }
    StepTotal as StepTotal {
        succeeded, lost;
        step: encode_enum::<_, pb::Step>, decode_enum::<_, pb::Step>;
    }
    StepInterval as StepInterval {
        age_seconds;
        steps: convert_all, convert_all;
    }
    Segment as Segment {
        region, platform, app_version, policy_version, home_region, approver_platform, approver_app_version,
        opened, opened_by_code, scanned, scans_due, approved, linked, history_begun, history_complete;
        cohort: encode_enum::<_, pb::Cohort>, decode_enum::<_, pb::Cohort>;
        failures: convert_all, convert_all;
        declined: convert_all, convert_all;
        unfinished: convert_all, convert_all;
        latency: encode_latency, decode_latency;
    }
    Report as DiagnoseRequest {
        error, region, platform, app_version, clock_offset_ms, policy_version, scope, home_region, approver_platform,
        approver_app_version;
        stage: encode_enum::<_, pb::Stage>, decode_enum::<_, pb::Stage>;
    }
    Diagnosis as DiagnoseReply {
        subject, message, is_partial, device;
        cause: encode_enum::<_, pb::Cause>, decode_enum::<_, pb::Cause>;
        advice: encode_advice, decode_advice;
        steps: encode_steps, decode_steps;
        evidence: convert_all, convert_all;
        incidents: convert_all, convert_all;
    }
}

impl From<Baseline> for pb::Baseline {
    fn from(Baseline { seconds, groups, label_totals }: Baseline) -> Self {
        Self { seconds, groups: convert_all(groups), label_totals: convert_all(label_totals), ..Self::default() }
    }
}

impl From<pb::Baseline> for Baseline {
    fn from(pb::Baseline { seconds, groups, label_totals, .. }: pb::Baseline) -> Self {
        Self { seconds, groups: convert_all(groups), label_totals: convert_all(label_totals) }
    }
}

impl From<JourneyStatus> for pb::JourneyStatus {
    fn from(JourneyStatus { journey, state }: JourneyStatus) -> Self {
        Self { journey: journey.name().to_owned(), state: encode_enum::<_, pb::JourneyState>(state) }
    }
}

/// Omits the journeys that this release does not know.
pub fn decode_statuses(statuses: &[pb::JourneyStatus]) -> Vec<JourneyStatus> {
    let decode = |it: &pb::JourneyStatus| {
        Some(JourneyStatus { journey: Journey::from_name(&it.journey)?, state: it.state().into() })
    };
    statuses.iter().filter_map(decode).collect()
}

impl From<Snapshot> for pb::Snapshot {
    fn from(it: Snapshot) -> Self {
        Self {
            taken_at_ms: it.taken_at_ms,
            window_seconds: it.window_seconds,
            nodes_reporting: it.nodes_reporting,
            nodes_missing: it.nodes_missing,
            groups: convert_all(it.groups),
            label_totals: convert_all(it.label_totals),
            step_series: convert_all(it.step_series),
            link_sources: it.link_sources.0,
            baseline: (it.baseline != Baseline::default()).then(|| it.baseline.into()),
            faults: convert_all(it.faults),
            anomalies: convert_all(it.anomalies),
            journeys: convert_all(it.journeys),
            markers: convert_all(it.markers),
            incidents: convert_all(it.incidents),
            operator_actions: convert_all(it.operator_actions),
            segments: convert_all(it.funnel.segments),
            approver_segments: convert_all(it.funnel.approver_segments),
            sign_outs: it.funnel.sign_outs,
            series: convert_all(it.funnel.series),
            unavailable_regions: it.funnel.unavailable_regions,
            counts_steps: true,
            sessions: Vec::new(),
        }
    }
}

impl From<pb::Snapshot> for Snapshot {
    fn from(it: pb::Snapshot) -> Self {
        Self {
            taken_at_ms: it.taken_at_ms,
            window_seconds: it.window_seconds,
            nodes_reporting: it.nodes_reporting,
            nodes_missing: it.nodes_missing,
            groups: convert_all(it.groups),
            label_totals: convert_all(it.label_totals),
            step_series: convert_all(it.step_series),
            link_sources: Sources(it.link_sources),
            baseline: it.baseline.unwrap_or_default().into(),
            faults: convert_all(it.faults),
            anomalies: convert_all(it.anomalies),
            journeys: decode_statuses(&it.journeys),
            markers: convert_all(it.markers),
            incidents: convert_all(it.incidents),
            operator_actions: convert_all(it.operator_actions),
            funnel: Funnel {
                segments: convert_all(it.segments),
                approver_segments: convert_all(it.approver_segments),
                sign_outs: it.sign_outs,
                series: convert_all(it.series),
                unavailable_regions: it.unavailable_regions,
                counts_steps: it.counts_steps,
            },
        }
    }
}

fn encode_journeys(journeys: Vec<Journey>) -> Vec<String> {
    journeys.into_iter().map(|journey| journey.name().to_owned()).collect()
}

fn decode_journeys(names: Vec<String>) -> Vec<Journey> {
    names.iter().filter_map(|name| Journey::from_name(name)).collect()
}

fn encode_enum<T, P: From<T> + Into<i32>>(value: T) -> i32 {
    P::from(value).into()
}

fn decode_enum<T: From<P>, P: TryFrom<i32> + Default>(value: i32) -> T {
    P::try_from(value).unwrap_or_default().into()
}

fn encode_sources(sources: Sources) -> BTreeMap<u32, u64> {
    sources.0
}

fn encode_labels(labels: Labels) -> String {
    labels.0
}

fn encode_users(users: Users) -> Vec<u32> {
    users.0
}

fn encode_steps(steps: Vec<SafeStep>) -> Vec<i32> {
    steps.into_iter().map(encode_enum::<_, pb::SafeStep>).collect()
}

fn decode_steps(steps: Vec<i32>) -> Vec<SafeStep> {
    steps.into_iter().filter_map(|step| pb::SafeStep::try_from(step).ok()).map(Into::into).collect()
}

fn encode_latency(latency: BTreeMap<Stage, Vec<u64>>) -> Vec<pb::StageLatency> {
    let histogram = |(stage, buckets)| pb::StageLatency { stage: encode_enum::<Stage, pb::Stage>(stage), buckets };
    latency.into_iter().map(histogram).collect()
}

fn decode_latency(latency: Vec<pb::StageLatency>) -> BTreeMap<Stage, Vec<u64>> {
    latency.into_iter().map(|histogram| (histogram.stage().into(), histogram.buckets)).collect()
}

fn encode_advice(advice: Vec<Advice>) -> Vec<i32> {
    advice.into_iter().map(encode_enum::<_, pb::Advice>).collect()
}

impl From<Advice> for pb::Advice {
    fn from(advice: Advice) -> Self {
        match advice {
            Advice::KeepSession => Self::KeepSession,
            Advice::Renew => Self::Renew,
            Advice::Update => Self::Update,
            Advice::Wait => Self::Wait,
            Advice::SwitchNetwork => Self::SwitchNetwork,
            Advice::Relink => Self::Relink,
        }
    }
}

fn decode_advice(advice: Vec<i32>) -> Vec<Advice> {
    let known = |value: i32| match pb::Advice::try_from(value).ok()? {
        pb::Advice::Unspecified => None,
        pb::Advice::KeepSession => Some(Advice::KeepSession),
        pb::Advice::Renew => Some(Advice::Renew),
        pb::Advice::Update => Some(Advice::Update),
        pb::Advice::Wait => Some(Advice::Wait),
        pb::Advice::SwitchNetwork => Some(Advice::SwitchNetwork),
        pb::Advice::Relink => Some(Advice::Relink),
    };
    advice.into_iter().filter_map(known).collect()
}
