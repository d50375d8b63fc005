//! Checks of the replicas' logs during a run, and of the cluster after healing.

#![expect(clippy::result_large_err, reason = "a violation is rare, and ends the check")]

pub mod backups;
pub mod final_checks;
pub mod log_checks;
pub mod model;
mod outbox;
pub mod outcomes;
pub mod renewal_interval;
mod replicas;
pub mod replies;
pub mod retired_keys;
pub mod routing;
