mod configuration;
mod deployment;
#[cfg(not(kindred_mutants))]
mod mutants;
mod probes;
mod shutdown;
