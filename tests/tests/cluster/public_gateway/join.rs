//! A fresh login adds a device beside the others, and may name the account.

use jsonwebtoken::get_current_timestamp;
use kindred_client::{AccountRecoveryProgress, Device, Error, JoinOptions, LinkedDevice};
use kindred_tests::run_test;
use kindred_tests::users::device_info;
use kindred_wire::caller::{ACCOUNT_NAME_METADATA, LOGIN_AGE_METADATA};
use kindred_wire::pb::session::v1::tombstone::Actor;
use kindred_wire::status;
use serde_json::{Value, json};

use super::browser::{Browser, refusal};
use super::ownership::{INVALID, PROVIDER, SigningKey, id};
use super::site::{Gateway, Site};
use crate::support::wait_ready;

/// An app with a login, whose cluster allows joining.
struct App {
    gateway: Gateway,
    site: Site,
    key: SigningKey,
}

impl App {
    fn login(&self, claims: Value) -> Browser {
        self.gateway.browser().bearer(&self.key.jwt(claims))
    }

    async fn as_session(&self, device: &LinkedDevice) -> Browser {
        self.gateway.browser().session(device, &self.site.token(device).await)
    }

    /// Asserts that each device sees exactly these devices, which of them joined, and the account's name.
    async fn assert_listed(&self, name: &str, devices: &[(&LinkedDevice, bool)]) {
        let expected = Vec::from_iter(devices.iter().map(|(it, joined)| (it.session.as_bytes(), *joined)));
        for (device, _) in devices {
            let listed = self.as_session(device).await.list(device).await.unwrap();
            assert_eq!(Vec::from_iter(listed.sessions.iter().map(|it| (&it.session[..], it.joined))), expected);
            assert_eq!((listed.account_name.as_str(), listed.recovery), (name, None));
        }
    }
}

async fn start_gateway(site: &Site) -> Gateway {
    site.gateway(&format!("{PROVIDER} --jwks jwks.json --jwt-name-claim name")).await
}

pub(super) async fn join(site: &Site, browser: &Browser, account: &str) -> Result<LinkedDevice, Error> {
    join_as(site, browser, account, &site.users.new_device()).await
}

/// Asks for a home region that does not exist.
async fn join_as(site: &Site, browser: &Browser, account: &str, device: &Device) -> Result<LinkedDevice, Error> {
    let options = JoinOptions::default().in_region("mars");
    browser.client().join(device, &id(account), &device_info("web"), &options, site.users.request_id()).await
}

#[tokio::test]
async fn a_login_adds_a_device_until_access_is_taken_away() {
    run_test(async {
        let site = Site::start_configured("accounts = { join = 'allowed' }").await;
        let key = SigningKey::new("first");
        std::fs::write(site.path("jwks.json"), key.jwks()).unwrap();
        let mut app = App { gateway: start_gateway(&site).await, site, key };
        only_the_owners_recent_login_joins(&app).await;
        tablet_evicts_nobody_and_cannot_name_the_account(&app).await;
        password_browser_comes_first_and_shares_the_list_with_a_linked_one(&app).await;
        unlinked_device_needs_a_new_login_also_after_a_restart(&mut app).await;
    })
    .await;
}

async fn only_the_owners_recent_login_joins(app: &App) {
    let site = &app.site;
    let old = get_current_timestamp() - 301;
    assert_eq!(refusal(join(site, &app.gateway.browser(), "ann").await.map(drop)), INVALID);
    for claims in [json!({ "iat": old }), json!({ "auth_time": old }), json!({ "iat": null })] {
        assert_eq!(refusal(join(site, &app.login(claims), "ann").await.map(drop)), INVALID);
    }
    assert_eq!(
        refusal(join(site, &app.login(json!({ "sub": "bob" })), "ann").await.map(drop)),
        "CALLER_NOT_ALLOWED account"
    );
    let open = site.gateway("--open-registration").await;
    assert_eq!(refusal(join(site, &open.browser(), "ann").await.map(drop)), "CALLER_NOT_ALLOWED");
    assert_eq!(refusal(site.operator.account(&id("ann"), "").await), "ACCOUNT_NOT_FOUND");
}

async fn tablet_evicts_nobody_and_cannot_name_the_account(app: &App) {
    let site = &app.site;
    let client = app.login(json!({ "name": "Ann Øst" })).client();
    let device = site.users.new_device();
    let (phone, _) =
        client.register(&device, &id("ann"), &device_info("phone"), "", site.users.request_id()).await.unwrap();
    // The header is "Eve" in base64.
    let login = app.login(json!({ "name": "un\nusable" })).with(ACCOUNT_NAME_METADATA, "RXZl");
    let tablet = join(site, &login, "ann").await.unwrap();
    assert_eq!(join_as(site, &login, "ann", &tablet.device).await.unwrap().session, tablet.session);
    app.assert_listed("Ann Øst", &[(&phone, false), (&tablet, true)]).await;
    assert_eq!(site.ctl("account ann show")["name"], "Ann Øst");
    assert_eq!(refusal(login.list(&phone).await), "PROOF_INVALID token", "only a session reads the name");
}

async fn password_browser_comes_first_and_shares_the_list_with_a_linked_one(app: &App) {
    let site = &app.site;
    let login = app.login(json!({ "sub": "12", "name": "Bob" }));
    let browser = join(site, &login, "12").await.unwrap();
    app.assert_listed("Bob", &[(&browser, true)]).await;

    let client = login.client();
    let device = site.users.new_device();
    client.start_recovery(&device, &id("12"), &device_info("phone"), false, site.users.request_id()).await.unwrap();
    let progress = client.complete_recovery(&device, &id("12"), site.users.request_id()).await.unwrap();
    let AccountRecoveryProgress::Recovered(mut phone) = progress else { panic!("the first phone must not wait") };
    let linked = site.link(&mut phone).await;
    let browser = LinkedDevice { auth_epoch: phone.auth_epoch, ..browser };
    app.assert_listed("Bob", &[(&browser, true), (&phone, false), (&linked, false)]).await;
}

async fn unlinked_device_needs_a_new_login_also_after_a_restart(app: &mut App) {
    let phone = app.site.register("cy").await;
    let old = json!({ "sub": "cy", "auth_time": get_current_timestamp() - 60 });
    let laptop = join(&app.site, &app.login(old.clone()), "cy").await.unwrap();
    app.site.ctl(&format!("account cy unlink {}", laptop.session));
    let backdated = app.login(old.clone()).with(LOGIN_AGE_METADATA, "0");
    assert_eq!(refusal(join(&app.site, &backdated, "cy").await.map(drop)), INVALID);

    app.site.node.kill();
    app.site.node.spawn().unwrap();
    wait_ready(&app.site.node.operations).await.unwrap();
    app.gateway = start_gateway(&app.site).await;
    assert_eq!(refusal(join(&app.site, &app.login(old), "cy").await.map(drop)), INVALID);

    let refreshed = app.login(json!({ "sub": "cy" }));
    assert_eq!(refusal(join(&app.site, &refreshed, "cy").await.map(drop)), "STEP_UP_REQUIRED");

    let new = app.login(json!({ "sub": "cy", "auth_time": get_current_timestamp() }));
    let ended = join_as(&app.site, &new, "cy", &laptop.device).await.map(drop).unwrap_err();
    let tombstone = status::tombstone(ended.status().unwrap()).unwrap();
    assert_eq!(tombstone.actor, Some(Actor::ActorOperator(String::new())), "the operator's name is redacted");
    let laptop = join(&app.site, &new, "cy").await.unwrap();
    app.assert_listed("", &[(&phone, false), (&laptop, true)]).await;
}
