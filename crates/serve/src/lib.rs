//! `kindred serve`: runs one node on RocksDB and real sockets, and keeps the files beside its store.
//!
//! The node itself is `kindred_node`, which the simulator also runs. Start with [`run`].

pub mod archive;
mod backend;
mod check;
mod crash_log;
pub mod damage;
pub mod drill;
mod health_files;
mod hosts_file;
mod kubernetes_zone;
mod lifecycle;
mod options;
pub mod peer_cache;
pub mod sampler;
mod setup;

use std::path::PathBuf;

use kindred_config::Overrides;
use kindred_process::output::Output;

pub use self::lifecycle::run;
pub use self::options::shared_settings;
pub use self::setup::peer_net;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Configuration file (TOML).
    #[arg(long, value_name = "FILE", env = "KINDRED_CONFIG")]
    config: PathBuf,
    #[command(flatten)]
    overrides: Overrides,
    /// To archive the log in S3 when no AWS_* variable gives credentials, ask the EC2 instance metadata service.
    #[arg(long, env = "KINDRED_INSTANCE_CREDENTIALS")]
    instance_credentials: bool,
    /// Exit when standard input closes, so that the node does not outlive its parent.
    #[arg(long, hide = true)]
    lifeline: bool,
    /// Validate the configuration, its files and an existing data directory, and exit. Changes nothing.
    ///
    /// Run it on the node's machine, as the node's user: it also tries to bind the listen addresses. It does not
    /// contact other nodes. Settings that can work but are probably mistakes give warnings (`warnings` in JSON), which
    /// do not change the exit code.
    #[arg(long)]
    check: bool,
    /// Output format for --check.
    #[arg(long, value_enum, default_value_t, requires = "check")]
    output: Output,
}
