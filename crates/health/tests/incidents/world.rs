//! A random population of clients, faults that affect parts of it, and what happens to their attempts.

use kindred_health::funnel::{ReasonCount, Segment};
use kindred_health::outcome::Outcome;
use kindred_health::snapshot::{Cohort, Stage};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand_distr::{Binomial, Distribution as _};

const REGIONS: [&str; 5] = ["amsterdam", "boston", "chennai", "dakar", "edmonton"];
const PLATFORMS: [&str; 5] = ["web", "windows", "macos", "android", "ipad"];
const PHONES: [(&str, &str); 4] = [("ios", "8.0.0"), ("ios", "8.1.0"), ("android", "7.3.0"), ("android", "7.4.0")];
/// The highest background rates of failed links, unfinished scans and stalled handoffs in any world.
pub const BACKGROUND_MAX: [f64; 3] = [0.03, 0.3, 0.04];
pub const UNFINISHED: (Stage, &str) = (Stage::Approve, "TICKET_EXPIRED");
pub const STALLED: (Stage, &str) = (Stage::History, "COMPANION_STALLED");
pub const ACTIVE_POLICY: u64 = 6;
pub const NEW_POLICY: u64 = 7;

/// Clients that agree in every dimension.
#[derive(Clone, Debug)]
pub struct Group {
    pub region: &'static str,
    pub platform: &'static str,
    pub version: String,
    pub cohort: Cohort,
    /// The approver's platform and version. They are empty, like `home`, unless the world is split by them.
    pub phone: (&'static str, &'static str),
    pub home: &'static str,
    /// Relative amount of traffic.
    pub weight: f64,
    /// Probability that an attempt fails without any fault.
    pub background: f64,
    /// The same for a scan that is never approved, and for a handoff that stalls.
    pub unfinished: f64,
    pub stalled: f64,
}

impl Group {
    pub fn policy_version(&self) -> u64 {
        if self.cohort == Cohort::Candidate { NEW_POLICY } else { ACTIVE_POLICY }
    }
}

