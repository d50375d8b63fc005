//! facts.md, from [`FactKind`].

use kindred_health::facts::FactKind;
use kindred_health::steps::Journey;

use super::{check, table};

#[test]
fn page_is_current() {
    let rows = FactKind::ALL.iter().map(|kind| {
        let journeys = match kind.journeys() {
            [] => "None".to_owned(),
            all if all == Journey::ALL => "All".to_owned(),
            some => Vec::from_iter(some.iter().map(|journey| journey.title())).join(", "),
        };
        let text = format!("{}. {}", kind.cause("NAME"), kind.next_step());
        [format!("`{}`", kind.name()), kind.severity().name().to_owned(), journeys, text]
    });
    check("facts.md", &[table(["Kind", "Severity", "Breaks", "Cause and next step"], rows)]);
}
