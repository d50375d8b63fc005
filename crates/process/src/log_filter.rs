//! Log filters in `telemetry.log` and in flags.
//!
//! `tracing` reads any word that is not a level as a target, and disables whatever a filter does not name. A misspelt
//! level would therefore switch logging off without an error.

use std::io::Write as _;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::{Directive, LevelFilter};

pub const DEFAULT: &str = "info,openraft=error";
/// openraft takes the heartbeats that a leader skips on purpose for failures, and warns once per heartbeat interval.
const HEARTBEATS_OFF: &str = "openraft::core::heartbeat::failure_log=off";
const LEVELS: &str = "off, error, warn, info, debug and trace";
/// The crates that log. A target is a module path in one of them, or a prefix of one.
const CRATES: &[&str] = &[
    "kindred",
    "kindred_backend",
    "kindred_client",
    "kindred_core",
    "kindred_frontend",
    "kindred_gateway",
    "kindred_gateway_cli",
    "kindred_node",
    "kindred_process",
    "kindred_replica",
    "kindred_rocks",
    "kindred_serve",
    "kindred_setup",
    "kindred_sidecar",
    "kindred_simulations",
    "kindred_store",
    "kindred_telemetry",
    "kindred_wire",
    "h2",
    "hyper_util",
    "openraft",
    "opentelemetry-otlp",
    "opentelemetry_sdk",
    "tonic",
    "tower",
    "turmoil",
];

/// A valid filter that logs errors unless it says `off`.
#[derive(Debug)]
pub struct LogFilter {
    directives: String,
    /// Targets that match nothing. The other directives still apply, so they only deserve a warning.
    unknown_targets: Vec<String>,
}

impl LogFilter {
    /// An empty filter, as from an unset template variable, means [`DEFAULT`].
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut directives: Vec<_> = text.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
        if directives.is_empty() {
            return Self::parse(DEFAULT);
        }
        let invalid = |cause: String| format!("{cause}; the levels are {LEVELS}, as in `info,kindred_replica=debug`");
        let has_level = directives.iter().any(|directive| is_level(directive));
        let mut unknown_targets = Vec::new();
        for directive in directives.iter().filter(|directive| !is_level(directive)) {
            if directive.parse::<Directive>().is_err() {
                return Err(invalid(format!("`{directive}` is neither a level nor `target=level`")));
            }
            let target = directive.split(['=', '[']).next().unwrap_or_default();
            if is_known(target) {
                continue;
            }
            if target == *directive && !has_level {
                return Err(invalid(format!("`{directive}` is neither a level nor a module that logs")));
            }
            unknown_targets.push(target.to_owned());
        }
        if unknown_targets.len() == directives.len() {
            return Err(invalid(format!("`{}` is not a module that logs", unknown_targets[0])));
        }
        if !has_level {
            directives.insert(0, "error");
        }
        Ok(Self { directives: directives.join(","), unknown_targets })
    }

    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let warning = |target| format!("`{target}` is neither a level nor a module that logs, so it has no effect");
        self.unknown_targets.iter().map(warning)
    }

    pub fn env_filter(&self) -> EnvFilter {
        let mut targets = self.directives.split(',').filter_map(|directive| directive.split(['=', '[']).next());
        if targets.any(|target| target.starts_with("openraft") && HEARTBEATS_OFF.starts_with(target)) {
            EnvFilter::new(&self.directives)
        } else {
            EnvFilter::new(format!("{},{HEARTBEATS_OFF}", self.directives))
        }
    }
}

/// A clap parser for a flag that holds a log filter. Warnings go to standard error.
pub fn flag(text: &str) -> Result<String, String> {
    let filter = LogFilter::parse(text)?;
    for warning in filter.warnings() {
        let _ = writeln!(std::io::stderr(), "warning: log filter: {warning}");
    }
    Ok(filter.directives)
}

fn is_level(directive: &str) -> bool {
    directive.parse::<LevelFilter>().is_ok()
}

fn is_known(target: &str) -> bool {
    match target.split_once("::") {
        Some((name, _)) => CRATES.contains(&name),
        None => CRATES.iter().any(|known| known.starts_with(target)),
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn skipped_heartbeats_are_logged_only_on_request() {
        for (text, is_off) in
            [("info", true), ("info,openraft::replication=debug", true), ("info,openraft=warn", false)]
        {
            let filter = LogFilter::parse(text).unwrap().env_filter().to_string();
            assert_eq!(filter.contains(HEARTBEATS_OFF), is_off, "{text}: {filter}");
        }
    }

    #[test]
    fn filter_that_would_silence_the_log_is_rejected() {
        for (text, culprit) in [
            ("warning", "`warning`"),
            ("inof,openraft=error", "`inof`"),
            ("info,openraft=eror", "`openraft=eror`"),
            ("info kindred=debug", "`info kindred`"),
            ("level=info", "`level`"),
            ("kindred-replica=debug,raft=info", "`kindred-replica`"),
        ] {
            let error = flag(text).unwrap_err();
            assert!(error.contains(culprit) && error.contains(LEVELS), "{error}");
        }
    }

    #[test]
    fn usable_filter_is_accepted() {
        for (text, directives, warnings) in [
            ("WARN", "WARN", 0),
            ("off", "off", 0),
            (" ", DEFAULT, 0),
            ("info, openraft=error,\n", DEFAULT, 0),
            ("kindred_replica::raft", "error,kindred_replica::raft", 0),
            ("info,hyper=off,[call]=debug", "info,hyper=off,[call]=debug", 0),
            ("info,rocksdb=warn", "info,rocksdb=warn", 1),
        ] {
            let filter = LogFilter::parse(text).unwrap();
            assert_eq!((filter.directives.as_str(), filter.warnings().count()), (directives, warnings));
        }
    }

    #[test]
    fn accepted_filter_logs_errors() {
        let parts = ["info", "inof", "kindred", "openraft", "::", "=", ",", ",", " ", "[", "]", "{", "}", "é"];
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..3_000 {
            let text: String = (0..rng.random_range(0..6)).map(|_| parts[rng.random_range(..parts.len())]).collect();
            let Ok(filter) = LogFilter::parse(&text) else { continue };
            assert!(EnvFilter::try_new(&filter.directives).is_ok(), "{text}");
            assert!(filter.directives.split(',').any(is_level), "{text}");
        }
    }
}
