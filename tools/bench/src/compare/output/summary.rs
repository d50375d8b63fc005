//! The table that both the terminal and the page show: each system's figures, and Kindred's ratio to other builds.

use kindred_process::output::thousands;

use crate::compare::measures::{Figure, Measure};
use crate::compare::report::Report;
use crate::compare::results::{NOT_MEASURED, System, Workload, ratio};
use crate::page::number;

fn measures(report: &Report) -> [(String, Measure); 12] {
    let large = thousands(report.sizes.large_store);
    let small = thousands(report.sizes.store);
    [
        ("links, 64 in flight", Measure::Rate(Workload::Link)),
        ("coalesced links, 256 in flight", Measure::Rate(Workload::LinkStream)),
        ("link p99", Measure::LinkP99),
        ("unary linearizable validations or reads", Measure::Rate(Workload::Read)),
        ("streamed validations; unary reads of other systems", Measure::Rate(Workload::ReadStream)),
        ("server CPU per whole pairing", Measure::PairingCpu),
        (&format!("CPU per pairing after {large} ÷ after {small}"), Measure::Growth),
        ("CPU per link, account with 64 sessions ÷ with 4", Measure::Sessions),
        ("write gap after SIGKILL of the leader", Measure::WriteGap),
        ("disk per imported account and node", Measure::Disk),
        ("links with mutual TLS and P-256", Measure::Rate(Workload::LinkTls)),
        ("whole pairings with mutual TLS and P-256", Measure::Rate(Workload::PairingTls)),
    ]
    .map(|(name, measure)| (name.to_owned(), measure))
}

/// The header and the rows, without those rows and columns that the run did not measure. `cell` formats a figure.
pub(super) fn table(report: &Report, cell: impl Fn(Figure) -> String) -> (Vec<String>, Vec<Vec<String>>) {
    let is_measured = |measure: Measure, system| measure.figure(report, system).err().is_none_or(|e| e != NOT_MEASURED);
    let mut measures = Vec::from(measures(report));
    measures.retain(|(_, measure)| System::ALL.into_iter().any(|system| is_measured(*measure, system)));
    let mut systems = Vec::from(System::ALL);
    systems.retain(|system| measures.iter().any(|(_, measure)| is_measured(*measure, *system)));
    let has_baseline = systems.contains(&System::Baseline);

    let mut header = vec!["Measure".to_owned()];
    header.extend(systems.iter().map(|system| system.name().to_owned()));
    header.extend(has_baseline.then(|| "Kindred ÷ Baseline".to_owned()));
    let row = |(name, measure): (String, Measure)| {
        let mut cells = vec![name];
        cells.extend(systems.iter().map(|system| match measure.figure(report, *system) {
            Ok(figure) => cell(figure),
            Err(reason) if reason == NOT_MEASURED => String::new(),
            Err(_) => "rejected".to_owned(),
        }));
        cells.extend(has_baseline.then(|| baseline_ratio(report, measure).map(number).unwrap_or_default()));
        cells
    };
    (header, measures.into_iter().map(row).collect())
}

fn baseline_ratio(report: &Report, measure: Measure) -> Option<f64> {
    let value = |system| measure.figure(report, system).ok().map(|figure| figure.value);
    ratio(value(System::Kindred)?, value(System::Baseline)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::results::Point;
    use crate::compare::results::tests::sample;

    #[test]
    fn ratio_to_another_build_appears_only_if_one_was_measured() {
        let mut report = Report::default();
        let at = |system| Point { workload: Workload::Link, in_flight: 64, system };
        report.results.add(at(System::Kindred), sample(3_000.0, 10.0));
        assert_eq!(table(&report, |figure| figure.text).0, ["Measure", "Kindred"]);
        report.results.add(at(System::Baseline), sample(2_000.0, 40.0));
        let (header, rows) = table(&report, |figure| figure.text);
        assert_eq!(header, ["Measure", "Kindred", "Baseline", "Kindred ÷ Baseline"]);
        assert_eq!(
            rows,
            [["links, 64 in flight", "3,000/s", "2,000/s", "1.50"], ["link p99", "10.0 ms", "40.0 ms", "0.25"]]
        );
    }
}
