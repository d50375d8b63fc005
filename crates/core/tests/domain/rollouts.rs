//! Linking policies, their rollouts, and incidents.

use kindred_core::cluster::registry::{Registry, RegistryStep};
use kindred_core::linking::limits::{CLOSED_INCIDENTS_KEPT, EVENTS_KEPT, INCIDENT_UPDATES_KEPT, ROLLOUTS_KEPT};
use kindred_core::linking::{
    AppVersion, EventKind, Linking, LinkingPolicy, LinkingStep, Plan, PolicyRefusal, RolloutAction, RolloutState,
    Stage, StepContext,
};
use kindred_core::model::{Device, Method};
use kindred_core::state::recovered;
use kindred_test_support::fuzz;

use crate::support::*;

const BAKE_MS: u64 = 60_000;
const EU: RegionIndex = RegionIndex(0);
const US: RegionIndex = RegionIndex(1);

fn stage(percent: u32) -> Stage {
    Stage { percent, bake_ms: BAKE_MS, ..Stage::default() }
}

fn plan(stages: Vec<Stage>) -> Plan {
    Plan { policy: LinkingPolicy { allows_code: false, ..LinkingPolicy::default() }, stages, ..Plan::default() }
}

fn app(platform: &str, version: &str) -> Device {
    Device { platform: platform.into(), app_version: version.into(), ..Device::default() }
}

/// Applies steps and checks that repeating each changes nothing.
#[derive(Default)]
struct World {
    linking: Linking,
    now_ms: u64,
    requests: u64,
}

impl World {
    fn started(stages: Vec<Stage>) -> Self {
        let mut world = Self::default();
        world.start(plan(stages)).unwrap();
        world
    }

    /// Returns the refusal as text.
    fn apply(&mut self, step: &LinkingStep) -> Result<(), String> {
        let operator = (!step.is_automatic()).then_some("ann");
        let context = StepContext { operator, now_ms: self.now_ms, wall_ms: 7 };
        self.linking = self.linking.after(step, &context).map_err(|error| error.to_string())?;
        let later = StepContext { now_ms: self.now_ms + BAKE_MS, ..context };
        assert_eq!(self.linking.after(step, &later).as_ref(), Ok(&self.linking), "{step:?}");
        Ok(())
    }

    fn request(&mut self) -> RequestId {
        self.requests += 1;
        request(self.requests)
    }

    fn start(&mut self, plan: Plan) -> Result<(), String> {
        let request = self.request();
        self.apply(&LinkingStep::Start { request, plan: Box::new(plan) })
    }

    fn change(&mut self, rollout: u64, action: RolloutAction) -> Result<(), String> {
        let request = self.request();
        self.apply(&LinkingStep::Change { request, rollout, action, note: String::new() })
    }

    fn advance(&mut self, rollout: u64, stage: u8) -> Result<(), String> {
        self.apply(&LinkingStep::Advance { rollout, stage, note: String::new() })
    }

    /// Starts and completes a rollout.
    fn complete(&mut self) {
        self.start(plan(vec![stage(50)])).unwrap();
        self.now_ms += BAKE_MS;
        self.advance(self.linking.last_policy_version, 0).unwrap();
    }

    fn open(&mut self, region: Option<RegionIndex>, message: &str) -> Result<(), String> {
        let request = self.request();
        self.apply(&LinkingStep::OpenIncident { request, region, message: message.into(), tickets_per_second: 5 })
    }

    fn close(&mut self, id: u64) -> Result<(), String> {
        let request = self.request();
        self.apply(&LinkingStep::CloseIncident { request, id, note: String::new() })
    }

    /// The keys, of 250, that get a policy other than the built-in one.
    fn cohort(&self) -> Vec<u8> {
        (0..250).filter(|n| self.linking.assign(EU, &app("web", "1"), &key(*n)).0.version != 0).collect()
    }
}

#[track_caller]
fn assert_refused(result: Result<(), String>, text: &str) {
    assert!(result.as_ref().is_err_and(|error| error.contains(text)), "{result:?} lacks {text:?}");
}

