//! Reads a rollout plan from a TOML file (docs/how-to/incidents-and-rollouts.md). The cluster checks the ranges.

use std::collections::BTreeMap;
use std::path::Path;

use kindred_process::{duration, text_file};
use kindred_wire::pb::admin::v1 as pb;
use toml::{Table, Value};

/// Attempts that a stage needs unless the file says otherwise, so that it does not pass on no evidence.
const MIN_ATTEMPTS_DEFAULT: u64 = 100;

const PLAN_KEYS: &[&str] = &["expected_reasons", "policy", "stages"];
const POLICY_KEYS: &[&str] =
    &["qr_ticket_ttl", "code_ticket_ttl", "methods", "min_app_versions", "step_up", "companions_max", "code_tries_max"];
const STAGE_KEYS: &[&str] =
    &["regions", "platforms", "min_app_version", "max_app_version", "percent", "bake", "min_attempts"];

pub(super) const STEP_UP_NAMES: [(&str, pb::StepUp); 3] = [
    ("never", pb::StepUp::Unspecified),
    ("different_context", pb::StepUp::DifferentContext),
    ("always", pb::StepUp::Always),
];

pub(super) fn read(path: &Path) -> Result<pb::RolloutPlan, String> {
    parse(&text_file::read_lossy(path).map_err(|error| error.to_string())?)
}

/// A table of the file, and the prefix of its keys in errors.
struct Section<'a> {
    path: String,
    table: &'a Table,
}

impl<'a> Section<'a> {
    fn new(path: String, table: &'a Table, keys: &[&str]) -> Result<Self, String> {
        match table.keys().find(|key| !keys.contains(&key.as_str())) {
            Some(key) => Err(format!("{path}{key}: unknown field; expected one of: {}", keys.join(", "))),
            None => Ok(Self { path, table }),
        }
    }

