//! Users' text in the output of the commands.

use kindred_process::text::is_active;
use kindred_tests::{kindred, run_test};

use crate::support::{addresses, start, temp_dir};

const HOSTILE: &str = "x\u{202e}\u{2067}\u{200f}\u{2028}\u{9b}\u{1b}[2J";

#[tokio::test]
async fn a_name_cannot_act_on_the_terminal_or_reorder_a_line() {
    run_test(async {
        let cluster = start().await;
        let dir = temp_dir();
        let run = |line: &str, output: &str| {
            let mut command = kindred().unwrap();
            command.env("KINDRED_ADDRESS", addresses(&cluster)).env("KINDRED_TLS", cluster.tls_dir());
            let ran = command.current_dir(&dir).args(line.split(' ')).args(["--output", output]).output().unwrap();
            let text = String::from_utf8([&ran.stdout[..], &ran.stderr].concat()).unwrap();
            assert!(ran.status.success() && !text.contains(|c| is_active(c) && c != '\n'), "{line}: {text:?}");
            text
        };
        run(&format!("phone register ann --name {HOSTILE}"), "table");
        for line in ["phone list", "ctl account ann timeline"] {
            for output in ["table", "json"] {
                let text = run(line, output);
                assert!(text.contains(r"x\u202e\u2067"), "{line}: {text}");
            }
        }
    })
    .await;
}
