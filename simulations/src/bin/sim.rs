//! The `sim` binary. See [`kindred_simulations::tool`].

use std::process::ExitCode;

/// The allocator of the production binary.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    kindred_simulations::tool::main()
}
