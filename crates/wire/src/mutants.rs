//! Deliberate bugs that the simulator must catch. Product code reaches each one through a `mutant!` hook.

use kindred_core::mutants;

/// Any freshness message causes the heartbeats that are due, whatever it covers.
pub(crate) fn ignores_freshness() -> bool {
    mutants::is("heartbeat-without-freshness")
}
