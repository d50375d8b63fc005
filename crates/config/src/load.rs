//! Merges the configuration file, the environment and the flags.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail};
use config::{Map, Source, Value, ValueKind};
use kindred_process::{duration, text_file};

use super::Config;

/// Sections and keys of the durations. Each may also be written with the suffix `_ms`, as its field is named.
const DURATIONS: [(&str, &str); 12] = [
    ("limits", "call"),
    ("limits", "connection_age"),
    ("limits", "connection_grace"),
    ("limits", "handshake"),
    ("limits", "keepalive_interval"),
    ("limits", "keepalive_timeout"),
    ("limits", "node_connection_age"),
    ("placement", "replace_after"),
    ("raft", "election_max"),
    ("raft", "election_min"),
    ("raft", "heartbeat"),
    ("tls", "reload_interval"),
];
pub(super) const RAFT_TIMINGS: [&str; 3] = ["raft.heartbeat_ms", "raft.election_min_ms", "raft.election_max_ms"];

/// Flags that override the file and the environment.
#[derive(Debug, Default, clap::Args)]
pub struct Overrides {
    /// Override node.name.
    #[arg(long)]
    pub name: Option<String>,
    /// Override node.data_dir.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Override listen.gateway.
    #[arg(long = "listen-gateway", value_name = "HOST:PORT")]
    pub gateway: Option<String>,
    /// Override listen.node.
    #[arg(long = "listen-node", value_name = "HOST:PORT")]
    pub node: Option<String>,
}

impl Overrides {
    /// The key, the flag and its value, if it is given.
    pub(super) fn values(&self) -> [(&'static str, &'static str, Option<String>); 4] {
        [
            ("node.name", "--name", self.name.clone()),
            ("node.data_dir", "--data-dir", self.data_dir.as_ref().map(|path| path.display().to_string())),
            ("listen.gateway", "--listen-gateway", self.gateway.clone()),
            ("listen.node", "--listen-node", self.node.clone()),
        ]
    }
}

impl Config {
    pub fn load(file: &Path, overrides: Overrides) -> anyhow::Result<Self> {
        Self::load_checked(file, overrides, Self::check)
    }

    /// For commands that work on a stopped node's data directory. They need no TLS settings and no address.
    pub fn load_offline(file: &Path) -> anyhow::Result<Self> {
        Self::load_checked(file, Overrides::default(), Self::check_offline)
    }

    fn load_checked(file: &Path, overrides: Overrides, check: fn(&Self) -> anyhow::Result<()>) -> anyhow::Result<Self> {
        let load = || {
            let config = merge(&read(file)?, environment(std::env::vars_os())?, &overrides)?;
            check(&config).map(|()| config)
        };
        load().with_context(|| format!("configuration {}", file.display()))
    }
}

/// Reads the file, whose extension may be left out.
pub(super) fn read(file: &Path) -> anyhow::Result<String> {
    let with_extension = file.with_added_extension("toml");
    let file = if !file.is_file() && with_extension.is_file() { &with_extension } else { file };
    Ok(text_file::read_lossy(file)?)
}

pub(super) fn merge(text: &str, environment: config::Environment, overrides: &Overrides) -> anyhow::Result<Config> {
    let mut builder = config::Config::builder()
        .add_source(normalize(config::File::from_str(text, config::FileFormat::Toml))?)
        .add_source(normalize(environment).context("in the environment")?);
    for (key, _, value) in overrides.values() {
        builder = builder.set_override_option(key, value)?;
    }
    let merged = builder.build()?;
    // The timings constrain each other, so one that is set could contradict the multi-region values of the others.
    let has_timings = RAFT_TIMINGS.iter().any(|key| merged.get::<Value>(key).is_ok());
    let mut config: Config = merged.try_deserialize()?;
    if config.cluster.regions.len() > 1 && !has_timings {
        config.raft = config.raft.with_multi_region_timings();
    }
    Ok(config)
}

/// Gives each key of one source a single spelling, so that a later source overrides it under any spelling.
pub(super) fn normalize(source: impl Source + Send + Sync + 'static) -> anyhow::Result<config::Config> {
    let mut layer = config::Config::builder().add_source(source).build()?;
    for (section, key) in DURATIONS {
        if let Some(table) = table_at(&mut layer.cache, &[section]) {
            normalize_duration(table, section, key)?;
        }
    }
    if let Some(peers) = table_at(&mut layer.cache, &["cluster", "peers"]) {
        for (name, value) in std::mem::take(peers) {
            insert_peer(peers, name, value)?;
        }
    }
    Ok(layer)
}

