//! Checks of the replicas' logs during a run, and of the cluster after healing.

pub mod backups;
pub mod final_checks;
pub mod log_checks;
pub mod outcomes;
pub mod retired_keys;
pub mod routing;
