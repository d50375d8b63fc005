//! Finds what would keep the services from starting, before they are touched.

use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::Context as _;
use kindred_process::output::Exit;

use super::service::{Service, run};
use crate::deployment::layout::{Layout, parse_directory};
use crate::deployment::{Deployment, MachineSettings, Port, Proxy, Supervisor, program};

/// The units' sandbox hides these.
const HIDDEN: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];
/// It makes these read-only.
const READ_ONLY: [&str; 4] = ["/boot", "/efi", "/etc", "/usr"];
const NODE_MAJOR_MIN: u32 = 20;

pub(super) fn check(layout: &Layout, deployment: &Deployment, no_start: bool) -> anyhow::Result<()> {
    let backups = deployment.shared.backup_directory(layout).unwrap_or_default();
    let own = [layout.config_dir(), layout.node_dir(), layout.agent_dir(), layout.gateway_dir()];
    require(
        backups.is_empty() || own.iter().all(|it| !it.starts_with(&backups) && !Path::new(&backups).starts_with(it)),
        "--backup overlaps Kindred's configuration or data; give the backups a directory of their own",
    )?;
    require(
        deployment.shared.proxy == Proxy::Caddy
            || deployment.machine.listen(Port::Gateway).ip().is_loopback()
            || !deployment.shared.trusted_proxies.is_empty(),
        "--gateway-listen is open to a proxy that the gateway does not trust, so all users would share the limits of \
         one address; pass --trusted-proxy with the proxy's address",
    )?;
    if deployment.shared.supervisor == Supervisor::Compose {
        let advice = "Docker Compose is not available; install it, or pass --no-start to only write the files";
        return require(no_start || run("docker", &["compose", "version"]).is_ok(), advice);
    }
    require(layout.root == Path::new("/"), "--root needs --supervisor compose, because the units have fixed paths")?;
    let is_hidden = |path: &Path| HIDDEN.iter().any(|hidden| path.starts_with(hidden));
    let backups = Path::new(&backups).canonicalize().unwrap_or(backups.into());
    require(
        !is_hidden(&backups) && !READ_ONLY.iter().any(|system| backups.starts_with(system)),
        "--backup is in a home, temporary or system directory, to which the services cannot write; use one such as \
         /mnt/backups/kindred",
    )?;
    let program = std::env::current_exe()?;
    require(
        !is_hidden(&program) && parse_directory(&program.to_string_lossy()).is_ok(),
        "the services cannot run this program where it is; install it in /usr/local/bin",
    )?;
    require(program.metadata()?.mode() & 0o001 != 0, "the services' users may not run this program; give it mode 755")?;
    if no_start {
        return Ok(());
    }
    require(
        Path::new("/run/systemd/system").exists(),
        "systemd is not running; pass --supervisor compose, or --no-start to only write the files",
    )?;
    require(
        deployment.shared.proxy == Proxy::Own || run("systemctl", &["cat", "caddy.service"]).is_ok(),
        "Caddy is not installed; run `apt install caddy`, or pass --proxy own",
    )?;
    require(
        !deployment.runs_oidc() || has_provider(),
        "the OpenID Connect provider needs Node.js 22; install that for all users and run `npm install --global \
         ./kindred-oidc-*.tgz`, or pass --run-oidc false",
    )
}

/// Looks where the unit does, which is not in a version manager's directory.
fn has_provider() -> bool {
    let find = |name| {
        ["/usr/local/bin", "/usr/bin"]
            .map(|bin| format!("{bin}/{name}"))
            .into_iter()
            .find(|path| Path::new(path).exists())
    };
    let major = || run(&find("node")?, &["--version"]).ok()?.split(['v', '.']).nth(1)?.parse::<u32>().ok();
    find("kindred-oidc").is_some() && major().is_some_and(|major| major >= NODE_MAJOR_MIN)
}

fn require(condition: bool, advice: &str) -> anyhow::Result<()> {
    if condition { Ok(()) } else { Err(Exit::usage(advice)) }
}

/// Tries the ports, except those that the `running` services hold.
pub fn check_ports(machine: &MachineSettings, running: Option<&MachineSettings>) -> anyhow::Result<()> {
    let internal =
        [Port::Client, Port::Peer, Port::NodeMetrics, Port::GatewayMetrics, Port::ProbeMetrics, Port::AgentMetrics];
    let chosen = [(Port::Gateway, "--gateway-listen"), (Port::Backend, "--backend-listen")];
    // Kept open, so that two listeners with one port are found too.
    let mut listeners = Vec::new();
    for (port, flag) in internal.map(|port| (port, "--port")).into_iter().chain(chosen) {
        let address = machine.listen(port);
        require(address.port() >= 1024, &format!("{flag}: the services are unprivileged, so use a port from 1024"))?;
        let is_held = running.is_some_and(|running| running.listen(port).port() == address.port());
        let bound = TcpListener::bind((address.ip(), if is_held { 0 } else { address.port() }));
        listeners.push(bound.map_err(|error| {
            Exit::usage(format!("cannot listen on {address}: {error}; free that address, or pass another {flag}"))
        })?);
    }
    Ok(())
}

/// Keeps a wrong value in the operator's variables from stopping a running service.
pub(super) async fn check_values(layout: &Layout) -> anyhow::Result<()> {
    let config = layout.config("kindred.toml").display().to_string();
    let checks: [(Service, &[&str]); 3] = [
        (Service::Node, &["config", "show", "--config", &config]),
        (Service::Gateway, &["check-gateway"]),
        (Service::Probe, &["check-probe"]),
    ];
    for (service, arguments) in checks {
        let mut check = program::command(arguments)?;
        program::succeed(check.envs(service.variables(layout)?)).await.with_context(|| invalid_settings(service))?;
    }
    Ok(())
}

pub(super) fn invalid_settings(service: Service) -> String {
    format!("the {} service's settings are invalid", service.name())
}
