//! Faults, deployments, restarts and operator actions, in the order of time.

use std::ops::Range;

use kindred_health::faults::FaultState;
use kindred_health::snapshot::{OperatorAction, Snapshot};
use kindred_process::output::timestamp;

use super::capitalized;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    FaultBegan,
    FaultDetected,
    FaultEnded,
    /// A deployment or a restart.
    Marker,
    Operator,
}

impl EventKind {
    pub fn title(self) -> &'static str {
        match self {
            Self::FaultBegan => "fault began",
            Self::FaultDetected => "fault detected",
            Self::FaultEnded => "fault ended",
            Self::Marker => "change",
            Self::Operator => "operator",
        }
    }

    /// Whether it could have caused or cured a fault. Charts mark these.
    pub fn is_change(self) -> bool {
        matches!(self, Self::Marker | Self::Operator)
    }
}

#[derive(Debug)]
pub struct Event {
    pub wall_ms: u64,
    pub kind: EventKind,
    pub text: String,
}

/// Oldest first. A fault may have begun before the snapshot's period.
pub fn events(snapshot: &Snapshot) -> Vec<Event> {
    let mut events = Vec::new();
    let mut push = |wall_ms, kind, text| events.push(Event { wall_ms, kind, text });
    for marker in &snapshot.markers {
        push(marker.wall_ms, EventKind::Marker, format!("{} {}", capitalized(&marker.subject), marker.change));
    }
    for action in &snapshot.operator_actions {
        push(action.wall_ms, EventKind::Operator, describe(action));
    }
    for fault in &snapshot.faults {
        push(fault.started_ms, EventKind::FaultBegan, fault.cause.clone());
        if !fault.is_fact() {
            push(fault.detected_ms, EventKind::FaultDetected, fault.cause.clone());
        }
        if !fault.is_open() || (fault.is_fact() && fault.state == FaultState::Recovering) {
            push(fault.ended_ms.max(fault.last_loss_ms), EventKind::FaultEnded, fault.cause.clone());
        }
    }
    events.sort_by_key(|event| event.wall_ms);
    events
}

fn describe(action: &OperatorAction) -> String {
    let mut text = action.method.rsplit('/').next().unwrap_or_default().to_owned();
    text.extend((!action.detail.is_empty()).then(|| format!(" ({})", action.detail)));
    text.extend((!action.operator.is_empty()).then(|| format!(" by {}", action.operator)));
    text.extend((action.count > 1).then(|| format!(", {} times", action.count)));
    text.extend((action.outcome != "OK").then(|| format!(", failed with {}", action.outcome)));
    text
}

pub fn period(snapshot: &Snapshot) -> Range<u64> {
    snapshot.taken_at_ms.saturating_sub(1_000 * u64::from(snapshot.window_seconds))..snapshot.taken_at_ms
}

/// Formats a time in UTC, with its date unless that is also the date of `now_ms`.
pub fn clock(wall_ms: u64, now_ms: u64) -> String {
    let text = timestamp(wall_ms);
    let text = text.trim_end_matches('Z');
    match text.split_once(' ') {
        Some((date, time)) if timestamp(now_ms).starts_with(date) => time.to_owned(),
        _ => text.to_owned(),
    }
}
