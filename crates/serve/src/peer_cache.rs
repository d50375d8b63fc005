//! Keeps a node's [`PeerCache`] in a file beside its store. It is not in the store, because its format must not depend
//! on the cluster version.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kindred_core::id::ShardId;
use kindred_process::files;
use kindred_replica::{PeerCache, Replicas};
use serde::{Deserialize, Serialize};

const FILE_NAME: &str = "peers.json";
/// Shorter than the time from one node becoming ready to the next being stopped in a rolling update.
const SAVE_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Stored {
    addresses: BTreeMap<String, SocketAddr>,
    members: BTreeMap<String, String>,
    cut_off_shards: Vec<u32>,
}

/// Reads the cache of this data directory. A missing or unreadable one counts as empty.
pub fn load(data_dir: &Path) -> PeerCache {
    let file = data_dir.join(FILE_NAME);
    let Stored { addresses, members, cut_off_shards } = read(&file).unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(file = %file.display(), %error, "ignoring the cache of peer addresses");
        }
        Stored::default()
    });
    PeerCache { addresses, members, cut_off_shards: cut_off_shards.into_iter().map(ShardId).collect() }
}

/// Deletes the cache of this data directory, if it has one.
pub fn remove(data_dir: &Path) -> io::Result<()> {
    match std::fs::remove_file(data_dir.join(FILE_NAME)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn read(file: &Path) -> io::Result<Stored> {
    Ok(serde_json::from_slice(&std::fs::read(file)?)?)
}

/// Writes the cache whenever it differs from `saved`, until dropped.
pub async fn save_changes(replicas: Arc<Replicas>, data_dir: PathBuf, mut saved: PeerCache) {
    loop {
        tokio::time::sleep(SAVE_INTERVAL).await;
        let current = replicas.peer_cache();
        if current == saved {
            continue;
        }
        saved = current.clone();
        let file = data_dir.join(FILE_NAME);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || write(&file, current)).await {
            tracing::warn!(%error, "cannot save the cache of peer addresses; the next start will depend on DNS");
        }
    }
}

fn write(file: &Path, PeerCache { addresses, members, cut_off_shards }: PeerCache) -> io::Result<()> {
    let cut_off_shards = cut_off_shards.into_iter().map(|shard| shard.0).collect();
    files::replace(file, serde_json::to_vec(&Stored { addresses, members, cut_off_shards })?, files::PUBLIC)
}
