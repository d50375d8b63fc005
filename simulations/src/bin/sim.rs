//! `sim`: see [`kindred_simulations::tool`].

use std::process::ExitCode;

/// As in the nodes that are shipped.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    kindred_simulations::tool::main()
}
