//! HTTPS links in QR codes, with their association files and their page.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kindred_client::{Approve, Qr};
use kindred_core::crypto::canonical::sha256;
use kindred_core::model::Requester;
use kindred_tests::http::{get, send_request};
use kindred_tests::run_test;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use serde_json::{Value, json};

use super::site::{Gateway, Site};

const ANDROID_FILE: &str = "/.well-known/assetlinks.json";
const APPLE_FILE: &str = "/.well-known/apple-app-site-association";

/// The head and the body of a response, which must be a success of this media type.
async fn fetch(gateway: &Gateway, path: &str, media_type: &str) -> (String, String) {
    let (head, body) = send_request(&gateway.address, &format!("GET {path}"), "").await.unwrap();
    assert!(head.starts_with("HTTP/1.1 200") && head.contains(&format!("content-type: {media_type}")), "{head}");
    (head, body)
}

async fn fetch_json(gateway: &Gateway, path: &str) -> Value {
    serde_json::from_str(&fetch(gateway, path, "application/json").await.1).unwrap()
}

#[tokio::test]
async fn a_device_is_linked_through_an_https_link() {
    run_test(async {
        let site = Site::start().await;
        let gateway = site.gateway("--open-registration --link-url https://link.example").await;
        let client = gateway.browser().client();
        let mut phone = site.register("ann").await;
        let users = &site.users;
        let device = users.new_device();
        let requester = Requester::default();

        let link = client.open(&device, &requester, users.request_id()).await.unwrap().qr_payload;
        assert!(link.starts_with("https://link.example/#kindred://link/1?r="), "{link}");
        let qr = Qr::parse(&link).unwrap();
        let ticket = qr.ticket().unwrap();
        let mut offers = Vec::new();
        for watcher in [&client, &site.operator] {
            let first = watcher.watch_ticket_as(&device, &ticket, users.request_id()).next().await.unwrap();
            let Some(Event::Offered(offered)) = first.unwrap().event else { panic!("the ticket is not on offer") };
            offers.push(offered.qr_payload.split_once("?r=").unwrap().0.to_owned());
        }
        assert_eq!(offers, ["https://link.example/#kindred://link/1", "kindred://link/1"]);

        let escaped = link.replace("kindred://link/1?", "kindred%3A%2F%2Flink%2F1%3F");
        client
            .scan_payload(&mut phone, &escaped.replace('=', "%3D").replace('&', "%26"), users.request_id())
            .await
            .unwrap();
        let mut watch = client.watch_ticket_as(&device, &ticket, users.request_id());
        let approval = Approve { ticket, device_key: qr.device_key, replaces: None, envelope: Vec::new() };
        client.approve(&phone, &approval, users.request_id()).await.unwrap();
        while !matches!(watch.next().await.unwrap().unwrap().event, Some(Event::Linked(_))) {}

        let typed =
            client.open_code(&users.new_device(), &requester, &phone.account, users.request_id()).await.unwrap();
        assert!(typed.qr_payload.is_empty() && !typed.code.is_empty(), "{typed:?}");

        for path in ["/", "/%23kindred://link/1?r=a"] {
            assert!(fetch(&gateway, path, "text/html").await.1.contains("Scan this code in the app"));
        }
        for path in [ANDROID_FILE, APPLE_FILE] {
            assert_eq!(get(&gateway.address, path).await.unwrap().0, 404);
        }
    })
    .await;
}

fn statement(package: &str, fingerprints: &[&String]) -> Value {
    json!({
        "relation": ["delegate_permission/common.handle_all_urls"],
        "target": { "namespace": "android_app", "package_name": package, "sha256_cert_fingerprints": fingerprints },
    })
}

#[tokio::test]
async fn the_association_files_and_the_page_are_served_behind_a_path_prefix() {
    run_test(async {
        let site = Site::start().await;
        let [release, debug] = ["0F", "A5"].map(|byte| [byte; 32].join(":"));
        let flags = format!(
            "--open-registration --public-url https://example.com/devices --link-url https://example.com/devices/link \
             --android-app com.example.app={release},{},com.example.beta=SHA256:{debug} \
             --apple-app ABCDE12345.com.example.app,ABCDE12345.com.example.beta --app-name <R&D> \
             --android-store-url https://store.example/details?id=com.example.app&hl=en",
            "a5".repeat(32)
        );
        let gateway = site.gateway(&flags).await;

        let statements =
            vec![statement("com.example.app", &[&release, &debug]), statement("com.example.beta", &[&debug])];
        assert_eq!(fetch_json(&gateway, ANDROID_FILE).await, Value::Array(statements));
        let details = json!({
            "appIDs": ["ABCDE12345.com.example.app", "ABCDE12345.com.example.beta"],
            "components": [{ "/": "/devices/link" }],
        });
        assert_eq!(fetch_json(&gateway, APPLE_FILE).await, json!({ "applinks": { "details": [details] } }));

        let (head, page) = fetch(&gateway, "/link", "text/html").await;
        assert_eq!(fetch(&gateway, "/devices/link", "text/html").await.1, page);
        let style = page.split_once("<style>").unwrap().1.split_once("</style>").unwrap().0;
        let policy =
            format!("default-src 'none'; style-src 'sha256-{}';", STANDARD.encode(sha256(&[style.as_bytes()]).0));
        assert!(head.contains(&policy) && head.contains("referrer-policy: no-referrer"), "{head}");
        for text in ["&lt;R&amp;D&gt;", "Did someone send you this code?", "id=com.example.app&amp;hl=en\">Get the app"]
        {
            assert!(page.contains(text), "{text}: {page}");
        }
        assert!(!page.contains("<script") && !page.contains("iPhone"), "{page}");

        for (flags, hint) in [
            ("--link-url http://link.example/link", "starts with https://"),
            ("--link-url https://link.example/status", "already serves /status"),
            ("--apple-app ABCDE12345.com.example.app", "--link-url"),
        ] {
            let error = site.usage_error(&format!("--open-registration {flags}")).await;
            assert!(error.contains(hint), "{error}");
        }
    })
    .await;
}
