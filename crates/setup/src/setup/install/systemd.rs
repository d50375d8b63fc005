//! Runs the services with the units in deploy/systemd, behind the distribution's Caddy.

use std::path::{Path, PathBuf};

use anyhow::Context as _;

use super::caddy::{self, GlobalOptions};
use super::generated::{Generated, digest};
use super::memory::Memory;
use super::service::{Service, run};
use crate::agent::status::{Status, Task};
use crate::deployment::files::{self, Access};
use crate::deployment::layout::Layout;
use crate::deployment::{Deployment, Proxy};

const LOCAL_UNITS: &str = "/etc/systemd/system";
const PACKAGED_UNITS: &str = "/lib/systemd/system";
const PACKAGED_PROGRAM: &str = "/usr/bin/kindred";
const CADDY: &str = "caddy.service";
const CADDY_DROP_IN: &str = "/etc/systemd/system/caddy.service.d/kindred.conf";
const CADDYFILE: &str = "/etc/caddy/Caddyfile";

macro_rules! shipped {
    ($name:literal) => {
        include_str!(concat!("../../../../../deploy/systemd/", $name))
    };
}

fn unit_text(service: Service) -> &'static str {
    match service {
        Service::Agent => shipped!("kindred-agent.service"),
        Service::Node => shipped!("kindred.service"),
        Service::Gateway => shipped!("kindred-gateway.service"),
        Service::Oidc => shipped!("kindred-oidc.service"),
        Service::Probe => shipped!("kindred-probe.service"),
    }
}

fn local_unit(service: Service) -> PathBuf {
    Path::new(LOCAL_UNITS).join(service.unit())
}

pub(super) fn create_users() -> anyhow::Result<()> {
    let lines = shipped!("kindred.sysusers").lines().filter(|line| !line.starts_with('#'));
    run("systemd-sysusers", &std::iter::once("--inline").chain(lines).collect::<Vec<_>>()).map(drop)
}

/// Writes the units, unless the package has installed them.
pub(super) fn write(deployment: &Deployment, memory: Memory, generated: &mut Generated) -> anyhow::Result<()> {
    let program = format!("ExecStart=\"{}\"", std::env::current_exe()?.display());
    for service in Service::ALL {
        let path = local_unit(service);
        if !Path::new(PACKAGED_UNITS).join(service.unit()).exists() {
            let text = unit_text(service).replace(&format!("ExecStart={PACKAGED_PROGRAM}"), &program);
            generated.write(&path, &text, Access::PUBLIC)?;
        } else if generated.is_unedited(&path) {
            files::remove(&path)?;
        }
    }
    super::legacy::remove_backups_drop_in(&local_unit(Service::Agent), generated)?;
    write_caddy_drop_in(deployment.shared.proxy, memory, generated)
}

/// The distribution's unit has no memory limit, and does not restart Caddy.
fn write_caddy_drop_in(proxy: Proxy, memory: Memory, generated: &mut Generated) -> anyhow::Result<()> {
    let path = Path::new(CADDY_DROP_IN);
    if proxy == Proxy::Own {
        return if generated.is_unedited(path) { files::remove(path) } else { Ok(()) };
    }
    let text = format!(
        "\
# Written by `kindred setup`. Put your own settings in override.conf, with `systemctl edit caddy`.
[Unit]
StartLimitIntervalSec=0

[Service]
Environment=GOMEMLIMIT={heap}MiB
MemoryMax={max}M
MemorySwapMax=0
# If the whole machine runs out of memory first, the kernel also chooses Caddy.
OOMScoreAdjust=500
Restart=on-abnormal
",
        heap = memory.caddy_heap_mib(),
        max = memory.caddy_max_mib(),
    );
    files::create_directory(&Path::new(LOCAL_UNITS).join(format!("{CADDY}.d")), Access::mode(0o755))?;
    generated.write(path, &text, Access::PUBLIC)
}

