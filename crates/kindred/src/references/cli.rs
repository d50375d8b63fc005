//! cli.md, from clap's commands and the exit codes.

use clap::{Command, CommandFactory as _};
use kindred_cli::output::exit;

use super::{check, doc_comment, read, summary, table};

/// Lists the commands directly below `parent`, followed by a section for each group of commands.
fn section(path: &str, parent: &Command) -> String {
    let mut commands = format!("## {path}\n\n");
    let mut groups = String::new();
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        let name = command.get_name();
        let about = command.get_about().unwrap_or_else(|| panic!("`{path} {name}` needs a doc comment"));
        if command.has_subcommands() {
            groups += &section(&format!("{path} {name}"), command);
        } else {
            commands += &format!("- `{name}`: {}.\n", summary(&about.to_string()));
        }
    }
    format!("{commands}\n{groups}")
}

#[test]
fn page_is_current() {
    let source = read("crates/cli/src/output.rs");
    let codes = [
        ("OK", exit::OK),
        ("FAILED", exit::FAILED),
        ("USAGE", exit::USAGE),
        ("REFUSED", exit::REFUSED),
        ("UNAVAILABLE", exit::UNAVAILABLE),
    ];
    let codes = codes.map(|(name, code)| [code.to_string(), doc_comment(&source, &format!("const {name}:"))]);
    check("cli.md", &[section("kindred", &crate::Cli::command()), table(["Code", "Meaning"], codes)]);
}
