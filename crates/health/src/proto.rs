//! Conversions between this crate's types and the messages of `kindred.status.v1`, as `From` in both directions.
//!
//! They never fail. An enum value that this release does not know becomes the type's "unknown", or is dropped.

use kindred_wire::pb::status::v1 as pb;

use crate::diagnosis::{Advice, Cause, Diagnosis, Evidence, Report};
use crate::snapshot::{Cohort, IncidentNotice, Interval, ReasonCount, Segment, Snapshot, Stage};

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
    Cause, Unknown => Unknown,
        [LocalClock, LocalNetwork, LocalState, AppVersion, Platform, Region, Rollout, Account, Server];
}

/// Converts structs whose fields have the same names and types.
macro_rules! structs {
    ($($name:ident { $($field:ident),* })*) => {$(
        impl From<$name> for pb::$name {
            fn from(value: $name) -> Self {
                Self { $($field: value.$field),* }
            }
        }

        impl From<pb::$name> for $name {
            fn from(value: pb::$name) -> Self {
                Self { $($field: value.$field),* }
            }
        }
    )*};
}

structs! {
    Interval { age_seconds, opened, linked, failed }
    IncidentNotice { id, region, message }
    Evidence { dimension, value, attempts, failures, other_attempts, other_failures, score }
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

fn decode_advice(advice: pb::Advice) -> Option<Advice> {
    match advice {
        pb::Advice::Unspecified => None,
        pb::Advice::KeepSession => Some(Advice::KeepSession),
        pb::Advice::Renew => Some(Advice::Renew),
        pb::Advice::Update => Some(Advice::Update),
        pb::Advice::Wait => Some(Advice::Wait),
        pb::Advice::SwitchNetwork => Some(Advice::SwitchNetwork),
        pb::Advice::Relink => Some(Advice::Relink),
    }
}

impl From<ReasonCount> for pb::ReasonCount {
    fn from(value: ReasonCount) -> Self {
        Self { stage: pb::Stage::from(value.stage).into(), reason: value.reason, count: value.count }
    }
}

impl From<pb::ReasonCount> for ReasonCount {
    fn from(value: pb::ReasonCount) -> Self {
        Self { stage: value.stage().into(), reason: value.reason, count: value.count }
    }
}

impl From<Segment> for pb::Segment {
    fn from(value: Segment) -> Self {
        let histogram =
            |(stage, buckets): (Stage, Vec<u64>)| pb::StageLatency { stage: pb::Stage::from(stage).into(), buckets };
        Self {
            region: value.region,
            platform: value.platform,
            app_version: value.app_version,
            policy_version: value.policy_version,
            cohort: pb::Cohort::from(value.cohort).into(),
            opened: value.opened,
            scanned: value.scanned,
            approved: value.approved,
            linked: value.linked,
            history_complete: value.history_complete,
            failures: convert_all(value.failures),
            declined: convert_all(value.declined),
            latency: value.latency.into_iter().map(histogram).collect(),
        }
    }
}

impl From<pb::Segment> for Segment {
    fn from(value: pb::Segment) -> Self {
        Self {
            cohort: value.cohort().into(),
            region: value.region,
            platform: value.platform,
            app_version: value.app_version,
            policy_version: value.policy_version,
            opened: value.opened,
            scanned: value.scanned,
            approved: value.approved,
            linked: value.linked,
            history_complete: value.history_complete,
            failures: convert_all(value.failures),
            declined: convert_all(value.declined),
            latency: value.latency.into_iter().map(|latency| (latency.stage().into(), latency.buckets)).collect(),
        }
    }
}

impl From<Snapshot> for pb::Snapshot {
    fn from(value: Snapshot) -> Self {
        Self {
            taken_at_ms: value.taken_at_ms,
            window_seconds: value.window_seconds,
            nodes_reporting: value.nodes_reporting,
            nodes_missing: value.nodes_missing,
            segments: convert_all(value.segments),
            sign_outs: value.sign_outs,
            series: convert_all(value.series),
            incidents: convert_all(value.incidents),
            unavailable_regions: value.unavailable_regions,
        }
    }
}

impl From<pb::Snapshot> for Snapshot {
    fn from(value: pb::Snapshot) -> Self {
        Self {
            taken_at_ms: value.taken_at_ms,
            window_seconds: value.window_seconds,
            nodes_reporting: value.nodes_reporting,
            nodes_missing: value.nodes_missing,
            segments: convert_all(value.segments),
            sign_outs: value.sign_outs,
            series: convert_all(value.series),
            incidents: convert_all(value.incidents),
            unavailable_regions: value.unavailable_regions,
        }
    }
}

impl From<Report> for pb::DiagnoseRequest {
    fn from(value: Report) -> Self {
        Self {
            stage: pb::Stage::from(value.stage).into(),
            error: value.error,
            region: value.region,
            platform: value.platform,
            app_version: value.app_version,
            clock_offset_ms: value.clock_offset_ms,
            policy_version: value.policy_version,
            scope: value.scope,
        }
    }
}

impl From<pb::DiagnoseRequest> for Report {
    fn from(value: pb::DiagnoseRequest) -> Self {
        Self {
            stage: value.stage().into(),
            error: value.error,
            region: value.region,
            platform: value.platform,
            app_version: value.app_version,
            clock_offset_ms: value.clock_offset_ms,
            policy_version: value.policy_version,
            scope: value.scope,
        }
    }
}

impl From<Diagnosis> for pb::DiagnoseReply {
    fn from(value: Diagnosis) -> Self {
        Self {
            cause: pb::Cause::from(value.cause).into(),
            subject: value.subject,
            advice: value.advice.into_iter().map(|advice| pb::Advice::from(advice).into()).collect(),
            message: value.message,
            evidence: convert_all(value.evidence),
            incidents: convert_all(value.incidents),
            is_partial: value.is_partial,
        }
    }
}

impl From<pb::DiagnoseReply> for Diagnosis {
    fn from(value: pb::DiagnoseReply) -> Self {
        Self {
            cause: value.cause().into(),
            advice: value.advice().filter_map(decode_advice).collect(),
            subject: value.subject,
            message: value.message,
            evidence: convert_all(value.evidence),
            incidents: convert_all(value.incidents),
            is_partial: value.is_partial,
        }
    }
}