#[derive(Clone, Debug)]
pub enum Scope {
    Region(&'static str),
    Platform(&'static str),
    Version(String),
    Home(&'static str),
    PhonePlatform(&'static str),
    PhoneVersion(&'static str),
    Rollout,
    Server,
}

impl Scope {
    pub fn covers(&self, group: &Group) -> bool {
        match self {
            Self::Region(region) => group.region == *region,
            Self::Platform(platform) => group.platform == *platform,
            Self::Version(version) => group.version == *version,
            Self::Home(region) => group.home == *region,
            Self::PhonePlatform(platform) => group.phone.0 == *platform,
            Self::PhoneVersion(version) => group.phone.1 == *version,
            Self::Rollout => group.cohort == Cohort::Candidate,
            Self::Server => true,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Fault {
    pub scope: Scope,
    /// Probability that the fault makes an affected attempt fail.
    pub loss: f64,
    pub stage: Stage,
    pub reason: &'static str,
}

impl Fault {
    pub fn outcome(&self) -> Outcome {
        match (self.stage, self.reason) {
            UNFINISHED => Outcome::ScanUnfinished,
            STALLED => Outcome::HandoffStalled,
            _ => Outcome::LinkFailed,
        }
    }
}

pub fn pick<T: Clone>(rng: &mut StdRng, items: &[T]) -> T {
    items[rng.random_range(0..items.len())].clone()
}

pub struct World {
    pub groups: Vec<Group>,
}

impl World {
    /// Regions, platforms and versions differ in size, and every group has its own background failure rate.
    pub fn random(rng: &mut StdRng) -> Self {
        let [background, unfinished, stalled] = BACKGROUND_MAX.map(|max| rng.random_range(max / 15.0..max));
        let regions: Vec<_> = REGIONS[..rng.random_range(2..=5)].iter().map(|r| (*r, size(rng))).collect();
        let mut groups = Vec::new();
        for (major, platform) in PLATFORMS[..rng.random_range(3..=5)].iter().enumerate() {
            let platform_size = size(rng);
            for minor in 0..rng.random_range(2..=4) {
                let version = format!("{}.{minor}.0", major + 1);
                let version_size = size(rng);
                groups.extend(regions.iter().map(|(region, region_size)| Group {
                    region,
                    platform,
                    version: version.clone(),
                    cohort: Cohort::None,
                    weight: region_size * platform_size * version_size * rng.random_range(0.5..1.5),
                    background: background * rng.random_range(0.7..1.4),
                    unfinished: unfinished * rng.random_range(0.9..1.1),
                    stalled: stalled * rng.random_range(0.7..1.4),
                    phone: ("", ""),
                    home: "",
                }));
            }
        }
        Self { groups }
    }

    pub fn split_by_phone(&mut self, rng: &mut StdRng) {
        let phones = PHONES.map(|phone| (phone, size(rng)));
        let split =
            |group: &Group| phones.map(|(phone, size)| Group { phone, weight: group.weight * size, ..group.clone() });
        self.groups = self.groups.iter().flat_map(split).collect();
    }

    /// Gives a share of each region's tickets to the accounts of the next region.
    pub fn split_by_home(&mut self, share_abroad: f64) {
        let regions: Vec<_> =
            REGIONS.into_iter().filter(|it| self.groups.iter().any(|group| group.region == *it)).collect();
        let split = |group: &Group| {
            let next = regions.iter().cycle().skip_while(|it| **it != group.region).nth(1).unwrap();
            let homes = [(group.region, 1.0 - share_abroad), (*next, share_abroad)];
            homes.map(|(home, share)| Group { home, weight: group.weight * share, ..group.clone() })
        };
        self.groups = self.groups.iter().flat_map(split).collect();
    }

    pub fn any_group(&self, rng: &mut StdRng) -> Group {
        pick(rng, &self.groups)
    }

    /// A client that `is_eligible`, chosen in proportion to traffic.
    pub fn client(&self, rng: &mut StdRng, is_eligible: impl Fn(&Group) -> bool) -> Group {
        let eligible: Vec<_> = self.groups.iter().filter(|group| is_eligible(group)).collect();
        let mut left = rng.random_range(0.0..eligible.iter().map(|group| group.weight).sum::<f64>());
        let found = eligible.iter().find(|group| {
            left -= group.weight;
            left < 0.0
        });
        (*found.unwrap_or(&eligible[0])).clone()
    }

    /// Makes `common` account for `share` of the traffic within `host`, whose total stays the same.
    pub fn confound(&mut self, common: &Scope, host: &Scope, share: f64) {
        let total = |is_common: bool| -> f64 {
            let groups = self.groups.iter().filter(|group| host.covers(group) && common.covers(group) == is_common);
            groups.map(|group| group.weight).sum()
        };
        let inside = total(true);
        let outside = total(false);
        for group in self.groups.iter_mut().filter(|group| host.covers(group)) {
            let factor = if common.covers(group) { share / inside } else { (1.0 - share) / outside };
            group.weight *= factor * (inside + outside);
        }
    }

    /// Gives the new policy to `share` of the clients within `selected`.
    pub fn roll_out(&mut self, selected: &Scope, share: f64) {
        let mut candidates = Vec::new();
        for group in self.groups.iter_mut().filter(|group| selected.covers(group)) {
            candidates.push(Group { cohort: Cohort::Candidate, weight: group.weight * share, ..group.clone() });
            (group.cohort, group.weight) = (Cohort::Control, group.weight * (1.0 - share));
        }
        self.groups.extend(candidates);
    }

    /// Draws `attempts` attempts and their outcomes.
    pub fn observe(&self, rng: &mut StdRng, attempts: u64, faults: &[Fault]) -> Vec<Segment> {
        let mut left = attempts;
        let mut weight_left = self.groups.iter().map(|group| group.weight).sum::<f64>();
        let mut segments = Vec::new();
        for group in &self.groups {
            let count = binomial(rng, left, group.weight / weight_left);
            (left, weight_left) = (left - count, weight_left - group.weight);
            segments.extend((count > 0).then(|| segment(rng, group, count, faults)));
        }
        segments
    }
}

fn size(rng: &mut StdRng) -> f64 {
    rng.random_range(1.0..4.0)
}

pub fn binomial(rng: &mut StdRng, trials: u64, probability: f64) -> u64 {
    Binomial::new(trials, probability.clamp(0.0, 1.0)).unwrap().sample(rng)
}

fn segment(rng: &mut StdRng, group: &Group, attempts: u64, faults: &[Fault]) -> Segment {
    let background = [
        (group.background * 0.5, Stage::Scan, "TICKET_EXPIRED"),
        (group.background * 0.3, Stage::Approve, "OUTCOME_UNKNOWN"),
        (group.background * 0.2, Stage::Open, "SHARD_UNAVAILABLE"),
    ];
    let faults_of = |outcome| faults.iter().filter(move |it| it.scope.covers(group) && it.outcome() == outcome);
    let rate = |outcome, usual: f64| 1.0 - faults_of(outcome).fold(1.0 - usual, |left, it| left * (1.0 - it.loss));
    let unfinished = binomial(rng, attempts, rate(Outcome::ScanUnfinished, group.unfinished));
    let mut linked = attempts - unfinished;
    let mut failures = Vec::new();
    for (loss, stage, reason) in
        faults_of(Outcome::LinkFailed).map(|it| (it.loss, it.stage, it.reason)).chain(background)
    {
        let count = binomial(rng, linked, loss);
        linked -= count;
        failures.extend((count > 0).then(|| ReasonCount::new(stage, reason, count)));
    }
    let stalled = binomial(rng, linked, rate(Outcome::HandoffStalled, group.stalled));
    failures.extend((stalled > 0).then(|| ReasonCount::new(STALLED.0, STALLED.1, stalled)));
    let lost = |stage| failures.iter().filter(|failure| failure.stage == stage).map(|f| f.count).sum::<u64>();
    // Many tickets are shown and never scanned.
    let abandoned = binomial(rng, 2 * attempts, 0.4);
    Segment {
        region: group.region.into(),
        platform: group.platform.into(),
        app_version: group.version.clone(),
        policy_version: group.policy_version(),
        cohort: group.cohort,
        opened: attempts + abandoned - lost(Stage::Open),
        scanned: attempts - lost(Stage::Open) - lost(Stage::Scan),
        approved: linked + lost(Stage::Link),
        linked,
        history_begun: linked,
        history_complete: linked - stalled,
        scans_due: attempts - lost(Stage::Open) - lost(Stage::Scan),
        unfinished: Vec::from_iter((unfinished > 0).then(|| ReasonCount::new(UNFINISHED.0, UNFINISHED.1, unfinished))),
        home_region: group.home.into(),
        approver_platform: group.phone.0.into(),
        approver_app_version: group.phone.1.into(),
        failures,
        ..Segment::default()
    }
}