#[test]
fn app_versions_are_ordered_as_apps_write_them() {
    let parse = |text: &str| AppVersion::parse(text).unwrap_or_else(|| panic!("{text}"));
    let ascending = [
        "0.9",
        "1.2.3-alpha",
        "v1.2.3-beta",
        "1.2.3-beta.2",
        "1.2.3rc9",
        "1.2.3-rc10",
        "1.2.3",
        "2.9",
        "2.10",
        "2.3000.1017",
    ];
    for pair in ascending.windows(2) {
        assert!(parse(pair[0]) < parse(pair[1]), "{pair:?}");
    }
    for same in ["2.0.0", "V2", "02.0", "2.0+77", "2.0 (4512)", " 2 "] {
        assert_eq!(parse(same), parse("2"), "{same}");
    }
    for text in ["", "v", "latest", "1..2", "1.", ".1", "1-", "-1", "1.2/3", "٢", "1.99999999999999999999"] {
        assert_eq!(AppVersion::parse(text), None, "{text}");
    }
}

#[test]
fn any_version_equals_itself_with_build_metadata() {
    fuzz::run_text(1, &["v1.2.3-beta.2", "2.3000.1017", "1.0rc1 (7)"], 5_000, |text| {
        if let Some(version) = AppVersion::parse(text) {
            assert_eq!(AppVersion::parse(&format!("{}+1", text.trim())), Some(version), "{text:?}");
        }
    });
}

#[test]
fn policy_refuses_old_apps_and_other_methods() {
    let policy = LinkingPolicy { min_app_versions: [("web".into(), "2.10".into())].into(), ..plan(vec![]).policy };
    let qr = |platform, version| policy.terms(&Method::Qr, &app(platform, version), None).map(|terms| terms.ttl_ms);
    assert_eq!([qr("web", "2.10"), qr("ios", "nightly")], [Ok(160_000), Ok(160_000)]);
    for (platform, version) in [("web", "2.9"), ("Web", "2.10-beta"), ("web", "nightly"), ("web", "")] {
        assert_eq!(qr(platform, version), Err(PolicyRefusal::ClientOutdated { min_app_version: "2.10".into() }));
    }
    let code = policy.terms(&Method::Code { account: account(1), wrong_tries: 0 }, &app("web", "3"), None);
    assert_eq!(code, Err(PolicyRefusal::MethodNotAllowed { allowed_methods: vec!["qr"] }));
}

#[test]
fn invalid_plan_names_its_field() {
    let check = |field: &str, spoil: fn(&mut Plan)| {
        let mut plan = plan(vec![stage(1), stage(95)]);
        assert_eq!(plan.validate(), Ok(()));
        spoil(&mut plan);
        assert_refused(World::default().start(plan), &format!("{field}: "));
    };
    check("policy.qr_ticket_ttl_ms", |plan| plan.policy.qr_ticket_ttl_ms += 1);
    check("policy.code_ticket_ttl_ms", |plan| plan.policy.code_ticket_ttl_ms = 999);
    check("policy.methods", |plan| plan.policy.allows_qr = false);
    check("policy.code_tries_max", |plan| plan.policy.code_tries_max += 1);
    check("policy.companions_max", |plan| plan.policy.companions_max = Some(65));
    check("policy.min_app_versions.web", |plan| plan.policy.min_app_versions = [("web".into(), "new".into())].into());
    check("policy.min_app_versions.Web", |plan| {
        plan.policy.min_app_versions = ["web", "Web"].map(|name| (name.into(), "1".into())).into();
    });
    check("stages", |plan| plan.stages.clear());
    check("stages[1].percent", |plan| plan.stages[1].percent = 96);
    check("stages[0].bake_ms", |plan| plan.stages[0].bake_ms = 0);
    check("stages[0].platforms", |plan| plan.stages[0].platforms = vec!["a\nb".into()]);
    check("stages[0].max_app_version", |plan| {
        (plan.stages[0].min_app_version, plan.stages[0].max_app_version) = (Some("2.10".into()), Some("2.9".into()));
    });
}

#[test]
fn stage_selects_by_region_platform_and_version() {
    let min_app_version = Some("2.9".into());
    let max_app_version = Some("2.10".into());
    let narrow =
        Stage { regions: vec![US], platforms: vec!["web".into()], min_app_version, max_app_version, ..stage(50) };
    let world = World::started(vec![narrow]);
    for (region, platform, version, is_selected) in [
        (US, "web", "2.9", true),
        (US, "WEB", "2.10.0", true),
        (EU, "web", "2.9", false),
        (US, "ios", "2.9", false),
        (US, "web", "2.8", false),
        (US, "web", "2.10.1", false),
        (US, "web", "nightly", false),
    ] {
        let trial = world.linking.assign(region, &app(platform, version), &key(1)).1;
        assert_eq!(trial.is_some(), is_selected, "{region:?} {platform} {version}");
    }
}

