//! `kindred ctl health` and `kindred ctl diagnose`.

mod chart;
pub(super) mod diagnose;
pub(super) mod health;
mod json_file;

use kindred_health::snapshot::IncidentNotice;
use kindred_process::text::escaped;

/// Rounds towards zero, so that a rate is 100 % only without exceptions.
fn percent(part: u64, whole: u64) -> String {
    let Some(per_mille) = (u128::from(part) * 1000).checked_div(u128::from(whole)) else { return "-".to_owned() };
    format!("{}.{} %", per_mille / 10, per_mille % 10)
}

fn incident_lines(incidents: &[IncidentNotice]) -> String {
    let line = |IncidentNotice { id, region, message }: &IncidentNotice| {
        let place = if region.is_empty() { "the whole cluster" } else { region.as_str() };
        let what = if *id == 0 {
            "Users see a notice".to_owned()
        } else {
            format!("Incident {id} is open for {}", escaped(place))
        };
        format!("{what}: {}\n", escaped(message))
    };
    incidents.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_only_what_a_terminal_would_act_on_or_hide() {
        assert_eq!(escaped("2.1\u{1b}[2J\n\u{202e}\u{9b}"), r"2.1\u{1b}[2J\n\u{202e}\u{9b}");
        assert_eq!(escaped("it's \"café\" 网页"), "it's \"café\" 网页");
    }

    #[test]
    fn a_rate_is_100_percent_only_without_exceptions() {
        let rates = [percent(99_999, 100_000), percent(u64::MAX, u64::MAX), percent(0, 0)];
        assert_eq!(rates, ["99.9 %", "100.0 %", "-"]);
    }
}
