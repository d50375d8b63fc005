//! metrics.md, from the crates' metric tables.

use kindred_telemetry::server::{self, Row};

use super::{check, table};

/// The metric tables, under the heading of the programs that export them.
const SECTIONS: [(&str, &[&[Row]]); 6] = [
    (
        "Node",
        &[
            kindred_frontend::metrics::ALL,
            kindred_replica::metrics::ALL,
            kindred_node::metrics::ALL,
            kindred_backend::metrics::ALL,
            kindred_serve::sampler::ALL,
        ],
    ),
    ("Sidecar", &[kindred_sidecar::metrics::ALL]),
    ("Public gateway", &[kindred_gateway::metrics::ALL]),
    ("Probe", &[kindred_probe::metrics::ALL]),
    ("Agent", &[kindred_setup::agent::status::METRICS]),
    ("All servers", &[kindred_wire::metrics::ALL, server::ALL]),
];

#[test]
fn page_is_current() {
    let row = |(name, kind, labels, help): Row| {
        let labels = if labels.is_empty() { String::new() } else { format!(" ({labels})") };
        [format!("`{name}` {kind}"), format!("{help}{labels}")]
    };
    let sections = SECTIONS.map(|(heading, tables)| {
        format!("## {heading}\n\n{}", table(["Metric", "Meaning (labels)"], tables.concat().into_iter().map(row)))
    });
    check("metrics.md", &[sections.concat()]);
}

#[test]
fn names_follow_the_convention() {
    let all = SECTIONS.map(|(_, tables)| tables.concat()).concat();
    let mut problems = Vec::new();
    for (name, kind, _, help) in &all {
        let words: Vec<_> = name.split('_').collect();
        let has_crate_prefix = matches!(
            words[..2],
            [
                "kindred",
                "process"
                    | "wire"
                    | "replica"
                    | "frontend"
                    | "node"
                    | "backend"
                    | "edge"
                    | "gateway"
                    | "probe"
                    | "agent"
            ]
        );
        let has_valid_suffix = (*kind == "counter") == name.ends_with("_total");
        if !has_crate_prefix || !has_valid_suffix || help.is_empty() || name.ends_with("_ms") {
            problems.push(name);
        }
    }
    assert!(problems.is_empty(), "{problems:?}");
    assert!(all.len() >= 12);
}
