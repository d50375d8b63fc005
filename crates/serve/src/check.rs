//! `kindred serve --check`.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use kindred_config::region_keys::KekFile;
use kindred_config::{Config, Overrides};
use kindred_core::cluster::version::{Build, ClusterVersion};
use kindred_process::output::{Exit, Output};
use kindred_rocks::RocksEngine;
use kindred_store::engine;
use kindred_telemetry::server;

use crate::damage;
use crate::options::{shard_map, shared_settings};
use crate::setup::Setup;

pub(crate) fn check(file: &Path, overrides: Overrides, output: Output, build: Build) -> anyhow::Result<()> {
    let Setup { config, keks, transport, mut warnings, .. } =
        Setup::load(file, overrides, build).map_err(Exit::usage)?;
    warnings.extend(kindred_telemetry::Settings::from_env().err().as_ref().map(server::tracing_warning));
    warnings.extend(check_store(file, &config, &keks)?);
    warnings.extend(transport.tls.and_then(|tls| tls.expiry_warning()));
    if output == Output::Table {
        warnings.iter().for_each(|warning| eprintln!("kindred: warning: {warning}"));
    }
    let text = format!("{}: the configuration is valid", file.display());
    output.print(&serde_json::json!({ "config": file, "good": true, "warnings": warnings }), text)
}

/// Fails if the data directory belongs to another node, other settings or a newer binary. Returns warnings about
/// token settings and keys that differ from the stored ones. A node may be using the data directory.
fn check_store(file: &Path, config: &Config, keks: &KekFile) -> anyhow::Result<Vec<String>> {
    let data_dir = &config.node.data_dir;
    let engine = RocksEngine::open_read_only(data_dir).map_err(|error| match error {
        engine::Error::Corrupt(cause) => anyhow::Error::msg(damage::describe(config, file, &cause)),
        error => error.into(),
    });
    let Some(engine) = engine.with_context(|| format!("read data directory {}", data_dir.display()))? else {
        return Ok(Vec::new());
    };
    let map = shard_map(config);
    let settings = shared_settings(config)?;
    kindred_replica::check_data_dir(&*engine, &config.node.name, &settings, &map, ClusterVersion::LATEST)
        .map_err(|error| start_error(error.into(), config))?;
    let vault = Arc::new(kindred_node::vault::KekVault { keks: keks.keks(), env: kindred_client::env::real() });
    let differences = kindred_replica::stored_differences(&*engine, &settings, &map, vault)?;
    let migration = kindred_replica::legacy::version_to_migrate(&*engine)?.map(|version| {
        format!(
            "the data directory has cluster version {version}, so the node would migrate it, which cannot be undone \
             and needs all nodes stopped; see docs/how-to/upgrade.md"
        )
    });
    Ok(differences.into_iter().map(|it| format!("{it}; the node would stay unready")).chain(migration).collect())
}

pub(crate) fn start_error(error: kindred_node::Error, config: &Config) -> anyhow::Error {
    match error {
        kindred_node::Error::Replica(error) if error.is_mismatch() => {
            Exit::usage(format!("{}: {error}", config.node.data_dir.display()))
        }
        error => error.into(),
    }
}
