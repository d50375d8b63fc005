//! The layers of `kindred-replica` and `kindred-frontend`. The table in each `lib.rs` defines them.

use std::collections::BTreeSet;
use std::path::Path;

use crate::{assert_no_problems, files, root, without_comment};

const CORE: &str = "crates/core/src";
const REPLICA: &str = "crates/replica/src";
const FRONTEND: &str = "crates/frontend/src";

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
    let mut problems = Vec::new();
    let mut depth = modules.len();
    for (index, line) in text.lines().map(without_comment).enumerate() {
        depth += usize::from(line == "mod tests {");
        let up_to_root = "super::".repeat(depth);
        for path in line.split("crate::").skip(1).chain(line.split(&up_to_root).skip(1)) {
            let name = path.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
            if name != modules[0] && !OUTSIDE_LAYERS.contains(&name) && layer(name).is_none_or(|other| other <= own) {
                let file = file.display();
                let number = index + 1;
                problems.push(format!("{file}:{number}: `{name}` is not a module in a layer below `{}`", modules[0]));
            }
        }
    }
    problems
}
