//! Fuzz tests: each parser must return a value or a descriptive error, and never panic.

use kindred_test_support::fuzz;

use crate::phone::view;

#[test]
fn view_files() {
    let saved = format!(
        r#"{{ "account": "ann", "set_version": 2, "set_digest": "{}", "sessions": {{ "{}": 1, "{}": 2 }} }}"#,
        "07".repeat(32),
        "01".repeat(16),
        "02".repeat(16),
    );
    fuzz::run_text(7, &[&saved], 2_000, |text| {
        if let Ok((_, (_, digest, sessions))) = view::parse(text) {
            assert!(text.to_lowercase().contains(&digest.to_string()) && sessions.len() <= text.len() / 32);
        }
    });
}
