//! `kindred bench overload`: a storm of new pairings against a cluster that has only part of the machine, with
//! admission control on and off. Rate limits are off in both runs, so that only the adaptive limits act.
//!
//! ```text
//!   capacity ─► idle ─► calm ─► storm ─► calm (recovery, then measured) ─► capacity ─► fairness
//! ```

mod probe;
mod report;
mod ticket_request;
mod users;

use std::time::Duration;

use kindred_config::Admission;
use kindred_core::env::Env;
use kindred_process::output::Output;
use tokio::time::{Instant, sleep};

use self::probe::Probe;
use self::report::{Fairness, Phase, Run};
use self::users::{Behaviour, Tally, Users};
use crate::harness::{ClusterArgs, Harness, count_new_terms, print_status};
use crate::loadgen::affinity::CpuSplit;
use crate::loadgen::cpu::CpuTimer;

/// The calm load, as a share of capacity.
pub(crate) const CALM_SHARE: f64 = 0.8;
/// The load of the fairness phases without the faulty version's repeats, as a share of capacity.
const FAIRNESS_SHARE: f64 = 0.5;
const WELL_BEHAVED_VERSIONS: [&str; 3] = ["2.0.0", "2.1.0", "2.2.0"];
const ALL_VERSIONS: [&str; 4] = ["2.0.0", "2.1.0", "2.2.0", FAULTY_VERSION];
const FAULTY_VERSION: &str = "2.3.0";
/// The faulty version opens this many tickets for each of its users.
const FAULTY_REPEATS: f64 = 50.0;
/// Accounts are registered in advance for this multiple of capacity.
const ACCOUNT_HEADROOM: f64 = 1.3;
/// About the longest time for which a node delays a refusal.
const REFUSAL_WAIT: Duration = Duration::from_secs(10);
/// A generator that uses more of its processor holds back the admitted pairings, and so relieves the cluster.
pub(crate) const GENERATOR_CORES_MAX: f64 = 0.9;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Runs to make, comma separated.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Mode::On, Mode::Off])]
    admission: Vec<Mode>,
    /// New pairings during the storm, as a multiple of capacity.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100))]
    factor: u32,
    /// Duration of the storm.
    #[arg(long, default_value_t = 180, value_parser = kindred_process::duration::seconds_in::<u32>(1..=600))]
    seconds: u32,
    /// Duration of each other phase, and the time allowed for recovery.
    #[arg(long, default_value_t = 30, value_parser = kindred_process::duration::seconds_in::<u32>(1..=120))]
    phase: u32,
    /// How long a refused client retries, without backoff, before it gives up.
    #[arg(long, default_value_t = 5, value_parser = kindred_process::duration::seconds_in::<u32>(0..=30))]
    retry_for: u32,
    #[command(flatten)]
    local: ClusterArgs,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "snake_case")]
enum Mode {
    /// With admission control.
    On,
    /// Without admission control.
    Off,
}

pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let env = kindred_client::env::real();
    let cpus = CpuSplit::new()?;
    let mut runs = Vec::new();
    for mode in &args.admission {
        runs.push(measure(args, &env, &cpus, *mode).await?);
    }
    report::print(args, &cpus, &runs)
}

async fn measure(args: &Args, env: &Env, cpus: &CpuSplit, mode: Mode) -> anyhow::Result<Run> {
    let admission = Admission { enabled: mode == Mode::On, ..Admission::without_rate_limits() };
    // The nodes inherit this thread's affinity.
    cpus.enter_cluster()?;
    let name = format!("overload-{mode:?}").to_lowercase();
    let mut harness = Harness::start_with(env, &args.local, &name, 3, 1, admission).await?;
    cpus.enter_generator()?;
    let users = Users::new(&harness)?;
    let capacity_before = users.capacity(args.local.batch_size()).await?;
    let phase = Duration::from_secs(args.phase.into());
    let storm = Duration::from_secs(args.seconds.into());
    users.reserve(capacity_before * ACCOUNT_HEADROOM, storm + 3 * phase).await?;
    print_status(&format!("admission {mode:?}: capacity is {capacity_before:.0} pairings per second"));

    let terms = harness.terms().await;
    let probe = Probe::start(&harness).await?;
    let load = Load { harness: &harness, users: &users, probe: &probe };
    let retry_for = Duration::from_secs(args.retry_for.into());
    let of_capacity =
        |share: f64| Behaviour { per_second: share * capacity_before, versions: &ALL_VERSIONS, retry_for };
    let idle = load.phase("idle", of_capacity(0.0), phase / 3).await?;
    let calm = load.phase("calm", of_capacity(CALM_SHARE), phase).await?;
    users.prepare_keys(capacity_before * f64::from(args.factor) * storm.min(REFUSAL_WAIT).as_secs_f64());
    let recovery = async {
        sleep(storm).await;
        let measured = async {
            sleep(phase).await;
            load.phase("after", of_capacity(CALM_SHARE), phase).await
        };
        futures::join!(users.arrive(of_capacity(CALM_SHARE), phase), measured).1
    };
    let (storm, after) = futures::try_join!(load.phase("storm", of_capacity(args.factor.into()), storm), recovery)?;
    let elections = count_new_terms(&terms, &harness.terms().await);
    drop(probe);

    let capacity_after = users.capacity(args.local.batch_size()).await?;
    let fairness = fairness(&users, capacity_after, phase).await?;
    drop(users);
    harness.cluster.kill_all();
    Ok(Run { admission: mode, capacity_before, capacity_after, idle, calm, storm, after, elections, fairness })
}

struct Load<'a> {
    harness: &'a Harness<'a>,
    users: &'a Users<'a>,
    probe: &'a Probe,
}

impl Load<'_> {
    /// Lets users arrive for `duration`, and returns once all have finished.
    async fn phase(&self, name: &str, behaviour: Behaviour, duration: Duration) -> anyhow::Result<Phase> {
        let from = Instant::now();
        let timer = CpuTimer::start(self.harness.pids());
        let cpu = async {
            sleep(duration).await;
            timer.stop()
        };
        let (tally, cpu) = futures::join!(self.users.arrive(behaviour, duration), cpu);
        let phase = Phase::new(tally, &self.probe.between(from, from + duration)?, cpu);
        print_status(&format!("{name}: {phase}"));
        if cpu.generator_cores() > GENERATOR_CORES_MAX {
            print_status(&format!("warning: the generator was saturated, so the figures of {name} are unreliable"));
        }
        Ok(phase)
    }
}

/// Compares the success of three app versions, which never retry, before and while a fourth repeats its requests.
async fn fairness(users: &Users<'_>, capacity: f64, duration: Duration) -> anyhow::Result<Fairness> {
    users.reserve(capacity * ACCOUNT_HEADROOM, 2 * duration).await?;
    let per_version = FAIRNESS_SHARE * capacity / ALL_VERSIONS.len() as f64;
    let others = async |repeats: f64| -> Tally {
        let versions = &WELL_BEHAVED_VERSIONS;
        let retry_for = Duration::ZERO;
        let well_behaved = Behaviour { per_second: per_version * versions.len() as f64, versions, retry_for };
        let faulty = Behaviour { per_second: per_version * repeats, versions: &[FAULTY_VERSION], retry_for };
        futures::join!(users.arrive(well_behaved, duration), users.arrive(faulty, duration)).0
    };
    Ok(Fairness::new(&others(1.0).await, &others(FAULTY_REPEATS).await))
}
