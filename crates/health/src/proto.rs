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

        impl From<$name> for i32 {
            fn from(value: $name) -> Self {
                pb::$name::from(value).into()
            }
        }

        impl From<i32> for $name {
            fn from(value: i32) -> Self {
                pb::$name::try_from(value).unwrap_or_default().into()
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
    Advice, KeepSession => KeepSession, [Renew, Update, Wait, SwitchNetwork, Relink];
    SafeStep, Refresh => Refresh, [OtherBrowser, PrivateWindow, CheckClock, OtherNetwork];
    Cause, Unknown => Unknown,
        [LocalClock, LocalNetwork, LocalState, AppVersion, Platform, Region, Rollout, Account, Server];
}

/// Converts types that only wrap the type of a field.
macro_rules! wrappers {
    ($($name:ident($inner:ty)),*) => {$(
        impl From<$name> for $inner {
            fn from(value: $name) -> Self {
                value.0
            }
        }

        impl From<$inner> for $name {
            fn from(value: $inner) -> Self {
                Self(value)
            }
        }
    )*};
}

wrappers!(Sources(BTreeMap<u32, u64>), Labels(String), Users(Vec<u32>));

/// Converts structs whose fields have the same names: single values, then lists, then fields with the functions that
/// encode and decode them.
macro_rules! structs {
    ($($name:ident as $message:ident {
        $($single:ident),* $(; [$($list:ident),*])? $(; $field:ident: $encode:expr, $decode:expr)*
    })*) => {$(
        impl From<$name> for pb::$message {
            fn from(value: $name) -> Self {
                Self {
                    $($single: value.$single.into(),)*
                    $($($list: convert_all(value.$list),)*)?
                    $($field: $encode(value.$field),)*
                }
            }
        }

        impl From<pb::$message> for $name {
            fn from(value: pb::$message) -> Self {
                Self {
                    $($single: value.$single.into(),)*
                    $($($list: convert_all(value.$list),)*)?
                    $($field: $decode(value.$field),)*
                }
            }
        }
    )*};
}

structs! {
    Interval as Interval {
        age_seconds, opened, linked, failed, unfinished, history_complete, history_failed, sign_outs
    }
    IncidentNotice as IncidentNotice { id, region, message }
    OperatorAction as OperatorAction { wall_ms, operator, method, detail, outcome, count }
    Evidence as Evidence { dimension, value, attempts, failures, other_attempts, other_failures, score }
    ReasonCount as ReasonCount { stage, reason, count, sources }
    Anomaly as Anomaly {
        outcome, dimension, value, platform, reason, count, total, expected, window_seconds, first_seen_ms,
        last_seen_ms, step, severity, labels
    }
    Marker as Marker { wall_ms, subject, change }
    Difference as Difference { dimension, value, affected_percent, others_percent }
    Fault as Fault {
        id, state, severity, started_ms, detected_ms, last_seen_ms, last_loss_ms, ended_ms, cause, next_step, users,
        tickets, user_hashes, window_seconds, fact, subject, regions;
        [symptoms, differences];
        journeys: encode_journeys, decode_journeys
    }
    Loss as Loss { reason, count, user_hashes, other_users, sources, tickets, first_ms, last_ms, declined }
    StepCount as StepCount { step, succeeded, durations, last_success_ms, routine; [losses, reports] }
    UserGroup as UserGroup { labels; [steps] }
    StepTotal as StepTotal { step, succeeded, lost }
    StepInterval as StepInterval { age_seconds; [steps] }
    Segment as Segment {
        region, platform, app_version, policy_version, cohort, home_region, approver_platform, approver_app_version,
        opened, opened_by_code, scanned, scans_due, approved, linked, history_begun, history_complete;
        [failures, declined, unfinished];
        latency: encode_latency, decode_latency
    }
    Report as DiagnoseRequest {
        stage, error, region, platform, app_version, clock_offset_ms, policy_version, scope, home_region,
        approver_platform, approver_app_version
    }
    Diagnosis as DiagnoseReply {
        cause, subject, message, is_partial, device;
        [evidence, incidents];
        advice: convert_all, decode_known::<Advice>;
        steps: convert_all, decode_known::<SafeStep>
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
        Self { journey: journey.name().to_owned(), state: state.into() }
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

/// Omits the values that this release does not know.
fn decode_known<T: From<i32> + Into<i32>>(values: Vec<i32>) -> Vec<T> {
    values.into_iter().filter(|value| T::from(*value).into() == *value).map(T::from).collect()
}

fn encode_latency(latency: BTreeMap<Stage, Vec<u64>>) -> Vec<pb::StageLatency> {
    let histogram = |(stage, buckets): (Stage, _)| pb::StageLatency { stage: stage.into(), buckets };
    latency.into_iter().map(histogram).collect()
}

fn decode_latency(latency: Vec<pb::StageLatency>) -> BTreeMap<Stage, Vec<u64>> {
    latency.into_iter().map(|histogram| (histogram.stage().into(), histogram.buckets)).collect()
}
