//! The settings that keep the unused pages of a gateway's buffers out of resident memory.

use kindred_tests::run_test;

use super::site::Site;

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
async fn a_gateway_takes_no_transparent_huge_pages() {
    run_test(async {
        let site = Site::start().await;
        let gateway = site.gateway("--open-registration").await;
        let status = std::fs::read_to_string(format!("/proc/{}/status", gateway.process.0.id())).unwrap();
        assert!(!status.contains("THP_enabled:\t1"), "{status}");
    })
    .await;
}
