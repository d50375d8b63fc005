//! Shows the report on the terminal, and as the Markdown page of `--report`.

use std::path::Path;

use anyhow::Context as _;
use kindred_process::output::{fields, lines, table, thousands};

use super::capacity::{self, Capacity};
use super::report::{Report, Stage, largest, mean, total};
use super::targets::{Target, evaluate};
use crate::page::{list_item, number};

type Cell = fn(&Stage) -> String;

const MEASURES: [(&str, Cell); 25] = [
    ("Account shards + directory shards", |it| {
        format!("{} + {}", it.spread.account_shards, it.spread.directory_shards)
    }),
    ("Replicas of account shards per node", |it| range(&it.spread.account_replicas)),
    ("Leaders of account shards per node", |it| range(&it.spread.account_leaders)),
    ("Disk, largest node, MiB", |it| mib(largest(&it.disk_bytes))),
    ("Disk, mean, MiB", |it| mib(total(&it.disk_bytes) / it.nodes as f64)),
    ("Resident memory, largest node, MiB", |it| mib(largest(&it.resident_bytes))),
    ("Resident memory, mean, MiB", |it| mib(total(&it.resident_bytes) / it.nodes as f64)),
    ("Anonymous memory, largest node, MiB", |it| mib(largest(&it.anonymous_bytes))),
    ("Resident memory when empty, largest node, MiB", |it| mib(largest(&it.empty_resident_bytes))),
    ("Idle CPU per node, % of a core", |it| figure(100.0 * mean(&it.idle_cores))),
    ("Total CPU per link at the same rate, with the idle cost, µs", |it| figure(it.link_at_rate.us())),
    ("The idle cost in that, µs", |it| figure(1e6 * it.idle_cores.iter().sum::<f64>() / it.link_at_rate.per_second)),
    ("Total CPU per link at saturation, µs", |it| figure(it.link.us())),
    ("Total CPU to open and scan its ticket, µs", |it| figure(it.open_and_scan_us)),
    ("Total CPU per linearizable validation, µs", |it| figure(it.validation.us())),
    ("Total CPU per local validation, µs", |it| figure(it.local_validation.us())),
    ("Busiest ÷ mean CPU: links at the same rate", |it| figure(it.link_at_rate.imbalance())),
    ("Busiest ÷ mean CPU: links at saturation", |it| figure(it.link.imbalance())),
    ("Busiest ÷ mean CPU: linearizable validations", |it| figure(it.validation.imbalance())),
    ("Busiest ÷ mean CPU: local validations", |it| figure(it.local_validation.imbalance())),
    ("Links that are sagas of four commands, %", |it| figure(100.0 * it.saga_share)),
    ("Links/s; linearizable validations/s, at saturation", |it| {
        format!("{}; {}", figure(it.link.per_second), figure(it.validation.per_second))
    }),
    ("Imported accounts/s", |it| figure(it.import_per_second)),
    ("Elections under load", |it| it.elections.to_string()),
    ("Restart after SIGKILL, median, ms", |it| figure(it.restart_median_ms())),
];

/// A table with the remarks under it. A heading that starts with `>` is right-aligned.
struct Section {
    title: &'static str,
    header: Vec<String>,
    rows: Vec<Vec<String>>,
    remarks: Vec<String>,
}

fn figure(value: f64) -> String {
    if value.is_finite() { number(value) } else { "-".to_owned() }
}

fn mib(bytes: f64) -> String {
    figure(bytes / f64::from(1 << 20))
}

fn range(counts: &[usize]) -> String {
    match (counts.iter().min(), counts.iter().max()) {
        (Some(fewest), Some(most)) if fewest < most => format!("{fewest} to {most}"),
        (_, most) => most.map(usize::to_string).unwrap_or_default(),
    }
}

