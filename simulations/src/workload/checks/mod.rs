//! Checks of the replicas' logs during a run, and of the cluster after healing.

pub mod backups;
pub mod final_checks;
pub mod log_checks;
pub mod model;
pub mod outcomes;
mod replicas;
mod replies;
pub mod retired_keys;
pub mod routing;
