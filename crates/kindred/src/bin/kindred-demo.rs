//! The program behind `kindred demo`.

mod launcher;

fn main() -> std::process::ExitCode {
    launcher::exec("kindred-demo")
}