#[test]
fn cohort_grows_with_each_stage_and_differs_between_rollouts() {
    let mut world = World::started(vec![stage(10), stage(50)]);
    let first = world.cohort();
    world.now_ms = BAKE_MS;
    world.advance(1, 0).unwrap();
    let second = world.cohort();
    assert!((12..40).contains(&first.len()) && (100..150).contains(&second.len()), "{first:?} {second:?}");
    assert!(first.iter().all(|key| second.contains(key)));
    world.change(1, RolloutAction::RollBack).unwrap();
    assert!(world.cohort().is_empty());
    world.start(plan(vec![stage(10)])).unwrap();
    assert_ne!(world.cohort(), first);
    world.now_ms += BAKE_MS;
    world.advance(2, 0).unwrap();
    assert_eq!((world.cohort().len(), world.linking.active.version), (250, 2));
}

#[test]
fn rollout_advances_only_when_baked_running_and_without_incident() {
    let mut world = World::started(vec![stage(10), stage(50)]);
    world.now_ms = BAKE_MS - 1;
    assert_refused(world.advance(1, 0), "1s more of bake time");
    world.now_ms = BAKE_MS;
    world.change(1, RolloutAction::Halt).unwrap();
    assert_refused(world.advance(1, 0), "an operator to resume it");
    assert_refused(world.start(plan(vec![stage(5)])), "policy 1 is halted");
    world.change(1, RolloutAction::Resume).unwrap();
    world.open(Some(US), "slow").unwrap();
    assert_refused(world.advance(1, 0), "incident 1 to be closed");
    world.close(1).unwrap();
    world.advance(1, 0).unwrap();
    assert_refused(world.advance(1, 1), "1m more of bake time");
}

#[test]
fn guardrail_acts_while_paused_but_only_on_the_stage_it_measured() {
    let mut world = World::started(vec![stage(10), stage(50)]);
    world.change(1, RolloutAction::Halt).unwrap();
    world.open(None, "slow").unwrap();
    let abort = |rollout, stage| LinkingStep::Abort { rollout, stage, note: "figures".into() };
    let before = world.linking.clone();
    [abort(1, 1), abort(2, 0)].iter().for_each(|stale| world.apply(stale).unwrap());
    assert_eq!(world.linking, before);
    world.apply(&abort(1, 0)).unwrap();
    let last = world.linking.rollouts[0].events.last().unwrap();
    assert_eq!((last.kind, &last.operator, last.note.as_str()), (EventKind::RolledBack, &None, "figures"));
    assert_refused(world.change(1, RolloutAction::Resume), "already rolled back");
    assert_refused(world.start(plan(vec![stage(5)])), "incident 1 is open");
}

#[test]
fn completed_rollouts_are_rolled_back_newest_first() {
    let mut world = World::default();
    world.complete();
    world.complete();
    assert_refused(world.change(1, RolloutAction::RollBack), "policy 2 came after policy 1");
    world.change(2, RolloutAction::RollBack).unwrap();
    assert_eq!(world.linking.active.version, 1);
    world.start(plan(vec![stage(5)])).unwrap();
    assert_refused(world.change(1, RolloutAction::RollBack), "policy 3 came after policy 1");
    world.change(3, RolloutAction::RollBack).unwrap();
    world.change(1, RolloutAction::RollBack).unwrap();
    assert_eq!(world.linking.active, LinkingPolicy::default());
}

#[test]
fn late_retry_is_not_applied_again() {
    let mut world = World::started(vec![stage(10)]);
    let change = |action| LinkingStep::Change { request: request(99), rollout: 1, action, note: String::new() };
    world.apply(&change(RolloutAction::Halt)).unwrap();
    world.change(1, RolloutAction::Resume).unwrap();
    world.apply(&change(RolloutAction::Halt)).unwrap();
    assert_eq!(world.linking.rollouts[0].state, RolloutState::Running);
    assert_refused(world.apply(&change(RolloutAction::RollBack)), "request_id: ");
}

