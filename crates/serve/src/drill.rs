//! A drill is a restored node that cannot disturb the cluster that it was restored from.

use std::io;
use std::path::Path;

use kindred_config::Config;

/// Marks the data directory of a drill.
const FILE: &str = "DRILL";

/// Call it before the restore writes the data, so that no drill's data ever lacks the mark.
pub fn mark(data_dir: &Path, is_drill: bool) -> io::Result<()> {
    let path = data_dir.join(FILE);
    match is_drill {
        true => std::fs::File::create(path)?.sync_all(),
        false if path.exists() => std::fs::remove_file(path),
        false => Ok(()),
    }
}

pub fn is_drill(data_dir: &Path) -> bool {
    data_dir.join(FILE).exists()
}

/// Leaves the node without peers, and without a port on which one could reach it. A node that met the original cluster
/// would stop it, because it has the later incarnation.
pub fn isolate(config: &mut Config) {
    let name = config.node.name.clone();
    config.cluster.peers.retain(|peer, _| *peer == name);
    config.listen.node = "127.0.0.1:0".into();
}
