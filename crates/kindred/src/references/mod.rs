//! Generates most pages of docs/reference from the code. Each test fails if its page is stale, and rewrites it instead
//! when `make references` runs it.

mod cli;
mod configuration;
mod errors;
mod facts;
mod grpc;
mod limits;
mod metrics;

use kindred_references::{check, read, root, table};

/// The first clause of a comment, on one line.
fn summary(comment: &str) -> String {
    let text = comment.split_whitespace().collect::<Vec<_>>().join(" ");
    let end = [". ", ": ", "; "].iter().filter_map(|mark| text.find(mark)).min().unwrap_or(text.len());
    text[..end].trim_end_matches('.').to_owned()
}

/// The first paragraph of the doc comment of the first line of `source` that starts with `declaration`.
fn doc_comment(source: &str, declaration: &str) -> String {
    let lines: Vec<_> = source.lines().map(str::trim).collect();
    let index = lines.iter().position(|line| line.trim_start_matches("pub ").starts_with(declaration));
    let above = &lines[..index.unwrap_or_else(|| panic!("`{declaration}` was not found"))];
    let start = above.iter().rposition(|line| !line.starts_with("///") && !line.starts_with("#[")).map_or(0, |i| i + 1);
    let comment = above[start..].iter().filter_map(|line| line.strip_prefix("///")).map(str::trim);
    let text = comment.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join(" ");
    assert!(!text.is_empty(), "`{declaration}` needs a doc comment, from which its reference is generated");
    text
}

/// A number in the largest of `units` that divides it. Each unit comes with its smallest multiple in use.
fn in_units(number: u64, units: &[(u64, u64, &str)]) -> String {
    let fits = |(size, least, _): &&(u64, u64, &str)| number.is_multiple_of(*size) && number >= size * least;
    units.iter().find(fits).map_or_else(|| number.to_string(), |(size, _, unit)| format!("{}{unit}", number / size))
}

/// Milliseconds, as the configuration file accepts them.
fn duration(ms: u64) -> String {
    in_units(ms, &[(86_400_000, 7, "d"), (3_600_000, 1, "h"), (60_000, 1, "m"), (1_000, 1, "s"), (1, 0, "ms")])
}

#[test]
#[should_panic(expected = "`bare:` needs a doc comment")]
fn an_item_does_not_inherit_the_comment_of_its_neighbour() {
    let source = "/// One\n/// two.\n///\n/// Three.\n#[serde(default)]\npub first: u8,\npub bare: u8,\n";
    assert_eq!(doc_comment(source, "first:"), "One two.");
    doc_comment(source, "bare:");
}
