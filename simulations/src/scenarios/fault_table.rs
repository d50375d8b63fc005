//! Parses the fault tables of a scenario file.

use anyhow::{Context as _, bail, ensure};
use serde::Deserialize as _;
use toml::{Table, Value};

use super::duration::{parse_ms, parse_signed_ms};
use super::names::check_name;
use crate::faults::{FAILPOINTS, Fault, Injection};
use crate::workload::plan::{ClientFault, Event, PlannedFault};
use crate::workload::spec::WorkloadSpec;

/// The keys that hold a duration, each with its field in [`Injection`].
const DURATION_KEYS: [(&str, &str); 8] = [
    ("for", "for_ms"),
    ("down", "down_ms"),
    ("extra", "extra_ms"),
    ("every", "every_ms"),
    ("skew", "skew_ms"),
    ("by", "by_ms"),
    ("age", "age_ms"),
    ("sync_max", "sync_ms_max"),
];

pub(super) fn parse_planned_fault(table: &Table, spec: &WorkloadSpec) -> anyhow::Result<PlannedFault> {
    let mut table = table.clone();
    let at = table.remove("at").context("a fault needs `at`, such as \"12.5s\"")?;
    let at_ms = parse_ms(at.as_str().context("`at` must be a duration such as \"12.5s\"")?)?;
    ensure!(
        at_ms < spec.fault_phase_ms,
        "a fault at {at_ms} ms would never fire: it must come before the end of run.storm"
    );
    let event = parse_fault(table, &spec.nodes)?;
    if let Event::Clients(ClientFault { account, .. }) = event {
        ensure!(
            account < spec.accounts,
            "there is no account {account}: the index is zero-based and must be less than run.accounts"
        );
    }
    Ok(PlannedFault { index: 0, at_ms, event })
}

/// Parses a fault table. Node names become indexes, and durations become milliseconds.
pub(super) fn parse_fault(table: Table, nodes: &[String]) -> anyhow::Result<Event> {
    let kind = table.get("fault").and_then(Value::as_str);
    let kind = kind.context("a fault needs the key `fault`, which names its kind")?.to_owned();
    let injectable = Fault::ALL.iter().filter(|fault| !matches!(fault, Fault::UnsyncedLost | Fault::Knobs));
    check_name("fault", &kind, injectable.map(|fault| fault.as_str()))?;
    let fields = table.into_iter().map(|(key, value)| convert_field(key, value, nodes));
    let fields = fields.collect::<anyhow::Result<Table>>()?;
    match Fault::from_name(&kind).filter(|fault| fault.is_client_fault()) {
        Some(fault) => parse_client_fault(fault, &fields).map(Event::Clients),
        None => parse_injection(&fields, nodes).map(Event::World),
    }
    .with_context(|| kind)
}

fn convert_field(key: String, value: Value, nodes: &[String]) -> anyhow::Result<(String, Value)> {
    let index = |name: &str| anyhow::Ok(Value::Integer(node_index(name, nodes)?.try_into()?));
    let duration_field = DURATION_KEYS.iter().find(|(known, _)| *known == key).map(|(_, field)| *field);
    Ok(match (key.as_str(), value, duration_field) {
        ("node" | "a" | "b" | "to", Value::String(name), _) => (key, index(&name)?),
        ("nodes", Value::Array(names), _) => {
            ensure!(!names.is_empty(), "`nodes` is empty; valid: {}", nodes.join(", "));
            let all = names.iter().map(|name| index(name.as_str().context("`nodes` must be a list of node names")?));
            (key, Value::Array(all.collect::<anyhow::Result<_>>()?))
        }
        (_, Value::String(text), Some(field)) => (field.to_owned(), Value::Integer(parse_signed_ms(&text)?)),
        (_, _, Some(_)) => bail!("`{key}` must be a duration such as \"12.5s\""),
        (_, value, None) => (key, value),
    })
}

/// Fails on a field that is not `known`. The error names keys as they are written in a file.
fn check_keys(fields: &Table, known: &[&str]) -> anyhow::Result<()> {
    fn key(field: &str) -> &str {
        DURATION_KEYS.iter().find(|(_, known)| *known == field).map_or(field, |(key, _)| key)
    }
    fields.keys().try_for_each(|field| check_name("key", key(field), known.iter().map(|known| key(known))))
}

fn parse_client_fault(fault: Fault, fields: &Table) -> anyhow::Result<ClientFault> {
    check_keys(fields, &["fault", "account", "amount", "for_ms"])?;
    let number = |key: &str, default: u64| {
        let Some(value) = fields.get(key) else { return Ok(default) };
        let number = value.as_integer().and_then(|number| u64::try_from(number).ok());
        number.with_context(|| format!("`{key}` must be a number from 0 up, not {value:?}"))
    };
    let account = usize::try_from(number("account", 0)?)?;
    Ok(ClientFault { fault, account, amount: number("amount", 1)?, for_ms: number("for_ms", 0)? })
}

fn parse_injection(fields: &Table, nodes: &[String]) -> anyhow::Result<Injection> {
    let injection = Injection::deserialize(Value::Table(fields.clone())).map_err(|error| {
        let as_written = |text: String, (key, field): &(&str, &str)| text.replace(field, key);
        anyhow::anyhow!("{}", DURATION_KEYS.iter().fold(error.to_string(), as_written).trim_end())
    })?;
    let known = Table::try_from(&injection)?;
    check_keys(fields, &known.keys().map(String::as_str).collect::<Vec<_>>())?;
    let targets = injection.targets();
    for (position, node) in targets.iter().enumerate() {
        let name = nodes.get(*node).with_context(|| format!("unknown node {node}; valid: {}", nodes.join(", ")))?;
        ensure!(!targets[..position].contains(node), "node `{name}` is named twice");
    }
    if let Injection::CrashAtPoint { point, .. } = &injection {
        check_name("failpoint", point, FAILPOINTS)?;
    }
    Ok(injection)
}

pub(super) fn node_index(name: &str, nodes: &[String]) -> anyhow::Result<usize> {
    check_name("node", name, nodes)?;
    Ok(nodes.iter().take_while(|node| *node != name).count())
}
