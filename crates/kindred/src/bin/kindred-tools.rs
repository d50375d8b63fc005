//! The code of `kindred-bench`, `kindred-chaos` and `kindred-demo`, in one program so that a release build optimizes
//! what they share only once. The name under which it runs selects the tool.

use std::path::PathBuf;
use std::process::ExitCode;

use kindred_process::output::exit;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    let path = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    // A copy can have a longer name, such as `kindred-bench-0.4`.
    match path.file_name().unwrap_or_default().to_string_lossy() {
        name if name.contains("bench") => kindred_bench::main(),
        name if name.contains("chaos") => kindred_chaos::chaos::main(),
        name if name.contains("demo") => kindred_chaos::demo::main(),
        name => {
            eprintln!("the program name {name:?} selects no tool; run kindred-bench, kindred-chaos or kindred-demo");
            ExitCode::from(exit::USAGE)
        }
    }
}
