//! Parses scenario files (`simulations/scenarios/*.toml`). The [parent module](super) describes the format.

use std::num::NonZeroU64;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use serde::Deserialize;
use toml::Table;

use super::admission::RawAdmission;
use super::built_in::BUILT_IN;
use super::choice::Choice;
use super::duration::parse_ms;
use super::fault_table::parse_planned_fault;
use super::features::Feature;
use super::names::Names;
use super::step_table::{RawStep, parse_step};
use crate::faults::{Fault, Injection};
use crate::workload::clients::mix::Mix;
use crate::workload::drills::Drill;
use crate::workload::plan::{Event, Filter, TopologyEvent, numbered};
use crate::workload::spec::{LoadProfile, WorkloadSpec};
use crate::world::setup::{REGION_NAMES, SHAPE_RNG_STREAM};
use crate::world::{Milestone, Network, Setup, World};

/// Limit on the simulated time of a run.
const RUN_TIME_MAX: Duration = Duration::from_secs(3 * 3_600);

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    #[serde(default)]
    world: RawWorld,
    #[serde(default)]
    admission: RawAdmission,
    #[serde(default)]
    run: RawRun,
    mix: Option<Mix>,
    #[serde(default)]
    fault: Vec<Table>,
    #[serde(default)]
    step: Vec<RawStep>,
    #[serde(default)]
    feature: Vec<Feature>,
    /// The file, into which features are merged.
    #[serde(skip)]
    source: Table,
    /// The features that are merged already.
    #[serde(skip)]
    drawn: Vec<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RawWorld {
    /// Number of nodes, assigned to the regions round-robin.
    nodes: usize,
    /// How many nodes bootstrap the cluster; 0 means all. Steps add the others.
    founders: Choice,
    /// Downtime after which a node's replicas are replaced.
    replace_after: String,
    /// Size above which a shard is split, or `off`.
    split_above: String,
    /// `accounts.reuse_deleted_ids`.
    reuse_deleted_ids: bool,
    /// `accounts.join`.
    join: String,
    /// `events.retention`.
    event_retention: String,
    /// How long after the start of the run the cluster may be bootstrapped.
    founds_for: String,
    regions: Choice,
    /// Whether the last node is in the first region that `region_added` adds.
    new_region_node: bool,
    /// Number of shards in each region, not counting the metadata shard.
    shards_per_region: u32,
    snapshot_every_entries: u64,
    networks: Vec<Network>,
    /// Whether the seed chooses the Raft settings.
    knobs: bool,
    /// Whether nodes use WAN timings instead of single-region timings.
    far_apart: bool,
}

impl Default for RawWorld {
    fn default() -> Self {
        Self {
            nodes: 3,
            founders: Choice::One(0),
            replace_after: "10m".into(),
            split_above: "off".into(),
            reuse_deleted_ids: false,
            join: "off".into(),
            event_retention: "3d".into(),
            founds_for: "1d".into(),
            regions: Choice::One(3),
            new_region_node: false,
            shards_per_region: 1,
            snapshot_every_entries: 1_000,
            networks: vec![Network::Tonic, Network::Messages],
            knobs: false,
            far_apart: false,
        }
    }
}

#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RawRun {
    /// Length of the fault phase, or the time limit of a scripted scenario.
    storm: String,
    /// Accounts that generate random load.
    accounts: usize,
    /// Whether the seed generates the workload and the faults.
    swarm: bool,
    /// Whether the generated workload has few accounts and long think times.
    sparse: bool,
    /// Whether the run waits for abandoned tickets to expire.
    patient: bool,
    /// Maximum delay between two operations of a primary device.
    breath: String,
    /// Share of mutations that are abandoned before the first reply.
    hasty_per_mille: u32,
    /// Topology events: region failures and operator actions.
    upheavals: Vec<TopologyEvent>,
    /// Mean pause between two backups through each node.
    backups: Option<String>,
    /// What a sweep must reach in some run.
    milestones: Vec<Milestone>,
    drill: Option<Drill>,
    /// The drill runs in one of this many seeds.
    drill_every: NonZeroU64,
    /// Further drills, which run in every seed.
    drills: Vec<Drill>,
    /// Whether a stream and a webhook endpoint receive the events.
    events: bool,
    /// Whether accounts of their own change phones.
    successions: bool,
    /// Whether each account has a watch that stays on its node.
    long_watches: bool,
    /// Whether an account with a long history is imported, migrated and exported.
    long_histories: bool,
    /// Whether each seed adds random commands, and a sweep must reach every RPC, command and checker.
    exhaustive: bool,
}

