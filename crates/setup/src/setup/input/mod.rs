//! Flags and questions. A flag that is absent keeps the stored value, and an empty one clears an optional value.

pub(super) mod app;
pub(super) mod backup;
mod discovery;
pub(super) mod machine;
mod values;

use std::io::IsTerminal as _;

use kindred_process::output::Exit;

pub(super) fn is_interactive() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Asks until `parse` accepts the answer. An empty answer means `default`.
fn ask<T>(question: &str, default: &str, parse: impl Fn(&str) -> Result<T, String>) -> anyhow::Result<T> {
    let hint = if default.is_empty() { String::new() } else { format!(" [{default}]") };
    loop {
        eprint!("{question}{hint}: ");
        let mut line = String::new();
        if std::io::stdin().read_line(&mut line)? == 0 {
            return Err(Exit::usage("the input ended before all questions were answered; nothing was changed"));
        }
        match parse(Some(line.trim()).filter(|answer| !answer.is_empty()).unwrap_or(default)) {
            Ok(value) => return Ok(value),
            Err(advice) => eprintln!("That does not work: {advice}."),
        }
    }
}

fn set<T: Clone>(setting: &mut T, flag: &Option<T>) {
    if let Some(value) = flag {
        setting.clone_from(value);
    }
}

fn set_optional(setting: &mut Option<String>, flag: &Option<String>) {
    if let Some(value) = flag {
        *setting = Some(value.clone()).filter(|value| !value.is_empty());
    }
}

fn set_list(setting: &mut Vec<String>, flag: &[String]) {
    if !flag.is_empty() {
        *setting = flag.iter().filter(|value| !value.is_empty()).cloned().collect();
    }
}
