//! The layers inside crates. In the large ones, the table in `lib.rs` defines them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::{assert_no_problems, files, root, without_comment};

const CORE: &str = "crates/core/src";
const REPLICA: &str = "crates/replica/src";
const FRONTEND: &str = "crates/frontend/src";

/// The commands and what they share. They have no table, but no cycle either.
const ACYCLIC: &str =
    "process config reports connect telemetry launcher serve gateway-cli sidecar probe device-cli ctl setup kindred";

/// The crate root, and what a normal build does not contain.
const OUTSIDE_LAYERS: [&str; 5] = ["lib", "fuzz", "golden", "mutant", "mutants"];

#[test]
fn modules_import_only_from_lower_layers() {
    for directory in [CORE, REPLICA, FRONTEND] {
        let layers = documented_layers(directory);
        let sources = files(directory, "rs");
        let mut found: BTreeSet<_> = sources.iter().map(|(path, _)| module_path(path).swap_remove(0)).collect();
        found.retain(|module| !OUTSIDE_LAYERS.contains(module));
        let listed: BTreeSet<_> = layers.iter().flatten().map(String::as_str).collect();
        assert_eq!(found, listed, "the table in {directory}/lib.rs must list every top-level module");
        assert_no_problems(sources.iter().flat_map(|(path, text)| forbidden_imports(&layers, path, text)).collect());
    }
}

#[test]
fn modules_of_the_commands_form_no_cycle() {
    for name in ACYCLIC.split(' ') {
        let sources = files(&format!("crates/{name}/src"), "rs");
        let mut uses = BTreeMap::<_, BTreeSet<_>>::new();
        for (path, text) in &sources {
            let module = module_path(path)[0];
            let code = text.split("mod tests {").next().unwrap();
            let others = imports(path, code).into_iter().map(|(_, other)| other).filter(|other| other != module);
            uses.entry(module).or_default().extend(others);
        }
        assert!(!uses.is_empty(), "crates/{name} was not found");
        // What remains has a path to a cycle.
        let is_leaf = |uses: &BTreeMap<&str, BTreeSet<String>>, module: &str| {
            uses[module].iter().all(|other| !uses.contains_key(other.as_str()))
        };
        while let Some(leaf) = uses.keys().copied().find(|module| is_leaf(&uses, module)) {
            uses.remove(leaf);
        }
        assert!(uses.is_empty(), "some of these modules of {name} import each other: {uses:#?}");
    }
}

#[test]
fn layer_lint_finds_every_way_to_name_another_module() {
    for (file, code, is_forbidden) in [
        ("raft/purge.rs", "use crate::state::State;", false),
        ("raft/purge.rs", "use super::log_store::LogStore;", false),
        ("raft/purge.rs", "/// See [`crate::host`].", false),
        ("raft/purge.rs", "use crate::host::running::RunningReplicas;", true),
        ("raft/purge.rs", "fn run(replica: &crate::Replica) {}", true),
        ("raft/purge.rs", "use crate::{host, state};", true),
        ("raft/purge.rs", "use super::super::host;", true),
        ("raft/mod.rs", "use super::host;", true),
        ("raft/mod.rs", "mod tests {\n    use super::*;\n}", false),
        ("state/mod.rs", "use crate::transport::frames::Frame;", true),
    ] {
        let problems = forbidden_imports(&documented_layers(REPLICA), &Path::new(REPLICA).join(file), code);
        assert_eq!(!problems.is_empty(), is_forbidden, "{file}: {code}");
    }
}

/// The top-level modules, highest layer first. A module may import only from later rows, so none is part of a cycle.
fn documented_layers(directory: &str) -> Vec<Vec<String>> {
    let text = std::fs::read_to_string(root().join(directory).join("lib.rs")).unwrap();
    let rows = text.lines().filter_map(|line| line.strip_prefix("//! | `")?.split_once("` |"));
    rows.map(|(modules, _)| modules.split("`, `").map(str::to_owned).collect()).collect()
}

/// The names of the modules from the crate root down to the file.
fn module_path(file: &Path) -> Vec<&str> {
    let parts = file
        .iter()
        .skip_while(|part| *part != "src")
        .skip(1)
        .map(|part| part.to_str().unwrap().trim_end_matches(".rs"));
    parts.filter(|part| *part != "mod").collect()
}

fn forbidden_imports(layers: &[Vec<String>], file: &Path, text: &str) -> Vec<String> {
    let layer = |module: &str| layers.iter().position(|row| row.iter().any(|name| name == module));
    let modules = module_path(file);
    let Some(own) = layer(modules[0]) else { return Vec::new() };
    let is_forbidden = |name: &str| {
        name != modules[0] && !OUTSIDE_LAYERS.contains(&name) && layer(name).is_none_or(|other| other <= own)
    };
    let describe = |(number, name)| {
        format!("{}:{number}: `{name}` is not a module in a layer below `{}`", file.display(), modules[0])
    };
    imports(file, text).into_iter().filter(|(_, name)| is_forbidden(name)).map(describe).collect()
}

/// The names at the crate root that a file refers to, each with its line number.
fn imports(file: &Path, text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    let mut depth = module_path(file).len();
    for (index, line) in text.lines().map(without_comment).enumerate() {
        depth += usize::from(line == "mod tests {");
        let up_to_root = "super::".repeat(depth);
        for path in line.split("crate::").skip(1).chain(line.split(&up_to_root).skip(1)) {
            let paths = path.strip_prefix('{').map_or(vec![path], |group| group.split(", ").collect());
            let name = |path: &str| path.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
            found.extend(paths.into_iter().map(|path| (index + 1, name(path))));
        }
    }
    found
}
