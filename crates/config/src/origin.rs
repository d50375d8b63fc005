//! The effective value of every configuration key, and where it comes from.
//!
//! The keys are those that [`Config`] serializes, so a new one appears without a change here. The configuration holds
//! only the paths of secrets, and none of those files is read.

use std::path::Path;

use anyhow::Context as _;
use config::{Value as Layer, ValueKind};
use serde::Serialize;
use serde_json::{Value, json};

use super::events::without_secrets;
use super::load::{environment, merge, normalize, read};
use super::{Config, Mode, OFF, Overrides};

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "origin", content = "source", rename_all = "lowercase")]
pub enum Origin {
    Default,
    File,
    Variable(String),
    Flag(&'static str),
    /// The key is not set, and follows from this other key.
    Derived(&'static str),
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File => f.write_str("file"),
            Self::Variable(name) => write!(f, "variable {name}"),
            Self::Flag(name) => write!(f, "flag {name}"),
            Self::Derived(key) => write!(f, "derived from {key}"),
        }
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct Entry {
    pub key: String,
    /// Null if the key is not set and has no default.
    pub value: Value,
    #[serde(flatten)]
    pub origin: Origin,
}

impl Config {
    /// Merges the sources like [`Self::load`], but does not validate the result. The entries are ordered by key.
    pub fn explain(file: &Path, overrides: &Overrides) -> anyhow::Result<(Self, Vec<Entry>)> {
        explain(file, overrides).with_context(|| format!("configuration {}", file.display()))
    }

    /// The value that a key has when it is not set, if that depends on another key.
    fn derived(&self, key: &str) -> Option<(Value, Origin)> {
        let tls = self.tls.as_ref();
        let files = || tls.filter(|tls| tls.mode == Mode::Mutual)?.files().ok();
        let (value, source) = match key {
            "node.address" => (json!(self.address()?), "cluster.peers"),
            "tls.certificate" => (json!(files()?.certificate), "tls.directory"),
            "tls.key" => (json!(files()?.key), "tls.directory"),
            "tls.trust" => (json!(files()?.trust), "tls.directory"),
            "backend.certificate" if self.listen.backend != OFF => (json!(self.backend_tls()?.0), "tls.certificate"),
            "backend.key" if self.listen.backend != OFF => (json!(self.backend_tls()?.1), "tls.key"),
            "tls.plaintext_role" => {
                let role = tls.filter(|tls| tls.mode == Mode::Plaintext)?.granted_role().ok()?;
                return Some((json!(role.name()), Origin::Default));
            }
            _ => return None,
        };
        Some((value, Origin::Derived(source)))
    }
}

fn explain(file: &Path, overrides: &Overrides) -> anyhow::Result<(Config, Vec<Entry>)> {
    let text = read(file)?;
    let config = merge(&text, environment(std::env::vars_os())?, overrides)?;
    // In ascending order of precedence.
    let mut layers = vec![(Origin::File, normalize(config::File::from_str(&text, config::FileFormat::Toml))?.cache)];
    for (name, value) in std::env::vars_os() {
        let origin = Origin::Variable(name.to_string_lossy().into_owned());
        layers.push((origin, normalize(environment([(name, value)].into_iter())?)?.cache));
    }
    let mut leaves = Vec::new();
    let mut shown = config.clone();
    shown.webhooks.values_mut().for_each(|webhook| webhook.url = without_secrets(&webhook.url));
    flatten(Vec::new(), serde_json::to_value(shown)?, &mut leaves);
    let flags = overrides.values();
    let entries = leaves.into_iter().map(|(path, value)| {
        let key = path.join(".");
        let flag = flags.iter().find(|(overridden, _, value)| *overridden == key && value.is_some());
        let layer = layers.iter().rev().find(|(_, layer)| contains(layer, &path));
        let (value, origin) = match (flag, layer) {
            (Some((_, flag, _)), _) => (value, Origin::Flag(flag)),
            (None, Some((origin, _))) => (value, origin.clone()),
            (None, None) => config.derived(&key).unwrap_or((value, Origin::Default)),
        };
        Entry { key, value, origin }
    });
    let mut entries: Vec<_> = entries.collect();
    entries.sort_by(|a, b| a.key.cmp(&b.key));
    Ok((config, entries))
}

fn flatten(path: Vec<String>, value: Value, leaves: &mut Vec<(Vec<String>, Value)>) {
    match value {
        Value::Object(table) if !table.is_empty() => {
            for (key, value) in table {
                flatten([path.as_slice(), &[key]].concat(), value, leaves);
            }
        }
        value => leaves.push((path, value)),
    }
}

fn contains(layer: &Layer, path: &[String]) -> bool {
    match (path, &layer.kind) {
        ([], _) => true,
        ([key, rest @ ..], ValueKind::Table(table)) => table.get(key).is_some_and(|inner| contains(inner, rest)),
        _ => false,
    }
}
