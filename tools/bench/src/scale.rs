//! `kindred bench scale`: what the same accounts and the same load cost on clusters of several sizes. One machine
//! cannot show throughput growing, because all nodes share its cores.
//!
//! A ticket's shard follows from a random key, so with nine shards eight links in nine span two of them. The stores fit
//! in the page cache, so reads from the disk do not show.

use clap::value_parser;
use kindred_client::KeyType;
use tokio::time::Instant;

use crate::calls::Sizes;
use crate::harness::accounts::{Accounts, Shape};
use crate::harness::cluster::{Setup, TestCluster};
use crate::harness::report::{Figure, Round, Unit};
use crate::harness::rounds::{Benchmark, Turn};
use crate::stores::kindred::Kindred;

const IMPORT_RATE: Figure = Figure::new("imported_accounts_per_s", "Imported accounts", Unit::PerSecond);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Cluster sizes, comma separated.
    #[arg(long, value_delimiter = ',', default_values_t = [3, 9], value_parser = value_parser!(u16).range(3..=32))]
    nodes: Vec<u16>,
    /// Shards for the accounts, at every size.
    #[arg(long, default_value_t = 9, value_parser = value_parser!(u32).range(1..=100))]
    shards: u32,
    /// Sessions in each account, including the primary's.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u32).range(1..=16))]
    sessions: u32,
    #[command(flatten)]
    sizes: Sizes,
}

#[tonic::async_trait(?Send)]
impl Benchmark for Args {
    async fn measure(&self, turn: &Turn<'_>, round: &mut Round) -> anyhow::Result<()> {
        for nodes in &self.nodes {
            round.record_cluster(*nodes, self.measure_cluster(turn, usize::from(*nodes)).await?);
        }
        Ok(())
    }
}

impl Args {
    async fn measure_cluster(&self, turn: &Turn<'_>, nodes: usize) -> anyhow::Result<Round> {
        let mut round = Round::default();
        let workloads = self.sizes.workloads();
        let setup = Setup { nodes, ..Setup::with_shards(self.shards) };
        let cluster = TestCluster::start(turn, &format!("{nodes}-nodes"), setup).await?;
        let count = workloads.accounts;
        let sessions = self.sessions as usize;
        let shape = Shape { name: "stored", count, sessions, key_type: KeyType::Ed25519, shares_keys: true };
        let started = Instant::now();
        let accounts = Accounts::import(&cluster, shape).await?;
        round.record(IMPORT_RATE, count as f64 / started.elapsed().as_secs_f64());
        cluster.settle().await?;

        let mut kindred = Kindred::connect(cluster, accounts).await?;
        workloads.pairings(&kindred, &mut round).await?;
        workloads.validations(&mut kindred, &mut round).await?;
        kindred.cluster.record_size(&mut round).await?;
        Ok(round)
    }
}