impl Default for RawRun {
    fn default() -> Self {
        Self {
            storm: "90s".into(),
            accounts: 0,
            swarm: false,
            sparse: false,
            patient: false,
            breath: "800ms".into(),
            hasty_per_mille: 0,
            upheavals: Vec::new(),
            backups: None,
            milestones: Vec::new(),
            drill: None,
            drill_every: NonZeroU64::MIN,
            drills: Vec::new(),
            events: false,
            successions: false,
            long_watches: false,
            long_histories: false,
            exhaustive: false,
        }
    }
}

impl Scenario {
    /// Loads a built-in scenario by name, or a `.toml` file by path.
    pub fn find(name: &str) -> anyhow::Result<Self> {
        if let Some((_, text)) = BUILT_IN.iter().find(|(known, _)| *known == name) {
            return Self::parse(text).with_context(|| format!("scenario {name}"));
        }
        let path = Path::new(name);
        if path.extension().is_none_or(|extension| extension != "toml") {
            bail!("unknown scenario `{name}`; see `sim scenarios`, or give the path of a .toml file");
        }
        let text = kindred_process::text_file::read_lossy(path).with_context(|| format!("cannot read {name}"))?;
        Self::parse(&text).with_context(|| format!("scenario {name}"))
    }

    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let scenario = Self { source: text.parse()?, ..toml::from_str(text)? };
        for feature in &scenario.feature {
            anyhow::ensure!(feature.percent <= 100, "feature {}: percent must be between 0 and 100", feature.name);
            scenario.with_features(&[feature]).with_context(|| format!("feature {}", feature.name))?;
        }
        scenario.validate()
    }

    /// The scenario with the features that this seed draws.
    pub fn draw(&self, seed: u64, network: Network) -> anyhow::Result<Self> {
        let drawn = || self.feature.iter().filter(|it| it.is_drawn(seed, network));
        let is_allowed = |feature: &&Feature| drawn().all(|other| feature.unless.as_ref() != Some(&other.name));
        self.with_features(&drawn().filter(is_allowed).collect::<Vec<_>>())
    }

    fn with_features(&self, features: &[&Feature]) -> anyhow::Result<Self> {
        let mut source = self.source.clone();
        features.iter().for_each(|feature| feature.merge_into(&mut source));
        let drawn = features.iter().map(|feature| feature.name.clone()).collect();
        Self { drawn, ..source.try_into()? }.validate()
    }

    fn validate(self) -> anyhow::Result<Self> {
        let scenario = self;
        let RawWorld { nodes, ref regions, .. } = scenario.world;
        anyhow::ensure!((1..=27).contains(&nodes), "world.nodes must be between 1 and 27");
        anyhow::ensure!(
            regions.is_within(1..=REGION_NAMES.len()),
            "world.regions must be between 1 and {}",
            REGION_NAMES.len()
        );
        anyhow::ensure!(regions.is_within(1..=nodes), "world.regions must not exceed world.nodes");
        let RawWorld { founders, networks, .. } = &scenario.world;
        anyhow::ensure!(!networks.is_empty(), "world.networks is empty; valid: tonic, messages");
        anyhow::ensure!(founders.is_within(0..=nodes), "world.founders must be between 0 and world.nodes");
        anyhow::ensure!(
            !scenario.world.new_region_node
                || (founders.is_within(1..=nodes - 1) && regions.is_within(1..=REGION_NAMES.len() - 1)),
            "world.new_region_node requires fewer founders than nodes, and room for another region"
        );
        // turmoil cannot resolve a host's name before the host has started.
        let is_supported = founders.is_within(0..=0) || *networks == [Network::Messages];
        anyhow::ensure!(is_supported, "world.founders requires networks = [\"messages\"]");
        anyhow::ensure!(scenario.run.swarm || !scenario.run.sparse, "run.sparse requires swarm = true");
        let mut drills = scenario.run.drill.iter().chain(&scenario.run.drills);
        anyhow::ensure!(
            !drills.any(|drill| matches!(drill, Drill::RetryStorm | Drill::Overload))
                || *networks == [Network::Messages],
            "the drills retry_storm and overload require networks = [\"messages\"]"
        );
        // Validates the rest of the file. Any seed will do.
        scenario.workload_spec(1, &Filter::default())?;
        Ok(scenario)
    }

    /// Whether the scenario has steps with expected results.
    pub fn is_scripted(&self) -> bool {
        !self.step.is_empty()
    }

    /// Whether the scenario's workload and faults are generated from the seed.
    pub fn is_swarm(&self) -> bool {
        self.run.swarm
    }

    pub fn is_exhaustive(&self) -> bool {
        self.run.exhaustive
    }

    pub fn networks(&self) -> &[Network] {
        &self.world.networks
    }

    fn setup(&self, seed: u64, network: Network) -> anyhow::Result<Setup> {
        let RawWorld { nodes, shards_per_region, snapshot_every_entries, .. } = self.world;
        let mut rng = crate::clock::rng(seed, SHAPE_RNG_STREAM);
        let regions = self.world.regions.draw(&mut rng);
        let founders = self.world.founders.draw(&mut rng);
        let mut setup =
            Setup { nodes, regions, shards_per_region, time_limit: RUN_TIME_MAX, ..Setup::new(seed, network) };
        setup.raft_settings.snapshot_every_entries = snapshot_every_entries;
        if self.world.far_apart {
            setup.raft_settings = setup.raft_settings.with_wan_timings();
        }
        setup.bootstrap_nodes = Some(founders).filter(|founders| *founders > 0);
        setup.replace_after = Duration::from_millis(parse_ms(&self.world.replace_after)?);
        setup.split_above = kindred_process::size::parse_or_off(&self.world.split_above).map_err(anyhow::Error::msg)?;
        setup.bootstrap_window = Duration::from_millis(parse_ms(&self.world.founds_for)?);
        setup.event_retention = Duration::from_millis(parse_ms(&self.world.event_retention)?);
        setup.has_new_region_node = self.world.new_region_node;
        setup.reuses_deleted_ids = self.world.reuse_deleted_ids;
        setup.join = self.world.join.parse().map_err(anyhow::Error::msg)?;
        setup.admission = self.admission.config(seed);
        Ok(setup)
    }

    /// Builds the world without starting any node.
    pub fn build(&self, (seed, network): (u64, Network), filter: &Filter) -> anyhow::Result<World> {
        anyhow::ensure!(
            self.world.networks.contains(&network),
            "the scenario does not support the {} network",
            network.as_str()
        );
        let mut setup = self.setup(seed, network)?;
        if self.world.knobs {
            setup.raft_settings = setup.raft_settings.with_documented_timings(seed);
        }
        // Half of the seeds run with unusual settings.
        let is_unusual = self.world.knobs && filter.allows_kind(Fault::Knobs) && seed % 2 == 0;
        if is_unusual {
            setup.raft_settings = setup.raft_settings.randomized(seed);
        }
        let mut world = World::new(setup).map_err(|error| anyhow::anyhow!("{error}"))?;
        if is_unusual {
            world.count_fault(Fault::Knobs);
        }
        let spec = self.workload_spec(seed, filter)?;
        for node in world.members() {
            world.set_old_release(node, is_upgraded_first(&spec, node)).map_err(|error| anyhow::anyhow!("{error}"))?;
        }
        Ok(world)
    }

    pub fn workload_spec(&self, seed: u64, filter: &Filter) -> anyhow::Result<WorkloadSpec> {
        let setup = self.setup(seed, Network::default())?;
        let fault_phase_ms = parse_ms(&self.run.storm)?;
        let nodes: Vec<String> = (0..setup.nodes).map(|node| setup.name(node)).collect();
        let profile = if self.run.sparse { LoadProfile::SPARSE } else { LoadProfile::BUSY };
        let mut spec = WorkloadSpec::draw(seed, (nodes.clone(), profile), fault_phase_ms, filter);
        if !self.run.swarm {
            let think_time_ms = parse_ms(&self.run.breath)?.max(2);
            spec.accounts = self.run.accounts;
            spec.mix = Mix::standard();
            spec.think_time_ms = think_time_ms / 4..think_time_ms;
            spec.validate_interval_ms = think_time_ms / 4..think_time_ms;
            spec.abandon_ratio = f64::from(self.run.hasty_per_mille.min(1_000)) / 1_000.0;
            spec.waits_for_tickets = self.run.patient;
            let parse = |(fault, number)| parse_planned_fault(fault, &spec).with_context(|| format!("fault {number}"));
            let plan = self.fault.iter().zip(1_usize..).map(parse).collect::<anyhow::Result<_>>()?;
            spec.plan = filter.apply(numbered(plan));
        } else if !self.fault.is_empty() {
            bail!("[[fault]] cannot be combined with run.swarm, which generates the faults");
        }
        if let Some(mix) = &self.mix {
            spec.mix = mix.clone();
        }
        spec.backup_interval_ms = self.run.backups.as_deref().map(parse_ms).transpose()?;
        spec.replace_after_ms = parse_ms(&self.world.replace_after)?;
        spec.milestones.clone_from(&self.run.milestones);
        spec.topology_events.clone_from(&self.run.upheavals);
        // The last seed of each round, because even seeds already have unusual Raft settings.
        let drill = self.run.drill.filter(|_| seed % self.run.drill_every == self.run.drill_every.get() - 1);
        spec.drills = drill.into_iter().chain(self.run.drills.iter().copied()).collect();
        // One operator at a time can roll out, and `bad_policy` includes the other drill.
        if spec.drills.contains(&Drill::BadPolicy) {
            spec.drills.retain(|drill| *drill != Drill::PolicyChanges);
        }
        // The recovery needs replicas that are not being rebuilt.
        if spec.drills.contains(&Drill::LostWrites) {
            spec.drills.retain(|drill| *drill != Drill::LoneFault);
        }
        spec.features = self.feature.iter().map(|it| (it.name.clone(), self.drawn.contains(&it.name))).collect();
        (spec.admission, spec.reuses_deleted_ids) = (setup.admission, setup.reuses_deleted_ids);
        (spec.has_event_consumers, spec.has_successions) = (self.run.events, self.run.successions);
        spec.join = setup.join;
        spec.has_long_watches = self.run.long_watches;
        spec.has_long_histories = self.run.long_histories;
        let mut names = Names::new(setup.region_names());
        for (raw, number) in self.step.iter().zip(1_usize..) {
            let step = parse_step(raw, &nodes).and_then(|step| names.check(&step).map(|()| step));
            spec.script.push(step.with_context(|| format!("step {number}"))?);
        }
        Ok(spec)
    }
}