pub(super) fn start(layout: &Layout, deployment: &Deployment, generated: &mut Generated) -> anyhow::Result<()> {
    let services = Service::of(deployment);
    run("systemctl", &["daemon-reload"])?;
    disable(&Service::ALL.into_iter().filter(|service| !services.contains(service)).collect::<Vec<_>>())?;
    if Status::read(layout).is_ok_and(|status| matches!(status.outcome(Task::Backup), Some(Err(_)))) {
        // The agent then tries again at once.
        generated.started.remove(&Service::Agent.unit());
    }
    for service in services {
        let inputs = [service.inputs(layout), vec![local_unit(service)]].concat();
        start_unit(&service.unit(), &inputs, "restart", generated)?;
    }
    if deployment.shared.proxy == Proxy::Caddy {
        start_caddy(layout.config("Caddyfile"), generated)?;
        // A reload does not change Caddy's environment, but it has shown that Caddy can start.
        let digest = digest(&[CADDY_DROP_IN.into()]);
        if generated.started.insert(CADDY_DROP_IN.to_owned(), digest.clone()) != Some(digest) {
            run("systemctl", &["restart", CADDY])?;
        }
    } else if generated.started.remove(CADDY).is_some() {
        generated.started.remove(CADDY_DROP_IN);
        // The imported file has no sites any more, and Caddy may have been uninstalled.
        _ = run("systemctl", &["try-restart", CADDY]);
    }
    generated.save()
}

fn start_unit(unit: &str, inputs: &[PathBuf], on_change: &str, generated: &mut Generated) -> anyhow::Result<()> {
    let digest = digest(inputs);
    run("systemctl", &["enable", "--force", unit])?;
    run("systemctl", &[if generated.started.get(unit) == Some(&digest) { "start" } else { on_change }, unit])?;
    generated.started.insert(unit.to_owned(), digest);
    generated.save()
}

/// Has the provider check its configuration, as its unit would run it.
pub(super) fn check_provider(layout: &Layout) -> anyhow::Result<()> {
    let variables = format!("--property=EnvironmentFile={}", layout.config(Service::Oidc.overrides()).display());
    let config = layout.config("kindred-oidc.toml").display().to_string();
    let unit = ["--quiet", "--pipe", "--wait", "--collect", "--uid=kindred-oidc", &variables];
    // `env` finds the program on systemd's PATH, and not on that of the operator's shell.
    run("systemd-run", &[&unit[..], &["/usr/bin/env", "kindred-oidc", "check", "--config", &config]].concat()).map(drop)
}

pub(super) fn disable(services: &[Service]) -> anyhow::Result<()> {
    services.iter().rev().try_for_each(|service| run("systemctl", &["disable", "--now", &service.unit()]).map(drop))
}

/// Adds the import and the global options to Caddy's own file, which keeps its other sites, its owner and its mode.
fn start_caddy(sites: PathBuf, generated: &mut Generated) -> anyhow::Result<()> {
    let path = Path::new(CADDYFILE);
    let write = |bytes: &[u8]| std::fs::write(path, bytes).map_err(|error| files::explain("write", path, error));
    let before = std::fs::read(path).map_err(|error| files::explain("read", path, error))?;
    let text = String::from_utf8_lossy(&before);
    let import = format!("import {}", sites.display());
    let mut after = match caddy::global_options(&text, &import) {
        GlobalOptions::Added(text) => text.into_bytes(),
        GlobalOptions::Present => before.clone(),
        GlobalOptions::Withheld => {
            eprintln!(
                "kindred: warning: {CADDYFILE} may have other sites, so setup does not limit the size of headers or \
                 the time for a request, and slow clients can fill Caddy's memory; add the global option `servers` \
                 there, as under \"Memory\" in the manual's \"Run on one machine\""
            );
            before.clone()
        }
    };
    if !text.lines().any(|line| line.trim() == import) {
        after.extend(format!("\n{import}\n").bytes());
    }
    let is_changed = after != before;
    let written = if is_changed { write(&after) } else { Ok(()) };
    let started = written.and_then(|()| start_unit(CADDY, &[sites, path.to_owned()], "reload-or-restart", generated));
    started.or_else(|error| {
        // The other sites must still start at the next boot.
        if is_changed {
            write(&before)?;
        }
        Err(error).context(
            "Caddy cannot serve the domain, and `journalctl --unit caddy` says why; if it already has that site, or \
             another server has port 443, pass --proxy own",
        )
    })
}
