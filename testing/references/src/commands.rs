//! The reference of a command line, from clap's description of it.

use clap::{Arg, Command, CommandFactory};

use crate::{check, one_line, prose, table};

/// Checks the page of a program that `kindred NAME` starts.
pub fn check_tool<C: CommandFactory>(name: &str) {
    let mut command = C::command().bin_name(format!("kindred {name}"));
    command.build();
    check(&format!("cli/{name}.md"), &[sections(&command, &[])]);
}

/// The subcommands that the help lists, without `help` itself.
pub fn visible(parent: &Command) -> impl Iterator<Item = &Command> {
    parent.get_subcommands().filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

/// A section for a built command, and for each command below it. `parents` starts with the outermost.
pub fn sections(command: &Command, parents: &[&Command]) -> String {
    let name = command.get_bin_name().unwrap();
    let about = command.get_long_about().or(command.get_about());
    let about = about.unwrap_or_else(|| panic!("`{name}` needs a doc comment")).to_string();
    let level = "#".repeat(parents.len().max(1) + 1);
    let mut text =
        format!("{level} {name}\n\n{}```text\n{}\n```\n\n", prose(&sentence(&about)), usage(command, parents));

    let is_inherited =
        |arg: &Arg| parents.iter().flat_map(|parent| globals(parent)).any(|it| it == arg) && arg.is_global_set();
    let is_built_in = |arg: &Arg| matches!(arg.get_action(), clap::ArgAction::Help | clap::ArgAction::Version);
    let own = command.get_arguments().filter(|arg| !arg.is_hide_set() && !is_built_in(arg) && !is_inherited(arg));
    let rows: Vec<_> = own.map(|arg| [spellings(arg), meaning(arg, name)]).collect();
    if !rows.is_empty() {
        text += &table(["Argument", "Meaning"], rows);
    }
    if let Some(parent) = parents.last().filter(|parent| globals(parent).next().is_some()) {
        // The outermost command that has all of these flags lists the last of them.
        let owner = parents.iter().find(|it| globals(it).count() == globals(parent).count()).unwrap();
        let owner = owner.get_bin_name().unwrap();
        text += &format!("It also takes the flags of [`{owner}`](#{}).\n\n", owner.replace(' ', "-"));
    }
    text.extend(command.get_after_long_help().or(command.get_after_help()).map(|help| prose(&help.to_string())));
    text.extend(visible(command).map(|child| sections(child, &[parents, &[command]].concat())));
    text
}

fn globals(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| arg.is_global_set())
}

/// clap omits a parent's optional arguments, such as the id in `ctl account ID show`.
fn usage(command: &Command, parents: &[&Command]) -> String {
    let usage = command.clone().render_usage().to_string();
    let mut usage = usage.trim_start_matches("Usage:").lines().map(str::trim).collect::<Vec<_>>().join("\n");
    for parent in parents.iter().rev() {
        let name = parent.get_bin_name().unwrap();
        let optional = parent.get_positionals().filter(|arg| !arg.is_required_set());
        let words: Vec<_> = [name.to_owned()].into_iter().chain(optional.map(Arg::to_string)).collect();
        usage = usage.replace(name, &words.join(" "));
    }
    usage
}

fn spellings(arg: &Arg) -> String {
    let short = arg.get_long().and(arg.get_short()).map(|short| format!("-{short}"));
    let aliases = arg.get_visible_aliases().into_iter().flatten().map(|alias| format!("--{alias}"));
    quoted([arg.to_string()].into_iter().chain(short).chain(aliases))
}

fn meaning(arg: &Arg, command: &str) -> String {
    let help = arg.get_long_help().or(arg.get_help());
    let help = help.unwrap_or_else(|| panic!("`{arg}` of `{command}` needs a doc comment"));
    let mut sentences = vec![help.to_string()];
    if arg.get_action().takes_values() {
        let values: Vec<_> = arg.get_possible_values().into_iter().filter(|value| !value.is_hide_set()).collect();
        if values.iter().all(|value| value.get_help().is_some()) {
            sentences.extend(values.iter().map(|it| format!("`{}`: {}", it.get_name(), it.get_help().unwrap())));
        } else {
            sentences.push(format!("Values: {}", quoted(values.iter().map(|it| it.get_name().to_owned()))));
        }
        let defaults = arg.get_default_values().iter().filter(|it| !it.is_empty() && !arg.is_hide_default_value_set());
        let defaults = quoted(defaults.map(|it| it.display().to_string()));
        sentences.extend((!defaults.is_empty()).then(|| format!("Default: {defaults}")));
    }
    sentences.extend(arg.get_env().map(|name| format!("Environment: `{}`", name.display())));
    one_line(&sentences.iter().map(|it| sentence(it)).collect::<Vec<_>>().join(" "))
}

fn quoted(words: impl Iterator<Item = String>) -> String {
    words.map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ")
}

/// clap removes the period from a comment of one paragraph.
fn sentence(text: &str) -> String {
    if text.contains('\n') { text.to_owned() } else { format!("{}.", text.trim_end_matches('.')) }
}

#[test]
#[should_panic(expected = "`--bare <bare>` of `tool` needs a doc comment")]
fn a_flag_without_a_comment_fails() {
    let mut command = Command::new("tool").bin_name("tool").about("Works").arg(Arg::new("bare").long("bare"));
    command.build();
    sections(&command, &[]);
}
