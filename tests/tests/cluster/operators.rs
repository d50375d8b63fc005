//! Operator actions on an account through `kindred ctl` over mutual TLS. Gateways may not perform them.

use std::path::Path;
use std::sync::Arc;

use kindred_client::{Client, Error, Operator};
use kindred_core::id::{AccountId, SessionId};
use kindred_tests::cluster::files;
use kindred_tests::people::{Level, validate};
use kindred_tests::{Cluster, Options, People, REGIONS, Told, kindred, story};
use kindred_wire::net::Tcp;
use kindred_wire::reason::Reason;
use kindred_wire::tls::Tls;
use serde_json::Value;

/// Returns the exit code and the JSON output, or standard error if there is none.
fn ctl(cluster: &Cluster, tls: &Path, args: &[&str]) -> (i32, Value) {
    let mut command = kindred().unwrap();
    command.args(["ctl", "account", "ann"]).args(args).arg("--tls").arg(tls);
    let ran = command.args(["--output", "json", "--address", &cluster.nodes[0].gateway]).output().unwrap();
    let value = serde_json::from_slice(&ran.stdout).unwrap_or_else(|_| String::from_utf8_lossy(&ran.stderr).into());
    (ran.status.code().unwrap(), value)
}

/// Returns a client that presents this holder's certificate.
fn client(cluster: &Cluster, holder: &str) -> Client {
    let net = Arc::new(Tls::new(Arc::new(Tcp), files(&cluster.tls(), holder)).unwrap());
    Client::connect(net, &[cluster.nodes[1].gateway.clone()]).unwrap()
}

fn refused<T: std::fmt::Debug>(answer: Result<T, Error>) -> Option<Reason> {
    answer.unwrap_err().reason()
}

#[tokio::test]
async fn an_operators_certificate_locks_and_unlinks_and_a_gateways_does_not() {
    story(async {
        let cluster = Cluster::start(Options::default()).await.unwrap();
        let all = cluster.client(&[0, 1, 2]).unwrap();
        let people = People::new(&all).await.unwrap();
        let mut phone = people.register(&all, "ann", REGIONS[1]).await.unwrap();
        let companion = people.link(&mut phone, &all, &all).await.unwrap().member.session;
        let told = async || validate(&all, &phone.account, &companion, Level::Linearizable).await;

        let nobody = Nobody { cluster: &cluster, account: &phone.account, session: companion, people: &people };
        nobody.is_refused().await;
        assert_eq!(told().await, Told::Valid);

        let tls = cluster.tls();
        let (code, locked) = ctl(&cluster, &tls, &["lock"]);
        assert_eq!((code, &locked["locked"]), (0, &Value::Bool(true)), "{locked}");
        let (_, shown) = ctl(&cluster, &tls, &["show"]);
        assert_eq!((&shown["locked"], &shown["sessions"]), (&Value::Bool(true), &Value::from(2)), "{shown}");
        assert!(matches!(told().await, Told::Nothing(_)), "a locked account's sessions are suspended, not ended");
        assert_eq!(refused(all.set_limit(&phone, 5, people.request()).await), Some(Reason::EpochChanged));
        assert_eq!(ctl(&cluster, &tls, &["unlock"]).0, 0);
        assert_eq!(told().await, Told::Valid);

        let (code, ended) = ctl(&cluster, &tls, &["unlink", &companion.to_string()]);
        assert_eq!(code, 0, "{ended}");
        assert_eq!(told().await, Told::SignedOut);
        let text = ended.to_string();
        assert!(text.contains("ADMIN_REVOKED") && text.contains(&companion.to_string()), "{text}");
        assert!(text.contains("operator"), "the tombstone names the actor: {text}");

        let (code, why) = ctl(&cluster, &tls, &["why", &companion.to_string()]);
        assert_eq!((code, &why["ended"]["reason"]), (0, &Value::from("ADMIN_REVOKED")), "{why}");
        let key = why["ended"]["session"]["device_key"].as_str().unwrap();
        assert_eq!(ctl(&cluster, &tls, &["why", "--device-key", key]), (0, why.clone()));
        assert_eq!(ctl(&cluster, &tls, &["why"]).0, 2, "`why` requires a session");

        let (code, past) = ctl(&cluster, &tls, &["timeline"]);
        assert_eq!((code, &past["verified_from"]), (0, &Value::from("BEGINNING")), "{past}");
        let changes = past["changes"].as_array().unwrap();
        let versions: Vec<_> = changes.iter().map(|change| change["set_version"].as_u64().unwrap()).collect();
        assert_eq!(versions, [1, 2, 3], "registered, linked, revoked");
        assert_eq!(changes[1]["added"][0]["session"], Value::from(companion.to_string()));
        assert_eq!(changes[2]["ended"][0]["reason"], Value::from("ADMIN_REVOKED"));
        let others = past["record_changes"].as_array().unwrap();
        let what: Vec<_> = others.iter().map(|change| change["what"].as_str().unwrap()).collect();
        assert_eq!(what, ["CHANGED_LOCKED", "CHANGED_UNLOCKED"]);
        assert!(others.iter().all(|change| change["actor"]["operator"].is_string()), "{past}");
    })
    .await;
}

/// A gateway that attempts operator-only calls.
struct Nobody<'a> {
    cluster: &'a Cluster,
    account: &'a AccountId,
    session: SessionId,
    people: &'a People,
}

impl Nobody<'_> {
    async fn is_refused(&self) {
        let client = client(self.cluster, "gateway");
        let ask = || Operator { client: &client, account: self.account, request: self.people.request() };
        let answers = [
            refused(ask().lock().await),
            refused(ask().unlock().await),
            refused(ask().unlink(&self.session, false).await),
            refused(ask().unlink(&self.session, true).await),
            refused(ask().unlink_others(&self.session).await),
            refused(ask().pin(&self.session, true).await),
            refused(ask().set_limit(9).await),
            refused(ask().delete_account().await),
        ];
        assert_eq!(answers, [Some(Reason::CallerNotAllowed); 8]);
        // The same through the CLI, with the gateway's certificate under the operator's file names.
        let dir = self.cluster.root().join("disguised");
        std::fs::create_dir(&dir).unwrap();
        for (from, to) in [("gateway.pem", "operator.pem"), ("gateway.key", "operator.key"), ("ca.pem", "ca.pem")] {
            std::fs::copy(self.cluster.tls().join(from), dir.join(to)).unwrap();
        }
        let (code, said) = ctl(self.cluster, &dir, &["lock"]);
        assert_eq!(code, 3, "{said}");
        assert!(said.to_string().contains("CALLER_NOT_ALLOWED"), "{said}");
    }
}
