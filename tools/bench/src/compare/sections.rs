//! What each section of the comparison measures.

use kindred_client::KeyType;
use kindred_core::limits::COMPANION_LIMIT_DEFAULT;

use super::plan::{COALESCED_IN_FLIGHT, IN_FLIGHT, Section};
use super::results::{Point, System, Workload};
use super::runner::Runner;
use super::subject::{Servers, Subject};
use crate::harness::bulk_import::AccountShape;
use crate::harness::turn::wait_idle;
use crate::harness::{ClusterArgs, Harness, disk_bytes};

const IMPORTED: AccountShape = AccountShape { sessions: 2, tombstones: 1, companion_limit: COMPANION_LIMIT_DEFAULT };
/// Accounts per import. The benchmark holds the device keys of only this many.
const IMPORT_BATCH: usize = 20_000;
/// The fewest calls in a measurement, so that most of them run at full concurrency.
const CALLS_MIN: usize = 8 * IN_FLIGHT;

impl Runner<'_> {
    pub(super) async fn run_section(&mut self, section: Section) -> anyhow::Result<()> {
        if section == Section::Growth || section.has_own_clusters() {
            self.subjects.retain(|subject| section.includes(subject.system) && !section.has_own_clusters());
        }
        let is_read = matches!(section, Section::Validate | Section::Stream);
        self.prepare(section, if is_read { Workload::Read } else { Workload::Link }).await;
        let links = self.plan.links;
        match section {
            Section::Links => self.sweep(section, Workload::Link, IN_FLIGHT).await,
            Section::Coalesced => self.sweep(section, Workload::LinkStream, COALESCED_IN_FLIGHT).await,
            Section::Pairings => self.alternate(section, &[(Workload::Pairing, links * 3 / 5)]).await,
            Section::Validate => self.sweep(section, Workload::Read, IN_FLIGHT).await,
            Section::Stream => self.sweep(section, Workload::ReadStream, IN_FLIGHT).await,
            Section::Sessions => {
                let workloads = [(Workload::LinkFewSessions, links / 5), (Workload::LinkManySessions, links / 5)];
                self.alternate(section, &workloads).await;
            }
            Section::Failover => self.failover().await,
            Section::Growth => self.growth().await?,
            Section::Disk => self.disk().await?,
            Section::Tls => self.tls().await?,
        }
        Ok(())
    }

    /// Runs the rounds of one workload at each concurrency. Points that an earlier section measured are skipped.
    async fn sweep(&mut self, section: Section, workload: Workload, default: usize) {
        let sweep = if self.plan.in_flight.is_empty() { vec![default] } else { self.plan.in_flight.clone() };
        for in_flight in sweep {
            let job = |index: usize| {
                let system = self.subjects[index].system;
                let workload = workload.on(system);
                let is_new = !self.report.results.0.contains_key(&Point { workload, in_flight, system });
                // The calls that start together fall into the warm-up, so there must be more than that.
                is_new.then(|| (index, self.job(workload, in_flight, self.plan.links.max(3 * in_flight))))
            };
            let jobs = self.taking_part(section).into_iter().filter_map(job).collect();
            self.rounds(jobs).await;
        }
    }

    /// Runs rounds in which every system takes a turn at each workload, with the given number of calls.
    async fn alternate(&mut self, section: Section, workloads: &[(Workload, usize)]) {
        let mut jobs = Vec::new();
        for (workload, count) in workloads {
            let job = self.job(*workload, IN_FLIGHT, CALLS_MIN.max(*count));
            jobs.extend(self.taking_part(section).into_iter().map(|index| (index, job)));
        }
        self.rounds(jobs).await;
    }

    async fn failover(&mut self) {
        let mut indexes = self.taking_part(Section::Failover);
        for number in 1..=self.plan.kills {
            for index in indexes.clone() {
                let system = self.subjects[index].system;
                let label = format!("kill {number} of {}: {}", self.plan.kills, system.name());
                wait_idle(&self.subjects.iter().flat_map(Subject::pids).collect::<Vec<_>>()).await;
                self.status(&format!("start {label}"));
                match self.subjects[index].kill_leader(self.plan.kill_writes).await {
                    Ok(gap_ms) => {
                        self.status(&format!("end   {label}: write gap {gap_ms:.0} ms"));
                        self.report.gaps_ms.record(system, gap_ms);
                    }
                    Err(error) => {
                        self.status(&format!("end   {label}: REJECTED: {error:#}"));
                        self.report.gaps_ms.rejected.push(format!("{}: {error:#}", system.name()));
                        indexes.retain(|other| *other != index);
                    }
                }
                self.save();
            }
        }
    }

    /// The options for one more cluster, with the thread setting that was best for links.
    fn new_cluster(&self, system: System) -> ClusterArgs {
        let local = self.plan.cluster(system);
        ClusterArgs { threads: self.chosen_setting(system, Workload::Link).or(local.threads), ..local }
    }

    /// Fills the cluster of the earlier sections further, and lets it take turns with a new one that has a small store.
    /// One cluster that is measured twice, minutes apart, would also show how the machine's speed drifts.
    async fn growth(&mut self) -> anyhow::Result<()> {
        if self.subjects.is_empty() {
            return Ok(());
        }
        self.fill(0, self.plan.large_store, true).await?;
        let local = self.new_cluster(System::Kindred);
        self.subjects.push(Subject::kindred(self.env, System::Kindred, &local, "small").await?);
        self.fill(1, self.plan.store, false).await?;
        let count = if self.plan.is_quick { self.plan.links / 2 } else { self.plan.links * 8 / 5 };
        let job = |workload| self.job(workload, IN_FLIGHT, count);
        let jobs = vec![(0, job(Workload::PairingLargeStore)), (1, job(Workload::PairingSmallStore))];
        self.rounds(jobs).await;
        Ok(())
    }

    fn kindred_builds(&self) -> Vec<System> {
        self.plan.systems.iter().copied().filter(|system| !system.is_peer()).collect()
    }

    async fn disk(&mut self) -> anyhow::Result<()> {
        let accounts = self.plan.imported_accounts;
        for system in self.kindred_builds() {
            let name = format!("{}-disk", system.name().to_lowercase());
            let harness = Harness::start(self.env, &self.new_cluster(system), &name, 1, 1).await?;
            self.status(&format!("start import of {accounts} accounts: {}", system.name()));
            for from in (0..accounts).step_by(IMPORT_BATCH) {
                harness.import(&vec![IMPORTED; IMPORT_BATCH.min(accounts - from)]).await?;
            }
            harness.wait_caught_up().await?;
            tokio::time::sleep(self.plan.import_wait).await;
            wait_idle(&harness.pids()).await;
            let nodes = &harness.cluster.nodes;
            let bytes = nodes.iter().map(|node| disk_bytes(&node.dir.join("data"))).sum::<anyhow::Result<u64>>()?;
            let per_account = bytes as f64 / (nodes.len() * accounts) as f64;
            self.status(&format!("end   import: {}: {per_account:.0} B per account and node", system.name()));
            self.report.disk_bytes_per_account.insert(system, per_account);
            self.save();
        }
        Ok(())
    }

    async fn tls(&mut self) -> anyhow::Result<()> {
        for system in self.kindred_builds() {
            let local = ClusterArgs { plaintext: false, ..self.new_cluster(system) };
            let mut subject = Subject::kindred(self.env, system, &local, "tls").await?;
            if let Servers::Kindred(harness) = &mut subject.servers {
                harness.fixtures.key_type = KeyType::P256;
            }
            self.subjects.push(subject);
        }
        let links = self.plan.links;
        self.alternate(Section::Tls, &[(Workload::LinkTls, links / 5), (Workload::PairingTls, links / 8)]).await;
        Ok(())
    }
}
