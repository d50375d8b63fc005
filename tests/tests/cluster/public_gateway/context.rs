//! What the owner learns about a request to link: the network, the place and the page's origin.

#[path = "../../../../crates/gateway/src/place/test_database.rs"]
mod test_database;

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kindred_client::LinkedDevice;
use kindred_launcher::Signal;
use kindred_tests::run_test;
use kindred_wire::pb::pairing::v1::{NetworkMatch, RequestContext};

use self::test_database::{build, place};
use super::browser::Browser;
use super::site::{Gateway, Site};
use crate::support::wait_for;

const FLAGS: &str = "--open-registration --geo-database places.mmdb --location-header x-city";

/// A database in which 192.0.2.0/24 is in this Belgian city.
fn database(city: &str) -> Vec<u8> {
    let networks = [
        ("192.0.2.0", 24, place(city, "Belgium")),
        ("198.51.100.0", 24, place(&"Llanfair".repeat(9), "United Kingdom")),
        ("2001:db8::", 32, place("", "Peru")),
    ];
    build("Test-City", &networks)
}

fn client_at(gateway: &Gateway, address: &str) -> Browser {
    gateway.browser().with("x-forwarded-for", address)
}

/// The context and the location that `phone` gets through `scanner`, for a ticket that `companion` opens.
async fn scan(
    site: &Site,
    phone: &mut LinkedDevice,
    companion: &Browser,
    scanner: &Browser,
) -> (RequestContext, String) {
    let ticket = site.users.open(&companion.client()).await.unwrap();
    let scanned = scanner.client().scan(phone, &ticket.qr.reference, site.users.request_id()).await.unwrap();
    (scanned.context.unwrap(), scanned.requester.unwrap().location)
}

fn context(network: NetworkMatch, place: &str, approver_place: &str, origin: &str) -> RequestContext {
    let [place, approver_place, origin] = [place, approver_place, origin].map(str::to_owned);
    RequestContext { network: network.into(), place, approver_place, origin }
}

#[tokio::test]
async fn the_owner_sees_what_the_gateway_observed_and_nothing_that_a_client_claims() {
    run_test(async {
        use NetworkMatch::{Different, Same, Unspecified};
        let site = Site::start().await;
        fs::write(site.path("places.mmdb"), database("Ghent")).unwrap();
        let long = format!("https://app.example.{}example", "a.".repeat(120));
        let flags = format!("{FLAGS} --allow-origin https://app.example,{long} --trusted-proxy");
        let gateway = site.gateway(&format!("{flags} 127.0.0.1")).await;
        let mut phone = site.register("ann").await;
        let home = client_at(&gateway, "192.0.2.1");
        let ghent = "Ghent, Belgium";

        let page = client_at(&gateway, "192.0.2.2").with("origin", "HTTPS://App.Example:443");
        let expected = (context(Same, ghent, ghent, "https://app.example"), "192.0.2.0/24".to_owned());
        assert_eq!(scan(&site, &mut phone, &page, &home).await, expected);

        let claims = |browser: Browser| {
            browser.with("kindred-place-bin", &STANDARD.encode("Home")).with("kindred-origin", "https://app.example")
        };
        let cut = format!("{}Llanf…, United Kingdom", "Llanfair".repeat(5));
        for (companion, expected) in [
            (client_at(&gateway, "198.51.100.1"), context(Different, &cut, ghent, "")),
            (client_at(&gateway, "2001:db8::1"), context(Unspecified, "Peru", ghent, "")),
            (claims(client_at(&gateway, "203.0.113.1")), context(Different, "", ghent, "")),
            (home.with("x-city", "São Paulo, BR"), context(Same, "São Paulo, BR", ghent, "")),
            (home.with("origin", &long), context(Same, ghent, ghent, "")),
        ] {
            assert_eq!(scan(&site, &mut phone, &companion, &home).await.0, expected);
        }

        let direct = site.gateway(&format!("{flags} 10.0.0.0/8")).await;
        let untrusted = claims(client_at(&direct, "192.0.2.1")).with("x-city", "Paris");
        assert_eq!(scan(&site, &mut phone, &untrusted, &untrusted).await.0, context(Unspecified, "", "", ""));
    })
    .await;
}

