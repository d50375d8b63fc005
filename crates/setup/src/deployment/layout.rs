//! Where a machine keeps its files. The units in deploy/systemd name the same paths.

use std::path::PathBuf;

use kindred_config::certificates::managed;
use kindred_wire::caller::Role;
use kindred_wire::tls::Files;

#[derive(Clone, clap::Args)]
pub struct Layout {
    /// Keep etc/kindred and var/lib below this directory. Needs `--supervisor compose`.
    #[arg(long, value_name = "DIR", env = managed::ROOT_VARIABLE, default_value = "/", global = true)]
    #[arg(value_parser = parse_directory)]
    pub root: PathBuf,
}

/// Makes the path absolute, and refuses what units and compose files would interpret.
pub fn parse_directory(text: &str) -> Result<PathBuf, String> {
    let path = std::path::absolute(text).map_err(|error| error.to_string())?;
    let is_special = |c: char| c.is_control() || "\"'\\$%:".contains(c);
    if text.starts_with('~') || path.to_str().is_none_or(|path| path.contains(is_special) || path.contains("/..")) {
        return Err("give a full path without quotes, backslashes, `..`, `$`, `%` or `:`".to_owned());
    }
    Ok(path.components().collect())
}

impl Layout {
    pub fn path(&self, below_root: &str) -> PathBuf {
        self.root.join(below_root)
    }

    pub fn config_dir(&self) -> PathBuf {
        self.path("etc/kindred")
    }

    pub fn config(&self, name: &str) -> PathBuf {
        self.config_dir().join(name)
    }

    pub fn deployment(&self) -> PathBuf {
        self.config("deployment.json")
    }

    pub fn recovery_file(&self) -> PathBuf {
        self.config("recovery.json")
    }

    /// Exists from a change of the recovery file until setup has said to copy it.
    pub fn recovery_reminder(&self) -> PathBuf {
        self.config("recovery.changed")
    }

    pub fn machine_key(&self) -> PathBuf {
        self.config("secrets/machine.key")
    }

    pub fn machine_certificate(&self) -> PathBuf {
        self.config("machine.pem")
    }

    pub fn node_dir(&self) -> PathBuf {
        self.path("var/lib/kindred")
    }

    pub fn gateway_dir(&self) -> PathBuf {
        self.path("var/lib/kindred-gateway")
    }

    pub fn oidc_dir(&self) -> PathBuf {
        self.path("var/lib/kindred-oidc")
    }

    pub fn agent_dir(&self) -> PathBuf {
        self.path(managed::AGENT_DIR)
    }

    pub fn tls(&self, role: Role) -> Files {
        managed::files(&self.root, role)
    }

    /// The nodes' client addresses, with this machine's first.
    pub fn addresses(&self) -> PathBuf {
        self.agent_dir().join("addresses")
    }

    /// The node's `listen.hosts_file`.
    pub fn hosts(&self) -> PathBuf {
        self.agent_dir().join("hosts")
    }

    pub fn pending_step(&self) -> PathBuf {
        self.agent_dir().join("pending.json")
    }

    pub fn status(&self) -> PathBuf {
        self.agent_dir().join("status.json")
    }

    /// Exists from `kindred setup backup` until the agent has tried to save that backup.
    pub fn backup_request(&self) -> PathBuf {
        self.agent_dir().join("backup-requested")
    }

    /// Where the provider gives the agent its state, and finds a restored one.
    pub fn oidc_exchange(&self) -> PathBuf {
        self.agent_dir().join("oidc")
    }

    /// The latest state that the provider has given the agent.
    pub fn oidc_state(&self) -> PathBuf {
        self.agent_dir().join("oidc-state")
    }

    pub fn invitations(&self) -> PathBuf {
        self.agent_dir().join("invitations")
    }
}
