//! Operator actions on an account through `kindred ctl` over mutual TLS. Gateways may not perform them, and
//! nodes log them.

use std::path::Path;

use kindred_client::{Error, Operator};
use kindred_core::id::{AccountId, SessionId};
use kindred_tests::users::{Level, validate};
use kindred_tests::{Cluster, REGIONS, TestUsers, ValidationResult, kindred, run_test};
use kindred_wire::net::channel;
use kindred_wire::pb::admin::v1::{self as admin, admin_client::AdminClient};
use kindred_wire::reason::Reason;
use serde_json::Value;

use crate::support::{client_as, disguise_gateway, exit_and_json, net, start_with_users, wait_for};

fn ctl(cluster: &Cluster, tls: &Path, args: &[&str]) -> (i32, Value) {
    let mut command = kindred().unwrap();
    command.args(["ctl", "account", "ann"]).args(args).arg("--tls").arg(tls);
    let output = command.args(["--output", "json", "--address", &cluster.nodes[0].gateway]).output().unwrap();
    exit_and_json(&output)
}

fn refusal_reason<T: std::fmt::Debug>(result: Result<T, Error>) -> Option<Reason> {
    result.unwrap_err().reason()
}

#[tokio::test]
async fn only_operators_can_lock_and_unlink() {
    run_test(async {
        let (cluster, all, users) = start_with_users().await;
        let mut phone = users.register(&all, "ann", REGIONS[1]).await.unwrap();
        let companion = users.link(&mut phone, &all, &all).await.unwrap().companion.session;
        let verdict = async || validate(&all, &phone.account, &companion, Level::Linearizable).await;

        let gateway = GatewayCaller { cluster: &cluster, account: &phone.account, session: companion, users: &users };
        gateway.assert_refused().await;
        assert_eq!(verdict().await, ValidationResult::Valid);

        let tls = cluster.tls_dir();
        let (code, locked) = ctl(&cluster, &tls, &["lock"]);
        assert_eq!((code, &locked["locked"]), (0, &Value::Bool(true)), "{locked}");
        let (_, shown) = ctl(&cluster, &tls, &["show"]);
        assert_eq!((&shown["locked"], &shown["sessions"]), (&Value::Bool(true), &Value::from(2)), "{shown}");
        assert!(matches!(verdict().await, ValidationResult::NoVerdict(_)), "suspended, not ended");
        assert_eq!(refusal_reason(all.set_limit(&phone, 5, users.request_id()).await), Some(Reason::EpochChanged));
        assert_eq!(ctl(&cluster, &tls, &["unlock"]).0, 0);
        assert_eq!(verdict().await, ValidationResult::Valid);

        let (code, ended) = ctl(&cluster, &tls, &["unlink", &companion.to_string()]);
        assert_eq!(code, 0, "{ended}");
        assert_eq!(verdict().await, ValidationResult::SignedOut);
        let text = ended.to_string();
        assert!(text.contains("ADMIN_REVOKED") && text.contains(&companion.to_string()), "{text}");
        assert!(text.contains("operator"), "the tombstone names the actor: {text}");

        let (code, why) = ctl(&cluster, &tls, &["why", &companion.to_string()]);
        assert_eq!((code, &why["ended"]["reason"]), (0, &Value::from("ADMIN_REVOKED")), "{why}");
        let key = why["ended"]["session"]["device_key"].as_str().unwrap();
        assert_eq!(ctl(&cluster, &tls, &["why", "--device-key", key]), (0, why.clone()));
        assert_eq!(ctl(&cluster, &tls, &["why"]).0, 2, "`why` requires a session");

        let (code, timeline) = ctl(&cluster, &tls, &["timeline"]);
        assert_eq!((code, &timeline["verified_from"]), (0, &Value::from("BEGINNING")), "{timeline}");
        let changes = timeline["changes"].as_array().unwrap();
        let versions: Vec<_> = changes.iter().map(|change| change["set_version"].as_u64().unwrap()).collect();
        assert_eq!(versions, [1, 2, 3], "registered, linked, revoked");
        assert_eq!(changes[1]["added"][0]["session"], Value::from(companion.to_string()));
        assert_eq!(changes[2]["ended"][0]["reason"], Value::from("ADMIN_REVOKED"));
        let others = timeline["record_changes"].as_array().unwrap();
        let kinds: Vec<_> = others.iter().map(|change| change["what"].as_str().unwrap()).collect();
        assert_eq!(kinds, ["CHANGED_LOCKED", "CHANGED_UNLOCKED"]);
        assert!(others.iter().all(|change| change["actor"]["operator"].is_string()), "{timeline}");

        // Reads, a gateway's attempts and a device's own request are not operator actions.
        let relayed = client_as(&cluster, "operator").set_limit(&phone, 5, users.request_id()).await;
        assert_eq!(refusal_reason(relayed), Some(Reason::EpochChanged));
        let account = |method| format!(r#"method="kindred.account.v1.Account/{method}" account="ann" outcome="OK""#);
        let unlink = format!(r#"Session/Unlink" account="ann" session="{companion}" change="compromised=false""#);
        assert_logged(&cluster, 0, &[&account("Lock"), &account("Unlock"), &unlink]).await;
        assert_admin_calls_are_logged(&cluster).await;
    })
    .await;
}

/// Asserts that the node has logged exactly one operator action for each of `expected`, and returns the lines.
async fn assert_logged(cluster: &Cluster, node: usize, expected: &[&str]) -> String {
    let lines = wait_for("the operator actions to be logged", async || {
        let log = std::fs::read_to_string(cluster.nodes[node].log()).unwrap();
        let lines: Vec<_> = log.lines().filter(|line| line.contains("operator action")).map(str::to_owned).collect();
        if lines.len() >= expected.len() { Ok(lines) } else { Err(lines.join("\n")) }
    })
    .await;
    assert_eq!(lines.len(), expected.len(), "{lines:#?}");
    for expected in expected {
        let found = lines.iter().find(|line| line.contains(expected));
        let is_complete = |line: &String| line.contains(" INFO ") && line.contains(r#"operator="operator""#);
        assert!(found.is_some_and(is_complete), "no {expected} in {lines:#?}");
    }
    lines.concat()
}

async fn assert_admin_calls_are_logged(cluster: &Cluster) {
    let node = &cluster.nodes[1];
    let mut client = AdminClient::new(channel(net(&cluster.tls_dir(), "operator"), &node.gateway).unwrap());
    client.get_topology(admin::GetTopologyRequest {}).await.unwrap();
    let state = admin::NodeState::Active.into();
    client.set_node_state(admin::SetNodeStateRequest { node: node.name.clone(), state }).await.unwrap();
    let text = format!("a\n\u{1b}[2J\" outcome=\"OK{}", "b".repeat(100_000));
    client.transfer_leader(admin::TransferLeaderRequest { shard: 100, node: text }).await.unwrap_err();
    let setting = admin::SetClusterSettingRequest { key: "tokens.issuer".into(), value: "https://a:hunter2@b".into() };
    client.set_cluster_setting(setting).await.unwrap_err();
    let items = vec![admin::ImportItem::default(); 200];
    client.import_accounts(admin::ImportAccountsRequest { items }).await.unwrap();
    let mut pages = client.export_accounts(admin::ExportAccountsRequest::default()).await.unwrap().into_inner();
    while pages.message().await.unwrap().is_some() {}
    let expected = [
        &format!(
            r#"Admin/SetNodeState" node="{}" change="state={}" outcome="OK""#,
            node.name,
            admin::NodeState::Active.as_str_name()
        ),
        r#"Admin/TransferLeader" node="a\n\u{1b}[2J\" outcome=\"OKbb"#,
        r#"Admin/SetClusterSetting" key="tokens.issuer" outcome="INVALID_REQUEST""#,
        r#"Admin/ImportAccounts" change="accounts=200" outcome="OK" counts="imported=0 refused=200""#,
        r#"Admin/ExportAccounts" outcome="OK" counts="exported=1""#,
    ];
    let lines = assert_logged(cluster, 1, &expected).await;
    assert!(lines.len() < 2_000 && !lines.contains("hunter2"), "{lines}");
}

struct GatewayCaller<'a> {
    cluster: &'a Cluster,
    account: &'a AccountId,
    session: SessionId,
    users: &'a TestUsers,
}

impl GatewayCaller<'_> {
    async fn assert_refused(&self) {
        let client = client_as(self.cluster, "gateway");
        let operator = || Operator { client: &client, account: self.account, request: self.users.request_id() };
        let reasons = [
            refusal_reason(operator().lock().await),
            refusal_reason(operator().unlock().await),
            refusal_reason(operator().unlink(&self.session, false).await),
            refusal_reason(operator().unlink(&self.session, true).await),
            refusal_reason(operator().unlink_others(&self.session).await),
            refusal_reason(operator().pin(&self.session, true).await),
            refusal_reason(operator().set_limit(9).await),
            refusal_reason(operator().delete_account().await),
        ];
        assert_eq!(reasons, [Some(Reason::CallerNotAllowed); 8]);
        // The same through the CLI.
        let dir = self.cluster.root().join("disguised");
        std::fs::create_dir(&dir).unwrap();
        disguise_gateway(self.cluster, &dir);
        let (code, error) = ctl(self.cluster, &dir, &["lock"]);
        assert_eq!(code, 3, "{error}");
        assert!(error.to_string().contains("CALLER_NOT_ALLOWED"), "{error}");
    }
}
