//! The top of the health page and of the report: the answer, success over time, and who is affected.

use kindred_health::faults::Fault;
use kindred_health::snapshot::Snapshot;
use kindred_process::output::{thousands, timestamp};
use kindred_reports::health::answer::{Answer, Verdict, span, standing};

use kindred_reports::health::series::Series;
use kindred_reports::health::success::{JourneyRow, journeys};
use kindred_reports::health::timeline::{events, period};
use kindred_reports::health::{capitalized, count, dimension, percent};

use crate::query::Query;
use crate::view::Tone;
use crate::view::blocks::{Empty, Facts, Figure, Figures, Lead};
use crate::view::page::{Page, Section};
use crate::view::table::{Cell, Table};
use crate::view::text::{duration, sentence, share};
use crate::view::trend::Trend;

fn tone(verdict: Verdict) -> Tone {
    match verdict {
        Verdict::Healthy => Tone::Good,
        Verdict::Warning => Tone::Warning,
        Verdict::Critical => Tone::Bad,
        _ => Tone::Neutral,
    }
}

pub(crate) fn lead(answer: &Answer<'_>) -> Lead {
    Lead {
        tone: tone(answer.verdict),
        standing: answer.fault.map(|fault| capitalized(&standing(fault))).unwrap_or_default(),
        headline: answer.headline.clone(),
        detail: answer.detail.clone(),
        next_step: answer.next_step.clone(),
    }
}

pub(crate) fn push_evidence(page: &mut Page, snapshot: &Snapshot, answer: &Answer<'_>) {
    page.push(success(snapshot, answer));
    if let Some(fault) = answer.fault.filter(|fault| !fault.is_fact()) {
        page.push(affected(fault, page.is_standalone()));
    }
    if !answer.other_faults.is_empty() {
        let title = if answer.fault.is_some() { "Other faults" } else { "Ended faults" };
        page.push(Section::new(title).with(faults(&answer.other_faults, snapshot.taken_at_ms)));
    }
}

pub(crate) fn figure(snapshot: &Snapshot, row: &JourneyRow, period: &str) -> Figure {
    let has_losses = row.share.is_some_and(|share| share < 1.0);
    let is_affected = has_losses && snapshot.faults.iter().any(|it| it.is_open() && it.journeys.contains(&row.journey));

    let usual = row.usual.map(|usual| format!(", usually {}", percent(Some(usual)))).unwrap_or_default();
    let tone = if is_affected { Tone::Bad } else { Tone::Neutral };
    Figure::new(
        row.journey.title(),
        &percent(row.share).replace('-', "–"),
        &(format!("{} succeeded, {} lost{period}", thousands(row.succeeded), count(row.lost, "user")) + &usual),
        tone,
    )
}

fn success(snapshot: &Snapshot, answer: &Answer<'_>) -> Section {
    let section = Section::new(&format!(
        "Success in the {} until {}",
        duration(1_000 * u64::from(snapshot.window_seconds)),
        timestamp(snapshot.taken_at_ms)
    ));
    if snapshot.groups.is_empty() {
        return section.with(Empty { text: "Nobody signed in, linked or connected in this period.", command: "" });
    }
    let hint = match snapshot.baseline.seconds {
        _ if snapshot.baseline.groups.is_empty() => "There is no history yet to show what is usual.".to_owned(),
        _ if snapshot.baseline.is_established() => String::new(),
        seconds => format!("The usual levels come from only {} of history.", duration(1_000 * seconds)),
    };
    let figures = journeys(snapshot).iter().map(|row| figure(snapshot, row, "")).collect();
    let trend = Trend::new(&Series::new(snapshot, answer), &events(snapshot), &period(snapshot));
    section.hint(&hint).with(Figures { figures }).with(trend)
}

fn affected(fault: &Fault, is_standalone: bool) -> Section {
    let meter = |percent: u32, tone| Cell::name(format!("{percent}%")).meter(tone, share(percent.into(), 100));
    let rows = fault.differences.iter().map(|it| {
        let label = Cell::name(&it.value).note(dimension::title(&it.dimension));
        [label, meter(it.affected_percent, Tone::Bad), meter(it.others_percent, Tone::Neutral)]
    });
    let table = Table::new("Differences", ["They have", "Affected users", "Other users"], rows);
    let mut facts = Facts::default().with("Fault", Cell::code(&fault.id));
    for ticket in &fault.tickets {
        let href = if is_standalone { String::new() } else { Query::default().with("id", ticket).href("/ticket") };
        facts = facts.with("Sample ticket", Cell::code(ticket).link(href));
    }
    let symptoms: Vec<_> = fault.symptoms.iter().map(|symptom| sentence(&symptom.to_string())).collect();
    Section::new("How the affected users differ")
        .narrow_tables()
        .hint(&symptoms.join(" "))
        .with(table.or_empty("No label sets the affected users apart from the rest."))
        .with(facts)
}

pub(crate) fn faults(faults: &[&Fault], now_ms: u64) -> Table {
    let rows = faults.iter().map(|it| {
        let (tone, next_step) =
            if it.is_open() { (tone(Verdict::of(it)), &*it.next_step) } else { (Tone::Neutral, "") };
        let state = Cell::badge(tone, standing(it)).note(span(it, now_ms));
        [
            state,
            if it.users == 0 { Cell::text("") } else { Cell::number(it.users) },
            Cell::name(&it.cause).note(next_step.replace('`', "")),
        ]
    });
    Table::new("Faults", ["State", ">Users", "Cause"], rows)
}
