//! The users of the services, and the directories and files that each may use.

use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;

use anyhow::Context as _;
use kindred_wire::caller::Role;
use rustix::process::{getegid, geteuid};

use super::identity::current_entries;
use super::service::run;
use super::systemd;
use crate::deployment::backup_disk::{BackupDisk, is_backup_file};
use crate::deployment::bundle::Reader;
use crate::deployment::files::{self, Access};
use crate::deployment::layout::Layout;
use crate::deployment::{Deployment, Supervisor};

/// A user id and a group id.
type Ids = (u32, u32);

pub(super) struct Owners {
    pub(super) node: Ids,
    pub(super) gateway: Ids,
    pub(super) oidc: Ids,
}

impl Owners {
    pub(super) fn create(supervisor: Supervisor) -> anyhow::Result<Self> {
        let [node, gateway, oidc] = match supervisor {
            Supervisor::Systemd => {
                systemd::create_users()?;
                [look_up("kindred")?, look_up("kindred-gateway")?, look_up("kindred-oidc")?]
            }
            // The first is the images' user. Distributions assign none of the three.
            Supervisor::Compose if files::is_root() => [65532, 65531, 65530].map(|id| (id, id)),
            Supervisor::Compose => [(geteuid().as_raw(), getegid().as_raw()); 3],
        };
        Ok(Self { node, gateway, oidc })
    }

    pub(super) fn access(&self, reader: Reader) -> Access {
        match reader {
            Reader::Everyone => Access::PUBLIC,
            _ if !files::is_root() => Access::PRIVATE,
            Reader::Node | Reader::Supervisor => owned(0o640, (0, self.node.1)),
            Reader::Gateway => owned(0o640, (self.node.0, self.gateway.1)),
            Reader::Oidc => owned(0o640, (self.node.0, self.oidc.1)),
        }
    }

    pub(super) fn create_directories(&self, layout: &Layout, deployment: &Deployment) -> anyhow::Result<()> {
        let certificates = |role: Role| layout.agent_dir().join(role.name());
        let mut directories = vec![
            (layout.config_dir(), owned(0o755, (0, 0))),
            (layout.config("secrets"), Access::mode(0o711)),
            (layout.node_dir(), owned(0o700, self.node)),
            (layout.gateway_dir(), owned(0o700, self.gateway)),
            (layout.agent_dir(), owned(0o755, self.node)),
            (layout.invitations(), owned(0o700, self.node)),
            (certificates(Role::Node), owned(0o700, self.node)),
            (certificates(Role::Operator), owned(0o700, self.node)),
            // With the setgid bit, the gateway can read what the agent writes here.
            (certificates(Role::Gateway), owned(0o2750, (self.node.0, self.gateway.1))),
        ];
        if deployment.shared.oidc_domain.is_some() {
            directories.push((layout.oidc_dir(), owned(0o700, self.oidc)));
            // The same, for what the provider writes for the agent.
            directories.push((layout.oidc_exchange(), owned(0o2770, (self.oidc.0, self.node.1))));
        }
        directories.iter().try_for_each(|(path, access)| files::create_directory(path, *access))
    }

    /// Gives a backup directory to the agent and the node, unless it also holds other files or its volume is missing.
    pub(super) fn prepare_backups(&self, layout: &Layout, deployment: &Deployment) {
        let Some(directory) = deployment.shared.backup_directory(layout) else { return };
        let path = Path::new(&directory);
        if BackupDisk::of(layout, &deployment.shared) == BackupDisk::Unmounted {
            return;
        }
        let prepare = || {
            if !path.exists() {
                return files::create_directory(path, owned(0o700, self.node));
            }
            let (backups, others): (Vec<_>, Vec<_>) =
                current_entries(path)?.into_iter().partition(|it| is_backup_file(it));
            if others.is_empty() && path.metadata()?.uid() != self.node.0 {
                owned(path.metadata()?.mode() & 0o7777, self.node).restore(path)?;
            }
            backups.iter().try_for_each(|backup| self.give_entry(backup))
        };
        // A network file system may refuse root, and still let the agent write. The first backup shows that.
        if let Err(error) = prepare() {
            eprintln!("kindred: warning: {error:#}; the user with id {} must be able to write there", self.node.0);
        }
    }

    /// Gives the node the files that root has restored into `directory`.
    pub(super) fn give_to_node(&self, directory: &Path) -> anyhow::Result<()> {
        current_entries(directory)?.iter().try_for_each(|entry| self.give_entry(entry))
    }

    fn give_entry(&self, path: &Path) -> anyhow::Result<()> {
        let Ok(metadata) = path.symlink_metadata() else { return Ok(()) };
        if !files::is_root() || metadata.uid() == self.node.0 {
            return Ok(());
        }
        // The contents come first, so that an interrupted run is completed by the next.
        if metadata.is_dir() {
            self.give_to_node(path)?;
        }
        lchown(path, Some(self.node.0), Some(self.node.1))
            .map_err(|error| files::explain("set the owner of", path, error))
    }
}

fn owned(mode: u32, owner: Ids) -> Access {
    Access { mode, owner: Some(owner) }
}

fn look_up(user: &str) -> anyhow::Result<Ids> {
    let id = |flag| run("id", &[flag, user])?.trim().parse().with_context(|| format!("cannot find the user {user}"));
    Ok((id("-u")?, id("-g")?))
}
