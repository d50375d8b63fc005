//! Incidents with a known cause. Nothing here may depend on how `diagnose` works or on its thresholds: the ranges
//! describe outages that an operator would want explained.

use kindred_health::diagnosis::{Cause, Report};
use kindred_health::snapshot::{Snapshot, Stage};
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::world::{Fault, Group, Scope, World, pick};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    OneFault,
    /// The faulty version, platform, region or cohort makes up most of a healthy one.
    Confounded,
    TwoFaults,
    /// One severe fault, and 100 to 1,000 attempts in all.
    LowTraffic,
    /// The service is healthy, and the client has its own problem or met a rare failure.
    NoFault,
    /// The client has its own problem while a fault affects others.
    Bystander,
    /// At most five attempts in all.
    TinySample,
}

pub const KINDS: [Kind; 7] = [
    Kind::OneFault,
    Kind::Confounded,
    Kind::TwoFaults,
    Kind::LowTraffic,
    Kind::NoFault,
    Kind::Bystander,
    Kind::TinySample,
];

pub struct Incident {
    pub snapshot: Snapshot,
    pub report: Report,
    /// The right answers: each cause that affects the client, with the subject that it must name, if any.
    pub truth: Vec<(Cause, Option<String>)>,
    pub faults: Vec<Fault>,
}

pub fn generate(rng: &mut StdRng, kind: Kind) -> Incident {
    let mut world = World::random(rng);
    let mut faults = match kind {
        Kind::NoFault => Vec::new(),
        Kind::Confounded => vec![confounded_fault(rng, &mut world)],
        Kind::Bystander => vec![partial_fault(rng, &mut world, 4)],
        // The second is never a rollout, so that the population is split at most once.
        Kind::TwoFaults => vec![partial_fault(rng, &mut world, 4), partial_fault(rng, &mut world, 3)],
        Kind::OneFault | Kind::LowTraffic | Kind::TinySample => match rng.random_bool(0.2) {
            true => vec![fault(rng, Scope::Server)],
            false => vec![partial_fault(rng, &mut world, 4)],
        },
    };
    // Often a harmless rollout is in progress.
    if !faults.iter().any(|fault| matches!(fault.scope, Scope::Rollout)) && rng.random_bool(0.3) {
        world.roll_out(&Scope::Server, rng.random_range(0.05..0.5));
    }
    let attempts = match kind {
        Kind::TinySample => rng.random_range(0..=5),
        Kind::LowTraffic => {
            faults[0].loss = rng.random_range(0.5..1.0);
            log_uniform(rng, 100.0, 1_000.0)
        }
        _ => log_uniform(rng, 2_000.0, 500_000.0),
    };
    let snapshot = world.observe(rng, attempts, &faults);
    let (report, truth) = match kind {
        Kind::NoFault | Kind::Bystander => {
            let client = world.client(rng, |group| !faults.iter().any(|fault| fault.scope.covers(group)));
            local_report(rng, &client)
        }
        Kind::TinySample => (victim_report(rng, &world, &faults).0, vec![(Cause::Unknown, None)]),
        _ => victim_report(rng, &world, &faults),
    };
    Incident { snapshot, report, truth, faults }
}

fn log_uniform(rng: &mut StdRng, low: f64, high: f64) -> u64 {
    rng.random_range(low.ln()..high.ln()).exp() as u64
}

fn fault(rng: &mut StdRng, scope: Scope) -> Fault {
    let infrastructure =
        [(Stage::Open, "SHARD_UNAVAILABLE"), (Stage::Open, "OVERLOADED"), (Stage::Approve, "OUTCOME_UNKNOWN")];
    let app = [(Stage::Open, "PROOF_INVALID"), (Stage::Approve, "APPROVAL_INVALID"), (Stage::Scan, "TICKET_EXPIRED")];
    let policy = [(Stage::Scan, "TICKET_EXPIRED"), (Stage::Approve, "STEP_UP_REQUIRED")];
    let (stage, reason) = match scope {
        Scope::Region(_) | Scope::Server => pick(rng, &infrastructure),
        Scope::Platform(_) | Scope::Version(_) => pick(rng, &app),
        Scope::Rollout => pick(rng, &policy),
    };
    Fault { scope, loss: rng.random_range(0.15..1.0), stage, reason }
}

