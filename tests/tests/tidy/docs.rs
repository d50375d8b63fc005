//! Lints for the manual and for references to it.

use std::collections::BTreeSet;
use std::path::Path;

use regex_lite::Regex;

use crate::{assert_no_problems, files, root};

const COLUMNS_MAX: usize = 120;
const FOLDERS: [&str; 8] = ["crates", "deploy", "docs", "proto", "simulations", "testing", "tests", "tools"];
const TOP_PAGES: [&str; 3] = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md"];
/// Holds what the test tools write.
const OUTPUT_FOLDER: &str = "histories/";
const INVARIANTS_PAGE: &str = "docs/design/invariants.md";

/// Applies `check` to every line of the files with these extensions. Problems are prefixed with their location.
fn check_lines(extensions: &[&str], mut check: impl FnMut(&Path, &str) -> Vec<String>) {
    let mut texts: Vec<_> =
        extensions.iter().flat_map(|kind| FOLDERS.iter().flat_map(|dir| files(dir, kind))).collect();
    texts.extend(TOP_PAGES.map(|page| (page.into(), std::fs::read_to_string(root().join(page)).unwrap())));
    let mut problems = Vec::new();
    for (path, text) in texts {
        for (line, number) in text.lines().zip(1..) {
            let found = check(&path, line);
            problems.extend(found.iter().map(|problem| format!("{}:{number}: {problem}", path.display())));
        }
    }
    assert_no_problems(problems);
}

#[test]
fn cited_pages_exist() {
    // In code, a bare file name may be a test's output, so only paths and upper-case names count as citations.
    let citation = Regex::new(r"(?:^|[\s(\[`])((?:[\w.-]+/)+[\w-]+\.md|[A-Z]+\.md)").unwrap();
    check_lines(&["md", "rs", "proto", "toml", "yaml", "js", "py"], |path, line| {
        let exists = |page: &str| root().join(page).exists() || root().join(path).with_file_name(page).exists();
        let pages = citation.captures_iter(line).map(|found| found[1].to_owned());
        let pages = pages.filter(|page| !page.starts_with(OUTPUT_FOLDER));
        pages.filter(|page| !exists(page)).map(|page| format!("{page} does not exist")).collect()
    });
}

#[test]
fn links_and_cited_source_files_exist() {
    let link = Regex::new(r"\]\(([\w./-]*)(?:#([\w-]+))?\)").unwrap();
    let source = Regex::new(r"`((?:crates|tools|testing|tests|simulations|scripts|deploy|proto)/[\w./-]+)`").unwrap();
    check_lines(&["md"], |path, line| {
        let page = root().join(path);
        let broken_links = link.captures_iter(line).filter(|found| {
            let target = if found[1].is_empty() { page.clone() } else { page.with_file_name(&found[1]) };
            !target.exists() || found.get(2).is_some_and(|anchor| !has_heading(&target, anchor.as_str()))
        });
        let missing_sources = source.captures_iter(line).filter(|found| !root().join(&found[1]).exists());
        broken_links.chain(missing_sources).map(|found| format!("{} does not exist", &found[0])).collect()
    });
}

fn has_heading(page: &Path, anchor: &str) -> bool {
    let text = std::fs::read_to_string(page).unwrap_or_default();
    text.lines().filter(|line| line.starts_with('#')).any(|heading| {
        let words = heading.trim_start_matches(['#', ' ']).to_lowercase().replace(' ', "-");
        words.replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "") == anchor
    })
}

#[test]
fn cited_invariants_are_defined() {
    let page = std::fs::read_to_string(root().join(INVARIANTS_PAGE)).unwrap();
    let definition = Regex::new(r"(?m)^[-|] \**([IPL]\d+)\b").unwrap();
    let defined: BTreeSet<_> = definition.captures_iter(&page).map(|found| found[1].to_owned()).collect();
    let citation = Regex::new(r"\b[IPL]\d{1,2}\b").unwrap();
    check_lines(&["md", "rs", "proto", "toml"], |_, line| {
        let undefined = citation.find_iter(line).map(|id| id.as_str()).filter(|id| !defined.contains(*id));
        undefined.map(|id| format!("{id} is not defined in {INVARIANTS_PAGE}")).collect()
    });
}

#[test]
fn lines_fit_in_120_columns() {
    let mut in_code_block = false;
    check_lines(&["md", "rs", "proto"], |path, line| {
        let is_markdown = path.extension().is_some_and(|extension| extension == "md");
        in_code_block ^= is_markdown && line.trim_start().starts_with("```");
        let is_exempt = is_markdown && (in_code_block || line.starts_with('|'));
        let columns = line.chars().count();
        (columns > COLUMNS_MAX && !is_exempt).then(|| format!("{columns} columns")).into_iter().collect()
    });
}
