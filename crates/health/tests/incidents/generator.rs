//! Incidents with a known cause. Nothing here may depend on how `diagnose` works or on its thresholds: the ranges
//! describe outages that an operator would want explained.

use kindred_health::diagnosis::{Cause, Report};
use kindred_health::funnel::Segment;
use kindred_health::outcome::Outcome;
use kindred_health::snapshot::{Snapshot, Stage};
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::recording;
use crate::world::{BACKGROUND_MAX, Fault, Group, STALLED, Scope, UNFINISHED, World, pick};

/// Standard errors of excess below which a sample cannot tell a fault from chance: one-sided 1 % over 40 groups.
const EVIDENT_Z_MIN: f64 = 3.5;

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
    /// One fault of 3 to 10 %.
    SmallFault,
    /// A phone platform or release is refused. In this kind and the next three, half of the faults are small.
    PhoneFault,
    /// The accounts of one region fail, in whichever region their tickets are.
    HomeRegionFault,
    UnfinishedScans,
    Stalls,
    /// The client has its own problem, on a platform that has always failed more often.
    WorsePlatform,
    /// At most five attempts in all.
    TinySample,
}

pub const KINDS: [Kind; 13] = [
    Kind::OneFault,
    Kind::Confounded,
    Kind::TwoFaults,
    Kind::LowTraffic,
    Kind::NoFault,
    Kind::Bystander,
    Kind::SmallFault,
    Kind::PhoneFault,
    Kind::HomeRegionFault,
    Kind::UnfinishedScans,
    Kind::Stalls,
    Kind::WorsePlatform,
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
        Kind::NoFault | Kind::WorsePlatform => Vec::new(),
        Kind::PhoneFault | Kind::HomeRegionFault | Kind::UnfinishedScans | Kind::Stalls => {
            vec![fault_of_any_party(rng, &mut world, kind)]
        }
        Kind::Confounded => vec![confounded_fault(rng, &mut world)],
        Kind::Bystander => vec![partial_fault(rng, &mut world, 4)],
        // The second is never a rollout, so that the population is split at most once.
        Kind::TwoFaults => vec![partial_fault(rng, &mut world, 4), partial_fault(rng, &mut world, 3)],
        Kind::OneFault | Kind::SmallFault | Kind::LowTraffic | Kind::TinySample => match rng.random_bool(0.2) {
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
        _ => log_uniform(rng, 2_000.0, 100_000.0),
    };
    // The other kinds are judged without a past, as in a new cluster.
    let is_subtle = (Kind::SmallFault..=Kind::Stalls).contains(&kind);
    if kind == Kind::SmallFault || (is_subtle && rng.random_bool(0.5)) {
        faults[0].loss = rng.random_range(0.03..0.1);
    }
    let worse = world.any_group(rng).platform;
    let excess = rng.random_range(0.03..0.1);
    let is_worse = |group: &Group| kind == Kind::WorsePlatform && group.platform == worse;
    world.groups.iter_mut().filter(|group| is_worse(group)).for_each(|group| group.background += excess);
    let segments = world.observe(rng, attempts, &faults);
    let mut snapshot = recording::snapshot(rng, &segments);
    let mut past = Vec::new();
    if kind == Kind::WorsePlatform || (is_subtle && rng.random_bool(0.8)) {
        (snapshot.baseline, past) = recording::baseline(rng, &world, attempts);
    }
    let (report, mut truth) = match kind {
        Kind::NoFault | Kind::Bystander => {
            let client = world.client(rng, |group| !faults.iter().any(|fault| fault.scope.covers(group)));
            local_report(rng, &client)
        }
        Kind::WorsePlatform => {
            let client = world.client(rng, is_worse);
            (report(rng, &client, Stage::Open, "NETWORK"), vec![(Cause::LocalNetwork, None)])
        }
        Kind::TinySample => (victim_report(rng, &world, &faults).0, vec![(Cause::Unknown, None)]),
        _ => victim_report(rng, &world, &faults),
    };
    if is_subtle && !is_evident(&segments, &past, &world, &faults[0]) {
        truth.push((Cause::Unknown, None));
    }
    Incident { snapshot, report, truth, faults }
}

