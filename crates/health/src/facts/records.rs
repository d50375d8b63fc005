//! Derives fault records from the logs of all processes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use kindred_wire::pb::status::v1::{FactEntry, FactLog};

use super::FactKind;
use super::kind::Proof;
use super::log::ABSENCE_MS;
use crate::faults::{Fault, FaultState, Severity};
use crate::limits::{FACT_HOLD_MS, FACT_RECOVERING_MS};
use crate::steps::Journey;

/// The open entries of a log that is older than this have ended with its process.
const STALE_MS: u64 = 15_000;
/// A fact that returns within this time continues its record, which cannot have ended yet.
const RETURN_MS: u64 = FACT_RECOVERING_MS - 2 * FACT_HOLD_MS;
/// The end of a time that includes the present.
const OPEN: u64 = u64::MAX;

/// An entry, with the time for which its log vouches for it.
struct Claim<'a> {
    log: &'a FactLog,
    entry: &'a FactEntry,
    span: Range<u64>,
}

type Claims<'a> = BTreeMap<(FactKind, &'a str), Vec<Claim<'a>>>;

pub(super) fn derive(logs: &[&FactLog], now_ms: u64) -> Vec<Fault> {
    let mut claims = Claims::new();
    for (log, entry) in logs.iter().flat_map(|log| log.entries.iter().map(move |entry| (*log, entry))) {
        // An entry that was still too short at the last observation may have ended since.
        let is_held = log.until_ms.saturating_sub(entry.started_ms) >= FACT_HOLD_MS;
        let span = entry.started_ms..match entry.ended_ms {
            0 if is_held => end(log, now_ms, STALE_MS),
            0 => log.until_ms,
            ended_ms => ended_ms,
        };
        if let Some(kind) = FactKind::from_name(&entry.kind) {
            claims.entry((kind, &entry.subject)).or_default().push(Claim { log, entry, span });
        }
    }
    let spans = claims.keys().flat_map(|key| spans(*key, &claims, logs, now_ms).into_iter().map(move |it| (*key, it)));
    let mut faults: Vec<_> = spans.filter_map(|(key, span)| record(key, &span, &claims, logs, now_ms)).collect();
    faults.sort_by_key(|fault| fault.detected_ms);
    faults
}

fn end(log: &FactLog, now_ms: u64, fresh_ms: u64) -> u64 {
    if now_ms.saturating_sub(log.until_ms) < fresh_ms { OPEN } else { log.until_ms }
}

/// The times in which the fact is proven.
fn spans(key: (FactKind, &str), claims: &Claims<'_>, logs: &[&FactLog], now_ms: u64) -> Vec<Range<u64>> {
    let (kind, subject) = key;
    let own = &claims[&key];
    // A log without the entry denies the fact, but only for the time in which its node ran.
    let nodes = logs.iter().filter(|log| !log.node.is_empty() && log.node != subject).map(|log| {
        let absences = claims.get(&(FactKind::NodeDown, &log.node)).into_iter().flatten();
        let absences = absences.filter(|it| it.log.instance == log.instance).map(|it| it.span.clone());
        (log.instance, log.since_ms..end(log, now_ms, ABSENCE_MS), Vec::from_iter(absences))
    });
    let nodes: Vec<_> = nodes.collect();
    let holds = |at_ms: u64| {
        let claimants = || own.iter().filter(|it| it.span.contains(&at_ms)).map(|it| it.log);
        let running = nodes.iter().filter(|(_, covered, absences)| {
            covered.contains(&at_ms) && !absences.iter().any(|absence| absence.contains(&at_ms))
        });
        let votes = running.map(|(instance, ..)| if claimants().any(|it| it.instance == *instance) { 1 } else { -1 });
        claimants().next().is_some()
            && match kind.proof() {
                Proof::Any | Proof::AnyUnlessUsersSucceed => true,
                Proof::MostNodes => claimants().any(|log| log.node == subject) || votes.sum::<i32>() > 0,
                Proof::AllNodes => votes.into_iter().all(|vote| vote > 0),
            }
    };
    let others = nodes.iter().flat_map(|(_, covered, absences)| absences.iter().chain([covered]));
    let bounds: BTreeSet<_> = own.iter().map(|it| &it.span).chain(others).flat_map(|it| [it.start, it.end]).collect();
    let pieces = bounds.iter().zip(bounds.iter().skip(1)).filter(|(start, _)| holds(**start));
    let mut spans = join(pieces.map(|(start, end)| *start..*end), 0);
    spans.retain(|span| span.end.min(now_ms).saturating_sub(span.start) >= FACT_HOLD_MS);
    join(spans, RETURN_MS)
}

