//! One node's health, from single users' steps to the records of faults and the public message.

use kindred_health::analysis::Analysis;
use kindred_health::diagnosis::{Diagnosis, Report, diagnose_client};
use kindred_health::facts::{Fact, Table};
use kindred_health::faults::{self, Fault};
use kindred_health::history::History;
use kindred_health::limits::{ANSWER_DEADLINE_MS, RECENT_WINDOWS};
use kindred_health::recorder::{Deadlines, Recorder};
use kindred_health::snapshot::{Baseline, Snapshot};
use kindred_health::sources;
use kindred_health::steps::{Attempt, Labels, LossReason, Step, StepResult};
use kindred_health::summary::Summary;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::recording::lost;
use crate::world::pick;

#[derive(Clone)]
pub struct User {
    pub version: &'static str,
    pub phone: &'static str,
    pub browser: &'static str,
    pub os: &'static str,
    pub gateway: &'static str,
    pub tenant: String,
    pub address: u64,
    /// From 0 to 1.
    pub luck: f64,
    /// The step that goes otherwise than usual.
    pub twist: Option<(Step, StepResult)>,
    pub opens: u32,
    pub scans: u32,
    pub signs_out: bool,
}

impl User {
    pub fn lose_if(&mut self, is_affected: bool, step: Step, reason: &'static str) {
        if is_affected {
            self.twist = Some((step, lost(reason)));
        }
    }
}

pub struct Site {
    pub rng: StdRng,
    pub now_ms: u64,
    pub users_per_minute: u64,
    pub recorder: Recorder,
    pub history: History,
    /// The inferred ones.
    pub faults: Vec<Fault>,
    /// What is known to be wrong now.
    pub present: Vec<Fact>,
    facts: Table,
    /// After the time at which it expires. A node also computes it the less often, the more it covers.
    baseline: (u64, Baseline),
    answers: Deadlines<[u8; 16], (Labels, StepResult, Attempt)>,
    /// Each public message that differs from the one before it.
    pub messages: Vec<String>,
}

impl Site {
    /// A site that has been healthy for two minutes.
    pub fn new(seed: u64) -> Self {
        Self::with_habit(seed, |_| {})
    }

    /// A site whose users have behaved in some way for two minutes.
    pub fn with_habit(seed: u64, habit: impl Fn(&mut User)) -> Self {
        let rng = StdRng::seed_from_u64(crate::seed() << 16 | seed);
        let (recorder, history, faults, present, answers, messages) = Default::default();
        let facts = Table::new("a", 1);
        let mut site = Self {
            rng,
            now_ms: 1_800_000_000_000,
            users_per_minute: 60,
            recorder,
            history,
            faults,
            present,
            facts,
            baseline: Default::default(),
            answers,
            messages,
        };
        site.run(120, habit);
        site.messages.drain(..site.messages.len() - 1);
        site
    }

    pub fn run(&mut self, seconds: u32, change: impl Fn(&mut User)) {
        for _ in 0..seconds {
            self.now_ms += 1_000;
            self.facts.own.observe(self.now_ms, &self.present);
            while let Some((due_ms, _, (labels, result, attempt))) = self.answers.take_due(self.now_ms) {
                self.recorder.record(due_ms, &labels, Step::Answer, result, &attempt);
            }
            let arrived = |ms: u64| ms / 1_000 * self.users_per_minute / 60;
            for _ in arrived(self.now_ms - 1_000)..arrived(self.now_ms) {
                let mut user = self.user();
                change(&mut user);
                self.visit(&user);
            }
            if self.now_ms.is_multiple_of(10_000) {
                self.detect();
            }
        }
    }

    fn user(&mut self) -> User {
        let rng = &mut self.rng;
        let mut user = User {
            version: pick(rng, &["5.2", "5.2", "5.3"]),
            phone: pick(rng, &["8.0", "8.0", "8.1"]),
            browser: pick(rng, &["Chrome", "Firefox", "Safari"]),
            gateway: pick(rng, &["gw-1", "gw-2"]),
            tenant: pick(rng, &["a", "b"]).to_owned(),
            address: rng.random(),
            luck: rng.random(),
            twist: None,
            opens: 1,
            scans: 1,
            signs_out: false,
            os: "macOS",
        };
        if user.address.is_multiple_of(2) {
            user.os = "Windows";
        }
        user.lose_if(rng.random_bool(0.12), Step::Answer, "NO_ANSWER");
        user.lose_if(rng.random_bool(0.02), Step::Approve, "TICKET_DENIED");
        user
    }

