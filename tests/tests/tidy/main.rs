//! Repository lints that the compiler cannot enforce. They read only the sources and Cargo's metadata.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod docs;
mod layers;
mod model;
mod protos;
mod suites;
mod types;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Only a backstop. The limits that matter are in `types`.
const SOURCE_LINES_MAX: usize = 1000;
const TEST_LINES_MAX: usize = 1500;

/// The workspace crates that each crate may depend on, all without the `kindred-` prefix.
const ALLOWED_DEPENDENCIES: &[(&str, &str)] = &[
    ("core", ""),
    ("wire", "core"),
    ("store", "core"),
    ("rocks", "store"),
    ("replica", "core wire store admission"),
    ("admission", ""),
    ("health", "wire"),
    ("http", "wire"),
    ("frontend", "core wire admission health"),
    ("node", "core wire store replica admission health http frontend"),
    ("client", "core wire"),
    ("gateway", "core wire admission health http client"),
    // `gateway` only for its listener's TLS and timeouts.
    ("backend", "core wire admission http frontend gateway"),
    ("backup", "core wire"),
    // What the commands share.
    ("process", "wire"),
    ("config", "admission client core node process wire"),
    ("reports", "client core health node process wire"),
    ("connect", "client config core process reports wire"),
    ("telemetry", "config core node process wire"),
    ("launcher", "client config connect core node process reports wire"),
    ("console", "core wire http client health process connect reports"),
    // The commands. One uses another only for its flags and its types.
    ("serve", "backend backup client config core gateway health node process replica rocks store telemetry wire"),
    ("gateway-cli", "client config connect core gateway node process telemetry wire"),
    ("sidecar", "client config connect core node process telemetry wire"),
    ("probe", "client connect core health node process telemetry wire"),
    ("device-cli", "client connect core process reports wire"),
    (
        "ctl",
        "backend backup client config connect console core device-cli health node process replica reports rocks \
         serve store wire",
    ),
    (
        "setup",
        "backend backup client config connect core gateway gateway-cli health node probe process reports serve \
         telemetry wire",
    ),
    // `bench` and `chaos` only with the `tools` feature.
    (
        "kindred",
        "backend bench chaos client config connect console core ctl device-cli gateway gateway-cli launcher probe \
         process reports serve setup sidecar telemetry wire",
    ),
    ("bench", "core wire client process config connect launcher"),
    ("chaos", "health core wire node check client process config connect reports launcher recorder"),
    ("check", ""),
    ("model", "core"),
    ("recorder", "core wire check client"),
    // `replica` and `node` only to restore backups into scratch stores. The nodes under test are real processes.
    (
        "tests",
        "process config connect reports launcher client core wire backend backup check node replica test-support \
         rocks store telemetry",
    ),
    (
        "simulations",
        "admission health core wire store replica frontend node check process client model recorder schemas machine",
    ),
    // Judges encoded entries by the released schemas alone.
    ("references", ""),
    ("schemas", ""),
    // Replaces a libc function, so no shipped crate may link it.
    ("machine", ""),
    ("test-support", ""),
];

/// Crates that nothing may depend on, not even as a dev-dependency.
const TOP_LEVEL_CRATES: [&str; 3] = ["kindred", "tests", "simulations"];

#[test]
fn crates_use_only_what_the_architecture_allows() {
    let table: BTreeMap<_, _> = ALLOWED_DEPENDENCIES.iter().copied().collect();
    let mut problems = Vec::new();
    for package in packages() {
        let name = package["name"].as_str().unwrap().trim_start_matches("kindred-");
        let Some(allowed) = table.get(name) else {
            problems.push(format!("{name}: missing from ALLOWED_DEPENDENCIES in tests/tests/tidy/main.rs"));
            continue;
        };
        for dependency in package["dependencies"].as_array().unwrap().iter().filter(|entry| entry["path"].is_string()) {
            let target = dependency["name"].as_str().unwrap().trim_start_matches("kindred-");
            // Dev-dependencies may cross layers: the frontend's tests run on the replica.
            let is_for_tests = dependency["kind"] == "dev" && name != "tests";
            if TOP_LEVEL_CRATES.contains(&target)
                || !(is_for_tests || allowed.split(' ').any(|allowed| allowed == target))
            {
                problems.push(format!("{name} may not depend on {target}"));
            }
        }
    }
    assert_no_problems(problems);
}

