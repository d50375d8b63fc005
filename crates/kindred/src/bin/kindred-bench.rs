//! The program behind `kindred bench`.

mod launcher;

fn main() -> std::process::ExitCode {
    launcher::exec("kindred-bench")
}
