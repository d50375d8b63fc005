//! Token signing keys are published over HTTP and survive a power failure.

use kindred_tests::http::{get, send_request};
use kindred_tests::{REGIONS, run_test};
use kindred_wire::pb::session::v1::ValidateRequest;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::token::Audience;

use crate::support::{restart_all, start_with_users, wait_for};

const JWKS: &str = "/.well-known/jwks.json";

#[tokio::test]
async fn keys_are_cacheable_and_survive_a_full_restart() {
    run_test(async {
        let (mut cluster, client, users) = start_with_users().await;
        let phone = users.register(&client, "ann", REGIONS[1]).await.unwrap();
        let renew = async || client.renew_token(&phone, Audience::Edge, || 0, users.request_id()).await;
        let token = renew().await.unwrap().token.unwrap().jwt;

        let web = cluster.nodes[2].web.clone();
        // Each region has one active key and two upcoming ones.
        let (head, keys) = wait_for("all keys to be published", async || {
            let (head, keys) = send_request(&web, &format!("GET {JWKS}"), "").await?;
            match keys.matches("\"kid\"").count() {
                9 => Ok((head, keys)),
                count => Err(format!("{count} keys: {head}")),
            }
        })
        .await;
        let tag = head.lines().find_map(|line| line.strip_prefix("etag: ")).expect("an ETag");
        assert!(head.contains("cache-control: public, max-age=300"), "{head}");
        let (again, body) =
            send_request(&web, &format!("GET {JWKS}"), &format!("if-none-match: {tag}\r\n")).await.unwrap();
        assert!(again.starts_with("HTTP/1.1 304") && body.is_empty(), "{again}");
        assert!(send_request(&web, &format!("POST {JWKS}"), "").await.unwrap().0.starts_with("HTTP/1.1 405"));
        assert_eq!(get(&web, "/metrics").await.unwrap().0, 404, "metrics are served only on the operations port");
        assert_metadata_follows_rfc_8414(&web).await;
        // This shard has no accounts. The header has no `stale-if-error`: caches must not serve an old list on errors.
        let (list, _) = send_request(&web, "GET /statuslists/300/0", "").await.unwrap();
        assert!(list.starts_with("HTTP/1.1 200"), "{list}");
        assert!(list.lines().any(|line| line == "cache-control: public, max-age=10"), "{list}");
        assert_eq!(get(&web, "/statuslists/300/2").await.unwrap().0, 404);

        cluster.kill_all();
        restart_all(&mut cluster).await;
        assert_eq!(get(&web, JWKS).await.unwrap(), (200, keys));
        // A node may not have heard from the shard's new leader yet.
        let reply = wait_for("a verdict", async || {
            let request = ValidateRequest { token: token.clone(), ..ValidateRequest::default() };
            match client.validate(request).await.unwrap() {
                reply if matches!(reply.verdict, Some(Verdict::Undetermined(_))) => Err(format!("{reply:?}")),
                reply => Ok(reply),
            }
        })
        .await;
        assert!(matches!(reply.verdict, Some(Verdict::Valid(_))), "{reply:?}");
        renew().await.unwrap();
    })
    .await;
}

async fn assert_metadata_follows_rfc_8414(web: &str) {
    let (_, text) = get(web, "/.well-known/oauth-authorization-server").await.unwrap();
    let metadata: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert!(!text.contains("[]"), "arrays without elements must be omitted: {text}");
    assert!(metadata["response_types_supported"].is_array(), "{text}");
    // These grant types, which are also the default, would require an authorization endpoint.
    let grant_types = metadata["grant_types_supported"].as_array().unwrap();
    assert!(grant_types.iter().all(|grant| grant != "authorization_code" && grant != "implicit"), "{text}");
    let path = |key: &str| metadata[key].as_str().unwrap().strip_prefix(metadata["issuer"].as_str().unwrap()).unwrap();
    assert_eq!(path("jwks_uri"), JWKS);
    let (head, body) = send_request(web, &format!("POST {}", path("token_endpoint")), "").await.unwrap();
    assert!(head.starts_with("HTTP/1.1 400") && body.contains("unsupported_grant_type"), "{head}{body}");
}
