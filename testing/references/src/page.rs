//! A page, whose text outside the markers [`BEGIN`] and [`END`] is not generated.

use std::path::{Path, PathBuf};

const BEGIN: &str = "<!-- make references -->\n";
const END: &str = "<!-- end -->\n";

/// Compares the generated blocks of a page, in their order, with `blocks`. Under `make references`, it replaces them.
pub fn check(page: &str, blocks: &[String]) {
    let path = format!("docs/reference/{page}");
    let current = read(&path);
    let expected = with_blocks(&current, blocks);
    if std::env::var_os("UPDATE_REFERENCES").is_some() {
        return std::fs::write(root().join(path), expected).unwrap();
    }
    let difference = current.lines().zip(expected.lines()).find(|(current, expected)| current != expected);
    assert!(current == expected, "{path} is stale; run `make references`. First difference: {difference:#?}");
}

fn with_blocks(page: &str, blocks: &[String]) -> String {
    assert_eq!(page.matches(BEGIN).count(), blocks.len(), "each generated block starts with {BEGIN}");
    let mut parts = page.split(BEGIN);
    let mut text = parts.next().unwrap().to_owned();
    for (part, block) in parts.zip(blocks) {
        let (_, after) = part.split_once(END).unwrap_or_else(|| panic!("each generated block ends with {END}"));
        text += &format!("{BEGIN}\n{}\n\n{END}{after}", block.trim());
    }
    text
}

pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

pub fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

#[test]
fn only_the_marked_text_is_replaced() {
    let page = |block: &str| format!("before\n{BEGIN}\n{block}\n\n{END}after\n");
    assert_eq!(with_blocks(&page("stale"), &["fresh\n".to_owned()]), page("fresh"));
}
