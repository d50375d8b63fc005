//! Renders a run as a text table.

use super::record::{Kind, Row, RunRecord};
use crate::tool::format::short;
use crate::tool::output::{duration, lines, table};

/// Maximum number of violations printed. One cause often produces many.
const VIOLATIONS_SHOWN_MAX: usize = 12;

#[derive(clap::Args, Clone, Debug, Default)]
pub struct Filter {
    /// Show only operations on this account; faults and leader changes are still shown.
    #[arg(long)]
    account: Option<String>,
    /// Show only operations that mention this session; an id prefix is enough.
    #[arg(long)]
    session: Option<String>,
    /// Hide events before this simulated time, such as 1500ms, or a number of seconds.
    #[arg(long, value_name = "TIME", value_parser = kindred_process::duration::fractional_seconds)]
    from: Option<f64>,
    /// Hide events after this simulated time, such as 1500ms, or a number of seconds.
    #[arg(long, value_name = "TIME", value_parser = kindred_process::duration::fractional_seconds)]
    to: Option<f64>,
    /// Show only client operations, without faults or leader changes.
    #[arg(long)]
    clients_only: bool,
    /// Maximum number of rows, or 0 for all. Shows the rows around the first violation, or else the first rows.
    #[arg(long, value_name = "N", default_value_t = 400)]
    limit: usize,
}

impl Filter {
    /// Returns the rows to show and the number of matching rows that the limit omits.
    pub fn select<'s>(&self, record: &'s RunRecord) -> (Vec<&'s Row>, usize) {
        let rows: Vec<&Row> = record.rows.iter().filter(|row| self.matches(row)).collect();
        if self.limit == 0 || rows.len() <= self.limit {
            return (rows, 0);
        }
        let omitted = rows.len() - self.limit;
        // Place the first violation nine tenths of the way down the output.
        let first = record.violations.iter().filter_map(|violation| violation.at_us).min();
        let shown_from = first.map_or(0, |at_us| {
            let proof = rows.partition_point(|row| row.at_us <= at_us);
            proof.saturating_sub(self.limit * 9 / 10).min(omitted)
        });
        (rows[shown_from..shown_from + self.limit].to_vec(), omitted)
    }

    fn matches(&self, row: &Row) -> bool {
        let seconds = row.at_us as f64 / 1e6;
        let in_time = self.from.is_none_or(|from| seconds >= from) && self.to.is_none_or(|to| seconds <= to);
        if row.kind != Kind::Operation {
            return in_time && !self.clients_only;
        }
        let of_account = self.account.as_ref().is_none_or(|account| row.account.as_ref() == Some(account));
        let of_session =
            self.session.as_ref().is_none_or(|session| row.sessions.iter().any(|id| id.starts_with(session.as_str())));
        in_time && of_account && of_session
    }
}

/// Lists the violations, then the rows. A row that is evidence for violation 2 starts with `!2`.
pub fn text(record: &RunRecord, rows: &[&Row], omitted: usize) -> String {
    let mut text = String::new();
    for (index, violation) in record.violations.iter().enumerate().take(VIOLATIONS_SHOWN_MAX) {
        let at = violation.at_us.map(|us| format!(" at {:.6} s", us as f64 / 1e6)).unwrap_or_default();
        text.push_str(&format!("!{} {}{at}: {}\n", index + 1, violation.rule, violation.detail));
    }
    let more = record.violations.len().saturating_sub(VIOLATIONS_SHOWN_MAX);
    if more > 0 {
        text.push_str(&format!("and {more} later violations (see --output json)\n"));
    }
    if !record.violations.is_empty() {
        text.push('\n');
    }
    let mut table = table(&["", ">time s", "actor", "event", "account", "details", "outcome", ">took ms", "response"]);
    for row in rows {
        let marks: Vec<_> = row.proves.iter().map(|index| format!("!{}", index + 1)).collect();
        let took = row.done_us.map(|done| format!("{:.1}", done.saturating_sub(row.at_us) as f64 / 1e3));
        let label = if row.kind == Kind::Operation { row.what.clone() } else { format!("· {}", row.what) };
        table.add_row([
            marks.join(" "),
            format!("{:.6}", row.at_us as f64 / 1e6),
            row.who.clone(),
            label,
            short(row.account.as_deref().unwrap_or_default()).to_owned(),
            row.about.clone(),
            if row.outcome == "ok" { String::new() } else { row.outcome.clone() },
            took.unwrap_or_default(),
            row.answer.clone(),
        ]);
    }
    text.push_str(&lines(&table));
    if omitted > 0 {
        text.push_str(&format!(
            "\n{omitted} rows omitted (use --limit 0, or filter with --account, --session, --from, --to)\n"
        ));
    }
    let verdict = match record.violations.len() {
        0 if record.summary.broken.is_some() => "no verdict".to_owned(),
        0 => "no violations".to_owned(),
        1 => "1 violation".to_owned(),
        more => format!("{more} violations"),
    };
    text.push_str(&format!("\n{} rows, {}, {verdict}\n", record.rows.len(), duration(record.end_us / 1000)));
    text
}