fn sections(report: &Report) -> Vec<Section> {
    let ratio = |it: &Target| if it.is_rejected() { "rejected".to_owned() } else { figure(it.ratio) };
    let rows = evaluate(report).iter().map(|it| vec![it.what.clone(), ratio(it)]).collect();
    let header = ["Measure", ">Ratio"].map(String::from).into();
    let mut sections = vec![Section { title: "Ratios", header, rows, remarks: report.notes() }];

    let stages = report.sorted();
    let row =
        |(name, cell): (&str, Cell)| [name.to_owned()].into_iter().chain(stages.iter().copied().map(cell)).collect();
    let nodes = stages.iter().map(|stage| format!(">{} nodes", stage.nodes));
    let accounts: (&str, Cell) = ("Accounts", |it| thousands(it.accounts));
    let remarks = vec![
        format!("Sessions per imported account: {}.", report.sessions_per_account),
        "Memory is not proportional to a node's accounts. An empty node already needs some, and the record cache, the \
         memtables and the block cache each fill a fixed budget per node."
            .to_owned(),
    ];
    let header = ["Measure".to_owned()].into_iter().chain(nodes).collect();
    let rows = [accounts].into_iter().chain(MEASURES).map(row).collect();
    sections.push(Section { title: "Costs", header, rows, remarks });
    sections.extend(capacity::derive(report).as_ref().map(capacity_section));
    sections
}

fn capacity_section(capacity: &Capacity) -> Section {
    let row = |it: &capacity::Estimate| {
        let counts = [it.accounts, it.nodes, it.nodes_for_disk, it.nodes_for_memory, it.nodes_for_cpu].map(thousands);
        counts.into_iter().chain([it.shard_bytes / f64::from(1 << 30), it.shard_calls_per_second].map(figure)).collect()
    };
    let header =
        [">Accounts", ">Nodes", ">For disk", ">For memory", ">For CPU", ">GiB per shard", ">Calls/s per shard"];
    let slopes = format!(
        "Measured, over all nodes: a further account takes {} bytes of disk and {} of memory, a pairing {} µs of CPU \
         and a validation {} µs.",
        figure(capacity.disk_bytes_per_account),
        figure(capacity.memory_bytes_per_account),
        figure(capacity.pairing_us),
        figure(capacity.validation_us),
    );
    Section {
        title: "Estimated capacity",
        header: header.map(String::from).into(),
        rows: capacity.estimates.iter().map(row).collect(),
        remarks: [slopes].into_iter().chain(capacity::assumptions()).collect(),
    }
}

pub(super) fn print(report: &Report) {
    for Section { header, rows, remarks, .. } in sections(report) {
        let mut grid = table(&header.iter().map(String::as_str).collect::<Vec<_>>());
        grid.add_rows(rows);
        println!("{}", lines(&grid));
        remarks.iter().for_each(|remark| println!("{}", remark.replace(char::is_control, " ")));
        println!();
    }
    let facts: Vec<_> = report.facts.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
    fields(&facts).lines().for_each(|line| println!("{}", line.replace(char::is_control, " ")));
}

fn render(report: &Report) -> String {
    let mut text = "# Scale benchmark\n\n\
                    All nodes and the load generator share one machine, so the rates say nothing about scaling.\n"
        .to_owned();
    for Section { title, header, rows, remarks } in sections(report) {
        let names: Vec<_> = header.iter().map(|name| name.trim_start_matches('>')).collect();
        let rule: String = header.iter().map(|name| if name.starts_with('>') { "--:|" } else { "---|" }).collect();
        text += &format!("\n## {title}\n\n| {} |\n|{rule}\n", names.join(" | "));
        text.extend(rows.iter().map(|row| format!("| {} |\n", row.join(" | "))));
        text.extend((!remarks.is_empty()).then_some("\n"));
        text.extend(remarks.iter().map(|remark| list_item(remark)));
    }
    text += "\n## Environment\n\n";
    text.extend(report.facts.iter().map(|(name, value)| list_item(&format!("{name}: {value}"))));
    text
}

pub(super) fn write_page(report: &Report, page: &Path) -> anyhow::Result<()> {
    std::fs::write(page, render(report)).with_context(|| format!("write {}", page.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scale::report::tests::report;

    #[test]
    fn page_shows_ratios_and_failures_and_is_the_same_after_saving() {
        let mut report = report();
        report.failures.push("6 nodes: exited | see <log>".to_owned());
        let text = render(&report);
        for expected in [
            "| Disk per node, 9 ÷ 3 nodes | 0.33 |\n",
            "| Memory per node, 9 ÷ 3 nodes | 0.89 |\n",
            "| Accounts | 100,000 | 100,000 | 1,000,000 |",
            "- 6 nodes: exited \\| see \\<log>",
            "| 2,000,000,000 | 35 | 14 | 35 |",
        ] {
            assert!(text.contains(expected), "no `{expected}` in\n{text}");
        }
        assert_eq!(render(&serde_json::from_value(report.to_json()).unwrap()), text);
    }
}
