//! Test helpers: a fake `sim run` whose behaviour is selected by the scenario name.

use std::path::PathBuf;

use clap::Parser;

/// Path of the fake. The script defines its scenarios.
pub fn program() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/fake-sim")
}

/// Parses a subcommand's arguments from a string.
pub fn parse<A: clap::Args>(line: &str) -> A {
    #[derive(Parser)]
    struct TestCli<A: clap::Args> {
        #[command(flatten)]
        args: A,
    }
    let parsed = TestCli::<A>::try_parse_from(std::iter::once("test").chain(line.split_whitespace()));
    parsed.unwrap_or_else(|error| panic!("{line}: {error}")).args
}
