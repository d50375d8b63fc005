//! Parses the step tables of a scenario file.

use anyhow::bail;
use serde::Deserialize;
use toml::Table;

use super::duration::parse_ms;
use super::fault_table::{node_index, parse_fault};
use crate::workload::plan::Event;
use crate::workload::script::steps::{PRIMARY, Step, Verb};

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawStep {
    #[serde(rename = "do")]
    verb: Verb,
    #[serde(default)]
    account: String,
    #[serde(default = "phone")]
    companion: String,
    by: Option<String>,
    app: Option<String>,
    replaces: Option<String>,
    home: Option<String>,
    at: Option<String>,
    through: Option<String>,
    #[serde(default)]
    stays: bool,
    #[serde(default)]
    times: usize,
    #[serde(default = "yes")]
    keep: bool,
    #[serde(rename = "for")]
    lasts: Option<String>,
    fault: Option<Table>,
    expect: Option<Expect>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
enum Expect {
    Number(u64),
    Word(String),
    Any(Vec<String>),
}

fn phone() -> String {
    PRIMARY.into()
}

fn yes() -> bool {
    true
}

pub(super) fn parse_step(raw: &RawStep, nodes: &[String]) -> anyhow::Result<Step> {
    let node = |name: &Option<String>| match name {
        Some(name) => node_index(name, nodes),
        None => Ok(0),
    };
    let default_result = if matches!(raw.verb, Verb::Validate | Verb::Edge) { "VALID" } else { "ok" };
    let expect = match &raw.expect {
        None => vec![default_result.to_owned()],
        Some(Expect::Number(number)) => vec![number.to_string()],
        Some(Expect::Word(word)) => vec![word.clone()],
        Some(Expect::Any(words)) => words.clone(),
    };
    let event = raw.fault.as_ref().map(|fault| parse_fault(fault.clone(), nodes)).transpose()?;
    let injection = match event {
        Some(Event::Clients(fault)) => bail!("{} needs random load, so it belongs in a [[fault]] table", fault.fault),
        Some(Event::World(injection)) => Some(injection),
        None => None,
    };
    anyhow::ensure!(
        injection.is_some() == (raw.verb == Verb::Fault),
        "a step must have a `fault` table if and only if it has do = \"fault\""
    );
    Ok(Step {
        verb: raw.verb,
        account: raw.account.clone(),
        companion: raw.companion.clone(),
        by: raw.by.clone(),
        app: raw.app.clone(),
        replaces: raw.replaces.clone(),
        home: raw.home.clone(),
        at: node(&raw.at)?,
        through: node(&raw.through)?,
        is_pinned: raw.stays,
        times: raw.times,
        keep: raw.keep,
        for_ms: raw.lasts.as_deref().map(parse_ms).transpose()?.unwrap_or(0),
        injection,
        expect,
    })
}