    fn visit(&mut self, user: &User) {
        let now_ms = self.now_ms;
        let mut labels = Labels::from_iter([
            ("app_version", user.version),
            ("platform", "web"),
            ("region", "eu"),
            ("policy_version", "0"),
            ("browser", user.browser),
            ("os", user.os),
            ("gateway", user.gateway),
            ("label.tenant", &user.tenant),
        ]);
        let sources = [sources::address(user.address), sources::account(self.rng.random())];
        let result = |step| user.twist.filter(|it| it.0 == step).map_or(StepResult::Succeeded(Some(200)), |it| it.1);
        let has_failed = |step| !matches!(result(step), StepResult::Succeeded(_));
        let attempt = Attempt::new(&sources, &[]);
        let app = |platform, version| Labels::from_iter([("app_version", version), ("platform", platform)]);
        if user.opens > 0 {
            self.recorder.record(now_ms, &app("ios", user.phone), Step::Connect, result(Step::Connect), &attempt);
        }
        if user.signs_out {
            let result = StepResult::Lost(LossReason::SignedOut("SELF_LOGOUT"));
            self.recorder.record(now_ms, &app("web", user.version), Step::SignOut, result, &attempt);
        }
        for _ in 0..user.opens {
            self.recorder.record(now_ms, &labels, Step::Open, result(Step::Open), &Attempt::new(&sources[..1], &[]));
        }
        labels.push("approver_app_version", user.phone);
        labels.push("approver_platform", "ios");
        labels.push("home_region", "eu");
        for _ in (0..user.scans).filter(|_| !has_failed(Step::Open)) {
            let ticket: [u8; 16] = self.rng.random();
            let attempt = Attempt::new(&sources, &ticket);
            for step in [Step::Scan, Step::Answer, Step::Approve, Step::Link, Step::History, Step::StayLinked] {
                match step {
                    Step::Answer => {
                        let answer = (labels.clone(), result(step), attempt);
                        self.answers.insert(ticket, now_ms + ANSWER_DEADLINE_MS, answer);
                    }
                    _ => self.recorder.record(now_ms, &labels, step, result(step), &attempt),
                }
                if has_failed(step) {
                    break;
                }
            }
        }
    }

    /// Counts one attempt outside any visit, by the user of these [`sources`].
    pub fn record(&mut self, labels: &[(&str, &str)], step: Step, result: StepResult, sources: &[u32]) {
        let labels = labels.iter().copied().collect();
        self.recorder.record(self.now_ms, &labels, step, result, &Attempt::new(sources, &[1; 16]));
    }

    /// Forgets all that is not in the history.
    pub fn restart(&mut self) {
        self.recorder = Recorder::default();
        self.history.snapshots("a", 0..u64::MAX).for_each(|minute| self.recorder.restore(self.now_ms, minute));
        self.answers = Deadlines::default();

        self.faults = self.recorder.windows().snapshot(self.now_ms, 900).faults;
    }

    pub fn windows(&self) -> [Analysis; 4] {
        RECENT_WINDOWS.map(|seconds| {
            let counts = self.recorder.windows().snapshot(self.now_ms, seconds);
            Analysis::new(Snapshot { taken_at_ms: self.now_ms, baseline: self.baseline.1.clone(), ..counts })
        })
    }

    fn detect(&mut self) {
        for minute in self.recorder.take_changed_minutes() {
            self.history.save("a", &self.recorder.windows().minute(minute));
        }
        if self.now_ms >= self.baseline.0 {
            let baseline = self.history.baseline("a", self.now_ms, Default::default());
            self.baseline = (self.now_ms + 10 * baseline.seconds, baseline);
        }
        let windows = self.windows();
        let facts = self.facts.faults(0, self.now_ms);
        faults::update(&mut self.faults, &facts, &windows.each_ref(), self.now_ms);
        let faults = self.faults.iter().chain(&facts).filter(|it| it.is_open()).cloned().collect();
        self.recorder.record_events(self.now_ms, Snapshot { faults, ..Snapshot::default() });
        self.messages.push(self.summary().message);
        self.messages.dedup();
    }

    pub fn summary(&self) -> Summary {
        Summary::new(
            &self.recorder.windows().snapshot(self.now_ms, 900),
            &[self.facts.faults(0, self.now_ms), self.faults.clone()].concat(),
        )
    }

    pub fn diagnose(&self, report: &Report, browser: &str) -> Diagnosis {
        diagnose_client(&self.windows().each_ref(), &self.faults, report, &Labels::from_iter([("browser", browser)]))
    }

    pub fn causes(&self) -> Vec<&str> {
        self.faults.iter().map(|fault| fault.cause.as_str()).collect()
    }
}
