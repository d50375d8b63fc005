//! `kindred recover`: turns a stopped node into the whole cluster after a permanent loss of quorum. Without
//! `--accept-loss` it only reports what would be lost (docs/how-to/disaster-recovery.md).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use kindred_cli::config::{Config, Overrides};
use kindred_cli::output::{self, Exit, Output, exit, table, wall};
use kindred_core::map::ShardMap;
use kindred_replica::Error;
use kindred_replica::recovery::{self, Found, Plan, Recovered, Source};
use kindred_rocks::RocksEngine;
use kindred_store::engine::Engine;
use serde_json::{Value, json};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    what: What,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

/// Flags shared with `kindred ctl recover`.
#[derive(Debug, clap::Args)]
pub struct What {
    /// Configuration file of the surviving node, which must be stopped.
    #[arg(long, value_name = "FILE", env = "KINDRED_CONFIG")]
    config: PathBuf,
    /// Data directory of another surviving, stopped node; may be repeated.
    ///
    /// Each shard is taken from the data directory with the most recent log. These directories are only read.
    #[arg(long, value_name = "DIR")]
    also: Vec<PathBuf>,
    /// Perform the recovery. CLUSTER is the cluster id that is printed without this flag.
    ///
    /// Writes that only the lost nodes had are lost permanently, and their data directories can no longer rejoin.
    #[arg(long, value_name = "CLUSTER")]
    accept_loss: Option<String>,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    recover(&args.what, args.output)
}

/// Performs the recovery if the loss was accepted; otherwise prints the plan.
pub fn recover(what: &What, output: Output) -> anyhow::Result<()> {
    let config = Config::load(&what.config, Overrides::default());
    let config = config.map_err(|error| Exit::error(exit::USAGE, format!("{error:#}")))?;
    let map = ShardMap::fixed(&config.cluster.regions, config.cluster.shards_per_region);
    let directories: Vec<_> = std::iter::once(&config.node.data_dir).chain(&what.also).collect();
    let engines = directories.iter().map(|directory| open(directory)).collect::<anyhow::Result<Vec<_>>>()?;
    let disks: Vec<&dyn Engine> = engines.iter().map(|engine| engine.as_ref() as &dyn Engine).collect();
    let map = recovery::latest_map(&disks, &map).map_err(told)?;
    let looked = disks.iter().zip(&directories).map(|(disk, directory)| {
        recovery::look(*disk, &map).map_err(told).with_context(|| directory.display().to_string())
    });
    let found = looked.collect::<anyhow::Result<Vec<_>>>()?;
    let plan = recovery::plan(&found, &map).map_err(told)?;
    let report = Report { config: &config, found: &found, plan: &plan };
    let cluster = plan.cluster.to_string();
    let Some(accepted) = &what.accept_loss else { return report.print(what, output) };
    if *accepted != cluster {
        return Err(Exit::error(
            exit::USAGE,
            format!("--accept-loss {accepted} does not match the cluster id {cluster}"),
        ));
    }
    let progress = crate::ctl::spinner("records");
    let done =
        recovery::recover(&disks, &map, &kindred_client::env::real(), &mut |at| progress.set_position(at.records));
    progress.finish_and_clear();
    report.done(&done.map_err(told)?, output)
}

/// Opens the store of a stopped node, without creating one.
fn open(directory: &Path) -> anyhow::Result<Arc<RocksEngine>> {
    if !directory.join("CURRENT").exists() {
        return Err(Exit::error(exit::USAGE, format!("{} is not a Kindred data directory", directory.display())));
    }
    RocksEngine::open(directory).with_context(|| format!("cannot open {} (is the node stopped?)", directory.display()))
}

/// Maps unsuitable data directories to `exit::REFUSED` and other errors to a plain failure.
fn told(error: Error) -> anyhow::Error {
    match error {
        Error::Unrecoverable(why) => Exit::error(exit::REFUSED, why),
        error => error.into(),
    }
}

/// Renders the recovery plan and result.
struct Report<'a> {
    config: &'a Config,
    found: &'a [Found],
    plan: &'a Plan,
}

