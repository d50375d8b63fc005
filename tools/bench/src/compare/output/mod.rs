//! Shows a report on the terminal, and as a Markdown page with a plot.

mod markdown;
mod plot;
mod summary;

use std::path::Path;

use anyhow::Context as _;
use kindred_process::output::{fields, lines, table};

use super::report::Report;
use crate::harness::print_status;
use crate::page::number;

pub(super) fn print(report: &Report) {
    let header =
        ["", "", ">in flight", ">per second", ">range", ">p50 ms", ">p99 ms", ">server µs", ">mean", ">generator µs"];
    let mut grid = table(&header);
    for point in report.results.0.keys() {
        let name = point.workload.name(point.system);
        let mut row = vec![name.to_owned(), point.system.name().to_owned(), point.in_flight.to_string()];
        match report.results.summary(*point) {
            Ok(summary) => {
                let (lowest, highest) = summary.per_second_range;
                row.extend([number(summary.per_second), format!("{} to {}", number(lowest), number(highest))]);
                row.extend([summary.p50_ms, summary.p99_ms].map(number));
                row.extend([summary.server_us, summary.server_us_mean, summary.generator_us].map(number));
            }
            Err(_) => row.push("REJECTED".to_owned()),
        }
        grid.add_row(row);
    }
    println!("{}", lines(&grid));
    let (mut header, rows) = summary::table(report, |figure| figure.text);
    header.iter_mut().skip(1).for_each(|name| name.insert(0, '>'));
    let mut grid = table(&header.iter().map(String::as_str).collect::<Vec<_>>());
    grid.add_rows(rows);
    println!("{}", lines(&grid));
    let facts: Vec<_> = report.facts.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
    for line in fields(&facts).lines().map(str::to_owned).chain(remarks(report)).chain(report.notes()) {
        println!("{}", line.replace(char::is_control, " "));
    }
}

/// Writes the page, and the plot beside it under the same name.
pub(super) fn write_page(report: &Report, page: &Path) -> anyhow::Result<()> {
    let plot = page.with_extension("svg");
    anyhow::ensure!(plot != page, "{} is the name of the plot; give --report a name that ends in .md", page.display());
    let link = plot.file_name().unwrap_or_default().to_string_lossy();
    for (file, text) in [(page, markdown::render(report, &link)), (&plot, plot::render(report)?)] {
        std::fs::write(file, text).with_context(|| format!("write {}", file.display()))?;
        print_status(&format!("wrote {}", file.display()));
    }
    Ok(())
}

/// The thread settings, and what disturbed the measurements.
fn remarks(report: &Report) -> Vec<String> {
    let others = report.results.0.values().flatten().map(|sample| sample.other_cores).collect();
    let others = super::results::median(others).unwrap_or_default();
    let disturbances = [
        format!("Idle systems used a median of {others:.2} cores during a measurement."),
        format!("Elections in Kindred during measurements without faults: {}.", report.elections),
    ];
    report.trials.iter().map(ToString::to_string).chain(disturbances).collect()
}