/// Whether the node's first change of release is an upgrade, so that it must start on the old release.
fn is_upgraded_first(spec: &WorkloadSpec, node: usize) -> bool {
    let planned = spec.plan.iter().filter_map(|planned| match &planned.event {
        Event::World(injection) => Some(injection),
        Event::Clients(_) => None,
    });
    let injections = planned.chain(spec.script.iter().filter_map(|step| step.injection.as_ref()));
    let mut faults = injections.filter(|injection| injection.node() == Some(node)).map(Injection::fault);
    faults.find(|fault| matches!(fault, Fault::Upgrade | Fault::Rollback)) == Some(Fault::Upgrade)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::FAILPOINTS;
    use crate::scenarios::built_in::description;
    use crate::workload::plan::PlannedFault;

    #[test]
    fn built_in_scenarios_parse_and_have_descriptions() {
        for (name, text) in BUILT_IN {
            let scenario = Scenario::find(name).unwrap_or_else(|error| panic!("{name}: {error:#}"));
            assert!(description(text).len() > 20, "{name} has no leading comment");
            assert!(
                scenario.run.swarm || !scenario.step.is_empty() || scenario.run.accounts > 0,
                "{name} does nothing"
            );
        }
        let files = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios")).unwrap();
        let files =
            files.filter(|file| file.as_ref().unwrap().path().extension().is_some_and(|extension| extension == "toml"));
        assert_eq!(files.count(), BUILT_IN.len(), "a file of simulations/scenarios is not built in");
    }

    #[test]
    fn every_fault_and_failpoint_is_documented() {
        let guide: String = include_str!("mod.rs").lines().take_while(|line| line.starts_with("//!")).collect();
        // These two cannot be injected: one results from a power loss, the other is a setting.
        let words = Fault::ALL.iter().filter(|fault| ![Fault::UnsyncedLost, Fault::Knobs].contains(fault));
        for word in words.map(|fault| format!("`{fault}`")) {
            assert!(guide.contains(&word), "{word}");
        }
        assert!(FAILPOINTS.iter().all(|point| guide.contains(&format!("`{point}`"))));
    }

    #[test]
    fn fault_accepts_node_names_and_durations() {
        let text = "[run]\naccounts = 2\n[[fault]]\nat = \"12.5s\"\nfault = \"partition\"\nnodes = [\"boston-0\"]\n\
                    clients = false\nfor = \"4s\"\n";
        let spec = Scenario::parse(text).unwrap().workload_spec(1, &Filter::default()).unwrap();
        let partition = Injection::Partition { nodes: vec![1], clients: false, for_ms: 4_000 };
        assert_eq!(spec.plan, [PlannedFault { index: 0, at_ms: 12_500, event: Event::World(partition) }]);
    }

    #[test]
    fn seeds_draw_features_together() {
        let text = "[run]\nswarm = true\nupheavals = ['split']\n\
                    [[feature]]\nname = 'a'\npercent = 50\nrun.upheavals = ['merged']\n\
                    [[feature]]\nname = 'b'\npercent = 50\nnetwork = 'messages'\nworld.nodes = 5\n";
        let scenario = Scenario::parse(text).unwrap();
        let shapes = |network| {
            let spec = |seed| scenario.draw(seed, network).unwrap().workload_spec(seed, &Filter::default()).unwrap();
            let shapes = (0..30).map(spec).map(|spec| (spec.topology_events.len(), spec.nodes.len()));
            Vec::from_iter(std::collections::BTreeSet::from_iter(shapes))
        };
        assert_eq!(shapes(Network::Messages), [(1, 3), (1, 5), (2, 3), (2, 5)]);
        assert_eq!(shapes(Network::Tonic), [(1, 3), (2, 3)]);
        let exclusive = Scenario::parse(&format!("{text}unless = 'a'\n")).unwrap();
        let drawn = (0..30).map(|seed| exclusive.draw(seed, Network::Messages).unwrap().drawn.len());
        assert_eq!(drawn.max(), Some(1));
        let error = Scenario::parse("[[feature]]\nname = 'a'\npercent = 5\nrun.upheavls = []").unwrap_err();
        assert!(format!("{error:#}").starts_with("feature a: unknown field `upheavls`"), "{error:#}");
    }

    #[test]
    fn file_may_have_a_byte_order_mark_and_crlf() {
        let scenario = Scenario::parse("\u{feff}# Saved on Windows.\r\n[[step]]\r\ndo = 'heal'\r\n").unwrap();
        assert!(scenario.is_scripted());
    }

    #[test]
    fn errors_name_the_invalid_value() {
        let parse_error = |text: &str| format!("{:#}", Scenario::parse(text).unwrap_err());
        let fault = |rest: &str| parse_error(&format!("[run]\naccounts = 1\n[[fault]]\nat = \"1s\"\n{rest}"));
        assert!(fault("fault = \"partitoin\"").contains("partitoin"));
        assert!(fault("fault = \"crash\"\nnode = \"paris-0\"\ndown = \"1s\"").contains("amsterdam-0"));
        assert!(fault("fault = \"crash\"\nnode = \"boston-0\"\ndown = \"1s\"\nhard = 3").contains("hard"));
        assert!(fault("fault = \"crash\"\nnode = \"boston-0\"\ndown = \"soon\"").contains("soon"));
        let point = "fault = 'crash_at_point'\nnode = 'boston-0'\nskip = 0\ndown = '1s'\npoint = 'link.sinced'";
        assert!(fault(point).contains("link.synced"));
        assert!(fault("fault = 'stampede'\naccount = 1").contains("no account 1"));
        assert!(fault("fault = 'stampede'\namonut = 9").contains("`amonut`; valid: fault, account, amount, for"));
        assert!(fault("fault = 'stampede'\naccount = 'alice'").contains("alice"));
        assert!(fault("fault = 'crash'\nnode = 3\ndown = '1s'").contains("unknown node 3"));
        assert!(fault("fault = 'crash'\nnode = 'boston-0'\ndwon = '1s'").contains("missing field `down`"));
        assert!(fault("fault = 'leader_transfer'\nnode = 'boston-0'\nto = 'boston-0'").contains("twice"));
        assert!(parse_error("[[fault]]\nat = '1h'\nfault = 'stampede'").contains("run.storm"));
        assert!(parse_error("[[step]]\ndo = \"dance\"").contains("dance"));
        assert!(parse_error("[run]\ndrill = 'fire'").contains("retry_storm"));
        assert!(parse_error("[run]\ndrill = 'retry_storm'").contains("messages"));
        assert!(parse_error("[world]\nregions = [1, 10]").contains("world.regions"));
        assert!(parse_error("[world]\nfounders = []").contains("world.founders"));
        assert!(parse_error("[run]\nmilestones = ['moved']").contains("replica_moved"));
        assert!(parse_error("[admission]\nevery = 0").contains("nonzero"));
    }
}
