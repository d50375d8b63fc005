//! Data directories at cluster version 1, and a backup that a later release took of them.

use kindred_tests::dev::DevCluster;
use kindred_tests::run_long_test;

use super::assert_content;
use super::fixtures::{Fixtures, start};
use super::restore::start_restored;

fn assert_p256_keys_work(fixtures: &Fixtures, dev: &DevCluster) {
    fixtures.json(dev, "phone --keys zoe.json --key-type p256 register zoe");
    fixtures.json(dev, "phone --keys devices/user2.json rotate-key --key-type p256");
    for keys in ["zoe.json", "devices/user2.json"] {
        assert_eq!(fixtures.json(dev, &format!("phone --keys {keys} list"))["sessions"][0]["key_type"], "p256");
        fixtures.json(dev, &format!("token --keys {keys}"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn released_data_directories_open_and_finalize() {
    run_long_test(2, async {
        let fixtures = Fixtures::copy("0.1.0");
        let dev = start(&fixtures).await;
        assert_content(&fixtures, &dev);
        let status = fixtures.json(&dev, "ctl upgrade status");
        assert!(status["cluster_version"] == 4 && status["finalized"] == false, "{status}");
        fixtures.finalize(&dev).await;
        dev.stop().await.unwrap();

        let dev = DevCluster::start(&["--data", fixtures.path("cluster").to_str().unwrap()]).await.unwrap();
        assert_eq!(fixtures.json(&dev, "ctl upgrade status")["finalized"], true);
        assert_content(&fixtures, &dev);
        assert_p256_keys_work(&fixtures, &dev);
        // Renewing needs a device key, and a signing key that the key-encryption key has decrypted.
        for device in ["alice-tablet", "bob-laptop", "user1"] {
            let renewed = fixtures.json(&dev, &format!("token --keys devices/{device}.json"));
            assert!(renewed.to_string().contains(&fixtures.session(device)), "{renewed}");
        }
        let unlink = format!("phone --keys devices/bob.json unlink {}", fixtures.session("bob-laptop"));
        assert_eq!(fixtures.json(&dev, &unlink)["tombstone"]["set_version"], 3);
        dev.stop().await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn backup_is_restored() {
    run_long_test(2, async {
        start_restored(&Fixtures::copy("0.1.0"), "backups", 1).await.stop().await.unwrap();
    })
    .await;
}
