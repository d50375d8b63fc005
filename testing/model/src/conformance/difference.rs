//! Names the first field in which two values differ.

use std::fmt::Debug;

/// Lines of each value that a message shows, from the first difference on.
const LINES_SHOWN: usize = 6;

pub(super) fn require_equal<T: Debug + PartialEq>(what: &str, expected: &T, found: &T) -> Result<(), String> {
    if expected == found {
        return Ok(());
    }
    let texts = [expected, found].map(|value| format!("{value:#?}"));
    let [expected, found] = [0, 1].map(|at| texts[at].lines().collect::<Vec<_>>());
    let first = expected.iter().zip(&found).take_while(|(one, other)| one == other).count();

    // The lines that enclose the difference are those before it with ever less indentation.
    let indentation = |line: &str| line.len() - line.trim_start().len();
    let mut depth =
        [&expected, &found].iter().filter_map(|it| it.get(first)).map(|it| indentation(it)).max().unwrap_or(0);
    let mut path = Vec::new();
    for line in expected[..first].iter().rev() {
        if indentation(line) < depth {
            depth = indentation(line);
            path.extend(line.trim().split_once(": ").map(|(field, _)| field));
        }
    }
    path.reverse();
    let place = if path.is_empty() { String::new() } else { format!(" in {}", path.join(".")) };
    let show =
        |lines: &[&str]| lines[first..].iter().take(LINES_SHOWN).map(|it| it.trim()).collect::<Vec<_>>().join(" ");
    Err(format!("the {what} differs{place}: the model has `{}`, but the shard has `{}`", show(&expected), show(&found)))
}