fn join(spans: impl IntoIterator<Item = Range<u64>>, gap_ms: u64) -> Vec<Range<u64>> {
    let mut joined = Vec::<Range<u64>>::new();
    for span in spans {
        match joined.last_mut() {
            Some(last) if span.start <= last.end.saturating_add(gap_ms) => last.end = span.end,
            _ => joined.push(span),
        }
    }
    joined
}

fn record(
    key: (FactKind, &str),
    span: &Range<u64>,
    claims: &Claims<'_>,
    logs: &[&FactLog],
    now_ms: u64,
) -> Option<Fault> {
    let (kind, subject) = key;
    let overlaps = |it: &&Claim<'_>| it.span.start < span.end && span.start < it.span.end;
    let own = || claims[&key].iter().filter(overlaps);
    // Later entries must not change the id. A node knows best why it was down.
    let first = own().min_by_key(|it| (it.entry.detected_ms, it.entry.id))?.entry;
    let last_log = logs.iter().filter(|log| log.node == subject).max_by_key(|log| log.until_ms);
    let stop_cause =
        last_log.filter(|log| kind == FactKind::NodeDown && log.until_ms < span.end).map(|it| &it.stop_cause);
    let detail =
        own().find(|it| it.log.node == subject).map(|it| &it.entry.detail).or(stop_cause).unwrap_or(&first.detail);
    // The entry that a node adds after its absence knows nothing of the extent.
    let observed = own().filter(|it| it.entry.detected_ms < span.end.min(it.span.start.saturating_add(FACT_HOLD_MS)));
    let worst = observed
        .map(|it| it.entry)
        .max_by_key(|it| (it.total_at > 0, it.journeys.len(), it.regions.len()))
        .unwrap_or(first);
    let subjects = claims.iter().filter(|((other, _), all)| *other == kind && all.iter().any(|it| overlaps(&it)));
    let journeys: Vec<_> = worst.journeys.iter().filter_map(|name| Journey::from_name(name)).collect();
    let severity = match worst.total_at {
        _ if journeys.is_empty() => Severity::Notice,
        1.. if subjects.count() >= worst.total_at as usize => Severity::Outage,
        _ => kind.severity(),
    };
    let resolved_ms = span.end.saturating_add(FACT_RECOVERING_MS);
    let state = match span.end {
        OPEN => FaultState::Active,
        _ if now_ms < resolved_ms => FaultState::Recovering,
        _ => FaultState::Ended,
    };
    let cause = kind.cause(subject);
    Some(Fault {
        id: format!("{:016x}", first.id),
        state,
        severity,
        started_ms: span.start,
        detected_ms: first.detected_ms.max(span.start.saturating_add(FACT_HOLD_MS)).min(now_ms),
        last_seen_ms: resolved_ms.min(now_ms),
        last_loss_ms: span.end.min(now_ms),
        ended_ms: if state == FaultState::Ended { span.end } else { 0 },
        cause: if detail.is_empty() { cause } else { format!("{cause}: {detail}") },
        next_step: if state == FaultState::Active { kind.next_step().to_owned() } else { String::new() },
        fact: kind.name().to_owned(),
        subject: subject.to_owned(),
        journeys,
        regions: worst.regions.clone(),
        ..Fault::default()
    })
}