#[test]
fn the_server_build_has_no_benchmark_or_test_dependencies() {
    let tree = cargo("tree --offline --package kindred --no-default-features --edges normal,features --prefix none");
    assert!(tree.contains("tokio feature"), "unexpected output of cargo tree: {tree}");
    let banned = ["redis", "tokio-postgres", "kindred-check", "test-util"];
    assert_no_problems(
        banned.iter().filter(|name| tree.contains(**name)).map(|name| format!("kindred uses {name}")).collect(),
    );
}

#[test]
fn make_demo_and_make_sim_compile_no_crate_with_other_features_than_make_test() {
    let units = |selection: &str| {
        // Without a target, a crate that build scripts also use shows the dependencies of only one of its two builds.
        let tree = cargo(&format!("tree --offline --target host-tuple --prefix none --format {{p}}:{{f}} {selection}"));
        tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect::<BTreeSet<_>>()
    };
    let all = units("--workspace");
    for extra in ["", " --package kindred-simulations"] {
        let part = units(&format!("--package kindred --package kindred-tests --edges normal,build{extra}"));
        assert_no_problems(part.difference(&all).map(|unit| format!("not in make test: {unit}")).collect());
    }
}

#[test]
fn every_changed_file_selects_existing_targets() {
    let select = |file: &str| {
        let script = format!("echo '{file}' | scripts/affected -");
        String::from_utf8(Command::new("bash").args(["-c", &script]).current_dir(root()).output().unwrap().stdout)
            .unwrap()
    };
    assert_eq!(select("crates/core/src/lib.rs"), "tidy crate-core crate-model sim-quick\n");
    assert_eq!(select("docs/testing.md"), "tidy\n");
    assert_eq!(select("Cargo.lock"), "test\n");
    let names: Vec<_> = packages().iter().map(|package| package["name"].as_str().unwrap().to_owned()).collect();
    for package in packages() {
        let manifest = Path::new(package["manifest_path"].as_str().unwrap()).strip_prefix(root()).unwrap().to_owned();
        let targets = select(manifest.to_str().unwrap());
        let mut crates = targets.split_whitespace().filter_map(|target| target.strip_prefix("crate-"));
        assert!(targets != "tidy\n" && crates.all(|name| names.contains(&format!("kindred-{name}"))), "{targets}");
    }
}

#[test]
fn clippy_sees_every_library() {
    let targets = packages().into_iter().flat_map(|package| package["targets"].as_array().unwrap().clone());
    let untested = targets.filter(|target| target["kind"][0] == "lib" && target["test"] == false);
    assert_no_problems(untested.map(|lib| format!("{}: remove `test = false`", lib["name"])).collect());

    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("lib.rs"), "pub fn pause() { std::thread::sleep(Default::default()) }").unwrap();
    let mut compile = Command::new(root().join("scripts/rustc-wrapper"));
    compile.args(["rustc", "--crate-name", "pause", "--test", "--emit=metadata", "--out-dir"]);
    let output = compile.arg(dir.path()).arg(dir.path().join("lib.rs")).current_dir(root()).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("clippy::disallowed_methods"), "{output:?}");
}

