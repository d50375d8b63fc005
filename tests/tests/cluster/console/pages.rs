//! What the pages show, for hostile text, bad input and failed nodes.

use std::time::Duration;

use kindred_client::Qr;
use kindred_core::code::Code;
use kindred_core::model::{Device, Requester};
use kindred_tests::run_test;
use kindred_tests::users::{PendingTicket, device_info};

use super::{Console, PAGES};
use crate::support::{ctl, restart_all, start_with_users, wait_for};

const HOSTILE: &str = "<img src=x>\"'\u{202e}\u{1b}";
const ESCAPED: &str = "&#60;img src=x&#62;&#34;&#39;[U+202E][U+001B]";

fn encode(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

#[track_caller]
fn assert_inert(page: &str) {
    assert!(!page.contains("<img src=x") && !page.contains(['\u{202e}', '\u{1b}']), "{page}");
}

#[tokio::test]
async fn support_finds_a_user_by_a_name_a_code_or_a_time_also_after_a_restart() {
    run_test(async {
        let (mut cluster, client, users) = start_with_users().await;
        let console = Console::start(&cluster).await;
        let mut phone = users.register(&client, "user-4711", "amsterdam").await.unwrap();
        ctl(&cluster, &["account", "user-4711", "set-name", "Émilie Dupont"]).await.unwrap().unwrap();
        for text in ["émilie", "DUPONT", "4711", "user-"] {
            console.wait_shows(&format!("/account?id={}", encode(text)), &["./account?id=user-4711", "Émilie"]).await;
        }
        let listed = ctl(&cluster, &["account", "list", "--search", "dupont"]).await.unwrap().unwrap();
        assert_eq!(listed["accounts"].as_array().unwrap().len(), 1, "{listed}");
        let short = format!("/account?id=user-4711&session={}{}", &phone.session.to_string()[..8], encode("…"));
        console.wait_shows(&short, &["This session has not ended", "As of 20"]).await;

        let requester = Requester { device: device_info("Library computer"), location: String::new() };
        let opened = client.open_code_without_account(&users.new_device(), &requester, users.request_id()).await;
        let by_code = format!("/ticket?id={}", opened.unwrap().code.to_lowercase());
        console.wait_shows(&by_code, &["Library computer", "Waiting to be scanned"]).await;

        let mistyped = Code::parse("BCDF-GHJK").unwrap();
        client.scan_code(&mut phone, &mistyped, users.request_id()).await.unwrap_err();
        for target in ["/ticket?id=bcdf+ghjk", "/ticket?id=an+hour+ago", "/account?id=user-4711"] {
            console.wait_shows(target, &["The scan was refused", "user-4711"]).await;
        }
        wait_for("the refusal to be stored", async || {
            let is_stored = cluster.nodes.iter().any(|node| node.dir.join("data/health/refusals").exists());
            is_stored.then_some(()).ok_or_else(String::new)
        })
        .await;
        cluster.kill_all();
        restart_all(&mut cluster).await;
        let found = ctl(&cluster, &["pairings", "--code", "BCDF-GHJK"]).await.unwrap().unwrap();
        assert_eq!(found["tickets"][0]["account"], "user-4711", "{found}");
    })
    .await;
}

#[tokio::test]
async fn lookups_follow_a_pairing_and_show_users_text_as_text() {
    run_test(async {
        let (cluster, client, users) = start_with_users().await;
        let console = Console::start(&cluster).await;
        let mut phone = users.register(&client, HOSTILE, "amsterdam").await.unwrap();
        let info = Device { platform: "web".into(), app_version: HOSTILE.into(), display_name: HOSTILE.into() };
        let device = users.new_device();
        let requester = Requester { device: info, location: "<img src=x>".into() };
        let payload = client.open(&device, &requester, users.request_id()).await.unwrap().qr_payload;
        let pending = PendingTicket { device, qr: Qr::parse(&payload).unwrap() };

        let by_payload = format!("/ticket?id={}", encode(&format!(" \"{payload}\"\n")));
        let page = console.wait_shows(&by_payload, &["Waiting to be scanned", ESCAPED]).await;
        assert!(!page.contains("kindred://"), "the page repeats the QR payload: {page}");
        assert_inert(&page);
        let by_id = format!("/ticket?id={}", pending.qr.ticket().unwrap());
        client.scan(&mut phone, &pending.qr.reference, users.request_id()).await.unwrap();
        console.wait_shows(&by_id, &["Waiting for approval"]).await;
        let session = client.approve(&phone, &pending.approve().unwrap(), users.request_id()).await.unwrap().session;
        console.wait_shows(&by_id, &["The device was linked", &session.to_string()]).await;

        client.unlink(&phone, &session, users.request_id()).await.unwrap();
        let account = format!("/account?id={}", encode(HOSTILE));
        let why = "Unlinked from the primary device";
        assert_inert(&console.wait_shows(&account, &[why, ESCAPED, "The digest chain is verified"]).await);
        assert_inert(&console.wait_shows("/health", &[why, "Success in the 5 min"]).await);
        let brief = client.clone().with_session_lifetime(Duration::from_secs(1));
        users.link(&mut phone, &client, &brief).await.unwrap();
        ctl(&cluster, &["account", &phone.account.to_string(), "set-name", "Ann <img src=x>"]).await.unwrap().unwrap();
        assert_inert(&console.wait_shows(&account, &["Ann &#60;img", "for 1s", "SESSION_EXPIRED", "ran out"]).await);
        let expired = ctl(&cluster, &["sign-outs", "--reason", "session_expired"]).await.unwrap().unwrap();
        assert_eq!(expired["by_reason"], serde_json::json!({ "SESSION_EXPIRED": 1 }));
        let new_phone = users.new_device();
        let info = device_info("phone");
        client.start_recovery(&new_phone, &phone.account, &info, false, users.request_id()).await.unwrap();
        console.wait_shows(&account, &["recovery started", "the new device"]).await;
        ctl(&cluster, &["account", &phone.account.to_string(), "delete", "--yes"]).await.unwrap().unwrap();
        let deleted = format!("{account}&session={}", phone.session);
        console.wait_shows(&deleted, &["The account was deleted", "No such account"]).await;

        ctl(&cluster, &["incident", "open", "--message", "<img src=x>"]).await.unwrap().unwrap();
        for page in ["/", "/health", "/rollouts", "/incidents"] {
            assert_inert(&console.wait_shows(page, &["&#60;img src=x&#62;"]).await);
        }
        ctl(&cluster, &["incident", "update", "--message", "<img src=y>"]).await.unwrap().unwrap();
        assert_inert(&console.wait_shows("/incidents", &["&#60;img src=y&#62;"]).await);

        users.register(&client, "ann", "amsterdam").await.unwrap();
        for (target, status, expected) in [
            (format!("/ticket?id={}", encode(HOSTILE)), 400, "32 hex digits"),
            (format!("/ticket?id={}", "0".repeat(32)), 404, "No such ticket"),
            (format!("/ticket?id={}", "f".repeat(32)), 404, "No such ticket"),
            (format!("/ticket?id={}", "a".repeat(9_000)), 414, "too long"),
            (format!("/account?id={}", "a".repeat(65)), 400, "1 to 64 bytes"),
            ("/account?id=nobody%FF".to_owned(), 404, "No such account"),
            ("/account?id=ann+".to_owned(), 404, "href=\"./account?id=ann\""),
            ("/account?id=ann&session=1".to_owned(), 400, "32 hex digits"),
            ("/health?window=9".to_owned(), 400, "10 to 691200"),
            (format!("/health?version={}", encode(HOSTILE)), 200, ESCAPED),
            ("/missing".to_owned(), 404, "no such page"),
        ] {
            let response = console.get(&target).await;
            assert!(response.status == status && response.body.contains(expected), "{target}: {}", response.body);
            assert_inert(&response.body);
        }
    })
    .await;
}

#[tokio::test]
async fn pages_outlast_failed_nodes_and_name_them() {
    run_test(async {
        let (mut cluster, client, users) = start_with_users().await;
        // The failing node is the console's first address and the leader of this account's shard.
        users.register(&client, "ann", "amsterdam").await.unwrap();
        let console = Console::start(&cluster).await;
        console.wait_shows("/", &["none is missing", "Balanced; every node has every shard.", "metadata"]).await;

        cluster.nodes[0].freeze();
        assert_complete(&console).await;
        cluster.nodes[0].kill();
        assert_complete(&Console::start(&cluster).await).await;

        cluster.nodes[1].kill();
        console.wait_shows("/", &["no leader", "This may be out of date", "chennai-0"]).await;
        console.wait_shows("/health", &["No answer from amsterdam-0, boston-0"]).await;

        cluster.nodes[2].kill();
        let page = console.get("/").await;
        assert!(page.status == 200 && page.body.contains("no response from the cluster"), "{}", page.body);
    })
    .await;
}

async fn assert_complete(console: &Console) {
    console.wait_shows("/", &["unreachable: amsterdam-0", "each has a quorum"]).await;
    console.wait_shows("/health", &["No answer from amsterdam-0"]).await;
    console.wait_shows("/account?id=ann", &["Home region", "became primary"]).await;
    for page in PAGES {
        let response = console.get(page).await;
        assert!(response.status == 200 && !response.body.contains("Could not load"), "{page}: {}", response.body);
    }
}
