//! cli.md and the pages below it, from clap's commands and the exit codes.

use clap::CommandFactory as _;
use kindred_process::output::exit;
use kindred_references::commands::{sections, visible};

use super::{check, doc_comment, read, summary, table};

const PAGES: [(&str, &[&str]); 4] = [
    ("setup", &["setup", "agent"]),
    ("servers", &["serve", "dev", "gateway", "edge", "recover", "keys", "certificates", "config", "completion"]),
    ("devices", &["phone", "companion", "token", "probe"]),
    ("ctl", &["ctl"]),
];

#[test]
fn pages_are_current() {
    let mut kindred = crate::Cli::command();
    kindred.build();
    for (page, names) in PAGES {
        let commands = names.iter().map(|name| sections(kindred.find_subcommand(name).unwrap(), &[]));
        check(&format!("cli/{page}.md"), &[commands.collect()]);
    }
    let commands = visible(&kindred).map(|command| {
        let name = command.get_name();
        // Any other command starts a program that checks a page of its own. Without that page, the link is broken.
        let page = PAGES.iter().find(|(_, names)| names.contains(&name)).map_or(name, |(page, _)| page);
        [format!("[`{name}`](cli/{page}.md#kindred-{name})"), summary(&command.get_about().unwrap().to_string())]
    });

    let source = read("crates/process/src/output.rs");
    let codes = [
        ("OK", exit::OK),
        ("FAILED", exit::FAILED),
        ("USAGE", exit::USAGE),
        ("REFUSED", exit::REFUSED),
        ("UNAVAILABLE", exit::UNAVAILABLE),
    ];
    let codes = codes.map(|(name, code)| [code.to_string(), doc_comment(&source, &format!("const {name}:"))]);
    check("cli.md", &[table(["Command", "Purpose"], commands), table(["Code", "Meaning"], codes)]);
}
