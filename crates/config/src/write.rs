//! Builds a configuration, and writes it as a file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_json::{Map, Value, json};

use super::Config;
use super::load::RAFT_TIMINGS;

/// Stored data and other programs rely on these values, so they must not follow the defaults.
const FIXED: [&str; 4] = ["cluster.shards_per_region", "listen.gateway", "listen.node", "listen.operations"];

impl Config {
    /// A configuration in which every optional key has its default.
    pub fn new(
        name: &str,
        region: &str,
        data_dir: PathBuf,
        regions: Vec<String>,
        peers: BTreeMap<String, String>,
        key_encryption_key: PathBuf,
    ) -> anyhow::Result<Self> {
        let data_dir = serde_json::to_value(data_dir)?;
        let key_encryption_key = serde_json::to_value(key_encryption_key)?;
        let node = json!({ "name": name, "region": region, "data_dir": data_dir });
        let cluster = json!({ "regions": regions, "peers": peers, "key_encryption_key": key_encryption_key });
        Ok(serde_json::from_value(json!({ "node": node, "cluster": cluster }))?)
    }

    /// Leaves out the keys that have their defaults, so that a later release can improve those.
    pub fn to_toml(&self) -> anyhow::Result<String> {
        let defaults = Self::new("", "", PathBuf::new(), Vec::new(), BTreeMap::new(), PathBuf::new())?;
        let changed = changes("", serde_json::to_value(self)?, &serde_json::to_value(defaults)?);
        Ok(toml::to_string(&changed)?)
    }
}

/// The part of `value` that differs from `default`.
fn changes(key: &str, value: Value, default: &Value) -> Option<Value> {
    let Value::Object(table) = value else {
        // The default timings depend on the regions.
        return (value != *default || FIXED.contains(&key) || RAFT_TIMINGS.contains(&key)).then_some(value);
    };
    let changed = table.into_iter().filter_map(|(name, value)| {
        let value = changes(format!("{key}.{name}").trim_start_matches('.'), value, &default[&name])?;
        Some((name, value))
    });
    Some(Map::from_iter(changed)).filter(|table| !table.is_empty()).map(Value::Object)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::{environment, merge};
    use crate::{Overrides, Webhook};

    #[test]
    fn a_written_file_loads_as_the_same_configuration_and_omits_the_defaults() {
        let regions = vec!["eu".into(), "us".into()];
        let peers = BTreeMap::from([("a.eu".into(), "[::1]:1".into())]);
        let mut config = Config::new("a.eu", "eu", "/da\"ta\\é".into(), regions, peers, "/kek".into()).unwrap();
        let url = "https://user:word@example.com/?token=1".into();
        config.webhooks.insert("app".into(), Webhook { url, secret: "/secret".into(), ca: None, types: Vec::new() });
        config.limits.connections_max += 1;
        let text = config.to_toml().unwrap();
        let loaded = merge(&text, environment(std::iter::empty()).unwrap(), &Overrides::default()).unwrap();
        assert_eq!(json!(loaded), json!(config), "{text}");
        assert!(!text.contains("admission") && !text.contains("keepalive"), "{text}");
    }
}
