//! Shows operators what a shard's freshness monitor finds: each result in a gauge, and a lasting change in the log.

use std::collections::BTreeMap;
use std::time::Duration;

use ::metrics::Gauge;
use kindred_core::id::ShardId;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::freshness::Freshness;
use crate::metrics;

/// How long the results must differ from the logged state before another line is logged. An election ends sooner.
const LOG_AFTER: Duration = Duration::from_secs(5);

/// The state that was last logged for each shard. An outage ends a shard's watches and so its monitor, and the next
/// monitor must neither repeat the warning nor omit the recovery.
pub(super) struct LoggedStates(Mutex<BTreeMap<ShardId, Freshness>>);

impl LoggedStates {
    pub(super) fn new() -> Self {
        for state in [Freshness::Confirmed, Freshness::Lagging, Freshness::Unavailable] {
            gauge(state).increment(0);
        }
        Self(Mutex::default())
    }
}

/// Counts one monitor in the gauge until it is dropped.
pub(super) struct MonitorReport<'a> {
    shard: ShardId,
    logged: &'a LoggedStates,
    latest: Freshness,
    /// Since when every result has differed from the logged state.
    differs_since: Option<Instant>,
}

impl<'a> MonitorReport<'a> {
    pub(super) fn new(shard: ShardId, logged: &'a LoggedStates) -> Self {
        gauge(Freshness::Confirmed).increment(1);
        Self { shard, logged, latest: Freshness::Confirmed, differs_since: None }
    }

    pub(super) fn record(&mut self, result: Freshness) {
        if result != self.latest {
            gauge(std::mem::replace(&mut self.latest, result)).decrement(1);
            gauge(result).increment(1);
        }
        if !self.is_news(result, Instant::now()) {
            return;
        }
        let shard = self.shard.0;
        match result {
            Freshness::Confirmed => tracing::info!(shard, "change notifications keep up again"),
            Freshness::Lagging => tracing::warn!(
                shard,
                "change notifications lag, so this node's watches poll the leader; check `kindred ctl shard list`"
            ),
            Freshness::Unavailable => tracing::warn!(
                shard,
                "the shard answers no linearizable read, so this node's watches will fail; check `kindred ctl status`"
            ),
        }
    }

    /// Returns whether `result` must be logged, and if so takes it as logged.
    fn is_news(&mut self, result: Freshness, now: Instant) -> bool {
        let mut logged = self.logged.0.lock();
        let logged = logged.entry(self.shard).or_insert(Freshness::Confirmed);
        if result != *logged && now < *self.differs_since.get_or_insert(now) + LOG_AFTER {
            return false;
        }
        self.differs_since = None;
        std::mem::replace(logged, result) != result
    }
}

impl Drop for MonitorReport<'_> {
    fn drop(&mut self) {
        gauge(self.latest).decrement(1);
    }
}

fn gauge(state: Freshness) -> Gauge {
    let label = match state {
        Freshness::Confirmed => "confirmed",
        Freshness::Lagging => "lagging",
        Freshness::Unavailable => "unavailable",
    };
    ::metrics::gauge!(metrics::WATCHED_SHARDS, "state" => label)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Gives a new monitor one result a second, each as its initial. Returns those that are logged.
    fn lines(logged: &LoggedStates, results: &str) -> String {
        let mut report = MonitorReport::new(ShardId(100), logged);
        let mut now = Instant::now();
        let is_logged = |initial: &char| {
            now += Duration::from_secs(1);
            let result = match initial {
                'c' => Freshness::Confirmed,
                'l' => Freshness::Lagging,
                _ => Freshness::Unavailable,
            };
            report.is_news(result, now)
        };
        results.chars().filter(is_logged).collect()
    }

    #[test]
    fn only_lasting_changes_are_logged() {
        let cases = [
            ("ccluuuuccuuuuuclclclclc", ""),
            ("lllllllllllluuuuuuuuuuuucccccccccccc", "luc"),
            ("lulululululululu", "u"),
            ("llllllclccclcccccl", "l"),
        ];
        for (results, expected) in cases {
            assert_eq!(lines(&LoggedStates::new(), results), expected, "{results}");
        }
    }

    #[test]
    fn a_later_monitor_logs_the_end_of_an_outage_but_not_its_start_again() {
        let logged = LoggedStates::new();
        assert_eq!(["uuuuuuuu", "uuuuuuuu", "cccccccc"].map(|results| lines(&logged, results)), ["u", "", "c"]);
    }
}