fn table_at<'a>(value: &'a mut Value, path: &[&str]) -> Option<&'a mut Map<String, Value>> {
    let ValueKind::Table(table) = &mut value.kind else { return None };
    match path {
        [] => Some(table),
        [key, rest @ ..] => table_at(table.get_mut(*key)?, rest),
    }
}

/// Leaves the duration under its `_ms` key, in milliseconds.
fn normalize_duration(table: &mut Map<String, Value>, section: &str, key: &str) -> anyhow::Result<()> {
    let ms_key = format!("{key}_ms");
    let (given, text) = match (table.remove(key), table.get(&ms_key).map(|value| &value.kind)) {
        (Some(_), Some(_)) => bail!("{section}.{key} and {section}.{ms_key} are the same setting; remove one"),
        (Some(value), None) => {
            let text = value.to_string();
            if text.trim().parse::<f64>().is_ok() {
                bail!("{section}.{key} `{text}` needs a unit, as in \"{text}ms\" or \"{text}s\"");
            }
            (key, text)
        }
        (None, Some(ValueKind::String(text))) => (ms_key.as_str(), text.clone()),
        (None, _) => return Ok(()),
    };
    let ms = duration::millis(&text).map_err(|cause| anyhow!("{section}.{given}: {cause}"))?;
    table.insert(ms_key, ms.into());
    Ok(())
}

/// TOML reads an unquoted name with dots, such as `a.eu`, as nested tables. This joins the parts again.
fn insert_peer(peers: &mut Map<String, Value>, name: String, value: Value) -> anyhow::Result<()> {
    match value.kind {
        ValueKind::Table(parts) if !parts.is_empty() => {
            parts.into_iter().try_for_each(|(part, value)| insert_peer(peers, format!("{name}.{part}"), value))
        }
        _ if peers.contains_key(&name) => bail!("cluster.peers lists `{name}` twice; remove the duplicate"),
        _ => {
            peers.insert(name, value);
            Ok(())
        }
    }
}

