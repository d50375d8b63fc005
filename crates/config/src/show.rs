//! `kindred config show`: the configuration that `kindred serve` would use.

use std::path::PathBuf;

use anyhow::Context as _;
use kindred_process::output::{self, Exit, Output, lines, table};
use kindred_process::text::escaped;
use serde_json::json;

use crate::{Config, Entry, Overrides};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show the effective value of every key, and its origin.
    ///
    /// Run it with the node's environment and flags. Key files and certificates are named, but not read. Durations are
    /// shown in milliseconds, under their `_ms` keys. If a value is invalid, the command prints the table and then
    /// exits with 2.
    ///
    /// JSON has `settings`, a list of `key`, `value` and `origin`: `default`, `file`, `variable`, `flag` or `derived`.
    /// The last three also have a `source`.
    Show(ShowArgs),
}

#[derive(Debug, clap::Args)]
pub struct ShowArgs {
    /// Configuration file (TOML).
    #[arg(long, value_name = "FILE", env = "KINDRED_CONFIG")]
    config: PathBuf,
    #[command(flatten)]
    overrides: Overrides,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

pub fn run(Command::Show(args): Command) -> anyhow::Result<()> {
    let (config, entries) = Config::explain(&args.config, &args.overrides).map_err(Exit::usage)?;
    if args.output == Output::Json {
        output::json(&json!({ "config": args.config.to_string_lossy(), "settings": entries }))?;
    } else {
        // The value comes last, because a long path or list would push the origin off the screen.
        let mut rows = table(&["key", "origin", "value"]);
        for Entry { key, value, origin } in &entries {
            let value = if value.is_null() { "(unset)".to_owned() } else { value.to_string() };
            rows.add_row([key, &origin.to_string(), &value].map(|text| escaped(text)));
        }
        print!("{}", lines(&rows));
    }
    // Checked last, because the origins show where an invalid value comes from.
    config.check().with_context(|| format!("configuration {}", args.config.display())).map_err(Exit::usage)
}
