//! An account migrates to another region while it links companions; then its former home region's node is killed.

use kindred_tests::users::wait_verdict;
use kindred_tests::{REGIONS, ValidationResult, run_test};

use crate::support::{TestAccount, ctl, start_with_users};

/// Maximum links during the migration, to stay within the companion limit.
const COMPANIONS: usize = 60;

#[tokio::test]
async fn account_migrates_under_load_and_survives_loss_of_former_home() {
    run_test(async {
        let (mut cluster, all, users) = start_with_users().await;
        let phone = users.register(&all, "ann", REGIONS[1]).await.unwrap();
        all.set_limit(&phone, 64, users.request_id()).await.unwrap();
        let mut account = TestAccount::new(phone);
        account.link(&users, &cluster, &[2, 0], &[0, 2]).await;

        let moved = ctl(&cluster, &["account", "ann", "move", "--to", REGIONS[2]]);
        while !moved.is_finished() && account.sessions.len() < COMPANIONS {
            account.link(&users, &cluster, &[2, 0], &[0, 2]).await;
        }
        let moved = moved.await.unwrap().unwrap();
        assert_eq!((&moved["home_region"], &moved["home_epoch"]), (&REGIONS[2].into(), &2.into()), "{moved}");
        assert_eq!(moved["moves"]["latest"]["from_region"], REGIONS[1], "{moved}");

        // The client still has the former home region cached.
        cluster.nodes[1].kill();
        assert_eq!(account.phone.home_region, REGIONS[1]);
        account.link(&users, &cluster, &[2, 0], &[0, 2]).await;
        for session in &account.sessions {
            let verdict = wait_verdict(&all, &account.phone.account, session).await.unwrap();
            assert_eq!(verdict, ValidationResult::Valid, "{session}");
        }
        let timeline = ctl(&cluster, &["account", "ann", "timeline"]).await.unwrap().unwrap();
        assert_eq!(timeline["verified_from"], "BEGINNING", "the digest chain survives the migration");
        assert_eq!(timeline["moved"]["from_region"], REGIONS[1]);

        let error = ctl(&cluster, &["account", "ann", "move", "--to", "atlantis"]).await.unwrap().unwrap_err();
        assert!(error.contains("INVALID_REQUEST"), "{error:?}");
    })
    .await;
}
