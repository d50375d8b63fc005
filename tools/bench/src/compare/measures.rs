//! The figures that a comparison reports for each system.

use super::plan::{COALESCED_IN_FLIGHT, IN_FLIGHT};
use super::report::Report;
use super::results::{Point, Summary, System, Workload, ratio};
use crate::page::number;

/// A figure that can be read from a report for each system.
#[derive(Clone, Copy, Debug)]
pub(super) enum Measure {
    Rate(Workload),
    LinkP99,
    PairingCpu,
    /// CPU per pairing on the large store ÷ on the small one, over all rounds so that compactions count.
    Growth,
    /// CPU per link with many sessions ÷ with few.
    Sessions,
    WriteGap,
    /// In KB of 1,000 bytes.
    Disk,
}

pub(super) struct Figure {
    pub(super) value: f64,
    /// The value with its unit.
    pub(super) text: String,
    /// The CPU time per operation of the servers + the load generator, or another detail. May be empty.
    pub(super) detail: String,
}

impl Measure {
    /// Fails if the system was not measured or its measurement was rejected.
    pub(super) fn figure(self, report: &Report, system: System) -> Result<Figure, String> {
        let summary = |workload: Workload| {
            let in_flight = if workload == Workload::LinkStream { COALESCED_IN_FLIGHT } else { IN_FLIGHT };
            report.results.summary(Point { workload: workload.on(system), in_flight, system })
        };
        let cpu = |summary: Summary| format!("{} + {} µs", number(summary.server_us), number(summary.generator_us));
        let with_unit = |value, unit: &str, detail| Figure { value, text: number(value) + unit, detail };
        let quotient = |(over, under): (f64, f64), generator_us: f64| {
            let value = ratio(over, under).ok_or("no CPU time was measured")?;
            let text = format!("{} ÷ {} µs", number(over), number(under));
            Ok(Figure { value, text, detail: format!("+ {} µs", number(generator_us)) })
        };
        match self {
            Self::Rate(workload) => summary(workload).map(|s| with_unit(s.per_second, "/s", cpu(s))),
            Self::LinkP99 => summary(Workload::Link).map(|s| with_unit(s.p99_ms, " ms", cpu(s))),
            Self::PairingCpu => summary(Workload::Pairing).map(|s| {
                with_unit(s.server_us, " µs", format!("+ {} µs, {}/s", number(s.generator_us), number(s.per_second)))
            }),
            Self::Growth => {
                let large = summary(Workload::PairingLargeStore)?;
                let small = summary(Workload::PairingSmallStore)?;
                quotient((large.server_us_mean, small.server_us_mean), large.generator_us)
            }
            Self::Sessions => {
                let many = summary(Workload::LinkManySessions)?;
                let few = summary(Workload::LinkFewSessions)?;
                quotient((many.server_us, few.server_us), many.generator_us)
            }
            Self::WriteGap => {
                let (median, longest) = report.gaps_ms.summary(system)?;
                Ok(with_unit(median, " ms", format!("at most {} ms", number(longest))))
            }
            Self::Disk => {
                let bytes = report.disk_bytes_per_account.get(&system).ok_or(super::results::NOT_MEASURED)?;
                Ok(with_unit(bytes / 1000.0, " KB", String::new()))
            }
        }
    }
}
