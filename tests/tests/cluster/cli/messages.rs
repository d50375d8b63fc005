//! Identifiers, pasted text and error messages of the commands.

use std::process::{Command, Output};

use kindred_client::dpop::{self, Request, Scheme, Verifier};
use kindred_core::id::hex;
use kindred_tests::{Cluster, REGIONS, kindred, run_test};
use serde_json::{Value, json};

use crate::support::{addresses, json_output, start, temp_dir};

/// Runs commands with JSON output in a directory of their own.
struct Shell {
    dir: tempfile::TempDir,
    cluster: Option<Cluster>,
}

impl Shell {
    fn run(&self, args: &[&str]) -> Output {
        let mut command = kindred().unwrap();
        if let Some(cluster) = &self.cluster {
            command.env("KINDRED_ADDRESS", addresses(cluster)).env("KINDRED_TLS", cluster.tls_dir());
        }
        command.current_dir(&self.dir).args(args).args(["--output", "json"]).output().unwrap()
    }

    #[track_caller]
    fn ok(&self, args: &[&str]) -> Value {
        json_output(&self.run(args))
    }

    /// Asserts that the command fails with this exit code and reason, and that its message contains `text`.
    #[track_caller]
    fn fails(&self, args: &[&str], (code, reason): (i32, &str), text: &str) -> Value {
        let error = json_error(&self.run(args));
        assert_eq!((&error["exit_code"], &error["reason"]), (&json!(code), &json!(reason)), "{args:?}: {error}");
        assert!(error["message"].as_str().unwrap().contains(text), "{args:?}: {error}");
        error
    }
}

#[track_caller]
fn json_error(output: &Output) -> Value {
    assert!(output.stdout.is_empty(), "{output:?}");
    let stderr = String::from_utf8_lossy(&output.stderr);
    let printed = stderr.lines().last().and_then(|line| serde_json::from_str::<Value>(line).ok());
    let error = printed.unwrap_or_else(|| panic!("no JSON error: {output:?}"))["error"].take();
    assert_eq!(error["exit_code"], json!(output.status.code()), "{output:?}");
    error
}

const USAGE: (i32, &str) = (2, "USAGE");
const INVALID: (i32, &str) = (3, "INVALID_REQUEST");
const NOT_FOUND: (i32, &str) = (3, "ACCOUNT_NOT_FOUND");

#[test]
fn argument_errors_are_json_in_every_program() {
    for tool in ["phone", "ctl", "serve", "demo", "chaos", "bench"] {
        Shell { dir: temp_dir(), cluster: None }.fails(&[tool, "--colour"], USAGE, "--colour");
    }
    let run = |args: &[&str]| Command::output(kindred().unwrap().args(args)).unwrap();
    assert_eq!(json_error(&run(&["ctl", "--output=json", "account", "ann", "limit", "many"]))["reason"], "USAGE");
    assert!(run(&["ctl", "--colour"]).stderr.starts_with(b"error: "));
    assert!(run(&["ctl", "--output", "json", "--help"]).status.success());
}

#[test]
fn file_errors_name_the_file() {
    let shell = Shell { dir: temp_dir(), cluster: None };
    // Nobody, not even root, can use a path below a regular file.
    std::fs::write(shell.dir.path().join("file"), "").unwrap();
    for command in ["dev --data", "demo --data", "chaos --history", "recover --config", "certificates --nodes a --out"]
    {
        let args: Vec<_> = command.split(' ').chain(["file/below"]).collect();
        let error = json_error(&shell.run(&args));
        assert!(error["message"].as_str().unwrap().contains("file/below"), "{command}: {error}");
    }
}

#[tokio::test]
async fn commands_accept_what_they_print_and_explain_refusals() {
    run_test(async {
        let shell = Shell { dir: temp_dir(), cluster: Some(start().await) };
        let checks = move || {
            printed_ids_name_their_own_account(&shell);
            printed_dpop_proof_verifies(&shell);
            ambiguous_key_file_of_an_earlier_release_is_repaired(&shell);
            invalid_request_gives_the_valid_values(&shell);
            shell.fails(&["phone", "--keys", "0.json", "deny", "07"], USAGE, "32 hex digits");
            shell.fails(&["phone", "--keys", "0.json", "scan", "kindred://link/1?r=AAAA"], USAGE, "reference (r)");
            shell.fails(&["phone", "--keys", "0.json", "--view", "no/view", "list"], (1, "FAILED"), "no/view");
            deleted_account_is_reported_as_deleted(&shell);
        };
        tokio::task::spawn_blocking(checks).await.unwrap();
    })
    .await;
}

/// The first id is the one that the second spells in hex.
const IDS: [&[u8]; 8] = [b"ann", b"0x616e6e", b"-x", b"help", b"lock", b"a:b", b"a b\n", b"\xff\xe2\x80\x8b"];