impl Report<'_> {
    fn survivor(&self) -> &str {
        &self.config.node.name
    }

    fn region(&self, source: &Source) -> &str {
        let home = source.home.and_then(|home| self.config.cluster.regions.get(usize::from(home.0)));
        home.map_or("directory", String::as_str)
    }

    fn json(&self) -> Value {
        let shards = self.plan.shards.iter().map(|source| {
            let replicas = self.found.iter().enumerate().filter_map(|(at, found)| {
                let kept = found.shards.get(&source.shard)?;
                Some(json!({
                    "node": found.node, "taken": at == source.from, "last_index": kept.last, "term": kept.term,
                    "applied_index": kept.applied, "wall_ms": kept.wall_ms, "voters": kept.voters(),
                }))
            });
            json!({
                "shard": source.shard.0, "of": self.region(source), "whole": source.is_whole,
                "replicas": replicas.collect::<Vec<_>>(),
            })
        });
        json!({
            "cluster": self.plan.cluster.to_string(), "survivor": self.survivor(), "incarnation": self.plan.incarnation,
            "instead_of": self.plan.instead_of, "whole": self.plan.is_whole(), "shards": shards.collect::<Vec<_>>(),
        })
    }

    /// Prints what was found and what would be lost.
    fn print(&self, what: &What, output: Output) -> anyhow::Result<()> {
        if output == Output::Json {
            return output::json(&self.json());
        }
        let mut shown =
            table(&["shard", "region", "node", "last index", "term", "applied", "time", "voters", "selected"]);
        for source in &self.plan.shards {
            for (at, found) in self.found.iter().enumerate() {
                let Some(kept) = found.shards.get(&source.shard) else { continue };
                shown.add_row([
                    source.shard.to_string(),
                    self.region(source).to_owned(),
                    found.node.clone(),
                    kept.last.to_string(),
                    kept.term.to_string(),
                    kept.applied.to_string(),
                    wall(kept.wall_ms),
                    kept.voters().join(","),
                    if at == source.from { "yes" } else { "no" }.to_owned(),
                ]);
            }
        }
        println!("{shown}\n\n{}", self.verdict());
        let also: String = what.also.iter().map(|directory| format!(" --also {}", directory.display())).collect();
        println!(
            "\nNothing was changed. To make {} the whole cluster and accept any loss, run:\nkindred recover --config \
             {}{also} --accept-loss {}",
            self.survivor(),
            what.config.display(),
            self.plan.cluster
        );
        Ok(())
    }

    fn verdict(&self) -> String {
        if let Some(instead_of) = self.plan.instead_of {
            return format!(
                "The cluster was already recovered without these data directories and is now in incarnation \
                 {instead_of}. If that was a mistake, recovering again restores the state found here and discards all \
                 writes since the earlier recovery. Stop all nodes first."
            );
        }
        let lost: Vec<_> = self.plan.shards.iter().filter(|source| !source.is_whole).collect();
        if self.plan.is_whole() {
            return "These data directories hold a majority of every shard, so no acknowledged write is missing. You \
                 probably do not need a recovery: restart these nodes and the cluster will resume."
                .into();
        }
        let shards: Vec<_> =
            lost.iter().map(|source| &source.shard).chain(&self.plan.missing).map(ToString::to_string).collect();
        let times = lost.iter().filter_map(|source| self.found[source.from].shards.get(&source.shard));
        let since = times.map(|kept| kept.wall_ms).min().unwrap_or_default();
        format!(
            "These data directories hold no majority of shards {}. Writes that only the lost nodes had will be lost \
             permanently: links, sign-outs and other changes since {}, or since {} began to lag. Sessions found here \
             are kept, and no device is signed out.\nDo not continue if a lost node can be restarted or its disk can \
             be read: start it, or pass its data directory with --also.",
            shards.join(", "),
            wall(since),
            self.survivor()
        )
    }

    fn done(&self, done: &Recovered, output: Output) -> anyhow::Result<()> {
        let Recovered { incarnation, accounts, entries, found_again, deleted_again, missing, missing_some } = done;
        if output == Output::Json {
            let some: Vec<_> = missing_some.iter().map(ToString::to_string).collect();
            return output::json(&json!({
                "cluster": self.plan.cluster.to_string(), "survivor": self.survivor(), "incarnation": incarnation,
                "whole": self.plan.is_whole(), "accounts": accounts, "entries": entries, "found_again": found_again,
                "deleted_again": deleted_again, "missing": missing, "missing_some": some,
            }));
        }
        println!(
            "{} is now the whole cluster, in incarnation {incarnation}, with {accounts} accounts.",
            self.survivor()
        );
        for (count, what) in [
            (found_again, "accounts missing from the directory shard were added to it again"),
            (deleted_again, "accounts whose deletion had been lost were deleted again"),
            (missing, "ids in the directory shard have no account and can be registered again"),
        ] {
            if *count > 0 {
                println!("{count} {what}");
            }
        }
        for account in missing_some {
            println!("  {account}");
        }
        println!(
            "Start this node. Then start the other nodes with empty data directories; they will join and become \
             voters again.\nDo not start a node with its old data directory: the cluster will reject it."
        );
        Ok(())
    }
}
