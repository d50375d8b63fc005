//! Operator actions on an account through `kindred ctl` over mutual TLS. Gateways may not perform them.

use std::path::Path;

use kindred_client::{Error, Operator};
use kindred_core::id::{AccountId, SessionId};
use kindred_tests::users::{Level, validate};
use kindred_tests::{Cluster, REGIONS, TestUsers, ValidationResult, kindred, run_test};
use kindred_wire::reason::Reason;
use serde_json::Value;

use crate::support::{client_as, disguise_gateway, exit_and_json, start_with_users};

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
    })
    .await;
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