#[tokio::test]
async fn an_untrusted_proxy_makes_the_comparison_unknown_and_a_phisher_cannot_pose_as_one() {
    run_test(async {
        use NetworkMatch::{Different, Unspecified};
        let site = Site::start().await;
        fs::write(site.path("places.mmdb"), database("Ghent")).unwrap();
        let gateway = site.gateway(&format!("{FLAGS} --trusted-proxy 127.0.0.1")).await;
        let direct = site.gateway("--open-registration").await;
        let mut phone = site.register("ann").await;
        let ghent = "Ghent, Belgium";
        let unknown = context(Unspecified, "", "", "");

        let behind_cdn = client_at(&gateway, "203.0.113.1, 192.0.2.1");
        for (proxy, both) in [
            ("a CDN", behind_cdn.clone()),
            ("a CDN that a proxy hides", client_at(&gateway, "192.0.2.1").with("cf-connecting-ip", "203.0.113.1")),
            ("a load balancer before the proxy", client_at(&gateway, "10.0.0.7")),
            ("a trusted proxy that names no client", gateway.browser()),
            ("an untrusted proxy that adds no header", direct.browser()),
        ] {
            assert_eq!(scan(&site, &mut phone, &both, &both).await.0, unknown, "{proxy}");
        }
        let [abroad, named] = ["Lima, Peru", ghent].map(|place| behind_cdn.with("x-city", place));
        assert_eq!(scan(&site, &mut phone, &abroad, &named).await.0, context(Unspecified, "Lima, Peru", ghent, ""));

        let home = client_at(&gateway, "192.0.2.9");
        let expected = (context(Unspecified, ghent, ghent, ""), "via 192.0.2.0/24".to_owned());
        assert_eq!(scan(&site, &mut phone, &behind_cdn, &home).await, expected);
        let phisher = client_at(&gateway, "192.0.2.9, 198.51.100.1");
        let (seen, location) = scan(&site, &mut phone, &phisher, &home).await;
        assert_eq!((seen.network(), location.as_str()), (Different, "via 198.51.100.0/24"));
        assert!(seen.place.ends_with("United Kingdom") && seen.approver_place == ghent, "{seen:?}");
    })
    .await;
}

#[tokio::test]
async fn the_database_follows_its_file_and_outlasts_a_bad_replacement() {
    run_test(async {
        let site = Site::start().await;
        let file = site.path("places.mmdb");
        let flags = format!("{FLAGS} --trusted-proxy 127.0.0.1");
        let error = site.usage_error(&flags).await;
        assert!(error.contains("places.mmdb") && error.contains("check the path"), "{error}");
        fs::File::create(&file).unwrap().set_len((1 << 30) + 1).unwrap();
        assert!(site.usage_error(&flags).await.contains("larger than 1 GiB"));
        assert!(site.usage_error("--open-registration --geo-database tls").await.contains("not a regular file"));

        fs::write(&file, database("Ghent")).unwrap();
        let gateway = site.gateway(&flags).await;
        let mut phone = site.register("ann").await;
        let home = client_at(&gateway, "192.0.2.1");
        let replace = |bytes: &[u8]| {
            fs::write(site.path("new.mmdb"), bytes).unwrap();
            fs::rename(site.path("new.mmdb"), &file).unwrap();
        };

        replace(&database("Liège"));
        gateway.wait_logged("reloaded the geolocation database").await;
        assert_eq!(scan(&site, &mut phone, &home, &home).await.0.place, "Liège, Belgium");

        replace(&database("Namur")[..600]);
        gateway.signal(Signal::HUP);
        gateway.wait_logged("it is truncated").await;
        assert_eq!(scan(&site, &mut phone, &home, &home).await.0.place, "Liège, Belgium");

        // Only a signal makes the gateway read an unchanged file again.
        let rejections = || gateway.log().matches("it is truncated").count();
        let before = rejections();
        gateway.signal(Signal::HUP);
        wait_for("another read", async || (rejections() > before).then_some(()).ok_or_else(String::new)).await;
    })
    .await;
}
