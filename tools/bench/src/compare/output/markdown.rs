//! The Markdown page of `--report`.

use kindred_process::output::thousands;

use super::{remarks, summary};
use crate::compare::measures::Figure;
use crate::compare::report::Report;
use crate::page::list_item;

pub(super) fn render(report: &Report, plot: &str) -> String {
    let rounds = report.sizes.rounds;
    let store = thousands(report.sizes.store);
    let plot = plot.replace('%', "%25").replace(' ', "%20").replace('(', "%28").replace(')', "%29");
    let mut text = format!(
        "# Benchmark comparison\n\n\
         Each system ran {rounds} times in turn, on a store that began with {store} pairings. Figures are medians, \
         except that\nthe two store sizes are compared by their means and disk use is measured once. In parentheses \
         is the CPU time per\noperation of all three servers + the load generator.\n\n"
    );
    for note in report.notes() {
        text += &format!("{}\n", list_item(&note));
    }
    let cell = |Figure { text, detail, .. }| if detail.is_empty() { text } else { format!("{text} ({detail})") };
    let (header, rows) = summary::table(report, cell);
    text += &format!("| {} |\n|---|{}\n", header.join(" | "), "--:|".repeat(header.len() - 1));
    text.extend(rows.iter().map(|row| format!("| {} |\n", row.join(" | "))));
    text += &format!("\n![The figures of the table as bars, and CPU time per pairing as the store fills]({plot})\n");
    text += "\n## Thread settings and disturbances\n\n";
    text.extend(remarks(report).iter().map(|remark| list_item(remark)));
    text += "\n## Environment\n\n";
    text.extend(report.facts.iter().map(|(name, value)| list_item(&format!("{name}: {value}"))));
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::results::tests::sample;
    use crate::compare::results::{Point, Sample, System, Workload};

    #[test]
    fn page_is_the_same_after_saving_and_shows_figures_and_rejections() {
        let mut report = Report::default();
        let at = |system| Point { workload: Workload::Link, in_flight: 64, system };
        report.results.add(at(System::Kindred), Sample { server_us: 150.0, generator_us: 30.0, ..sample(5e3, 10.0) });
        report.results.add(at(System::Etcd), sample(2_000.0, 100.0));
        let dead = Sample { rejected: Some("r1 has exited | see <log>".to_owned()), ..Sample::default() };
        report.results.add(at(System::Redis), dead);
        report.disk_bytes_per_account.insert(System::Baseline, 1_614.0);
        let text = render(&report, "my plot.svg");
        for expected in [
            "| Measure | Kindred | Baseline | etcd | Redis | Kindred ÷ Baseline |",
            "| links, 64 in flight | 5,000/s (150 + 30.0 µs) |  | 2,000/s (",
            "| rejected |  |\n",
            "| 1.61 KB |",
            "r1 has exited \\| see \\<log>",
            "(my%20plot.svg)",
        ] {
            assert!(text.contains(expected), "no `{expected}` in\n{text}");
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        report.save(file.path()).unwrap();
        let loaded = Report::load(file.path()).unwrap();
        assert_eq!((render(&loaded, "my plot.svg"), loaded.problems().len()), (text, 1));
    }
}
