//! Samples the node's metrics that need disk reads. A scrape only reads the latest sample, so it cannot cause load or
//! hang on a stalled disk.

use std::sync::Arc;
use std::time::Duration;

use kindred_replica::Replicas;
use kindred_rocks::RocksEngine;
use kindred_telemetry::server::{self, Row};
use metrics::{counter, gauge};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

const DISK_BYTES: &str = "kindred_node_disk_size_bytes";
const SST_BYTES: &str = "kindred_node_rocksdb_sst_bytes";
const PENDING_COMPACTION_BYTES: &str = "kindred_node_rocksdb_pending_compaction_bytes";
const STALLED: &str = "kindred_node_rocksdb_write_stalled";
const STALL_TIME: &str = "kindred_node_rocksdb_write_stall_milliseconds_total";

pub const ALL: &[Row] = &[
    (DISK_BYTES, "gauge", "", "Size of the file system that holds the data directory"),
    (SST_BYTES, "gauge", "", "Size of RocksDB's SST files"),
    (PENDING_COMPACTION_BYTES, "gauge", "", "Estimated bytes that compaction has yet to rewrite"),
    (STALLED, "gauge", "", "1 while RocksDB delays or stops writes, because flushes or compactions are behind"),
    (STALL_TIME, "counter", "", "Time for which RocksDB has delayed or stopped writes"),
];

/// Samples at once and then periodically, until dropped.
pub async fn sample_node(replicas: Arc<Replicas>, engine: Arc<RocksEngine>) {
    server::describe(ALL);
    let mut has_failed = false;
    loop {
        let replicas = replicas.clone();
        let engine = engine.clone();
        let sampled = tokio::task::spawn_blocking(move || {
            replicas.sample_metrics();
            sample_store(&engine)
        });
        let result = sampled.await.unwrap_or_else(|error| Err(error.into()));
        if let (false, Err(error)) = (std::mem::replace(&mut has_failed, result.is_err()), result) {
            tracing::warn!(%error, "cannot sample the store's metrics");
        }
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}

fn sample_store(engine: &RocksEngine) -> anyhow::Result<()> {
    let sample = engine.statistics()?;
    gauge!(DISK_BYTES).set(sample.disk_bytes as f64);
    gauge!(SST_BYTES).set(sample.sst_bytes as f64);
    gauge!(PENDING_COMPACTION_BYTES).set(sample.pending_compaction_bytes as f64);
    gauge!(STALLED).set(f64::from(u8::from(sample.is_stalled)));
    counter!(STALL_TIME).absolute(sample.stall_ms);
    Ok(())
}