fn printed_ids_name_their_own_account(shell: &Shell) {
    for (index, id) in IDS.iter().enumerate() {
        let keys = format!("{index}.json");
        let limit = index + 10;
        let registered = shell.ok(&["phone", "--keys", &keys, "register", &format!("0x{}", hex(id))]);
        let printed = registered["account"].as_str().unwrap();
        let session = registered["session"].as_str().unwrap();
        shell.ok(&["ctl", "account", printed, "limit", &limit.to_string()]);
        assert_eq!(shell.ok(&["phone", "--keys", &keys, "list"])["companion_limit"], limit, "{printed}");

        let issued = shell.ok(&["token", "--keys", &keys]);
        let subject = format!("--subject={}", issued["claims"]["sub"].as_str().unwrap());
        assert_eq!(shell.ok(&["ctl", "account", &subject, "show"])["account"], printed);
        let token = format!("\"Bearer {}\"\n", issued["token"].as_str().unwrap());
        for pasted in [&["--token", &token][..], &[&format!("`{}`.", session.to_uppercase())], &[&session[..8]]] {
            let why = shell.ok(&[&["ctl", "account", printed, "why"], pasted].concat());
            assert_eq!(why["active"]["session"], session);
        }
    }
}

fn printed_dpop_proof_verifies(shell: &Shell) {
    let verifier = Verifier::new(&kindred_client::env::real(), dpop::Options::default());
    let url = "https://chat.example/a?b";
    let nonce = verifier.nonce().unwrap();
    let flags = ["--dpop-url", url, "--dpop-method", "put", "--dpop-nonce", nonce.as_str()];
    let issued = shell.ok(&[&["token", "--keys", "1.json"][..], &flags[..]].concat());
    let [token, proof] = ["token", "dpop"].map(|key| issued[key].as_str().unwrap());
    let request = Request { method: "PUT", url, scheme: Scheme::Dpop, token, proofs: vec![proof] };
    assert_eq!(verifier.verify(&request).err(), None);
}

fn ambiguous_key_file_of_an_earlier_release_is_repaired(shell: &Shell) {
    let path = shell.dir.path().join("1.json");
    let current = std::fs::read_to_string(&path).unwrap();
    let ambiguous = current.replace(&hex(IDS[1]), &hex(IDS[0]));
    assert!(ambiguous.contains("\"0x616e6e\""), "{ambiguous}");
    std::fs::write(&path, ambiguous).unwrap();
    assert_eq!(shell.ok(&["token", "--keys", "1.json"])["claims"]["sub"], "0x616e6e");
    assert_eq!(std::fs::read_to_string(&path).unwrap(), current);
}

fn invalid_request_gives_the_valid_values(shell: &Shell) {
    let error = shell.fails(&["ctl", "account", "ann", "limit", "65"], INVALID, "expected 1 to 64");
    assert_eq!(error["metadata"], json!({ "field": "limit", "expected": "1 to 64" }));
    let regions = REGIONS.join(", ");
    shell.fails(&["phone", "--keys", "new.json", "register", "new", "--home", "mars"], INVALID, &regions);
    shell.fails(&["phone", "--keys", "new.json", "register", "new", "--name", &"n".repeat(129)], INVALID, "128 bytes");
    shell.fails(&["ctl", "account", "ann", "move", "--to", "mars"], INVALID, &regions);
    shell.fails(&["ctl", "node", "drain", "mars-0"], USAGE, &format!("{}-0", REGIONS[0]));
    shell.fails(&["ctl", "shard", "transfer-leader", "7", "--to", "mars-0"], INVALID, "one of: 1, 100");
    shell.fails(&["ctl", "shard", "transfer-leader", "100", "--to", "mars-0"], INVALID, &format!("{}-0", REGIONS[0]));
    shell.fails(&["ctl", "account", "ann", "unpin", &"0".repeat(32)], (3, "SESSION_UNKNOWN"), "unpin: ");
}

fn deleted_account_is_reported_as_deleted(shell: &Shell) {
    shell.ok(&["ctl", "account", "ann", "delete", "--yes"]);
    let session = "0".repeat(32);
    let commands = format!(
        "show,timeline,lock,unlock,limit 2,move --to {},delete --yes,pin {session},unlink {session},\
         unlink-others --keep {session},replace-primary next.json --companions keep",
        REGIONS[1]
    );
    for command in commands.split(',') {
        let args = |account| ["ctl", "account", account].into_iter().chain(command.split(' ')).collect::<Vec<_>>();
        assert_eq!(shell.fails(&args("ann"), NOT_FOUND, "was deleted")["metadata"]["deleted"], "true");
        assert_eq!(shell.fails(&args("nobody"), NOT_FOUND, "no such account")["metadata"], json!({}));
    }
    shell.fails(&["ctl", "account", "ann", "why", &session], (3, "SESSION_UNKNOWN"), "was deleted");
    shell.fails(&["phone", "--keys", "new.json", "register", "ann"], (3, "ACCOUNT_EXISTS"), "was deleted");
}