    fn optional<T>(&self, key: &str, decode: impl Fn(&'a Value) -> Result<T, String>) -> Result<Option<T>, String> {
        self.table.get(key).map(decode).transpose().map_err(|problem| format!("{}{key}: {problem}", self.path))
    }

    fn or_default<T: Default>(&self, key: &str, decode: impl Fn(&'a Value) -> Result<T, String>) -> Result<T, String> {
        self.optional(key, decode).map(Option::unwrap_or_default)
    }

    fn required<T>(&self, key: &str, decode: impl Fn(&'a Value) -> Result<T, String>) -> Result<T, String> {
        self.optional(key, decode)?.ok_or_else(|| format!("{}{key}: missing field", self.path))
    }
}

fn parse(text: &str) -> Result<pb::RolloutPlan, String> {
    let file: Table = toml::from_str(text).map_err(|error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let line = before.split('\n').count();
        let source: String = text.lines().nth(line - 1).unwrap_or_default().chars().take(80).collect();
        format!("line {line} (`{}`) is not valid TOML: {}", source.trim(), error.message())
    })?;
    let plan = Section::new(String::new(), &file, PLAN_KEYS)?;
    let policy = parse_policy(&Section::new("policy.".into(), plan.required("policy", table)?, POLICY_KEYS)?)?;
    let stages = plan.required("stages", |value| {
        let tables = value.as_array().and_then(|all| all.iter().map(Value::as_table).collect::<Option<Vec<_>>>());
        tables.ok_or_else(|| "start each stage with a [[stages]] line".to_owned())
    })?;
    let stages = stages.into_iter().enumerate();
    let stages = stages.map(|(at, stage)| parse_stage(&Section::new(format!("stages[{at}]."), stage, STAGE_KEYS)?));
    Ok(pb::RolloutPlan {
        policy: Some(policy),
        stages: stages.collect::<Result<_, _>>()?,
        expected_reasons: plan.or_default("expected_reasons", names)?,
    })
}

/// The request uses 0 and an empty list for "the default", so the file may not spell them.
fn parse_policy(policy: &Section<'_>) -> Result<pb::LinkingPolicy, String> {
    let methods = |value: &Value| match names(value)? {
        all if all.is_empty() => Err("must allow at least one of qr and code".to_owned()),
        all => Ok(all),
    };
    let step_up = |value: &Value| {
        let found = STEP_UP_NAMES.iter().find(|(name, _)| value.as_str() == Some(*name));
        found.map(|(_, rule)| *rule).ok_or_else(|| r#"expected "never", "different_context" or "always""#.to_owned())
    };
    let mut min_app_versions = BTreeMap::new();
    if let Some(table) = policy.optional("min_app_versions", table)? {
        let versions = Section { path: "policy.min_app_versions.".into(), table };
        for platform in table.keys() {
            min_app_versions.insert(platform.clone(), versions.required(platform, version)?);
        }
    }
    Ok(pb::LinkingPolicy {
        version: 0,
        qr_ticket_ttl_ms: policy.or_default("qr_ticket_ttl", millis)?,
        code_ticket_ttl_ms: policy.or_default("code_ticket_ttl", millis)?,
        methods: policy.or_default("methods", methods)?,
        min_app_versions,
        step_up: policy.or_default("step_up", step_up)?.into(),
        companions_max: policy.or_default("companions_max", positive)?,
        code_tries_max: policy.or_default("code_tries_max", positive)?,
    })
}

fn parse_stage(stage: &Section<'_>) -> Result<pb::RolloutStage, String> {
    Ok(pb::RolloutStage {
        regions: stage.or_default("regions", names)?,
        platforms: stage.or_default("platforms", names)?,
        min_app_version: stage.or_default("min_app_version", version)?,
        max_app_version: stage.or_default("max_app_version", version)?,
        percent: stage.required("percent", positive)?,
        bake_ms: stage.required("bake", millis)?,
        min_attempts: stage.optional("min_attempts", count)?.unwrap_or(MIN_ATTEMPTS_DEFAULT),
    })
}

fn table(value: &Value) -> Result<&Table, String> {
    value.as_table().ok_or_else(|| "expected a table".to_owned())
}

/// A list of names, or a single one.
fn names(value: &Value) -> Result<Vec<String>, String> {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let names: Option<_> = items.iter().map(|item| Some(item.as_str()?.trim().to_owned())).collect();
    names.ok_or_else(|| r#"expected a list of names, such as ["a", "b"]"#.to_owned())
}

/// A bare 2.10 is the number 2.1 in TOML, so versions must be strings.
fn version(value: &Value) -> Result<String, String> {
    let text = value.as_str().map(str::trim).filter(|text| !text.is_empty());
    text.map(str::to_owned).ok_or_else(|| r#"expected a version in quotes, such as "2.10""#.to_owned())
}

fn millis(value: &Value) -> Result<u64, String> {
    let text = value.as_str().filter(|text| text.trim().parse::<u64>().is_err());
    match duration::millis(text.ok_or(r#"expected a duration with a unit, such as "90s" or "10m""#)?)? {
        0 => Err("must be at least 1s".to_owned()),
        ms => Ok(ms),
    }
}

fn count(value: &Value) -> Result<u64, String> {
    let number = value.as_integer().and_then(|number| u64::try_from(number).ok());
    number.ok_or_else(|| "expected a whole number that is not negative, without quotes".to_owned())
}

fn positive(value: &Value) -> Result<u32, String> {
    match count(value)? {
        0 => Err("must be at least 1".to_owned()),
        number => u32::try_from(number).map_err(|_| format!("{number} is too large")),
    }
}

#[cfg(test)]
mod tests {
    use kindred_test_support::fuzz;

    use super::*;

    const PLAN: &str = r#"
expected_reasons = ["CLIENT_OUTDATED"]
[policy]
qr_ticket_ttl = "1m 30s"
methods = ["qr"]
step_up = "always"
companions_max = 3
min_app_versions = { web = "2.10" }
[[stages]]
regions = "eu"
percent = 5
bake = "10m"
"#;

    #[test]
    fn omitted_fields_get_their_defaults() {
        let policy = pb::LinkingPolicy {
            qr_ticket_ttl_ms: 90_000,
            methods: vec!["qr".into()],
            step_up: pb::StepUp::Always.into(),
            companions_max: 3,
            min_app_versions: BTreeMap::from([("web".into(), "2.10".into())]),
            ..Default::default()
        };
        let regions = vec!["eu".into()];
        let stage = pb::RolloutStage { regions, percent: 5, bake_ms: 600_000, min_attempts: 100, ..Default::default() };
        let expected_reasons = vec!["CLIENT_OUTDATED".into()];
        assert_eq!(parse(PLAN), Ok(pb::RolloutPlan { policy: Some(policy), stages: vec![stage], expected_reasons }));
    }

    #[test]
    fn errors_name_the_field() {
        for (from, to, error) in [
            ("companions_max", "companion_max", "policy.companion_max: unknown field"),
            ("= 3", "= 0", "policy.companions_max: must be at least 1"),
            ("= 3", "= 4294967296", "policy.companions_max: 4294967296 is too large"),
            (r#"["qr"]"#, "[]", "policy.methods: must allow"),
            (r#""always""#, "true", "policy.step_up: expected"),
            (r#""2.10""#, "2.10", "policy.min_app_versions.web: expected a version in quotes"),
            ("1m 30s", "0s", "policy.qr_ticket_ttl: must be at least 1s"),
            ("10m", "600", "stages[0].bake: expected a duration with a unit"),
            ("10m", "soon", "stages[0].bake: `soon` is not a duration"),
            ("percent = 5", "", "stages[0].percent: missing field"),
            ("percent = 5", "percent = 5%", "line 11 (`percent = 5%`) is not valid TOML"),
            ("[[stages]]", "[stages]", "stages: start each stage with"),
        ] {
            let found = parse(&PLAN.replace(from, to)).unwrap_err();
            assert!(found.starts_with(error), "{found}");
        }
    }

    #[test]
    fn mutated_plan_has_no_accidental_default_or_is_refused() {
        let mut mutator = fuzz::Mutator::new(1, vec![PLAN.into()]);
        for _ in 0..fuzz::rounds(2_000) {
            match parse(&String::from_utf8_lossy(&mutator.mutated())) {
                Ok(plan) => assert!(plan.stages.iter().all(|stage| stage.percent > 0 && stage.bake_ms > 0)),
                Err(error) => assert!(error.contains(": "), "{error}"),
            }
        }
    }
}
