//! What every benchmark uses to start a cluster, drive load, read its cost and report figures.

pub(crate) mod accounts;
pub(crate) mod cluster;
mod facts;
pub(crate) mod load;
pub(crate) mod meter;
pub(crate) mod process;
pub(crate) mod procfs;
mod replica_check;
pub(crate) mod report;
pub(crate) mod rounds;
pub(crate) mod rpc;

/// Prints a progress line. Standard output is reserved for the report.
pub(crate) fn print_status(line: &str) {
    eprintln!("{line}");
}
