//! Limits on the size of a type. Its methods are counted over all files, so moving some to another file does not help.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use regex_lite::Regex;

use crate::{assert_no_problems, is_test, sources};

const METHODS_MAX: usize = 50;
/// Applies to types with private fields. Options and records only hold data.
const FIELDS_MAX: usize = 20;

/// Types that have a method for each item of a list that is long by nature.
const EXEMPT: [&str; 4] = [
    // Each RPC.
    "crates/client/src/lib.rs: Client",
    // Each command.
    "crates/core/src/state_machine/apply/mod.rs: Tx",
    // Each fault, and each operation of a simulated user.
    "simulations/src/world/mod.rs: World",
    "simulations/src/workload/clients/account.rs: SimAccount",
];

#[test]
fn types_have_one_job() {
    let product: Vec<_> = sources().into_iter().filter(|(path, _)| !is_test(path)).collect();
    let is_exempt = |problem: &String| EXEMPT.iter().any(|name| problem.starts_with(&format!("{name} ")));
    assert_no_problems(oversized(&product).into_iter().filter(|problem| !is_exempt(problem)).collect());
}

#[test]
fn methods_are_counted_over_all_files_of_a_crate() {
    let block = format!("impl<T> Big<T> {{\n{}}}\n", "    pub(crate) async fn f() {}\n".repeat(METHODS_MAX / 2 + 1));
    let definition = format!("struct Big<T> {{\n{}}}\n{block}", "    field: T,\n".repeat(FIELDS_MAX + 1));
    let files = [("a/src/big.rs", &definition), ("a/src/more.rs", &block), ("b/src/other.rs", &block)];
    let found = oversized(&files.map(|(path, text)| (path.into(), text.clone())));
    assert_eq!(found, ["a/src/big.rs: Big has 21 fields, at most 20", "a/src/big.rs: Big has 52 methods, at most 50"]);
}

/// Relies on rustfmt's layout.
fn oversized(files: &[(PathBuf, String)]) -> Vec<String> {
    let definition = Regex::new(r"(?m)^(?:pub\S* )?(?:struct|enum) (\w+)(?:[^;{]*\{\n((?: .*\n|\n)*))?").unwrap();
    let inherent_impl = Regex::new(r"(?m)^impl(?:<.*?>)? (\w+)(?:<.*>)? \{\n((?: .*\n|\n)*)").unwrap();
    let field = Regex::new(r"(?m)^    (pub\S* )?\w+:").unwrap();
    let method = Regex::new(r"(?m)^    (?:pub\S* )?(?:const |async )*fn ").unwrap();
    let package = |path: &Path| path.ancestors().find(|dir| dir.ends_with("src")).map(Path::to_owned);

    let mut homes = BTreeMap::<_, Vec<&PathBuf>>::new();
    let mut problems = Vec::new();
    for (path, text) in files {
        for found in definition.captures_iter(text) {
            homes.entry((package(path), found[1].to_owned())).or_default().push(path);
            let fields: Vec<_> = field.captures_iter(found.get(2).map_or("", |body| body.as_str())).collect();
            let is_data = fields.iter().all(|field| field[0].contains("pub "));
            if fields.len() > FIELDS_MAX && !is_data {
                let path = path.display();
                let name = &found[1];
                let count = fields.len();
                problems.push(format!("{path}: {name} has {count} fields, at most {FIELDS_MAX}"));
            }
        }
    }
    let mut methods = BTreeMap::<_, usize>::new();
    for (path, text) in files {
        for found in
            inherent_impl.captures_iter(text).filter(|found| !found[0].lines().next().unwrap().contains(" for "))
        {
            let name = found[1].to_owned();
            let candidates = homes.get(&(package(path), name.clone())).filter(|homes| !homes.contains(&path));
            let home = candidates.map_or(path, |homes| homes[0]);
            *methods.entry((home, name)).or_default() += method.find_iter(&found[2]).count();
        }
    }
    let large = methods.into_iter().filter(|(_, count)| *count > METHODS_MAX);
    problems.extend(
        large.map(|((path, name), count)| {
            format!("{}: {name} has {count} methods, at most {METHODS_MAX}", path.display())
        }),
    );
    problems
}
