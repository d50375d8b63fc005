//! Programs written against each release's Rust client. Never edit their files.
//!
//! A program needs a new cluster, and so does the import of its release's export, so they share one.

use std::path::Path;

use kindred_tests::dev::DevCluster;
use kindred_tests::run_test;

use super::fixtures::Fixtures;

#[allow(deprecated, dead_code, clippy::all)]
#[path = "../../../../crates/client/tests/client/compatibility/api-0.1.0.rs.in"]
#[rustfmt::skip]
mod release_0_1_0;

#[allow(deprecated, clippy::all)]
#[path = "../../../../crates/client/tests/client/compatibility/api-0.2.0.rs.in"]
#[rustfmt::skip]
mod release_0_2_0;

#[allow(deprecated, clippy::all)]
#[path = "../../../../crates/client/tests/client/compatibility/api-0.3.0.rs.in"]
#[rustfmt::skip]
mod release_0_3_0;

fn assert_export_is_imported(release: &str, dev: &DevCluster) {
    let fixtures = Fixtures::copy(release);
    let summary = fixtures.json(dev, "ctl import accounts.export");
    let accounts = fixtures.answers("show").len();
    // The first release does not export the deleted account.
    let deleted = usize::from(release != "0.1.0");
    assert!(summary["installed"] == accounts && summary["deleted"] == deleted, "{summary}");
    assert_eq!(summary["accounts"], accounts + deleted);
    fixtures.assert_accounts(dev, "set_version");
    let why = fixtures.json(dev, &format!("ctl account alice why {}", fixtures.session("alice-laptop")));
    assert!(why.to_string().contains("USER_UNLINKED_FROM_PRIMARY"), "{why}");
}

async fn import_and_run(release: &str, program: impl AsyncFnOnce(&[String], &Path)) {
    run_test(async {
        let dev = DevCluster::start(&["--port", "0"]).await.unwrap();
        assert_export_is_imported(release, &dev);
        program(&dev.addresses("gateway"), Path::new(dev.info["tls"].as_str().unwrap())).await;
        dev.stop().await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn export_and_program_of_release_0_1_0_work() {
    import_and_run("0.1.0", release_0_1_0::run).await;
}

#[tokio::test]
async fn export_and_program_of_release_0_2_0_work() {
    import_and_run("0.2.0", release_0_2_0::run).await;
}

#[tokio::test]
async fn export_and_program_of_release_0_3_0_work() {
    import_and_run("0.3.0", release_0_3_0::run).await;
}
