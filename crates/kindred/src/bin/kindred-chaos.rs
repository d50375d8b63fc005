//! The program behind `kindred chaos`.

mod launcher;

fn main() -> std::process::ExitCode {
    launcher::exec("kindred-chaos")
}
