//! Turns comments and help texts into Markdown.

const COLUMNS_MAX: usize = 120;

pub fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let line = |cells: [String; N]| format!("| {} |\n", cells.map(|cell| cell.replace('|', "\\|")).join(" | "));
    let rows: String = rows.into_iter().map(line).collect();
    format!("{}{}|\n{rows}\n", line(header.map(str::to_owned)), "|---".repeat(N))
}

/// A comment as Markdown for a table's cell.
pub fn one_line(comment: &str) -> String {
    let text = comment.split_whitespace().collect::<Vec<_>>().join(" ");
    let escape = |(index, part): (usize, &str)| match index % 2 {
        0 => part.replace('<', "\\<").replace('*', "\\*"),
        _ => part.to_owned(),
    };
    text.split('`').enumerate().map(escape).collect::<Vec<_>>().join("`")
}

/// A comment as paragraphs and lists. A paragraph with other indented lines keeps its layout, as a code block.
pub fn prose(comment: &str) -> String {
    let paragraphs = comment.split("\n\n").map(|it| it.trim_matches('\n')).filter(|it| !it.trim().is_empty());
    paragraphs.map(paragraph).collect()
}

fn paragraph(text: &str) -> String {
    let is_item = |line: &str| line.trim_start().starts_with("- ");
    if !text.lines().any(is_item) && text.lines().any(|line| line.starts_with("  ")) {
        return format!("```text\n{text}\n```\n\n");
    }
    let lines: Vec<_> = text.lines().collect();
    let items = lines.chunk_by(|_, next| !is_item(next));
    items.map(|item| wrap(&one_line(&item.join(" ")), "", COLUMNS_MAX) + "\n").collect()
}

/// Breaks text between words, and starts each line with `prefix`.
pub fn wrap(text: &str, prefix: &str, columns: usize) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < columns => *line += &format!(" {word}"),
            _ => lines.push(format!("{prefix}{word}")),
        }
    }
    lines.join("\n") + "\n"
}

#[test]
fn a_comment_keeps_its_lists_and_layout_and_is_not_read_as_html() {
    let comment = " Use <id>\n or `<id>`:\n - one\n   more\n - two\n\n  a  b";
    assert_eq!(prose(comment), "Use \\<id> or `<id>`:\n\n- one more\n\n- two\n\n```text\n  a  b\n```\n\n");
}
