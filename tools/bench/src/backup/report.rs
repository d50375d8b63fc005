//! Prints the measurements of `kindred bench backup`, and the sizing table that follows from them.

use kindred_process::output::{duration, fields, lines, table, thousands};
use serde_json::{Value, json};

use super::{PerShard, Results, Sample};
use crate::harness::bulk_import::SESSIONS_PER_ACCOUNT;

/// The sizing table has no row for more than this many times the measured accounts.
const EXTRAPOLATION_MAX: u64 = 50;
const SIZING_ACCOUNTS: [u64; 5] = [10_000, 100_000, 200_000, 1_000_000, 10_000_000];

struct Column {
    heading: &'static str,
    json_key: &'static str,
    measured: fn(&Sample) -> f64,
    format: fn(f64) -> String,
}

const COLUMNS: [Column; 5] = [
    column("Disk per node", "node_disk_bytes", |sample| sample.node_disk_bytes as f64, size),
    column("Memory per node", "node_memory_bytes", |sample| node_peak(sample) as f64, size),
    column("Backup", "backup_bytes", |sample| sample.backup_bytes as f64, size),
    column("Save", "save_seconds", |sample| sample.save.seconds, time),
    column("Restore", "restore_seconds", |sample| sample.restore.seconds, time),
];

const fn column(
    heading: &'static str,
    json_key: &'static str,
    measured: fn(&Sample) -> f64,
    format: fn(f64) -> String,
) -> Column {
    Column { heading, json_key, measured, format }
}

impl Column {
    /// Growth per account between the two samples. Noise, or a compaction, must not make it negative.
    fn slope(&self, Results { half, full, .. }: &Results) -> f64 {
        ((self.measured)(full) - (self.measured)(half)).max(0.0) / (full.accounts - half.accounts) as f64
    }

    fn estimate(&self, results: &Results, accounts: u64) -> f64 {
        (self.measured)(&results.full) + self.slope(results) * (accounts as f64 - results.full.accounts as f64)
    }
}

fn sizing_rows(Results { half, full, .. }: &Results) -> impl Iterator<Item = u64> {
    let range = half.accounts..=full.accounts * EXTRAPOLATION_MAX;
    SIZING_ACCOUNTS.into_iter().filter(move |accounts| range.contains(accounts))
}

fn node_peak(sample: &Sample) -> u64 {
    sample.node_memory_bytes.max(sample.save.node_peak_memory_bytes)
}

fn size(bytes: f64) -> String {
    match bytes / f64::from(1 << 20) {
        mib if mib < 10.0 => format!("{mib:.1} MiB"),
        mib if mib < 1_024.0 => format!("{mib:.0} MiB"),
        mib => format!("{:.1} GiB", mib / 1_024.0),
    }
}

fn time(seconds: f64) -> String {
    duration((seconds * 1_000.0) as u64)
}

