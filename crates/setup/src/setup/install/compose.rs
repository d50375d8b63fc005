//! Runs the services with Docker Compose.
//!
//! The containers use the host's network and paths. The configuration and the commands are thus the same as with
//! systemd, and Docker publishes no port past the host's firewall.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use serde_json::Value;

use super::generated::{Generated, digest};
use super::memory::Memory;
use super::owners::Owners;
use super::service::{self, Service};
use crate::agent::status::Status;
use crate::deployment::files::Access;
use crate::deployment::layout::Layout;
use crate::deployment::{Deployment, Proxy};

const HEAD: &str = "\
# Written by `kindred setup`. Put your own changes in compose.override.yaml.
name: kindred

x-service: &service
  network_mode: host
  restart: unless-stopped
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]
  security_opt: [\"no-new-privileges:true\"]
  ulimits: { core: 0, nofile: 65536 }
  logging: { driver: local }

services:";
const HOST_CAS: &str = "/etc/ssl/certs/ca-certificates.crt";

pub(super) fn run(layout: &Layout, arguments: &[&str]) -> anyhow::Result<()> {
    invoke(layout, arguments)
        .context("Docker must be running and have the release's images (`docker load --input FILE`)")
}

fn invoke(layout: &Layout, arguments: &[&str]) -> anyhow::Result<()> {
    let directory = layout.config_dir().display().to_string();
    service::run("docker", &[&["compose", "--project-directory", &directory], arguments].concat()).map(drop)
}

pub(super) fn start(layout: &Layout) -> anyhow::Result<()> {
    let lacked_volume = Status::read(layout).is_ok_and(|status| status.lacks_volume);
    run(layout, &["up", "--detach", "--remove-orphans"])?;
    // A container does not see a volume that was mounted after its start.
    if lacked_volume { run(layout, &["restart", Service::Agent.name(), Service::Node.name()]) } else { Ok(()) }
}

/// Has the provider check its configuration, in a container like its own.
pub(super) fn check_provider(layout: &Layout) -> anyhow::Result<()> {
    let config = layout.config("kindred-oidc.toml").display().to_string();
    invoke(layout, &["run", "--rm", "--no-deps", "-T", Service::Oidc.name(), "check", "--config", &config])
}

pub(super) fn write(
    layout: &Layout,
    deployment: &Deployment,
    owners: &Owners,
    memory: Memory,
    generated: &mut Generated,
) -> anyhow::Result<()> {
    let mut text = HEAD.to_owned();
    for service in Service::of(deployment) {
        text += &container(layout, deployment, owners, service);
    }
    if deployment.shared.proxy == Proxy::Caddy {
        let sites = layout.config("Caddyfile");
        let mount = format!("{}:/etc/caddy/Caddyfile:ro", sites.display());
        text += &header("caddy", "caddy:2", &[sites]);
        text += &format!("    mem_limit: {0}m\n    memswap_limit: {0}m\n", memory.caddy_max_mib());
        text += "    oom_score_adj: 500\n";
        // A stopping Caddy closes its ports, and then waits for streams that never end.
        text += "    stop_grace_period: 2s\n";
        text += &list("environment", [format!("GOMEMLIMIT={}MiB", memory.caddy_heap_mib())]);
        text += &list("cap_add", ["NET_BIND_SERVICE"]);
        text += &list("volumes", [&mount, "caddy-data:/data", "caddy-config:/config"]);
        text += "\nvolumes:\n  caddy-data:\n  caddy-config:\n";
    }
    generated.write(&layout.config("compose.yaml"), &text, Access::PUBLIC)
}

fn container(layout: &Layout, Deployment { shared, .. }: &Deployment, owners: &Owners, service: Service) -> String {
    let show = |path: &Path| path.display().to_string();
    let serve = |file| vec!["serve".to_owned(), "--config".to_owned(), show(&layout.config(file))];
    // If the volume is missing, Docker mounts an empty directory of root's, so the container still starts.
    let with_backups = |own: PathBuf| -> Vec<PathBuf> {
        std::iter::once(own).chain(shared.backup_directory(layout).map(PathBuf::from)).collect()
    };
    let (user, command, writable) = match service {
        Service::Agent => {
            let command = vec!["agent".to_owned(), "--root".to_owned(), show(&layout.root)];
            (owners.node, command, with_backups(layout.agent_dir()))
        }
        Service::Node => (owners.node, serve("kindred.toml"), with_backups(layout.node_dir())),
        Service::Gateway => (owners.gateway, vec!["gateway".to_owned()], vec![layout.gateway_dir()]),
        Service::Oidc => (owners.oidc, serve("kindred-oidc.toml"), vec![layout.oidc_dir(), layout.oidc_exchange()]),
        Service::Probe => (owners.gateway, vec!["probe".to_owned()], Vec::new()),
    };
    let version = env!("CARGO_PKG_VERSION");
    let image = match service {
        Service::Oidc => format!("kindred-oidc:{version}"),
        _ => shared.image.clone().unwrap_or(format!("kindred:{version}")),
    };
    // Directories, because a container would not see a mounted file being replaced.
    let mut readable = vec![layout.config_dir()];
    readable.extend(matches!(service, Service::Node | Service::Gateway | Service::Probe).then(|| layout.agent_dir()));
    // Setup has checked the identity provider and the bucket with the host's CAs.
    readable.extend(Some(PathBuf::from(HOST_CAS)).filter(|path| path.exists()));
    let mounts = readable.iter().map(|path| (path, "ro")).chain(writable.iter().map(|path| (path, "rw")));

    let inputs = service.inputs(layout);
    let variables = ["env", "local.env"].map(|extension| layout.config(&format!("{}.{extension}", service.name())));
    let mut text = header(service.name(), &image, &inputs);
    text += &format!("    user: \"{}:{}\"\n", user.0, user.1);
    text += &list("command", command);
    text += &list("env_file", variables.iter().filter(|path| path.exists()).map(|path| show(path)));
    text + &list("volumes", mounts.map(|(path, mode)| format!("{0}:{0}:{mode}", path.display())))
}

/// The label makes Compose replace the container when one of its `inputs` has changed.
fn header(name: &str, image: &str, inputs: &[PathBuf]) -> String {
    let image = quote(image);
    let labels = list("labels", [format!("io.kindred.configuration={}", digest(inputs))]);
    format!("\n  {name}:\n    <<: *service\n    image: {image}\n{labels}")
}

fn list(key: &str, items: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let lines: Vec<_> = items.into_iter().map(|item| format!("      - {}\n", quote(item.as_ref()))).collect();
    if lines.is_empty() { String::new() } else { format!("    {key}:\n{}", lines.concat()) }
}

/// A JSON string is a YAML string, in which Compose then expands `$`.
fn quote(text: &str) -> String {
    Value::from(text).to_string().replace('$', "$$")
}
