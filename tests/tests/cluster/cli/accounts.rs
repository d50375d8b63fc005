//! Account management, export, import and reconciliation by CLI. `KINDRED_TEST_ACCOUNTS` sets the import's size.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use kindred_core::id::{AccountId, SessionId};
use kindred_tests::users::{Level, validate};
use kindred_tests::{Cluster, REGIONS, TestUsers, ValidationResult, kindred, run_test};
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::export_frame::Frame;
use prost::Message as _;
use serde_json::Value;
use tokio::task::spawn_blocking;

use crate::support::{addresses, disguise_gateway, start, wait_for};

fn command(cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = kindred().unwrap();
    command.env("KINDRED_ADDRESS", addresses(cluster)).env("KINDRED_TLS", cluster.tls_dir());
    command.args(args).args(["--output", "json"]);
    command
}

/// Runs `kindred`. Returns the exit code and the last JSON line, or standard error if there is no output.
async fn run(cluster: &Cluster, args: &[&str]) -> (i32, Value) {
    let mut command = command(cluster, args);
    let output = spawn_blocking(move || command.output().unwrap()).await.unwrap();
    let reply = String::from_utf8_lossy(&output.stdout).into_owned();
    let value = reply.lines().last().map(|line| serde_json::from_str(line).unwrap());
    (output.status.code().unwrap(), value.unwrap_or_else(|| String::from_utf8_lossy(&output.stderr).into()))
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn frames(path: &Path) -> Vec<Frame> {
    let bytes = std::fs::read(path).unwrap();
    let mut remaining = &bytes[..];
    let mut frames = Vec::new();
    while !remaining.is_empty() {
        frames.push(pb::ExportFrame::decode_length_delimited(&mut remaining).unwrap().frame.unwrap());
    }
    frames
}

fn bundles(path: &Path) -> Vec<pb::AccountBundle> {
    let pages = frames(path).into_iter().filter_map(|frame| match frame {
        Frame::Accounts(page) => Some(page.accounts),
        _ => None,
    });
    pages.flatten().collect()
}

fn write_export(path: &Path, pages: Vec<pb::ExportAccountsReply>) {
    let encode = |frame| pb::ExportFrame { frame: Some(frame) }.encode_length_delimited_to_vec();
    let export_id = vec![7; 16].into();
    let accounts = pages.iter().map(|page| page.accounts.len() as u64).sum();
    let mut bytes = encode(Frame::Header(pb::ExportHeader { format: 1, export_id, ..pb::ExportHeader::default() }));
    bytes.extend(pages.into_iter().map(Frame::Accounts).flat_map(encode));
    let hash = sha256(&bytes);
    bytes.extend(encode(Frame::Trailer(pb::ExportTrailer { accounts, too_large: 0, sha256: hash.into() })));
    std::fs::write(path, bytes).unwrap();
}

/// Writes an export file with `count` copies of one account, each with its own name and session ids.
fn write_copies(path: &Path, template: &pb::AccountBundle, count: u64) {
    let mut pages = Vec::new();
    let numbers: Vec<_> = (0..count).collect();
    for page in numbers.chunks(64) {
        let accounts = page.iter().map(|n| {
            let mut account = template.clone();
            account.account = format!("imported-{n:07}").into_bytes().into();
            for (session, index) in account.sessions.iter_mut().zip(0u8..) {
                session.session = [&n.to_be_bytes()[..], &[index; 8]].concat().into();
            }
            for (tombstone, index) in account.tombstones.iter_mut().zip(100u8..) {
                tombstone.session.as_mut().unwrap().session = [&n.to_be_bytes()[..], &[index; 8]].concat().into();
            }
            account.linked.clear();
            account
        });
        pages.push(pb::ExportAccountsReply { accounts: accounts.collect(), ..Default::default() });
    }
    write_export(path, pages);
}

/// The pages of a copy of the account that has had `count` more sessions. The last of them has the id `count`.
fn with_long_history(template: &pb::AccountBundle, count: u64) -> Vec<pb::ExportAccountsReply> {
    let mut account = template.clone();
    account.account = "veteran".into();
    account.history_id = vec![1; 32].into();
    account.linked.clear();
    let mut history = std::mem::take(&mut account.tombstones);
    for number in 1..=count {
        let mut tombstone = history[0].clone();
        let session = tombstone.session.as_mut().unwrap();
        session.session = u128::from(number).to_be_bytes().to_vec().into();
        session.seq = account.next_session_seq;
        account.next_session_seq += 1;
        account.set_version += 2;
        history.push(tombstone);
    }
    let mut pages = Vec::new();
    for tombstones in history.chunks(1_000) {
        let piece = pb::HistoryPiece {
            account: account.account.clone(),
            home_region: account.home_region.clone(),
            history_id: account.history_id.clone(),
            number: account.history_pieces,
            tombstones: tombstones.to_vec(),
            shard_time_ms: account.shard_time_ms,
            ..Default::default()
        };
        account.history_pieces += 1;
        pages.push(pb::ExportAccountsReply { piece: Some(piece), ..Default::default() });
    }
    pages.push(pb::ExportAccountsReply { accounts: vec![account], ..Default::default() });
    pages
}

fn sha256(bytes: &[u8]) -> Vec<u8> {
    kindred_core::crypto::canonical::sha256(&[bytes]).as_bytes().to_vec()
}

/// Creates one account per region, each with a live companion and an unlinked one.
async fn populate(cluster: &Cluster) -> Vec<(AccountId, [(SessionId, ValidationResult); 3])> {
    let client = cluster.client(&[0, 1, 2]).unwrap();
    let users = TestUsers::new(&client).await.unwrap();
    let mut all = Vec::new();
    for region in REGIONS {
        let mut phone = users.register(&client, &format!("moves-{region}"), region).await.unwrap();
        let unlinked = users.link(&mut phone, &client, &client).await.unwrap().receipt.session;
        let live = users.link(&mut phone, &client, &client).await.unwrap().receipt.session;
        client.unlink(&phone, &unlinked, users.request_id()).await.unwrap();
        let sessions = [
            (phone.session, ValidationResult::Valid),
            (live, ValidationResult::Valid),
            (unlinked, ValidationResult::SignedOut),
        ];
        all.push((phone.account, sessions));
    }
    all
}

async fn validate_session(cluster: &Cluster, account: &AccountId, session: &SessionId) -> ValidationResult {
    validate(&cluster.client(&[0, 1, 2]).unwrap(), account, session, Level::Linearizable).await
}

/// Kills an import midway, then resumes it while a node is killed and restarted.
async fn import_with_kills(cluster: &mut Cluster, file: &Path, count: u64) -> Value {
    let mut state = file.as_os_str().to_owned();
    state.push(".import");
    let state = PathBuf::from(state);
    let mut child =
        command(cluster, &["ctl", "import", text(file), "--jobs", "1"]).stdout(Stdio::null()).spawn().unwrap();
    wait_for("the first page to be imported", async || {
        if state.exists() { Ok(()) } else { Err("no state file yet".to_owned()) }
    })
    .await;
    child.kill().unwrap();
    child.wait().unwrap();
    let before = std::fs::read_to_string(&state).unwrap();
    let mut resumed = command(cluster, &["ctl", "import", text(file)]).stdout(Stdio::piped()).spawn().unwrap();
    wait_for("the import to resume", async || {
        let now = std::fs::read_to_string(&state).map_err(|error| error.to_string())?;
        if now == before && resumed.try_wait().unwrap().is_none() { Err("no progress yet".to_owned()) } else { Ok(()) }
    })
    .await;
    cluster.nodes[0].kill();
    cluster.nodes[0].spawn().unwrap();
    let output = spawn_blocking(move || resumed.wait_with_output().unwrap()).await.unwrap();
    let exit = output.status.code().unwrap();
    let reply = String::from_utf8_lossy(&output.stdout).into_owned();
    let reply: Value = serde_json::from_str(reply.lines().last().unwrap()).unwrap();
    cluster.wait_serving().await.unwrap();
    assert_eq!((exit, reply["done"].as_u64(), &reply["refused"]), (0, Some(count), &serde_json::json!({})), "{reply}");
    assert!(reply["resumed_at"].as_u64().unwrap() >= 64, "{reply}");
    assert_eq!(reply["installed"].as_u64().unwrap() + reply["again"].as_u64().unwrap(), count, "{reply}");
    reply
}

#[tokio::test]
async fn export_round_trips_and_killed_import_resumes() {
    let count = std::env::var("KINDRED_TEST_ACCOUNTS").ok().map_or(1_000, |count| count.parse().unwrap());
    kindred_tests::run_long_test(1 + u32::try_from(count / 50_000).unwrap(), async {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("accounts");
        let many = dir.path().join("many");
        let users = {
            let cluster = start().await;
            let users = populate(&cluster).await;
            let (exit, reply) = run(&cluster, &["ctl", "export", "--out", text(&file)]).await;
            assert_eq!((exit, reply["accounts"].as_u64()), (0, Some(3)), "{reply}");
            // An existing file is not overwritten, and resuming a complete export adds nothing.
            assert_eq!(run(&cluster, &["ctl", "export", "--out", text(&file)]).await.0, 2);
            let (exit, reply) = run(&cluster, &["ctl", "export", "--resume", "--out", text(&file)]).await;
            assert_eq!((exit, reply["resumed_at"].as_u64()), (0, Some(3)), "{reply}");
            // Importing into the source cluster leaves the accounts unchanged.
            let (exit, reply) = run(&cluster, &["ctl", "import", text(&file)]).await;
            assert_eq!((exit, &reply["refused"]["ACCOUNT_EXISTS"]), (3, &3.into()), "{reply}");
            users
        };
        let mut cluster = start().await;
        // An unknown region is rejected, and the rejection does not affect the corrected import.
        let (exit, reply) = run(&cluster, &["ctl", "import", text(&file), "--home", "atlantis"]).await;
        assert_eq!((exit, &reply["refused"]["INVALID_REQUEST home_region"]), (3, &3.into()), "{reply}");
        let (exit, reply) = run(&cluster, &["ctl", "import", text(&file)]).await;
        assert_eq!((exit, reply["installed"].as_u64()), (0, Some(3)), "{reply}");
        for (account, sessions) in &users {
            for (session, expected) in sessions {
                assert_eq!(validate_session(&cluster, account, session).await, *expected, "{account}");
            }
        }
        write_copies(&many, &bundles(&file)[0], count);
        let reply = import_with_kills(&mut cluster, &many, count).await;
        eprintln!("import of {count}: {reply}");
        // Exporting again yields every account with an identical session set.
        let again = dir.path().join("again");
        let (exit, reply) = run(&cluster, &["ctl", "export", "--out", text(&again)]).await;
        assert_eq!((exit, reply["accounts"].as_u64()), (0, Some(count + 3)), "{reply}");
        eprintln!("export of {}: {reply}", count + 3);
        let sets = |path: &Path| {
            let ids = |s: &kindred_wire::pb::session::v1::SessionRecord| (s.session.clone(), s.seq);
            let mut sets: Vec<_> = bundles(path)
                .into_iter()
                .filter(|b| b.account.starts_with(b"imported-"))
                .map(|b| (b.account, b.set_version, b.set_digest, b.sessions.iter().map(ids).collect::<Vec<_>>()))
                .collect();
            sets.sort();
            sets
        };
        assert_eq!(sets(&again), sets(&many));
        // A gateway may not export.
        let (exit, reply) = run_as_gateway(&cluster, &["ctl", "export", "--out", text(&dir.path().join("no"))]).await;
        assert!(exit == 3 && reply.as_str().unwrap().contains("CALLER_NOT_ALLOWED"), "{exit} {reply}");
    })
    .await;
}

async fn run_as_gateway(cluster: &Cluster, args: &[&str]) -> (i32, Value) {
    let dir = tempfile::tempdir().unwrap();
    disguise_gateway(cluster, dir.path());
    let mut command = command(cluster, args);
    command.env("KINDRED_TLS", dir.path());
    let output = spawn_blocking(move || command.output().unwrap()).await.unwrap();
    (output.status.code().unwrap(), String::from_utf8_lossy(&output.stderr).into())
}

#[tokio::test]
async fn account_with_a_long_history_moves_and_is_exported_and_imported() {
    const ENDED: u64 = 5_000;
    kindred_tests::run_long_test(2, async {
        let dir = tempfile::tempdir().unwrap();
        let [template, long, file] = ["template", "long", "accounts"].map(|name| dir.path().join(name));
        {
            let cluster = start().await;
            populate(&cluster).await;
            assert_eq!(run(&cluster, &["ctl", "export", "--out", text(&template)]).await.0, 0);
            write_export(&long, with_long_history(&bundles(&template)[0], ENDED));
            let (exit, reply) = run(&cluster, &["ctl", "import", text(&long), "--home", REGIONS[0]]).await;
            assert_eq!((exit, reply["installed"].as_u64()), (0, Some(1)), "{reply}");
            let (exit, reply) = run(&cluster, &["ctl", "account", "veteran", "move", "--to", REGIONS[1]]).await;
            assert_eq!((exit, reply["home_region"].as_str()), (0, Some(REGIONS[1])), "{reply}");
            let (exit, reply) = run(&cluster, &["ctl", "export", "--out", text(&file)]).await;
            assert_eq!((exit, reply["accounts"].as_u64()), (0, Some(4)), "{reply}");
        }
        let cluster = start().await;
        let (exit, reply) = run(&cluster, &["ctl", "import", text(&file)]).await;
        assert_eq!((exit, reply["installed"].as_u64()), (0, Some(4)), "{reply}");
        let veteran = AccountId::new(b"veteran").unwrap();
        for number in [1, ENDED] {
            let session = SessionId(u128::from(number).to_be_bytes());
            // On a busy machine, the import of so large an account can cost an election.
            let verdict = async || match validate_session(&cluster, &veteran, &session).await {
                ValidationResult::Undetermined(reason) => Err(reason.to_string()),
                verdict => Ok(verdict),
            };
            assert_eq!(crate::support::wait_for("a verdict", verdict).await, ValidationResult::SignedOut);
        }
        let (_, reply) = run(&cluster, &["ctl", "sign-outs"]).await;
        assert_eq!(reply["sign_outs"].as_array().map(Vec::len), Some(ENDED as usize + 4));
    })
    .await;
}

#[tokio::test]
async fn phone_reconciles_changes_and_detects_divergence() {
    run_test(async {
        let cluster = start().await;
        let dir = tempfile::tempdir().unwrap();
        let keys = dir.path().join("ann.json");
        let view = dir.path().join("ann.view.json");
        let phone = async |args: &[&str]| run(&cluster, &[&["phone", "--keys", text(&keys)], args].concat()).await;
        assert_eq!(phone(&["register", "ann"]).await.0, 0);
        let (exit, reply) = phone(&["list"]).await;
        assert_eq!((exit, reply["set_version"].as_u64()), (0, Some(1)), "{reply}");
        assert_eq!(phone(&["reconcile"]).await.1["result"], "IN_SYNC");
        let at_one = std::fs::read_to_string(&view).unwrap();

        // Linking a companion makes the primary's stored view stale.
        let companion = link(&cluster, &dir.path().join("desk.json"), &keys).await;
        let (exit, reply) = phone(&["reconcile", "--list"]).await;
        let reply = reply.as_str().unwrap().to_owned();
        assert!(exit == 3 && reply.contains("WOULD_DROP_SIBLINGS") && reply.contains(&companion), "{exit} {reply}");
        let (exit, reply) = phone(&["reconcile"]).await;
        assert_eq!((exit, reply["result"].as_str(), reply["from"].as_u64()), (0, Some("BEHIND"), Some(1)), "{reply}");
        assert_eq!(reply["changes"][0]["added"][0]["session"], companion.as_str());
        assert_eq!(phone(&["reconcile", "--list"]).await.1["result"], "IN_SYNC");

        // A diverged view makes commands fail, and stays unchanged until `--adopt`.
        let at_two = std::fs::read_to_string(&view).unwrap();
        let digest =
            |text: &str| serde_json::from_str::<Value>(text).unwrap()["set_digest"].as_str().unwrap().to_owned();
        let other = at_two.replace(&digest(&at_two), &digest(&at_one));
        std::fs::write(&view, &other).unwrap();
        assert_eq!(phone(&["list"]).await.0, 1);
        let (exit, reply) = phone(&["reconcile"]).await;
        assert_eq!((exit, reply["result"].as_str()), (1, Some("DIVERGED")), "{reply}");
        assert_eq!(reply["digest"]["set_digest"], digest(&at_two).as_str());
        assert_eq!(std::fs::read_to_string(&view).unwrap(), other);
        assert_eq!(phone(&["reconcile", "--adopt"]).await.0, 0);
        assert_eq!(phone(&["list"]).await.0, 0);

        // The view is ahead of the cluster, as after a rollback.
        let later = at_two.replace("\"set_version\": 2", "\"set_version\": 3");
        std::fs::write(&view, &later).unwrap();
        let (exit, reply) = phone(&["list"]).await;
        assert!(exit == 1 && reply.as_str().unwrap().contains("has diverged"), "{exit} {reply}");
        assert_eq!(std::fs::read_to_string(&view).unwrap(), later);

        // After the unlink, `why` finds the reason and advice by session id, token, device key or key file.
        let desk = dir.path().join("desk.json");
        let (_, issued) = run(&cluster, &["token", "--keys", text(&desk)]).await;
        let (exit, acks) = phone(&["unlink", &companion, "--wait", "all"]).await;
        assert_eq!((exit, &acks["reached"], &acks["gateways"]), (0, &Value::Bool(true), &Value::from(0)), "{acks}");
        let (_, why) = phone(&["why", &companion]).await;
        assert_eq!(why["ended"]["reason"], "USER_UNLINKED_FROM_PRIMARY", "{why}");
        assert!(why["advice"].as_str().unwrap().contains("link"), "{why}");
        let key = why["ended"]["session"]["device_key"].as_str().unwrap();
        assert_eq!(phone(&["why", "--token", issued["token"].as_str().unwrap()]).await, (0, why.clone()));
        assert_eq!(phone(&["why", "--device-key", key]).await, (0, why.clone()));
        assert_eq!(run(&cluster, &["phone", "--keys", text(&desk), "why"]).await, (0, why.clone()));
        assert!(phone(&["why"]).await.1["active"].is_object(), "the primary's session is still active");
    })
    .await;
}

#[tokio::test]
async fn account_lifecycle_through_the_cli() {
    run_test(async {
        let cluster = start().await;
        let dir = tempfile::tempdir().unwrap();
        let phone = async |keys: &str, args: &[&str]| {
            let keys = dir.path().join(keys);
            run(&cluster, &[&["phone", "--keys", text(&keys)], args].concat()).await
        };
        let ctl = async |args: &[&str]| run(&cluster, &[&["ctl", "account", "ann"], args].concat()).await;
        let assert_refused = |reply: (i32, Value), reason: &str| {
            assert!(reply.0 == 3 && reply.1.as_str().unwrap().contains(reason), "{reply:?}");
        };

        assert_eq!(phone("first.json", &["register", "ann"]).await.0, 0);
        let desk = link(&cluster, &dir.path().join("desk.json"), &dir.path().join("first.json")).await;
        // The owner and an operator both change the limit and pins.
        assert_eq!(phone("first.json", &["limit", "7"]).await.1["companion_limit"], 7);
        assert_eq!(ctl(&["show"]).await.1["companion_limit"], 7);
        assert_eq!(ctl(&["limit", "5"]).await, (0, serde_json::json!({ "companion_limit": 5 })));
        assert_eq!(phone("first.json", &["pin", &desk]).await.1["pinned"], true);
        assert_eq!(ctl(&["unpin", &desk]).await.1["pinned"], false);
        assert_eq!(ctl(&["pin", &desk]).await.1["pinned"], true);
        assert_eq!(phone("first.json", &["unpin", &desk]).await.1["pinned"], false);

        // Rotating the key keeps the session and invalidates the old key.
        std::fs::copy(dir.path().join("first.json"), dir.path().join("stolen.json")).unwrap();
        assert_eq!(phone("first.json", &["rotate-key"]).await.0, 0);
        assert_refused(phone("stolen.json", &["limit", "9"]).await, "PROOF_INVALID");
        assert_eq!(phone("first.json", &["limit", "6"]).await.0, 0);

        // The owner replaces the primary, then an operator does. `--companions` is required.
        assert_eq!(phone("first.json", &["replace", "unused.json"]).await.0, 2);
        let second = dir.path().join("second.json");
        let (exit, reply) = phone("first.json", &["replace", text(&second), "--companions", "keep"]).await;
        assert_eq!((exit, reply["tombstones"].as_array().map(Vec::len)), (0, Some(1)), "{reply}");
        assert_eq!(phone("first.json", &["why"]).await.1["ended"]["reason"], "PRIMARY_REPLACED");
        let third = dir.path().join("third.json");
        let (exit, reply) = ctl(&["replace-primary", text(&third), "--companions", "keep"]).await;
        assert_eq!((exit, reply["tombstones"].as_array().map(Vec::len)), (0, Some(1)), "{reply}");
        let (exit, listed) = phone("third.json", &["list"]).await;
        assert_eq!((exit, listed["sessions"].as_array().map(Vec::len)), (0, Some(2)), "{listed}");
        assert!(phone("desk.json", &["why"]).await.1["active"].is_object(), "the companion survives both replacements");

        // Deletion requires `--yes`. Sessions that ended earlier keep their reason, and the id cannot be reused.
        assert_eq!((phone("third.json", &["delete"]).await.0, ctl(&["delete"]).await.0), (2, 2));
        let (exit, reply) = phone("third.json", &["delete", "--yes"]).await;
        assert_eq!((exit, reply["stubs"].as_array().map(Vec::len)), (0, Some(2)), "{reply}");
        for (keys, reason) in [("desk.json", "ACCOUNT_DELETED"), ("second.json", "PRIMARY_REPLACED")] {
            assert_eq!(phone(keys, &["why"]).await.1["ended"]["reason"], reason);
        }
        assert_refused(phone("fourth.json", &["register", "ann"]).await, "ACCOUNT_EXISTS");
    })
    .await;
}

/// Links a companion by its QR payload and returns its session id.
async fn link(cluster: &Cluster, companion: &Path, phone: &Path) -> String {
    use std::io::{BufRead as _, BufReader};
    let mut child = command(cluster, &["companion", "--keys", text(companion)]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut first = spawn_blocking(move || (lines.next().unwrap().unwrap(), lines)).await.unwrap();
    let offered: Value = serde_json::from_str(&first.0).unwrap();
    let qr = offered["qr"].as_str().unwrap().to_owned();
    let (exit, linked) = run(cluster, &["phone", "--keys", text(phone), "pair", "--yes", &qr]).await;
    assert_eq!(exit, 0, "{linked}");
    spawn_blocking(move || {
        while first.1.next().is_some() {}
        child.wait().unwrap()
    })
    .await
    .unwrap();
    linked["session"].as_str().unwrap().to_owned()
}
