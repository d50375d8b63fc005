//! Programs written against each release's Rust client. Never edit their files.

use std::path::Path;

use kindred_tests::dev::DevCluster;
use kindred_tests::run_test;

#[allow(deprecated, dead_code, clippy::all)]
#[path = "../../../../crates/client/tests/client/compatibility/api-0.1.0.rs.in"]
#[rustfmt::skip]
mod release_0_1_0;

#[allow(deprecated, clippy::all)]
#[path = "../../../../crates/client/tests/client/compatibility/api-0.2.0.rs.in"]
#[rustfmt::skip]
mod release_0_2_0;

async fn run_on_new_cluster(program: impl AsyncFnOnce(&[String], &Path)) {
    run_test(async {
        let dev = DevCluster::start(&["--port", "0"]).await.unwrap();
        program(&dev.addresses("gateway"), Path::new(dev.info["tls"].as_str().unwrap())).await;
        dev.stop().await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn program_for_release_0_1_0_runs() {
    run_on_new_cluster(release_0_1_0::run).await;
}

#[tokio::test]
async fn program_for_release_0_2_0_runs() {
    run_on_new_cluster(release_0_2_0::run).await;
}