/// Selects only `KINDRED_SECTION__KEY` variables. Others, such as `KINDRED_ADDRESS` and `KINDRED_CONFIG`, set flags.
pub(super) fn environment(
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> anyhow::Result<config::Environment> {
    let mut keys = Map::new();
    for (name, value) in variables {
        let Some(name) = name.to_str().filter(|name| name.starts_with("KINDRED_") && name.contains("__")) else {
            continue;
        };
        let value = value.to_str().with_context(|| format!("the variable {name} is not UTF-8 text"))?;
        // A value that comes from a file often keeps its line ending. Trimming the data directory's path, though, would
        // move a node that already uses it to an empty directory.
        let value = if name.eq_ignore_ascii_case("KINDRED_NODE__DATA_DIR") { value } else { value.trim() };
        keys.insert(name.to_owned(), value.to_owned());
    }
    Ok(config::Environment::with_prefix("KINDRED").prefix_separator("_").separator("__").source(Some(keys)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"
        [node]
        name = "a"
        region = "eu"
        data_dir = "/tmp/a"
        [cluster]
        regions = ["eu"]
        key_encryption_key = "/tmp/kek"
        [tls]
        mode = "plaintext"
        [cluster.peers]
        a = "127.0.0.1:1"
    "#;

    fn load(text: &str) -> anyhow::Result<Config> {
        load_with(text, &[])
    }

    fn load_with(text: &str, variables: &[(&str, &str)]) -> anyhow::Result<Config> {
        let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
        let config = merge(text, environment(variables)?, &Overrides::default())?;
        config.check().map(|()| config)
    }

    fn timings(config: anyhow::Result<Config>) -> [u64; 3] {
        let raft = config.unwrap().raft;
        [raft.heartbeat_ms, raft.election_min_ms, raft.election_max_ms]
    }

    #[test]
    fn minimal_file_uses_defaults() {
        let config = load(FILE).unwrap();
        assert_eq!(config.listen.gateway, "127.0.0.1:7400");
        assert_eq!(config.raft.heartbeat_ms, 75);
    }

    #[test]
    fn environment_sets_only_section_keys() {
        let variables =
            [("KINDRED_RAFT__HEARTBEAT_MS", "50"), ("KINDRED_ADDRESS", "x:1"), ("KINDRED_CONFIG", "y"), ("HOME", "z")];
        assert_eq!(load_with(FILE, &variables).unwrap().raft.heartbeat_ms, 50);
    }

    #[test]
    fn admission_keys_are_read_and_checked() {
        assert_eq!(load(FILE).unwrap().admission.for_node(), kindred_admission::Config::default());
        let variables = [("KINDRED_ADMISSION__ENABLED", "false"), ("KINDRED_ADMISSION__DEVICE_PER_MINUTE", "0")];
        let admission = load_with(FILE, &variables).unwrap().admission.for_node();
        assert_eq!((admission.enabled, admission.device_per_minute), (false, 0));
        for line in ["account_per_minute = -1", "open_tickets_max = 10000001", "device_per_minute = 0.5", "rate = 1"] {
            let error = format!("{:#}", load(&format!("{FILE}[admission]\n{line}")).unwrap_err());
            assert!(error.contains(line.split(' ').next().unwrap()), "{error}");
        }
    }

    #[test]
    fn backend_and_webhooks_come_from_the_environment() {
        let variables = [
            ("KINDRED_LISTEN__BACKEND", "0.0.0.0:7404"),
            ("KINDRED_BACKEND__KEYS", "/keys"),
            ("KINDRED_BACKEND__CHANGES_PER_DAY", "7"),
            ("KINDRED_BACKEND_KEY", "a setting of the app, not of the node"),
            ("KINDRED_ACCOUNTS__REUSE_DELETED_IDS", "true"),
            ("KINDRED_EVENTS__RETENTION", "90s\n"),
            ("KINDRED_WEBHOOKS__APP__URL", "https://app.example/hook"),
        ];
        let config = load_with(&format!("{FILE}[webhooks.app]\nsecret = '/secret'"), &variables).unwrap();
        assert_eq!((config.backend.changes_per_day, config.events.retention().unwrap().as_secs()), (7, 90));
        assert!(config.accounts.reuse_deleted_ids && config.webhooks["app"].url == variables[6].1);
        assert!(config.backend_warning().unwrap().contains("has no TLS"));
        let local = load(&format!("{FILE}[listen]\nbackend = '127.0.0.1:7404'\n[backend]\nkeys = '/keys'")).unwrap();
        assert_eq!((local.backend_warning(), local.backend_tls()), (None, None));
    }

    #[test]
    fn joining_is_off_unless_it_is_set() {
        assert_eq!(load(FILE).unwrap().accounts.join.for_node().name(), "off");
        let with = |value| load_with(FILE, &[("KINDRED_ACCOUNTS__JOIN", value)]);
        for value in ["off", "approval", "allowed\n"] {
            assert_eq!(with(value).unwrap().accounts.join.for_node().name(), value.trim());
        }
        let error = format!("{:#}", with("true").unwrap_err());
        assert!(error.contains("`off`, `approval` or `allowed`"), "{error}");
    }

    #[test]
    fn a_ca_for_a_plaintext_webhook_gets_a_warning() {
        let warnings = |url: &str| {
            let text = format!("{FILE}[webhooks.app]\nurl = '{url}'\nsecret = '/s'\nca = '/ca'");
            load(&text).unwrap().webhook_warnings()
        };
        assert!(warnings("http://app.example")[0].starts_with("webhooks.app.ca has no effect"));
        assert!(warnings("https://app.example").is_empty());
    }

    #[test]
    fn backend_and_webhook_errors_name_the_key() {
        let webhook = |name: &str| format!("[webhooks.{name}]\nurl = 'http://a'\nsecret = '/s'\n");
        for (lines, cause) in [
            ("[listen]\nbackend = '127.0.0.1:7404'".to_owned(), "requires backend.keys"),
            ("[listen]\nbackend = '127.0.0.1:7400'".to_owned(), "listen.backend `127.0.0.1:7400` is already used"),
            ("[backend]\ncertificate = '/c'".to_owned(), "set both"),
            ("[backend]\ncertificate = '/c'\nkey = '/k'\nplaintext = true".to_owned(), "not allowed"),
            ("[backend]\nchanges_per_minute = 0".to_owned(), "backend.changes_per_minute is 0"),
            ("[events]\nretention = 72".to_owned(), "events.retention `72` needs a unit"),
            ("[events]\nretention = '31d'".to_owned(), "events.retention: `31d` must be between"),
            (format!("{}[events]\nretention = 'off'", webhook("a")), "would get nothing"),
            (webhook("my_app"), "invalid name `my_app`"),
            ((0..17).map(|n| webhook(&n.to_string())).collect(), "the limit is 16"),
            ("[webhooks.a]\nurl = 'http://a'".to_owned(), "secret"),
        ] {
            let error = format!("{:#}", load(&format!("{FILE}{lines}")).unwrap_err());
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn a_log_filter_that_would_silence_the_node_is_refused() {
        let error = load(&format!("{FILE}[telemetry]\nlog = 'inof'")).unwrap_err().to_string();
        assert!(error.contains("telemetry.log") && error.contains("`inof`"), "{error}");
    }

    #[test]
    fn every_duration_key_takes_units_under_both_names() {
        let defaults = serde_json::to_value(load(FILE).unwrap()).unwrap();
        let mut count = 0;
        for (section, keys) in defaults.as_object().unwrap() {
            for (key, ms) in keys.as_object().unwrap().iter().filter(|(key, _)| key.ends_with("_ms")) {
                let ms = ms.as_u64().unwrap() + 1;
                let text = humantime::format_duration(std::time::Duration::from_millis(ms)).to_string();
                for name in [key, key.trim_end_matches("_ms")] {
                    let config = load_with(FILE, &[(&format!("KINDRED_{section}__{name}"), &text)]).unwrap();
                    assert_eq!(serde_json::to_value(config).unwrap()[section][key], ms, "{name}");
                }
                count += 1;
            }
        }
        assert_eq!(count, DURATIONS.len());
    }

    #[test]
    fn environment_overrides_a_duration_under_its_other_name() {
        for (line, variable) in [("heartbeat_ms = 60", "HEARTBEAT"), ("heartbeat = '60ms'", "HEARTBEAT_MS")] {
            let file = format!("{FILE}[raft]\n{line}");
            assert_eq!(timings(load(&file))[0], 60);
            assert_eq!(timings(load_with(&file, &[(&format!("KINDRED_RAFT__{variable}"), "50ms\r\n")]))[0], 50);
        }
    }

    #[test]
    fn several_regions_change_the_timings_unless_one_is_set() {
        let file = FILE.replace("[\"eu\"]", "[\"eu\", \"us\"]");
        assert_eq!(timings(load(FILE)), [75, 250, 500]);
        assert_eq!(timings(load(&format!("{file}[raft]\nsnapshot_every_entries = 9"))), [100, 500, 1_000]);
        assert_eq!(timings(load(&format!("{file}[raft]\nelection_max = '400ms'"))), [75, 250, 400]);
        assert_eq!(timings(load_with(&file, &[("KINDRED_RAFT__HEARTBEAT_MS", "50")])), [50, 250, 500]);
    }

    #[test]
    fn peer_names_keep_dots_and_capitals() {
        let file = format!("{FILE}'B.eu' = '127.0.0.1:2'\nc.eu.example = '127.0.0.1:3'\nc.us = '127.0.0.1:4'\n");
        assert!(load(&file).unwrap().cluster.peers.keys().eq(["B.eu", "a", "c.eu.example", "c.us"]));
        let error = load(&format!("{file}B.eu = '127.0.0.1:5'")).unwrap_err();
        assert!(error.to_string().contains("`B.eu` twice"), "{error}");
    }

    #[test]
    fn file_is_read_however_it_was_saved() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kindred.toml");
        let latin_1 = [FILE.as_bytes(), b"# Z\xfcrich"].concat();
        for bytes in kindred_test_support::saved_forms(FILE).into_iter().chain([latin_1]) {
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(Config::load(&path, Overrides::default()).unwrap().address().unwrap(), "127.0.0.1:1");
        }
        assert!(Config::load(&dir.path().join("kindred"), Overrides::default()).is_ok(), "the extension is optional");
    }

    #[test]
    fn unknown_key_is_named_in_error() {
        let error = load(&format!("{FILE}[listen]\ngatewayy = \"x\"")).unwrap_err();
        assert!(format!("{error:#}").contains("gatewayy"), "{error:#}");
    }

    #[test]
    fn node_outside_peers_needs_address() {
        assert!(load(&FILE.replace("name = \"a\"", "name = \"b\"")).is_err());
        let config = load(&FILE.replace("name = \"a\"", "name = \"b\"\naddress = \"127.0.0.1:2\"")).unwrap();
        assert_eq!(config.address().unwrap(), "127.0.0.1:2");
        assert_eq!(load(FILE).unwrap().address().unwrap(), "127.0.0.1:1");
    }
}