#[test]
fn only_rocks_links_rocksdb() {
    let mut problems = Vec::new();
    for package in packages() {
        let name = package["name"].as_str().unwrap();
        for dependency in package["dependencies"].as_array().unwrap() {
            let target = dependency["name"].as_str().unwrap();
            if target.contains("rocksdb") && name != "kindred-rocks" {
                problems.push(format!("{name} -> {target}: only kindred-rocks may depend on RocksDB"));
            }
        }
    }
    assert_no_problems(problems);
}

#[test]
fn files_are_short_enough_to_read() {
    let long = sources().into_iter().filter_map(|(path, text)| {
        let max = if is_test(&path) { TEST_LINES_MAX } else { SOURCE_LINES_MAX };
        let lines = text.lines().count();
        (lines > max).then(|| format!("{}: {lines} lines, at most {max}", path.display()))
    });
    assert_no_problems(long.collect());
}

#[test]
fn no_unfinished_code_or_ignored_tests() {
    // Split so that this file does not match itself.
    let banned = [concat!("todo", "!("), concat!("unimplemented", "!("), concat!("#[", "ignore"), concat!("FIX", "ME")];
    assert_no_problems(lines_with(&sources(), &banned, |line| line.to_owned()));
}

#[test]
fn core_is_pure() {
    let banned = [
        "SystemTime",
        "Instant",
        "HashMap",
        "HashSet",
        "RandomState",
        "rand::",
        "getrandom",
        "thread_rng",
        "tokio",
        "std::fs",
        "std::net",
        "std::thread",
        "std::env",
        "async fn",
        ".await",
    ];
    let core: Vec<_> = sources().into_iter().filter(|(path, _)| path.starts_with("crates/core/src")).collect();
    assert!(!core.is_empty(), "crates/core/src was not found");
    // `.awaits_primary` is a field.
    assert_no_problems(lines_with(&core, &banned, |line| without_comment(line).replace(".awaits_", "")));
}

#[test]
fn libraries_open_sockets_only_through_net() {
    let libraries = ["core", "store", "rocks", "replica", "frontend", "node", "client", "check", "recorder"];
    let banned = ["TcpListener::bind", "TcpStream::connect", "UdpSocket::bind", "UnixListener::bind"];
    let is_in =
        |path: &Path, name| ["crates", "testing"].iter().any(|top| path.starts_with(format!("{top}/{name}/src")));
    let files: Vec<_> =
        sources().into_iter().filter(|(path, _)| libraries.iter().any(|name| is_in(path, name))).collect();
    assert_no_problems(lines_with(&files, &banned, without_comment));
}

#[test]
fn every_rpc_and_every_field_is_documented() {
    let mut protos = files("proto", "proto");
    // The storage messages mirror the types of `core`, which are documented there.
    protos.retain(|(path, _)| !path.starts_with("proto/kindred/storage"));
    assert!(!protos.is_empty(), "proto/ contains no .proto file");
    assert_no_problems(protos.iter().flat_map(|(path, text)| undocumented(path, text)).collect());
}

#[test]
fn proto_lint_finds_undocumented_items() {
    let text = "service S {\n  // Does it.\n  rpc Do(A) returns (B);\n  rpc Bare(A)\n      returns (B);\n}\n\
         message A {\n  // One.\n  string one = 1;\n  map<string, bytes> two = 2;\n  reserved 9;\n  \
         oneof kind {\n    B b = 3;\n  }\n\n  enum E { E_UNSPECIFIED = 0; }\n  \
         enum F {\n    F_A = 0;\n  }\n  B after = 4;  // Trails.\n}\n";
    let found = undocumented(Path::new("x.proto"), text);
    let names: Vec<_> = found.iter().map(|line| line.split(": ").nth(1).unwrap().to_owned()).collect();
    assert_eq!(names, ["rpc Bare(A)", "map<string, bytes> two = 2;", "B b = 3;", "B after = 4;"]);
}