/// The seconds of each step with one file, and per shard.
fn step_times(Results { full, per_shard, rejoin_seconds, .. }: &Results) -> [(&'static str, f64, f64); 3] {
    [
        ("save", full.save.seconds, per_shard.save.seconds),
        ("restore", full.restore.seconds, per_shard.restore.seconds),
        ("rejoin", *rejoin_seconds, per_shard.rejoin_seconds),
    ]
}

fn print_per_shard(results: &Results) {
    let mut rows = table(&["step", ">one file", ">per shard", ">speed-up"]);
    for (step, single, divided) in step_times(results) {
        rows.add_row([step.to_owned(), time(single), time(divided), format!("{:.2}", single / divided)]);
    }
    let PerShard { backup_bytes, comparison, .. } = &results.per_shard;
    println!(
        "{}\nThe per-shard backup has {}, and restored {} accounts unchanged. Its restore time is that of the slowest \
         node, with the machine to itself.\n",
        lines(&rows),
        size(*backup_bytes as f64),
        thousands(comparison.equal)
    );
}

pub(super) fn print(results: &Results) {
    let mut steps = table(&[">accounts", "step", ">time", ">peak memory", ">written"]);
    let mut nodes = table(&[">accounts", ">disk per node", ">memory per node", ">memory during save"]);
    for sample in [&results.half, &results.full] {
        for (name, step, written) in [
            ("save", sample.save, size(sample.backup_bytes as f64)),
            ("verify", sample.verify, "-".to_owned()),
            ("restore", sample.restore, size(sample.restored_disk_bytes as f64)),
        ] {
            let memory = size(step.peak_memory_bytes as f64);
            steps.add_row([thousands(sample.accounts), name.to_owned(), time(step.seconds), memory, written]);
        }
        let [disk, memory, peak] =
            [sample.node_disk_bytes, sample.node_memory_bytes, node_peak(sample)].map(|bytes| size(bytes as f64));
        nodes.add_row([thousands(sample.accounts), disk, memory, peak]);
    }
    let super::accounts::Comparison { equal, different, missing, unexpected } = results.comparison;
    let compared = format!("{} equal, {different} different, {missing} missing, {unexpected} extra", thousands(equal));
    let summary = fields(&[
        ("loading", time(results.load_seconds)),
        ("three voters again", format!("{} after the restored node started", time(results.rejoin_seconds))),
        ("accounts compared", compared),
        ("log archive", format!("{:.3} times the CPU of a pairing without it", results.archive_cpu_ratio)),
    ]);
    println!("{}\n{}\n{summary}", lines(&steps), lines(&nodes));
    print_per_shard(results);
    println!("Sizing for {SESSIONS_PER_ACCOUNT} sessions per account, on the line through the two measurements:\n");
    println!("| Accounts | {} |", COLUMNS.map(|column| column.heading).join(" | "));
    println!("|{}", "--:|".repeat(COLUMNS.len() + 1));
    for accounts in sizing_rows(results) {
        let cells = COLUMNS.map(|column| (column.format)(column.estimate(results, accounts)));
        println!("| {} | {} |", thousands(accounts), cells.join(" | "));
    }
}

pub(super) fn to_json(results: &Results) -> Value {
    let sample = |sample: &Sample| {
        json!({
            "accounts": sample.accounts, "node_disk_bytes": sample.node_disk_bytes,
            "node_memory_bytes": sample.node_memory_bytes, "backup_bytes": sample.backup_bytes,
            "restored_disk_bytes": sample.restored_disk_bytes,
            "save": sample.save, "verify": sample.verify, "restore": sample.restore,
        })
    };
    let object = |value: &dyn Fn(&Column) -> f64| -> Value {
        COLUMNS.iter().map(|column| (column.json_key, value(column))).collect()
    };
    let sizing = sizing_rows(results).map(|accounts| {
        let mut row = object(&|column| column.estimate(results, accounts));
        row["accounts"] = json!(accounts);
        row
    });
    let samples = [&results.half, &results.full].map(sample);
    let per_account = object(&|column| column.slope(results));
    let PerShard { backup_bytes, save, restore, rejoin_seconds, comparison } = &results.per_shard;
    let speedup: Value =
        step_times(results).into_iter().map(|(step, single, divided)| (step, single / divided)).collect();
    let per_shard = json!({
        "backup_bytes": backup_bytes, "save": save, "restore": restore, "rejoin_seconds": rejoin_seconds,
        "compared": comparison, "speedup": speedup,
    });
    json!({
        "sessions_per_account": SESSIONS_PER_ACCOUNT, "samples": samples, "load_seconds": results.load_seconds,
        "rejoin_seconds": results.rejoin_seconds, "compared": results.comparison, "per_account": per_account,
        "sizing": sizing.collect::<Vec<_>>(), "per_shard": per_shard, "archive_cpu_ratio": results.archive_cpu_ratio,
    })
}
