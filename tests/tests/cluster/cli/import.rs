//! Moving accounts to a new cluster by export and import.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kindred_client::gateway::{self, CloseReason, Gateway, Verdict};
use kindred_client::revocations::EndReason;
use kindred_client::{Client, LinkedDevice, RetryPolicy};
use kindred_config::Listen;
use kindred_core::cluster::instance::Instance;
use kindred_core::id::ClusterId;
use kindred_launcher::{NodeProcess, free_ports};
use kindred_tests::http::get;
use kindred_tests::users::device_info;
use kindred_tests::{TestUsers, WAIT_TIMEOUT, kindred, run_test};
use kindred_wire::net::Tcp;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::reason::Reason;
use kindred_wire::token::Audience;
use serde_json::Value;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::support::{temp_dir, wait_for, wait_ready};

/// One address at which single-node clusters succeed each other, as behind a load balancer.
struct Site {
    root: tempfile::TempDir,
    addresses: [String; 4],
    node: Option<NodeProcess>,
    client: Client,
}

struct Outcome {
    exit: i32,
    /// The last line of standard output.
    json: Value,
    stderr: String,
}

impl Site {
    fn new() -> Self {
        let root = temp_dir();
        let ports = free_ports(4).unwrap();
        let mut keys = kindred().unwrap();
        keys.args(["keys", "new", "--regions", "eu", "--out"]).arg(root.path().join("keys"));
        assert!(keys.output().unwrap().status.success());
        let addresses = [0, 1, 2, 3].map(|index| format!("127.0.0.1:{}", ports[index]));
        let policy = RetryPolicy { attempts: 60, ..RetryPolicy::default() };
        let client = Client::connect(Arc::new(Tcp), &addresses[..1]).unwrap().with_retry_policy(policy);
        Self { root, addresses, node: None, client }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Stops the current cluster and starts the one in the directory `name`.
    async fn switch_to(&mut self, name: &str, id: Option<ClusterId>) {
        self.node = None;
        let [gateway, node, operations, web] = self.addresses.clone();
        let dir = self.path(name);
        let id = id.map(|id| format!("id = \"{id}\"")).unwrap_or_default();
        let config = format!(
            "[node]\nname = \"n1\"\nregion = \"eu\"\ndata_dir = {data:?}\nworker_threads = 1\n\
             [listen]\ngateway = {gateway:?}\nnode = {node:?}\noperations = {operations:?}\nweb = {web:?}\n\
             [tls]\nmode = \"plaintext\"\nplaintext_role = \"operator\"\n\
             [tokens]\nissuer = \"https://tokens.example\"\nstatus_lists = true\n\
             [cluster]\n{id}\nregions = [\"eu\"]\nkey_encryption_key = {keys:?}\nbootstrap = \"auto\"\n\
             [cluster.peers]\nn1 = {node:?}\n",
            data = dir.join("data"),
            keys = self.path("keys"),
        );
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::write(dir.join("kindred.toml"), config).unwrap();
        let listen = Listen { gateway, node, operations, web, ..Listen::default() };
        let node = self.node.insert(NodeProcess::new("n1", "eu", listen, dir, kindred().unwrap()));
        node.spawn().unwrap();
        wait_ready(&node.operations).await.unwrap();
    }

    /// Runs `kindred PROGRAM --plaintext --output json ARGUMENTS`.
    async fn run(&self, line: &str) -> Outcome {
        let mut command = kindred().unwrap();
        let mut words = line.split(' ');
        command.current_dir(self.root.path()).env("KINDRED_ADDRESS", &self.addresses[0]);
        command.args(words.next()).args(["--plaintext", "--output", "json"]).args(words);
        let output = spawn_blocking(move || command.output().unwrap()).await.unwrap();
        let json = String::from_utf8_lossy(&output.stdout).lines().last().map(|line| line.parse().unwrap());
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        Outcome { exit: output.status.code().unwrap(), json: json.unwrap_or_default(), stderr }
    }

    async fn succeed(&self, line: &str) -> Value {
        let Outcome { exit, json, stderr } = self.run(line).await;
        assert_eq!(exit, 0, "{line}: {json} {stderr}");
        json
    }

    async fn token(&self, users: &TestUsers, device: &LinkedDevice) -> String {
        let renewed = self.client.renew_token(device, Audience::Edge, || 0, users.request_id()).await;
        renewed.unwrap().token.unwrap().jwt
    }

    async fn assert_signed_out(&self, users: &TestUsers, device: &LinkedDevice, reason: EndReason) {
        let error = self.client.renew_token(device, Audience::Edge, || 0, users.request_id()).await.unwrap_err();
        let tombstone = error.status().and_then(kindred_wire::status::tombstone);
        assert_eq!((error.reason(), tombstone.map(|ended| ended.reason())), (Some(Reason::SignedOut), Some(reason)));
    }

    async fn gateway(&self, file: &Path) -> Gateway {
        let options = gateway::Options { file: Some(file.to_owned()), tokens_max: 100, ..Default::default() };
        let gateway = Gateway::start(&self.client, &kindred_client::env::real(), options).unwrap();
        timeout(WAIT_TIMEOUT, gateway.ready()).await.unwrap();
        gateway
    }
}

async fn wait_verdict(gateway: &Gateway, token: &str, is_expected: fn(&Verdict) -> bool) {
    wait_for("the gateway's verdict", async || match gateway.check(token) {
        verdict if is_expected(&verdict) => Ok(()),
        verdict => Err(format!("{verdict:?}")),
    })
    .await;
}

#[tokio::test]
async fn devices_continue_in_a_cluster_that_takes_the_old_id() {
    run_test(async {
        let mut site = Site::new();
        site.switch_to("old", None).await;
        let client = site.client.clone();
        let users = TestUsers::new(&client).await.unwrap();
        let mut phone = users.register(&client, "ann", "eu").await.unwrap();
        let unlinked = users.link(&mut phone, &client, &client).await.unwrap().companion;
        client.unlink(&phone, &unlinked.session, users.request_id()).await.unwrap();
        let deleted = users.register(&client, "gone", "eu").await.unwrap();
        client.delete_account(&deleted, users.request_id()).await.unwrap();
        site.succeed("phone --keys bob.json register bob").await;
        site.succeed("phone --keys bob.json list").await;
        let mut watch = client.watch_account(&phone.account, 3, "");
        timeout(WAIT_TIMEOUT, watch.next()).await.unwrap().unwrap();

        let setting = format!("cluster.id = \"{}\"", users.cluster());
        let exported = site.succeed("ctl export --out all").await;
        assert_eq!((&exported["accounts"], &exported["deleted"]), (&2.into(), &1.into()), "{exported}");
        assert_eq!(exported["setting"], *setting);

        site.switch_to("unrelated", None).await;
        let Outcome { exit, json, stderr } = site.run("ctl import all").await;
        assert_eq!((exit, &json["installed"], json["missing_setting"].as_str()), (0, &2.into(), Some(&*setting)));
        assert!(stderr.contains("warning") && stderr.contains(&users.cluster().to_string()), "{stderr}");

        // The checkpoint of the rehearsal must not count for the next cluster.
        for name in ["rehearsal", "new"] {
            site.switch_to(name, Some(users.cluster())).await;
            let imported = site.succeed("ctl import all").await;
            let counts = ["resumed_at", "installed", "deleted"].map(|key| imported[key].as_u64().unwrap());
            assert_eq!((counts, &imported["warnings"]), ([0, 2, 1], &Value::Array(Vec::new())), "{name}");
        }
        let resumed = site.run("ctl export --resume --out all").await;
        assert!(resumed.exit == 2 && resumed.stderr.contains("another cluster"), "{}", resumed.stderr);

        site.succeed("token --keys bob.json").await;
        assert_eq!(site.succeed("phone --keys bob.json reconcile").await["result"], "IN_SYNC");
        site.succeed("phone --keys bob.json unlink-others").await;
        site.token(&users, &phone).await;
        site.assert_signed_out(&users, &unlinked, EndReason::UserUnlinkedFromPrimary).await;
        site.assert_signed_out(&users, &deleted, EndReason::AccountDeleted).await;
        let device = users.new_device();
        let info = device_info("phone");
        let reused = client.register(&device, &deleted.account, &info, "eu", users.request_id()).await;
        assert_eq!(reused.err().and_then(|error| error.reason()), Some(Reason::AccountExists));

        // The phone still has the old `auth_epoch` and nonce, and its watch is still open.
        let receipt = users.link(&mut phone, &client, &client).await.unwrap().receipt;
        loop {
            if let Event::Change(change) = timeout(WAIT_TIMEOUT, watch.next()).await.unwrap().unwrap() {
                break assert_eq!(change.version, receipt.version_after);
            }
        }
        assert_eq!(site.succeed("ctl export --out again").await["deleted"], 1);
    })
    .await;
}

#[tokio::test]
async fn gateways_follow_the_switch_and_miss_no_revocation() {
    run_test(async {
        let mut site = Site::new();
        site.switch_to("old", None).await;
        let client = site.client.clone();
        let users = TestUsers::new(&client).await.unwrap();
        let mut phone = users.register(&client, "ann", "eu").await.unwrap();
        let companion = users.link(&mut phone, &client, &client).await.unwrap().companion;
        for _ in 0..10 {
            client.set_limit(&phone, 5, users.request_id()).await.unwrap();
        }
        let old_token = site.token(&users, &phone).await;
        let running = site.gateway(&site.path("running")).await;
        let mut old_connection = running.connect(&old_token, 0).await.unwrap();
        site.gateway(&site.path("stopped")).await.save().await.unwrap();
        let old_index = client.account(&phone.account, "").await.unwrap().applied_index;
        site.succeed("ctl export --out all").await;

        site.switch_to("new", Some(users.cluster())).await;
        site.succeed("ctl import all").await;
        phone.auth_epoch += 1;
        let token = site.token(&users, &phone).await;
        let revoked = site.token(&users, &companion).await;
        let position = client.unlink(&phone, &companion.session, users.request_id()).await.unwrap().position.unwrap();
        // The new log now passes the stopped gateway's position, which so looks like one after the revocation.
        while client.account(&phone.account, "").await.unwrap().applied_index <= old_index + 5 {
            client.set_limit(&phone, 5, users.request_id()).await.unwrap();
        }
        let restarted = site.gateway(&site.path("stopped")).await;
        for gateway in [&running, &restarted] {
            wait_verdict(gateway, &token, |verdict| matches!(verdict, Verdict::Valid(_))).await;
            wait_verdict(gateway, &revoked, |verdict| matches!(verdict, Verdict::SignedOut(_))).await;
            wait_verdict(gateway, &old_token, |verdict| matches!(verdict, Verdict::Stale(_))).await;
        }
        assert!(client.await_applied(position, 2, 10_000).await.unwrap().reached);

        // Both clusters gave their first connection the number 1.
        let _new_connection = restarted.connect(&token, 0).await.unwrap();
        let closed = timeout(WAIT_TIMEOUT, old_connection.closed()).await.unwrap();
        assert!(matches!(closed, CloseReason::Replaced { .. }), "{closed:?}");

        // An old token's index must not be looked up in a list in which it belongs to another session.
        let first = Instance(client.cluster().await.unwrap().1.instance).first_status_list();
        for (list, code) in [(0, 404), (first, 200)] {
            assert_eq!(get(&site.addresses[3], &format!("/statuslists/100/{list}")).await.unwrap().0, code);
        }
    })
    .await;
}
