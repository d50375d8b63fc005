//! A complete machine below a temporary root, on which a restore is tried before it changes the real one.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use tempfile::TempDir;

use super::identity::NewIdentity;
use super::owners::Owners;
use super::{Installer, write_files};
use crate::deployment::bundle::Bundle;
use crate::deployment::files::{self, Access};
use crate::deployment::layout::Layout;
use crate::deployment::{Deployment, FORMAT, MachineSettings, PendingStep, Supervisor};

/// Fixed, so that the next command deletes what a killed one has left. Setup's lock keeps two from sharing it.
const NAME: &str = "kindred-stage";

pub struct Stage {
    pub layout: Layout,
    pub deployment: Deployment,
    _root: TempDir,
}

impl Installer<'_> {
    pub fn stage(&self, bundle: &Bundle, machine: &MachineSettings) -> anyhow::Result<Stage> {
        let parent = self.layout.path("var/lib");
        if !parent.exists() {
            files::create_directory(&parent, Access::mode(0o755))?;
        }
        _ = std::fs::remove_dir_all(parent.join(NAME));
        let mut builder = tempfile::Builder::new();
        let root = builder.prefix(NAME).rand_bytes(0).permissions(Permissions::from_mode(0o700)).tempdir_in(&parent);
        let root = root.map_err(|error| files::explain("write", &parent, error))?;
        let layout = Layout { root: root.path().to_owned() };
        let deployment = Deployment { format: FORMAT, shared: bundle.settings.clone(), machine: machine.clone() };
        let identity = NewIdentity::alone(bundle, machine, PendingStep::Restore)?;
        // These owners need no entry in /etc/passwd.
        write_files(&layout, &deployment, bundle, Some(identity), &Owners::create(Supervisor::Compose)?)?;
        Ok(Stage { layout, deployment, _root: root })
    }
}