/// A fault in one of the first `dimensions` of region, platform, version and rollout.
fn partial_fault(rng: &mut StdRng, world: &mut World, dimensions: usize) -> Fault {
    let Group { region, platform, version, .. } = world.any_group(rng);
    let scopes = [Scope::Region(region), Scope::Platform(platform), Scope::Version(version), Scope::Rollout];
    let scope = pick(rng, &scopes[..dimensions]);
    if matches!(scope, Scope::Rollout) {
        let selected = pick(rng, &[Scope::Server, Scope::Region(region), Scope::Platform(platform)]);
        world.roll_out(&selected, rng.random_range(0.05..0.5));
    }
    fault(rng, scope)
}

fn confounded_fault(rng: &mut StdRng, world: &mut World) -> Fault {
    let Group { region, platform, version, .. } = world.any_group(rng);
    let (region, platform, version) = (Scope::Region(region), Scope::Platform(platform), Scope::Version(version));
    let pairs = [
        (version.clone(), region.clone()),
        (version.clone(), platform.clone()),
        (platform.clone(), region.clone()),
        (region.clone(), version),
        (region.clone(), platform.clone()),
        (Scope::Rollout, region),
        (Scope::Rollout, platform),
    ];
    let ((faulty, host), share) = (pick(rng, &pairs), rng.random_range(0.7..0.95));
    match faulty {
        Scope::Rollout => world.roll_out(&host, share),
        _ => world.confound(&faulty, &host, share),
    }
    fault(rng, faulty)
}

fn report(rng: &mut StdRng, client: &Group, stage: Stage, error: &str) -> Report {
    let is_refusal = !["TIMEOUT", "NETWORK", "STORAGE"].contains(&error);
    Report {
        stage,
        error: error.into(),
        region: client.region.into(),
        platform: client.platform.into(),
        app_version: client.version.clone(),
        clock_offset_ms: rng.random_bool(0.8).then(|| rng.random_range(-2_000..2_000)),
        policy_version: (is_refusal && rng.random_bool(0.7)).then(|| client.policy_version()),
        scope: String::new(),
    }
}

/// The report of a client that one of the faults hit. Some such clients only see a timeout.
fn victim_report(rng: &mut StdRng, world: &World, faults: &[Fault]) -> (Report, Vec<(Cause, Option<String>)>) {
    let fault = pick(rng, faults);
    let client = world.client(rng, |group| fault.scope.covers(group));
    let error = if rng.random_bool(0.2) { "TIMEOUT" } else { fault.reason };
    let truth = faults.iter().filter(|fault| fault.scope.covers(&client)).map(|fault| match &fault.scope {
        Scope::Region(region) => (Cause::Region, Some((*region).to_owned())),
        Scope::Platform(platform) => (Cause::Platform, Some((*platform).to_owned())),
        Scope::Version(version) => (Cause::AppVersion, Some(version.clone())),
        Scope::Rollout => (Cause::Rollout, Some(client.policy_version().to_string())),
        Scope::Server => (Cause::Server, None),
    });
    (report(rng, &client, fault.stage, error), truth.collect())
}

fn local_report(rng: &mut StdRng, client: &Group) -> (Report, Vec<(Cause, Option<String>)>) {
    let problems = [
        (Cause::LocalClock, Stage::Session, "PROOF_INVALID"),
        (Cause::LocalClock, Stage::Open, "NETWORK"),
        (Cause::LocalNetwork, Stage::Open, "NETWORK"),
        (Cause::LocalNetwork, Stage::Link, "TIMEOUT"),
        (Cause::LocalState, Stage::Link, "STORAGE"),
        (Cause::LocalState, Stage::Scan, "PROOF_INVALID"),
        (Cause::Account, Stage::Approve, "COMPANION_LIMIT_REACHED"),
        (Cause::Account, Stage::Scan, "ACCOUNT_LOCKED"),
        (Cause::Unknown, Stage::Approve, "OUTCOME_UNKNOWN"),
        (Cause::Unknown, Stage::Open, "SHARD_UNAVAILABLE"),
    ];
    let (cause, stage, error) = pick(rng, &problems);
    let mut report = report(rng, client, stage, error);
    if cause == Cause::LocalClock {
        // From ten minutes to a year.
        let offset = log_uniform(rng, 6e5, 3e10).cast_signed();
        report.clock_offset_ms = Some(if rng.random_bool(0.5) { offset } else { -offset });
    }
    (report, vec![(cause, None)])
}
