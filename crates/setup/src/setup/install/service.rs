//! The services of a machine, whichever supervisor runs them.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};

use crate::deployment::bundle::{
    AGENT_OVERRIDES, BACKUP_CREDENTIALS, BACKUP_KEY, DPOP_NONCE_KEY, GATEWAY_OVERRIDES, NODE_OVERRIDES,
    OIDC_BACKEND_KEY, OIDC_CLIENT_SECRET, OIDC_VARIABLES, PROBE_KEY, PROBE_OVERRIDES, REGION_KEYS,
};
use crate::deployment::layout::Layout;
use crate::deployment::{Deployment, Supervisor, files};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Service {
    Agent,
    Node,
    Gateway,
    Oidc,
    Probe,
}

impl Service {
    /// In the order in which they start.
    pub(super) const ALL: [Self; 5] = [Self::Agent, Self::Node, Self::Gateway, Self::Oidc, Self::Probe];

    /// The services that this machine runs.
    pub fn of(deployment: &Deployment) -> Vec<Self> {
        Self::ALL.into_iter().filter(|service| deployment.runs_oidc() || *service != Self::Oidc).collect()
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Agent => "agent",
            Self::Node => "node",
            Self::Gateway => "gateway",
            Self::Oidc => "oidc",
            Self::Probe => "probe",
        }
    }

    pub(super) fn unit(self) -> String {
        if self == Self::Node { "kindred.service".to_owned() } else { format!("kindred-{}.service", self.name()) }
    }

    /// The file with the operator's own variables.
    pub fn overrides(self) -> &'static str {
        match self {
            Self::Agent => AGENT_OVERRIDES,
            Self::Node => NODE_OVERRIDES,
            Self::Gateway => GATEWAY_OVERRIDES,
            Self::Oidc => OIDC_VARIABLES,
            Self::Probe => PROBE_OVERRIDES,
        }
    }

    /// Setup's variables for it, and then the operator's.
    pub fn variables(self, layout: &Layout) -> anyhow::Result<Vec<(String, String)>> {
        let mut variables = files::read_variables(&layout.config(&format!("{}.env", self.name())))?;
        variables.extend(files::read_variables(&layout.config(self.overrides()))?);
        Ok(variables)
    }

    /// The files after whose change it must restart.
    pub(super) fn inputs(self, layout: &Layout) -> Vec<PathBuf> {
        let names: &[&str] = match self {
            Self::Agent => &["deployment.json", AGENT_OVERRIDES, BACKUP_CREDENTIALS, BACKUP_KEY],
            Self::Node => &["kindred.toml", "node.env", NODE_OVERRIDES, REGION_KEYS],
            Self::Gateway => &["gateway.env", GATEWAY_OVERRIDES, DPOP_NONCE_KEY],
            Self::Oidc => &["kindred-oidc.toml", "oidc.env", OIDC_VARIABLES, OIDC_BACKEND_KEY, OIDC_CLIENT_SECRET],
            Self::Probe => &["probe.env", PROBE_OVERRIDES, PROBE_KEY],
        };
        names.iter().map(|name| layout.config(name)).collect()
    }

    pub fn log_command(self, layout: &Layout, deployment: &Deployment) -> String {
        let file = layout.config("compose.yaml");
        match deployment.shared.supervisor {
            Supervisor::Systemd => format!("journalctl --unit {}", self.unit()),
            Supervisor::Compose => format!("docker compose --file {file:?} logs {}", self.name()),
        }
    }
}

/// Runs one of the system's programs, and returns its output.
pub(super) fn run(program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("cannot run {program}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`{program} {}` failed: {}", arguments.join(" "), errors.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
