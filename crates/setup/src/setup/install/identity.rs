//! A machine's identity: its CA, and the machines that it trusts at first.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use kindred_wire::pb::admin::v1::Machine;
use rcgen::KeyPair;

use super::owners::Owners;
use crate::deployment::bundle::{self, Bundle, CA_KEY, Reader};
use crate::deployment::files::{self, Access};
use crate::deployment::layout::Layout;
use crate::deployment::{MachineSettings, PendingStep, Port, authority, cluster};

const ASIDE_PREFIX: &str = "before-reset-";

pub struct NewIdentity {
    pub key: KeyPair,
    /// Includes this machine.
    pub machines: Vec<Machine>,
    pub step: PendingStep,
}

impl NewIdentity {
    /// The identity of a cluster's only machine.
    pub fn alone(bundle: &Bundle, machine: &MachineSettings, step: PendingStep) -> anyhow::Result<Self> {
        let key = KeyPair::generate()?;
        let own = Machine {
            name: machine.name.clone(),
            certificate: authority::certify_machine(bundle.file(CA_KEY)?, &key)?.into(),
            address: machine.advertised(Port::Client).to_string(),
        };
        Ok(Self { key, machines: vec![own], step })
    }

    pub(super) fn write(&self, layout: &Layout, machine: &MachineSettings, owners: &Owners) -> anyhow::Result<()> {
        let own = self.machines.iter().find(|it| it.name == machine.name).context("this machine has been removed")?;
        files::write(&layout.machine_key(), &self.key.serialize_pem(), owners.access(Reader::Node))?;
        files::write(&layout.machine_certificate(), &authority::to_pem(&own.certificate), Access::PUBLIC)?;
        cluster::save_machines(layout, machine, &self.machines)?;
        files::write_json(&layout.pending_step(), &self.step, Access::PRIVATE).map(drop)
    }
}

/// Moves an earlier identity and its data into subdirectories, because their directories may be mount points. The
/// gateway keeps its state, which has the sign-outs that a restored cluster lacks.
pub(super) fn move_aside(layout: &Layout) -> anyhow::Result<()> {
    let name = format!("{ASIDE_PREFIX}{}", kindred_client::env::real().clock.wall_ms());
    let shared = bundle::FILES.iter().map(|(name, _)| *name).filter(|name| !name.contains('/'));
    let own = ["deployment.json", "kindred.toml", "machine.pem", "secrets"];
    let config = own.into_iter().chain(shared).map(|name| layout.config(name)).filter(|path| path.exists());
    let groups = [
        (layout.config_dir(), config.collect()),
        (layout.node_dir(), current_entries(&layout.node_dir())?),
        (layout.agent_dir(), current_entries(&layout.agent_dir())?),
    ];
    for (directory, entries) in groups.into_iter().filter(|(_, entries)| !entries.is_empty()) {
        let aside = directory.join(&name);
        files::create_directory(&aside, Access::mode(0o700))?;
        for entry in entries {
            let target = aside.join(entry.file_name().unwrap_or_default());
            std::fs::rename(&entry, target).map_err(|error| files::explain("move", &entry, error))?;
        }
        eprintln!("Moved the earlier files to {}. Delete them when you no longer need them.", aside.display());
    }
    // A copy, because a repeated `restore` may name this file.
    if let Some(text) = files::read_optional(&layout.recovery_file())? {
        files::create_directory(&layout.config(&name), Access::mode(0o700))?;
        files::write(&layout.config(&name).join("recovery.json"), &text, Access::PRIVATE)?;
    }
    Ok(())
}

/// What a directory holds, apart from what was moved aside and what a new file system has.
pub(super) fn current_entries(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut current = Vec::new();
    if directory.exists() {
        for entry in directory.read_dir().map_err(|error| files::explain("read", directory, error))? {
            let name = entry?.file_name();
            if name != "lost+found" && !name.to_string_lossy().starts_with(ASIDE_PREFIX) {
                current.push(directory.join(name));
            }
        }
    }
    Ok(current)
}
