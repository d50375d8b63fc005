//! The `[telemetry]` section.

use anyhow::anyhow;
use kindred_process::log_filter::{self, LogFilter};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Telemetry {
    /// Which messages the node logs: a level (`error`, `warn`, `info`, `debug` or `trace`) and optional `module=level`
    /// directives, as in `warn,kindred_replica=debug`. The syntax is that of `EnvFilter` in the `tracing-subscriber`
    /// crate.
    pub log: String,
    /// The format of the log: `text` for people, or `json`, with one object per line, for a log collector.
    pub log_format: String,
}

impl Default for Telemetry {
    fn default() -> Self {
        Self { log: log_filter::DEFAULT.into(), log_format: "text".into() }
    }
}

impl Telemetry {
    pub fn filter(&self) -> anyhow::Result<tracing_subscriber::EnvFilter> {
        Ok(self.log_filter()?.env_filter())
    }

    pub(crate) fn log_filter(&self) -> anyhow::Result<LogFilter> {
        LogFilter::parse(&self.log).map_err(|cause| anyhow!("telemetry.log: {cause}"))
    }
}
