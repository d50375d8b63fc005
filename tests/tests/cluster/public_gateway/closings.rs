//! A stream that the gateway ends on purpose tells its device to reconnect at once.

use kindred_launcher::Signal;
use kindred_tests::run_test;
use kindred_wire::status::metadata;

use super::browser::until_error;
use super::site::Site;
use crate::support::wait_for;

#[tokio::test]
async fn age_and_draining_end_a_watch_with_the_advice_to_reconnect() {
    run_test(async {
        let site = Site::start().await;
        let phone = site.register("ann").await;
        let token = site.token(&phone).await;
        let cases = [
            ("--max-connection-age 2s", None),
            ("--max-drain-time 0s", Some(Signal::TERM)),
            ("--trusted-proxy 127.0.0.1", Some(Signal::TERM)),
        ];
        for (flags, signal) in cases {
            let gateway = site.gateway(&format!("--open-registration {flags}")).await;
            let mut watches = Vec::new();
            for browser in [gateway.browser(), gateway.browser().http2()].map(|browser| browser.session(&phone, &token))
            {
                let open = async || browser.watch(&phone, 1).await.map_err(|error| error.to_string());
                watches.push(wait_for("a watch", open).await);
            }
            if let Some(signal) = signal {
                gateway.signal(signal);
            }
            for mut watch in watches {
                let (_, error) = until_error(&mut watch).await;
                assert_eq!(metadata(&error).remove("reconnect").as_deref(), Some("now"), "{flags}: {error:?}");
            }
        }
    })
    .await;
}
