//! `kindred setup restore --drill`: restores onto a temporary machine, starts its node once, and deletes it.
//!
//! **Invariant:** nothing leaves the machine but reads of the backup location. No agent, gateway, probe or proxy runs,
//! and the node listens on loopback. `kindred ctl backup restore --drill` keeps it from peers, webhooks and the
//! archive.

use std::fs::File;
use std::process::Stdio;

use anyhow::{Context as _, bail};
use kindred_probe::http_client;
use kindred_process::output::{Output, thousands, timestamp};
use kindred_reports::backup::Restore;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::Args;
use super::source::Source;
use crate::deployment::bundle::{Bundle, NODE_OVERRIDES};
use crate::deployment::layout::Layout;
use crate::deployment::limits::START_TIMEOUT;
use crate::deployment::{MachineSettings, Port, files, program};
use crate::setup::install::stage::Stage;
use crate::setup::install::{Installer, preflight};
use crate::setup::status::POLL_INTERVAL;

/// The operator's settings for these would take the node off loopback, or out of its temporary directory.
const OUTWARD: [&str; 5] =
    ["KINDRED_LISTEN__", "KINDRED_NODE__", "KINDRED_CLUSTER__PEERS", "KINDRED_WEBHOOKS__", "OTEL_"];

pub(super) async fn run(layout: &Layout, args: &Args, mut bundle: Bundle, output: Output) -> anyhow::Result<()> {
    let installer = Installer::begin(layout, true)?;
    installer.require_unused("a drill would compete for its memory and disk, so use another machine")?;
    let machine = super::new_machine(args, None, &mut bundle)?;
    let machine = MachineSettings { private_address: None, gateway_listen: None, backend_listen: None, ..machine };
    preflight::check_ports(&machine, None)?;
    args.backup.apply(layout, &mut bundle).await?;
    bundle.settings.webhook = None;
    let mut variables = files::parse_variables(bundle.file(NODE_OVERRIDES)?)?;
    variables.retain(|(name, _)| !OUTWARD.iter().any(|prefix| name.to_uppercase().starts_with(prefix)));
    bundle.set_file(NODE_OVERRIDES, variables.iter().map(|(name, value)| format!("{name}='{value}'\n")).collect());

    let stage = installer.stage(&bundle, &machine)?;
    let source = Source::open(layout, &stage.layout, &bundle, args.backup_name.as_deref()).await?;
    let mut restore = source.restore(&stage.layout, args)?;
    let restored: Restore = program::run(restore.args(["--drill", "--accept-loss", &source.chosen.cluster])).await?;
    let provider_ms = source.extract_provider_state(&stage).await?;
    start_node(&stage, variables).await?;

    let accounts = restored.contents.accounts;
    let until_ms = restored.log.wall_ms;
    let mut text = format!(
        "The drill has passed. A node started with {} accounts, and the writes up to {}.\n",
        thousands(accounts),
        timestamp(until_ms)
    );
    if let Some(wall_ms) = provider_ms {
        text += &format!("The OpenID Connect provider's state is from {}.\n", timestamp(wall_ms));
    }
    let value = json!({
        "drill": true, "restored": source.chosen, "restored_until_ms": until_ms, "accounts": accounts,
        "provider_state_ms": provider_ms,
    });
    output.print(&value, text + "The restored data and secrets are deleted again.")
}

/// Returns once the node has been ready, and has stopped.
async fn start_node(stage: &Stage, variables: Vec<(String, String)>) -> anyhow::Result<()> {
    let log = stage.layout.path("node.log");
    let mut command = program::plain(&["serve", "--lifeline", "--config"])?;
    command.arg(stage.layout.config("kindred.toml")).envs(variables);
    let mut node = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(File::create(&log)?).spawn()?;
    let http = http_client(None)?;
    let url = format!("http://{}/readyz", stage.deployment.machine.local(Port::NodeMetrics));
    let ready = async {
        while matches!(node.try_wait(), Ok(None)) {
            if http.get(&url).send().await.is_ok_and(|response| response.status().is_success()) {
                return true;
            }
            sleep(POLL_INTERVAL / 4).await;
        }
        false
    };
    let is_ready = timeout(START_TIMEOUT, ready).await.unwrap_or(false);
    let written = files::read(&log);
    // It may have exited already.
    _ = node.kill().await;
    if !is_ready {
        let written = written.context("the restored node did not start")?;
        bail!("the restored node did not start, and last logged: {}", written.lines().last().unwrap_or("nothing"));
    }
    Ok(())
}
