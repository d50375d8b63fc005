//! Where `kindred agent` keeps a machine's certificates.

use std::path::{Path, PathBuf};

use kindred_wire::caller::Role;
use kindred_wire::tls::Files;

pub const ROOT_VARIABLE: &str = "KINDRED_ROOT";
pub const AGENT_DIR: &str = "var/lib/kindred-agent";
/// The roles that have a certificate. The probe runs as the gateway's user, and so shares that one.
pub const ROLES: [Role; 3] = [Role::Node, Role::Gateway, Role::Operator];

/// The key and the chain are one file, so that one rename replaces both.
pub fn files(root: &Path, role: Role) -> Files {
    let directory = root.join(AGENT_DIR);
    let identity = directory.join(role.name()).join("identity.pem");
    Files { certificate: identity.clone(), key: identity, trust: directory.join("machines.pem") }
}

/// The files of `role`, if `kindred setup` has run on this machine.
pub fn find(role: Role) -> Option<Files> {
    let root = std::env::var_os(ROOT_VARIABLE).map_or(PathBuf::from("/"), PathBuf::from);
    Some(files(&root, role)).filter(|files| files.trust.exists())
}