#[test]
fn readme_and_ci_mention_the_make_targets() {
    let mut problems = Vec::new();
    for (path, needle) in [("README.md", "make demo"), ("README.md", "make test"), (".ci/run", "make test")] {
        let text = fs::read_to_string(root().join(path)).unwrap_or_default();
        if !text.contains(needle) {
            problems.push(format!("{path} does not mention `{needle}`"));
        }
    }
    assert_no_problems(problems);
}

#[track_caller]
fn assert_no_problems(problems: Vec<String>) {
    assert!(problems.is_empty(), "\n  {}\n", problems.join("\n  "));
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ is inside the workspace").to_owned()
}

fn cargo(arguments: &str) -> String {
    let program = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = Command::new(program).args(arguments.split(' ')).current_dir(root()).output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn packages() -> Vec<serde_json::Value> {
    let metadata = cargo("metadata --no-deps --offline --format-version 1");
    let mut metadata: serde_json::Value = serde_json::from_str(&metadata).unwrap();
    match metadata["packages"].take() {
        serde_json::Value::Array(packages) if !packages.is_empty() => packages,
        other => panic!("cargo metadata lists no packages: {other}"),
    }
}

fn sources() -> Vec<(PathBuf, String)> {
    let all: Vec<_> =
        ["crates", "tools", "testing", "tests", "simulations"].iter().flat_map(|dir| files(dir, "rs")).collect();
    assert!(all.len() > 20, "the sources were not found");
    all
}

fn files(dir: &str, extension: &str) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    let mut pending = vec![root().join(dir)];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(&dir).into_iter().flatten() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                if path.file_name().is_some_and(|name| name != "target") {
                    pending.push(path);
                }
            } else if path.extension().is_some_and(|e| e == extension) {
                let text = fs::read_to_string(&path).unwrap();
                found.push((path.strip_prefix(root()).unwrap().to_owned(), text));
            }
        }
    }
    found.sort();
    found
}

fn is_test(path: &Path) -> bool {
    let name = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
    name == "tests" || name.ends_with("_tests") || path.components().any(|part| part.as_os_str() == "tests")
}

fn lines_with(files: &[(PathBuf, String)], banned: &[&str], code: impl Fn(&str) -> String) -> Vec<String> {
    let mut found = Vec::new();
    for (path, text) in files {
        for (index, line) in text.lines().enumerate() {
            let code = code(line);
            for word in banned.iter().filter(|word| code.contains(**word)) {
                found.push(format!("{}:{}: `{word}`", path.display(), index + 1));
            }
        }
    }
    found
}

fn without_comment(line: &str) -> String {
    line.split("//").next().unwrap_or_default().to_owned()
}

/// Finds RPCs and message fields without a comment on the line above.
fn undocumented(path: &Path, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut blocks: Vec<&str> = Vec::new();
    let mut after_comment = false;
    let mut at_start = true;
    for (index, line) in text.lines().enumerate() {
        let code = without_comment(line).trim().to_owned();
        if code.is_empty() {
            // A blank line detaches a comment from what follows.
            after_comment = line.trim_start().starts_with("//");
            continue;
        }
        let word = code.split([' ', '<']).next().unwrap_or_default();
        let block = blocks.last().copied().unwrap_or_default();
        let is_rpc = block == "service" && word == "rpc";
        let keywords = ["message", "enum", "oneof", "reserved", "option", "extensions"];
        let is_field = matches!(block, "message" | "oneof") && !keywords.contains(&word) && !code.starts_with('}');
        if at_start && (is_rpc || is_field) && !after_comment {
            found.push(format!("{}:{}: {code}: no comment above it", path.display(), index + 1));
        }
        for mark in code.chars().filter(|c| matches!(c, '{' | '}')) {
            if mark == '}' {
                blocks.pop();
            } else {
                let opened = ["message", "enum", "oneof", "service", "rpc"].into_iter().find(|k| *k == word);
                blocks.push(opened.unwrap_or("other"));
            }
        }
        at_start = code.ends_with([';', '{', '}']);
        after_comment = false;
    }
    found
}
