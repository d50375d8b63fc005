//! The whole life of a phone, and the webhook commands, by CLI.

use std::io::{BufRead as _, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, Stdio};

use kindred_launcher::free_ports;
use kindred_tests::dev::DevCluster;
use kindred_tests::run_test;
use serde_json::{Value, json};

use crate::support::{json_output, temp_dir, wait_for};

/// Runs commands against one cluster, in a directory of their own.
struct Shell {
    dev: DevCluster,
    dir: tempfile::TempDir,
}

/// A command that keeps running. It is killed on drop.
struct Running(Child, Lines<BufReader<ChildStdout>>);

impl Running {
    fn next(&mut self) -> Value {
        serde_json::from_str(&self.1.next().expect("the command has ended").unwrap()).unwrap()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

impl Shell {
    async fn start(flags: &[&str]) -> Self {
        Self { dev: DevCluster::start(&[&["--port", "0"], flags].concat()).await.unwrap(), dir: temp_dir() }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.dev.command().unwrap();
        command.current_dir(&self.dir).args(line.split(' '));
        command
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        json_output(&self.command(line).args(["--output", "json"]).output().unwrap())
    }

    /// Asserts the exit code, and that the output has each of `texts`.
    #[track_caller]
    fn prints(&self, line: &str, code: i32, texts: &[&str]) {
        let output = self.command(line).output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(code) && texts.iter().all(|it| printed.contains(it)), "{line}: {printed}");
    }

    fn spawn(&self, line: &str) -> Running {
        let mut child = self.command(line).args(["--output", "json"]).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Running(child, lines)
    }

    fn link(&self, companion: &str, phone: &str) {
        let mut running = self.spawn(&format!("companion --keys {companion}"));
        self.json(&format!("phone --keys {phone} pair --yes {}", running.next()["qr"].as_str().unwrap()));
        while running.next()["event"] != "linked" {}
    }

    /// Why the key file's session ended; null if it is live.
    fn end_reason(&self, keys: &str) -> Value {
        self.json(&format!("phone --keys {keys} why"))["ended"]["reason"].take()
    }
}

fn reasons(reply: &Value) -> Vec<&str> {
    reply["tombstones"].as_array().unwrap().iter().map(|ended| ended["reason"].as_str().unwrap()).collect()
}

fn check_code(waiting: &Value) -> String {
    assert_eq!(waiting["status"], "waiting");
    waiting["recovery"]["check_code"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn phone_signs_out_and_is_replaced_without_the_wait() {
    run_test(async {
        let shell = Shell::start(&["--recovery-wait", "1h"]).await;
        shell.json("phone --keys first.json register ann");
        shell.link("desk.json", "first.json");
        refusals_name_the_next_command(&shell);
        sign_out_keeps_companions(&shell);
        old_phone_approves_the_new_one(&shell);
        operator_approves_and_signs_out(&shell);
        operator_takes_access_away(&shell);

        shell.json("phone --keys third.json delete --yes");
        shell.prints("phone --keys third.json sign-out", 3, &["ACCOUNT_DELETED", "kindred phone register"]);
        shell.prints("phone --keys third.json recover bob", 3, &["ACCOUNT_NOT_FOUND", "kindred phone register"]);
        shell.prints("phone --keys third.json register ann", 3, &["ACCOUNT_EXISTS", "accounts.reuse_deleted_ids"]);
        shell.json("phone --keys third.json register bob");
        assert_eq!(shell.json("phone --keys third.json list")["account"], "bob");
        reused_key_file_keeps_nothing_of_its_previous_session(&shell);
        key_file_with_an_unknown_session_or_key_is_not_stuck(&shell);
        shell.prints("ctl webhook list", 0, &["[webhooks.NAME]"]);
        shell.prints("ctl webhook replay app --since 1h", 3, &["no webhook endpoint"]);
        shell.dev.stop().await.unwrap();
    })
    .await;
}

fn refusals_name_the_next_command(shell: &Shell) {
    let own = shell.json("phone --keys first.json why")["active"]["session"].take();
    let unlink = format!("phone --keys first.json unlink {}", own.as_str().unwrap());
    shell.prints(&unlink, 3, &["CALLER_NOT_ALLOWED", "kindred phone sign-out"]);
    shell.prints("phone --keys desk.json sign-out", 3, &["CALLER_NOT_ALLOWED", "kindred phone unlink"]);
    shell.prints("phone --keys second.json register ann", 3, &["ACCOUNT_EXISTS", "kindred phone recover"]);
    shell.prints("phone --keys first.json recover ann", 2, &["already holds session", "use a new key file"]);
    shell.prints("phone --keys first.json approve-recovery 123456", 3, &["no pending recovery", "phone recover"]);
    shell.prints("phone --keys first.json approve-recovery 12345", 2, &["six digits"]);

    shell.json("ctl account ann lock");
    shell.prints("phone --keys first.json sign-out --companions end", 3, &["ACCOUNT_LOCKED", "unlock"]);
    shell.json("ctl account ann unlock");
}

fn operator_takes_access_away(shell: &Shell) {
    shell.json("phone --keys eve.json register eve");
    shell.link("eve-desk.json", "eve.json");
    assert_eq!(shell.json("ctl account eve sessions")["sessions"].as_array().unwrap().len(), 2);
    shell.prints("ctl account eve cancel-recovery", 3, &["no pending recovery"]);
    assert_eq!(shell.json("phone --keys thief.json recover eve")["status"], "waiting");
    // The line ends without the check code, which the operator must get from the owner.
    shell.prints("ctl account eve show", 0, &["companions stay linked\n"]);
    shell.prints(&format!("ctl account eve cancel-recovery {}", "1".repeat(32)), 3, &["no pending recovery"]);

    let start = shell.spawn("ctl events").next();
    assert_eq!(shell.json("ctl account eve cancel-recovery --reason not_owner")["cancelled"], true);
    shell.prints("ctl account eve revoke-access --reason No:Code", 2, &["--reason"]);
    let revoked = shell.json("ctl account eve revoke-access --reason new_password --show-reason");
    assert_eq!(reasons(&revoked), ["ADMIN_REVOKED"]);
    assert_eq!(revoked["tombstones"][0]["app_reason"], "new_password");
    shell.prints("ctl account eve sessions", 0, &["primary"]);
    shell.json("ctl account eve lock --reason review");
    shell.json("ctl account eve unlock --reason cleared");
    assert_eq!(shell.json("ctl account eve sign-out-primary --reason fraud")["tombstones"][0]["app_reason"], "");
    shell.prints("ctl account eve timeline", 0, &["operator operator (review)"]);

    let mut events = shell.spawn(&format!("ctl events --cursor {}", start["cursor"].as_str().unwrap()));
    let actors = std::iter::repeat_with(|| events.next()["data"]["actor"].take()).filter(Value::is_object);
    for (actor, reason) in actors.take(5).zip(["not_owner", "new_password", "review", "cleared", "fraud"]) {
        assert_eq!(actor, json!({ "type": "operator", "name": "operator", "reason": reason }));
    }
    assert_eq!(shell.json("phone --keys eve-new.json recover eve")["status"], "waiting");
}

fn sign_out_keeps_companions(shell: &Shell) {
    assert_eq!(reasons(&shell.json("phone --keys first.json sign-out")), ["SELF_LOGOUT"]);
    assert_eq!(shell.end_reason("desk.json"), Value::Null);
    shell.prints("ctl account ann show", 0, &["has no primary"]);
    shell.prints("phone --keys first.json why", 0, &["SELF_LOGOUT", "kindred phone recover"]);
    shell.prints("phone --keys first.json sign-out", 3, &["SIGNED_OUT", "kindred phone recover"]);
    shell.prints("phone --keys first.json register ann", 3, &["without a wait", "kindred phone recover"]);
    assert_eq!(shell.json("phone --keys first.json recover ann")["status"], "recovered");
    assert_eq!(shell.json("phone --keys first.json list")["sessions"].as_array().unwrap().len(), 2);
}

fn old_phone_approves_the_new_one(shell: &Shell) {
    let mut recovering = shell.spawn("phone --keys second.json recover ann --wait");
    let code = check_code(&recovering.next());
    shell.prints("phone --keys first.json list", 0, &[&format!("check code {code}"), "approve-recovery"]);
    let other = if code == "000000" { "000001" } else { "000000" };
    shell.prints(&format!("phone --keys first.json approve-recovery {other}"), 3, &["kindred phone object"]);
    shell.prints(&format!("phone --keys desk.json approve-recovery {code}"), 3, &["use the old phone"]);
    shell.prints(&format!("ctl account ann approve-recovery {other}"), 3, &["cancel-recovery"]);
    assert_ne!(shell.json("ctl account ann show")["recovery"]["ready_in_ms"], 0);

    shell.json(&format!("phone --keys first.json approve-recovery {code}"));
    assert_eq!(recovering.next()["status"], "recovered");
    assert_eq!(
        [shell.end_reason("first.json"), shell.end_reason("desk.json")],
        [json!("PRIMARY_REPLACED"), json!(null)]
    );
}

fn operator_approves_and_signs_out(shell: &Shell) {
    let code = check_code(&shell.json("phone --keys third.json recover ann"));
    shell.json(&format!("ctl account ann approve-recovery {}-{}", &code[..3], &code[3..]));
    assert_eq!(shell.json("phone --keys third.json recover ann")["status"], "recovered");
    let events = ["registered", "became primary", "recovery started (no wait)", "recovery approved", "the new device"];
    shell.prints("ctl account ann timeline", 0, &events);
    let audit = shell.json("ctl account ann timeline")["record_changes"].take();
    let approvals = audit.as_array().unwrap().iter().filter(|change| change["approval"] == true);
    let by_operator: Vec<_> = approvals.map(|change| change["actor"]["operator"] == "operator").collect();
    assert_eq!(by_operator, [false, true], "{audit}");

    assert_eq!(reasons(&shell.json("ctl account ann sign-out-primary --skip-recovery-wait")), ["ADMIN_REVOKED"]);
    assert_eq!(shell.json("phone --keys third.json recover ann")["status"], "recovered");
    let ended = shell.json("phone --keys third.json sign-out --companions end");
    assert_eq!(reasons(&ended), ["LOGOUT_OTHERS", "SELF_LOGOUT"]);

    let session = shell.json("phone --keys stolen.json recover ann")["session"].take();
    shell.json(&format!("ctl account ann unlink {} --compromised", session.as_str().unwrap()));
    shell.prints("phone --keys stolen.json recover ann", 2, &["compromised", "new key file"]);
    assert_eq!(reasons(&shell.json("ctl account ann sign-out-primary --skip-recovery-wait")), [""; 0]);
    assert_eq!(shell.json("phone --keys third.json recover ann")["status"], "recovered");
    shell.json("phone --keys third.json list");
}

fn reused_key_file_keeps_nothing_of_its_previous_session(shell: &Shell) {
    // After a lost reply, the key file still has the request.
    let request = shell.json("phone --keys third.json sign-out")["tombstones"][0]["command"].take();
    let path = shell.dir.path().join("third.json");
    let mut keys: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    keys["pending"] = json!({ "act": "sign-out false", "request": request });
    std::fs::write(&path, keys.to_string()).unwrap();
    shell.json("phone --keys third.json recover bob");
    shell.json("phone --keys third.json sign-out");
    assert_eq!(shell.end_reason("third.json"), "SELF_LOGOUT");

    // The phone's saved view is of bob.
    shell.json("phone --keys other.json register cleo");
    shell.json("phone --keys other.json replace third.json --companions keep");
    assert_eq!(shell.json("phone --keys third.json list")["account"], "cleo");
}

fn key_file_with_an_unknown_session_or_key_is_not_stuck(shell: &Shell) {
    let path = |keys: &str| shell.dir.path().join(keys);
    // After a restore, the file names a session that the cluster lacks.
    let lose = |keys: &str, account: &str| {
        let mut file: Value = serde_json::from_slice(&std::fs::read(path(keys)).unwrap()).unwrap();
        file["account"] = json!(account);
        file["session"] = json!("07".repeat(16));
        std::fs::write(path(keys), file.to_string()).unwrap();
    };
    shell.json("phone --keys dora.json register dora");
    shell.json("phone --keys dora.json list");
    shell.link("dora-desk.json", "dora.json");
    lose("dora.json", "lost");
    lose("dora-desk.json", "lost");
    shell.json("phone --keys dora.json register lost");
    shell.link("dora-desk.json", "dora.json");
    assert_eq!(shell.json("phone --keys dora.json list")["account"], "lost");

    std::fs::copy(path("dora-desk.json"), path("dora-copy.json")).unwrap();
    shell.json("phone --keys dora-desk.json rotate-key");
    shell.prints("companion --keys dora-copy.json", 3, &["older copy", "new key file"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn trusted_login_recovers_at_once_and_reuses_a_deleted_id() {
    run_test(async {
        // Nothing listens there, so every delivery fails.
        let url = format!("http://127.0.0.1:{}/", free_ports(1).unwrap()[0]);
        let shell = Shell::start(&["--recovery-wait", "0s", "--reuse-deleted-ids", "--webhook", &url]).await;
        shell.json("phone --keys old.json register ann");
        shell.link("desk.json", "old.json");
        assert_eq!(shell.json("phone --keys new.json recover ann")["status"], "recovered");
        assert_eq!(shell.end_reason("old.json"), "PRIMARY_REPLACED");
        deleted_id_is_a_new_account(&shell);
        replay_does_not_skip_undelivered_events(&shell).await;
        shell.dev.stop().await.unwrap();
    })
    .await;
}

fn deleted_id_is_a_new_account(shell: &Shell) {
    shell.json("phone --keys new.json list");
    shell.json("phone --keys new.json delete --yes");
    let session = shell.json("phone --keys new.json register ann")["session"].take();
    shell.prints("token --keys desk.json", 3, &["SIGNED_OUT", "ACCOUNT_DELETED"]);
    shell.prints("phone --keys old.json limit 9", 3, &["SIGNED_OUT", "PRIMARY_REPLACED"]);
    shell.prints("phone --keys desk.json list", 0, &["not among them"]);

    // The phone's saved view is of the deleted account.
    let listed = shell.json("phone --keys new.json list")["sessions"].take();
    assert!(listed.as_array().unwrap().len() == 1 && listed[0]["session"] == session, "{listed}");
    shell.link("desk.json", "new.json");
    assert_eq!(shell.json("phone --keys new.json reconcile")["changes"].as_array().unwrap().len(), 1);
    let timeline = shell.json("ctl account ann timeline");
    assert_eq!(timeline["verified_from"], "BEGINNING");
    assert_eq!(timeline["changes"].as_array().unwrap().len(), 2, "{timeline}");
    assert_eq!(timeline["changes"][0]["added"][0]["session"], session);
}

async fn replay_does_not_skip_undelivered_events(shell: &Shell) {
    let name = wait_for("a delivery to fail", async || match shell.json("ctl webhook list")["webhooks"][0].take() {
        webhook if webhook["state"] == "failing" && webhook["lag_ms"] != 0 => Ok(webhook["name"].clone()),
        webhook => Err(webhook.to_string()),
    })
    .await;
    let replay = |flags: &str| format!("ctl webhook replay {} {flags}", name.as_str().unwrap());
    shell.prints("ctl webhook replay another --since 1h", 3, &[name.as_str().unwrap()]);
    shell.prints(&replay("--since 2999-01-01"), 2, &["in the future"]);
    shell.prints(&replay("--since now"), 3, &["undelivered events", "--skip-undelivered"]);
    assert_eq!(shell.json(&replay("--since 1h"))["name"], name);
    shell.json(&replay("--since now --skip-undelivered"));
    wait_for("the backlog to be dropped", async || match shell.json("ctl webhook list")["webhooks"][0].take() {
        webhook if webhook["state"] == "ok" && webhook["lag_ms"] == 0 => Ok(()),
        webhook => Err(webhook.to_string()),
    })
    .await;
}
