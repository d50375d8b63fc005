//! What users got: the anomalies, the rate of each outcome, and the sessions that ended.

use std::cmp::Reverse;

use kindred_cli::output::thousands;
use kindred_health::merge::total;
use kindred_health::outcome::Outcome;
use kindred_health::snapshot::{Anomaly, SessionEvent, Snapshot};
use kindred_wire::pb::session::v1::EndReason;

use crate::pages::account;
use crate::view::Tone;
use crate::view::blocks::Notice;
use crate::view::charts::{Bar, Bars};
use crate::view::page::Section;
use crate::view::table::{Cell, Table};
use crate::view::text::{percent, sentence, share};

pub(crate) fn title(outcome: Outcome) -> String {
    sentence(outcome.title()).trim_end_matches('.').to_owned()
}

pub(crate) fn notice(anomaly: &Anomaly) -> Notice {
    let reason = if anomaly.reason.is_empty() { String::new() } else { format!(" Mostly {}.", anomaly.reason) };
    let title = format!("{}: {}", title(anomaly.outcome), anomaly.group());
    Notice::new(Tone::Bad, &title, &format!("{}.{reason}", anomaly.figures()))
}

pub(crate) fn rates(snapshot: &Snapshot) -> Section {
    let all = total(&snapshot.segments);
    let earlier = total(&snapshot.baseline.segments);
    let bars = Outcome::OF_PAIRINGS.map(|outcome| {
        let count = outcome.count(&all);
        let of = outcome.total(&all);
        let before = match outcome.total(&earlier) {
            0 => String::new(),
            total => format!(", earlier {}", percent(outcome.count(&earlier), total)),
        };
        let is_unusual = snapshot.anomalies.iter().any(|anomaly| anomaly.outcome == outcome);
        let (tone, mark) = if is_unusual { (Tone::Bad, " · unusual") } else { (Tone::Neutral, "") };
        let value = format!("{} ({} of {}{before})", percent(count, of), thousands(count), thousands(of));
        Bar::new(&(title(outcome) + mark), &value, share(count, of), tone)
    });
    let hint = "Some users always give up, and an app need not use handoffs.";
    Section::new("Outcomes").half().hint(hint).with(Bars::new(bars))
}

pub(crate) fn sign_outs(snapshot: &Snapshot) -> Section {
    let mut counts: Vec<_> = snapshot.sign_outs.iter().collect();
    counts.sort_by_key(|(_, number)| Reverse(**number));
    let top = counts.first().map_or(0, |(_, number)| **number);
    let bars = counts.into_iter().map(|(name, number)| {
        let label = account::explain(EndReason::from_str_name(name).unwrap_or_default());
        Bar::new(label, &thousands(*number), share(*number, top), Tone::Neutral).note(name)
    });
    let section = Section::new("Sign-outs").half();
    let section = section.with(Bars::new(bars).or_empty("No device was signed out in this window."));

    let mut events: Vec<_> = snapshot.sessions.iter().filter(|it| it.event != SessionEvent::Renewed).collect();
    events.sort_by_key(|it| Reverse(it.count));
    let rows = events.iter().map(|it| {
        let event = if it.event == SessionEvent::SignedOut { "" } else { "refused renewal" };
        let app = Cell::name(format!("{} {}", it.platform, it.app_version));
        [app, Cell::code(&it.reason).note(event), Cell::number(it.count)]
    });
    let table = Table::new("Session events by app", ["Acting app", "Reason", ">Count"], rows);
    if events.is_empty() { section } else { section.with(table) }
}
