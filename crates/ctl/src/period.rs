//! Points and periods of time in flags.

use std::ops::Range;

use kindred_process::output::{Exit, timestamp};
pub use kindred_reports::moment::{moment, now_ms};

/// The flags that select a period.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct PeriodArgs {
    /// Start of the period: a time such as "2026-03-01 14:30" (UTC unless it has an offset), or an age such as 2h.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    pub since: Option<u64>,
    /// End of the period, in the same forms. Defaults to now.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    pub until: Option<u64>,
}

impl PeriodArgs {
    /// The period in Unix milliseconds. Without `--since`, it lasts `default_ms`.
    pub fn resolve(self, default_ms: u64) -> anyhow::Result<Range<u64>> {
        let until = self.until.unwrap_or_else(now_ms);
        let since = self.since.unwrap_or(until.saturating_sub(default_ms));
        if since >= until {
            let since = timestamp(since);
            let until = timestamp(until);
            return Err(Exit::usage(format!("--since {since} is not before the period's end, {until}; times are UTC")));
        }
        Ok(since..until)
    }
}
