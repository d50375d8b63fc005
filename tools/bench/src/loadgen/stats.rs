//! Latency histograms and error counts.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use kindred_wire::reason::Reason;
use serde_json::{Value, json};
use tonic::Status;

/// Upper bound of the histogram. Longer latencies are clamped to it.
const LATENCY_US_MAX: u64 = 120_000_000;

pub(crate) const QUANTILES: [(&str, f64); 5] =
    [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999), ("max", 1.0)];

#[derive(Clone)]
pub(crate) struct CallStats {
    /// Length of the measurement window.
    pub(crate) elapsed: Duration,
    /// Operations that one call counts for: 1, or the batch size for batched calls.
    pub(crate) operations_per_call: u64,
    /// Successful calls, including those outside the measurement window.
    pub(crate) completed: u64,
    /// Latencies of successful calls.
    latency_us: Histogram<u64>,
    /// Latencies by kind of call, for mixed workloads.
    pub(crate) kinds: BTreeMap<&'static str, Histogram<u64>>,
    /// Failed calls by error label, including those during warm-up.
    pub(crate) errors: BTreeMap<String, u64>,
}

impl CallStats {
    pub(crate) fn new() -> anyhow::Result<Self> {
        let latency_us = Histogram::new_with_bounds(1, LATENCY_US_MAX, 3)?;
        let elapsed = Duration::ZERO;
        let operations_per_call = 1;
        let kinds = BTreeMap::new();
        let errors = BTreeMap::new();
        Ok(Self { elapsed, operations_per_call, completed: 0, latency_us, kinds, errors })
    }

    pub(crate) fn record(&mut self, latency: Duration, kind: Option<&'static str>) {
        let us = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.latency_us.saturating_record(us);
        if let Some(kind) = kind {
            let empty = || Histogram::new_from(&self.latency_us);
            self.kinds.entry(kind).or_insert_with(empty).saturating_record(us);
        }
    }

    pub(crate) fn record_error(&mut self, name: String) {
        *self.errors.entry(name).or_default() += 1;
    }

    pub(crate) fn add(&mut self, other: &Self) -> anyhow::Result<()> {
        self.elapsed += other.elapsed;
        self.completed += other.completed;
        self.operations_per_call = other.operations_per_call;
        self.latency_us.add(&other.latency_us)?;
        for (kind, histogram) in &other.kinds {
            match self.kinds.get_mut(kind) {
                Some(existing) => existing.add(histogram)?,
                None => drop(self.kinds.insert(kind, histogram.clone())),
            }
        }
        for (name, count) in &other.errors {
            *self.errors.entry(name.clone()).or_default() += count;
        }
        Ok(())
    }

    /// Statistics for one entry of `kinds`, with the whole run's duration and no errors.
    pub(crate) fn of_kind(&self, histogram: &Histogram<u64>) -> Self {
        let latency_us = histogram.clone();
        let kinds = BTreeMap::new();
        let errors = BTreeMap::new();
        Self { latency_us, kinds, errors, ..*self }
    }

    /// Number of successful operations in the measurement window.
    pub(crate) fn succeeded(&self) -> u64 {
        self.latency_us.len() * self.operations_per_call
    }

    pub(crate) fn per_second(&self) -> f64 {
        let seconds = self.elapsed.as_secs_f64();
        if seconds > 0.0 { self.succeeded() as f64 / seconds } else { 0.0 }
    }

    pub(crate) fn quantile_ms(&self, quantile: f64) -> f64 {
        self.latency_us.value_at_quantile(quantile) as f64 / 1000.0
    }

    pub(crate) fn failed(&self) -> u64 {
        self.errors.values().sum()
    }

    pub(crate) fn to_json(&self) -> Value {
        let quantile = |(name, quantile): &(&str, f64)| (format!("{name}_ms"), json!(self.quantile_ms(*quantile)));
        json!({
            "per_second": self.per_second(),
            "answered": self.succeeded(),
            "elapsed_ms": u64::try_from(self.elapsed.as_millis()).unwrap_or(u64::MAX),
            "latency": QUANTILES.iter().map(quantile).collect::<serde_json::Map<_, _>>(),
            "errors": self.errors,
        })
    }
}

/// The label under which a failed call is counted: its `Reason`, or else its gRPC code.
pub(crate) fn status_label(status: &Status) -> String {
    Reason::of(status).map_or_else(|| format!("{:?}", status.code()), |reason| reason.name().to_owned())
}

pub(crate) fn error_label(error: kindred_client::Error) -> String {
    error.status().map_or_else(|| "malformed answer".to_owned(), status_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_sums_kinds_and_errors() {
        let mut one = CallStats::new().unwrap();
        one.elapsed = Duration::from_secs(1);
        one.record(Duration::from_millis(2), Some("link"));
        let mut two = one.clone();
        two.record(Duration::from_millis(8), Some("list"));
        two.record_error("BUSY".into());
        one.add(&two).unwrap();
        assert_eq!((one.succeeded(), one.per_second(), one.failed()), (3, 1.5, 1));
        let lists = one.of_kind(&one.kinds["list"]);
        assert_eq!((lists.succeeded(), lists.quantile_ms(1.0).round()), (1, 8.0));
        assert_eq!(one.kinds["link"].len(), 2);
    }
}