#[test]
fn history_is_bounded_and_keeps_what_is_in_force() {
    let mut world = World::default();
    world.complete();
    for version in 2..20 {
        world.start(plan(vec![stage(5)])).unwrap();
        for action in [RolloutAction::Halt, RolloutAction::Resume].repeat(20) {
            world.change(version, action).unwrap();
        }
        world.change(version, RolloutAction::RollBack).unwrap();
    }
    world.open(None, "long").unwrap();
    for id in 2..40 {
        world.open(Some(EU), "short").unwrap();
        world.close(id).unwrap();
    }
    let Linking { rollouts, incidents, .. } = &world.linking;
    assert_eq!((rollouts.len(), incidents.len()), (ROLLOUTS_KEPT, CLOSED_INCIDENTS_KEPT + 1));
    assert_eq!((rollouts[1].events.len(), rollouts[1].events[0].kind), (EVENTS_KEPT, EventKind::Started));
    world.change(1, RolloutAction::RollBack).unwrap();
    world.close(1).unwrap();
    assert_eq!((world.linking.active.version, world.linking.incidents[0].id), (0, 1));
}

#[test]
fn regional_incident_takes_precedence_in_its_region_only() {
    let mut world = World::default();
    let ids = |world: &World| [EU, US].map(|region| world.linking.incident(region).map(|incident| incident.id));
    world.open(Some(EU), "eu is slow").unwrap();
    assert_eq!(ids(&world), [Some(1), None]);
    world.open(None, "all is slow").unwrap();
    assert_eq!(ids(&world), [Some(1), Some(2)]);
    assert_refused(world.open(Some(EU), "again"), "incident 1 is already open");
    for message in [" ", "two\nlines", "\u{1b}[2J", "\u{202e}", &"é".repeat(129)] {
        assert_refused(world.open(Some(US), message), "message: ");
    }
    world.close(1).unwrap();
    assert_eq!(ids(&world), [Some(2), Some(2)]);
    assert_refused(world.close(3), "no recent incident has id 3");
}

#[test]
fn shard_supplies_the_author_and_the_time() {
    let mut shard = Shard::default();
    let command = |step| Command::Registry(RegistryStep::Linking(step));
    let start = command(LinkingStep::Start { request: request(1), plan: Box::new(plan(vec![stage(5)])) });
    let advance = command(LinkingStep::Advance { rollout: 1, stage: 0, note: String::new() });
    assert_eq!(shard.by_cluster(start.clone()), Err(Rejection::CallerNotAllowed));
    assert_eq!(shard.by_operator(start), Ok(Outcome::Done));
    assert_eq!(shard.by_cluster(advance.clone()), Err(Rejection::InvalidRequest("command")));
    shard.sleep(BAKE_MS);
    assert_eq!(shard.by_operator(advance.clone()), Err(Rejection::CallerNotAllowed));
    assert_eq!(shard.by_cluster(advance), Ok(Outcome::Done));
    let Answer::Registry(registry) = shard.query(&Query::Registry) else { panic!("no registry") };
    let authors =
        registry.linking.rollouts[0].events.iter().map(|event| event.operator.clone().map(Principal::Operator));
    assert_eq!(authors.collect::<Vec<_>>(), [Some(operator()), None]);
}

#[test]
fn recovery_skips_versions_that_lost_writes_may_have_used() {
    let recovered = recovered::registry(Registry::default(), "a");
    let mut world = World { linking: recovered.linking, ..World::default() };
    world.complete();
    world.open(None, "recovered").unwrap();
    assert_eq!((world.linking.active.version, world.linking.incidents[0].id), (1_001, 1_001));
}

#[test]
fn open_incident_keeps_its_latest_updates() {
    let update =
        |n, id, message: &str| LinkingStep::UpdateIncident { request: request(n), id, message: message.into() };
    let mut world = World::default();
    world.open(None, "slow").unwrap();
    assert_refused(world.apply(&update(100, 2, "news")), "no recent incident has id 2");
    assert_refused(world.apply(&update(100, 1, " ")), "message: must not be empty");
    assert_refused(world.apply(&update(100, 1, "two\nlines")), "message: must be one line");
    for n in 100..=120 {
        world.apply(&update(n, 1, &format!("news {n}"))).unwrap();
    }
    assert_refused(world.apply(&update(120, 1, "other")), "was used for a different request");
    world.close(1).unwrap();
    world.apply(&update(120, 1, "news 120")).unwrap();
    assert_refused(world.apply(&update(121, 1, "late")), "incident 1 is closed");
    let updates = &world.linking.incidents[0].updates;
    assert_eq!((updates.len(), updates.last().unwrap().note.as_str()), (INCIDENT_UPDATES_KEPT, "news 120"));
}
