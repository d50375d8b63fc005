//! RocksDB options. Under any load it uses at most 128 MiB of memtables, 128 MiB of block cache and 512 open files.

use kindred_store::engine::Column;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode, LogLevel,
    Options,
};

const MIB: usize = 1024 * 1024;
/// The most files that a store keeps open.
pub const OPEN_FILES_MAX: u16 = 512;

pub(crate) fn database() -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    // The default point-in-time recovery would silently drop every synced vote and entry after the first corruption.
    // This mode tolerates only an incomplete final record. It requires recycling to be off, because a recycled file has
    // old records after the end of the log.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_recycle_log_file_num(0);
    // Also detect a closed, synced log file that is missing or truncated.
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_paranoid_checks(true);
    // Keeps batches that span column families atomic across flushes.
    options.set_atomic_flush(true);
    options.set_max_total_wal_size(256 * MIB as u64);
    options.set_db_write_buffer_size(128 * MIB);
    options.set_max_open_files(OPEN_FILES_MAX.into());
    options.set_max_background_jobs(2);
    // Sync SST files incrementally, so that a log sync never waits behind one large burst.
    options.set_bytes_per_sync(MIB as u64);
    // RocksDB's own info log.
    options.set_log_level(LogLevel::Warn);
    options.set_max_log_file_size(8 * MIB);
    options.set_keep_log_file_num(5);
    options
}

/// Describes the column families, which share one block cache.
pub(crate) fn columns() -> Vec<ColumnFamilyDescriptor> {
    let cache = Cache::new_lru_cache(128 * MIB);
    Column::ALL.map(|column| ColumnFamilyDescriptor::new(column.name(), column_options(column, &cache))).into()
}

fn column_options(column: Column, cache: &Cache) -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // Partitioned, so that a lookup loads only one part. With a million accounts, one file's index and filter would
    // fill the cache and be reread on every lookup.
    blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    blocks.set_partition_filters(true);
    let mut options = Options::default();
    if column == Column::State {
        // Most lookups of stored replies and outcomes miss. Ten bits per key answer 99% of those from memory.
        blocks.set_bloom_filter(10.0, false);
        // A Bloom filter for the memtable as well.
        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(0.05);
    }
    options.set_block_based_table_factory(&blocks);
    // Upper levels are rewritten soon, and compressing them costs more than writing them.
    let levels = [DBCompressionType::None, DBCompressionType::None, DBCompressionType::Lz4];
    options.set_compression_per_level(&levels);
    options.set_max_write_buffer_number(8);
    // Equal for all column families, since with atomic flush one full memtable flushes all. Small, so that skip-list
    // inserts stay in the CPU cache.
    options.set_write_buffer_size(8 * MIB);
    // Scaled up for the small memtables, so that level 0 holds the usual number of bytes.
    options.set_level_zero_file_num_compaction_trigger(16);
    options.set_level_zero_slowdown_writes_trigger(40);
    options.set_level_zero_stop_writes_trigger(60);
    options
}
