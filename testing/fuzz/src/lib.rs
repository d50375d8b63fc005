//! Coverage-guided fuzz targets for the parsers that Kindred wrote itself (docs/testing.md).
//!
//! Each module of [`targets`] has two functions. `seeds` returns valid inputs. `check` parses one input, panics if a
//! property is violated, and returns whether the input was accepted. A mutation cannot pass a signature, tag or
//! checksum, so the targets sign, skip or repair those.
//!
//! A new target also needs a program in `Cargo.toml`, and its name in `tests/targets.rs`.
#![allow(clippy::unwrap_used, clippy::expect_used)]

pub mod targets;

/// Writes the seeds into the directory that `KINDRED_FUZZ_CORPUS` names, before libFuzzer reads it.
pub fn write_seeds(seeds: &[Vec<u8>]) {
    let Some(directory) = std::env::var_os("KINDRED_FUZZ_CORPUS") else { return };
    for (index, seed) in seeds.iter().enumerate() {
        std::fs::write(std::path::Path::new(&directory).join(format!("seed-{index}")), seed).unwrap();
    }
}

/// Defines the libFuzzer entry points for a module of [`targets`].
#[macro_export]
macro_rules! libfuzzer_target {
    ($name:ident) => {
        use $crate::targets::$name::{check, seeds};

        libfuzzer_sys::fuzz_target!(init: $crate::write_seeds(&seeds()), |input: &[u8]| {
            check(input);
        });
    };
}
