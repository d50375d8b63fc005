//! Lints for the proto files from which users generate clients.

use std::path::{Path, PathBuf};

use crate::{assert_no_problems, files};

/// The packages that only Kindred's own programs use, and the copy of Envoy's API.
const INTERNAL: [&str; 5] = ["kindred.raft.", "kindred.shard.", "kindred.storage.", "kindred.testing.", "envoy."];

/// Returns the path, package and text of each public proto file.
fn public_protos() -> Vec<(PathBuf, String, String)> {
    let all = [files("proto", "proto"), files("crates/sidecar/proto", "proto")].concat().into_iter();
    let public = all.filter_map(|(path, text)| {
        let package = text.lines().find_map(|line| line.strip_prefix("package ")?.strip_suffix(';'))?.to_owned();
        (!INTERNAL.iter().any(|prefix| package.starts_with(prefix))).then_some((path, package, text))
    });
    let public: Vec<_> = public.collect();
    assert!(public.len() > 10, "the public proto files were not found");
    public
}

#[test]
fn public_protos_have_go_and_java_options() {
    let mut problems = Vec::new();
    for (path, package, text) in public_protos() {
        let missing = options(&path, &package).into_iter().filter(|option| !text.lines().any(|line| line == option));
        problems.extend(missing.map(|option| format!("{}: add `{option}`", path.display())));
    }
    assert_no_problems(problems);
}

/// The options of a file. Changing one renames the generated code in users' programs.
fn options(path: &Path, package: &str) -> [String; 4] {
    let go_path = package.replace('.', "/");
    let go_name = package.trim_start_matches("kindred.").replace('.', "");
    let words = path.file_stem().unwrap().to_str().unwrap().split('_');
    let class: String = words.map(|word| word[..1].to_uppercase() + &word[1..]).collect();
    [
        format!("option go_package = \"example.invalid/kindred/gen/go/{go_path};{go_name}\";"),
        "option java_multiple_files = true;".to_owned(),
        format!("option java_outer_classname = \"{class}Proto\";"),
        format!("option java_package = \"io.{package}\";"),
    ]
}