/// Whether someone who knew where to look would see the fault in the sample.
fn is_evident(segments: &[Segment], past: &[Segment], world: &World, fault: &Fault) -> bool {
    let is_covered = |it: &&Segment| {
        let is_its = |group: &&Group| {
            (group.region, group.platform, &group.version, group.cohort)
                == (&it.region, &it.platform, &it.app_version, it.cohort)
                && (group.home, group.phone.1) == (&it.home_region, &it.approver_app_version)
        };
        world.groups.iter().find(is_its).is_some_and(|group| fault.scope.covers(group))
    };
    let outcome = fault.outcome();
    let rate =
        |counts: &Segment| (outcome.count(counts) as f64 / outcome.total(counts) as f64, outcome.total(counts) as f64);
    let (own, attempts) = rate(&Segment::total(segments.iter().filter(is_covered)));
    let (usual, others) = match fault.scope {
        _ if !past.is_empty() => rate(&Segment::total(past.iter().filter(is_covered))),
        // Without a past or a sibling, only a rate that no healthy world has is evidence.
        Scope::Server => {
            let index = [Outcome::ScanUnfinished, Outcome::HandoffStalled].iter().position(|it| *it == outcome);
            (1.4 * BACKGROUND_MAX[index.map_or(0, |index| index + 1)], f64::INFINITY)
        }
        _ => rate(&Segment::total(segments.iter().filter(|it| !is_covered(it)))),
    };
    // The arcsine transformation makes the variance independent of the rate, also for few failures.
    2.0 * (own.sqrt().asin() - usual.sqrt().asin()) / (1.0 / attempts + 1.0 / others).sqrt() >= EVIDENT_Z_MIN
}

fn fault_of_any_party(rng: &mut StdRng, world: &mut World, kind: Kind) -> Fault {
    if kind == Kind::HomeRegionFault {
        world.split_by_home(rng.random_range(0.2..0.6));
        let home = world.any_group(rng).home;
        return Fault { stage: Stage::Scan, reason: "SHARD_UNAVAILABLE", ..fault(rng, Scope::Home(home)) };
    }
    world.split_by_phone(rng);
    let Group { platform, version, phone, .. } = world.any_group(rng);
    let of_phone = [Scope::PhonePlatform(phone.0), Scope::PhoneVersion(phone.1), Scope::PhoneVersion(phone.1)];
    let scopes = [&of_phone[..], &[Scope::Platform(platform), Scope::Version(version), Scope::Server]].concat();
    let (scope, (stage, reason)) = match kind {
        Kind::PhoneFault => (pick(rng, &of_phone), (Stage::Approve, pick(rng, &["PROOF_INVALID", "APPROVAL_INVALID"]))),
        Kind::Stalls => (pick(rng, &scopes), STALLED),
        _ => (pick(rng, &scopes), UNFINISHED),
    };
    Fault { stage, reason, ..fault(rng, scope) }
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
        Scope::Region(_) | Scope::Home(_) | Scope::Server => pick(rng, &infrastructure),
        Scope::Platform(_) | Scope::Version(_) | Scope::PhonePlatform(_) | Scope::PhoneVersion(_) => pick(rng, &app),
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
    let region = Scope::Region(region);
    let platform = Scope::Platform(platform);
    let version = Scope::Version(version);
    let pairs = [
        (version.clone(), region.clone()),
        (version.clone(), platform.clone()),
        (platform.clone(), region.clone()),
        (region.clone(), version),
        (region.clone(), platform.clone()),
        (Scope::Rollout, region),
        (Scope::Rollout, platform),
    ];
    let (faulty, host) = pick(rng, &pairs);
    let share = rng.random_range(0.7..0.95);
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
        ..Report::default()
    }
}

/// The report of a client that one of the faults hit. Some such clients only see a timeout.
fn victim_report(rng: &mut StdRng, world: &World, faults: &[Fault]) -> (Report, Vec<(Cause, Option<String>)>) {
    let fault = pick(rng, faults);
    let client = world.client(rng, |group| fault.scope.covers(group));
    let error = if fault.stage == Stage::History || rng.random_bool(0.2) { "TIMEOUT" } else { fault.reason };
    let truth = faults.iter().filter(|fault| fault.scope.covers(&client)).map(|fault| match &fault.scope {
        Scope::PhoneVersion(version) => (Cause::AppVersion, Some((*version).to_owned())),
        Scope::Region(region) | Scope::Home(region) => (Cause::Region, Some((*region).to_owned())),
        Scope::Platform(platform) | Scope::PhonePlatform(platform) => (Cause::Platform, Some((*platform).to_owned())),
        Scope::Version(version) => (Cause::AppVersion, Some(version.clone())),
        Scope::Rollout => (Cause::Rollout, Some(client.policy_version().to_string())),
        Scope::Server => (Cause::Server, None),
    });
    let mut report = report(rng, &client, fault.stage, error);
    // Only the phone knows its own app and the account's region.
    if rng.random_bool(0.5) {
        let [home_region, approver_platform, approver_app_version] =
            [client.home, client.phone.0, client.phone.1].map(String::from);
        report = Report { home_region, approver_platform, approver_app_version, ..report };
    }
    (report, truth.collect())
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
