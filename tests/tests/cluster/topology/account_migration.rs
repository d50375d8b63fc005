//! An account migrates to another region while it links companions; then its former home region's node is killed.

use kindred_client::LinkedDevice;
use kindred_core::id::SessionId;
use kindred_tests::users::wait_verdict;
use kindred_tests::{Cluster, Options, REGIONS, TestUsers, ValidationResult, run_test};

use crate::ctl;

/// Maximum links during the migration, to stay within the companion limit.
const COMPANIONS: usize = 60;

/// Links a companion and asserts that all its siblings survive.
async fn link(users: &TestUsers, cluster: &Cluster, phone: &mut LinkedDevice, sessions: &mut Vec<SessionId>) {
    let (companion, approver) = (cluster.client(&[2, 0]).unwrap(), cluster.client(&[0, 2]).unwrap());
    let receipt = users.link(phone, &companion, &approver).await.unwrap().receipt;
    assert_eq!(receipt.sessions_before, *sessions, "a sibling is lost");
    sessions.push(receipt.session);
}

#[tokio::test]
async fn account_migrates_under_load_and_survives_loss_of_former_home() {
    run_test(async {
        let mut cluster = Cluster::start(Options::default()).await.unwrap();
        let all = cluster.client(&[0, 1, 2]).unwrap();
        let users = TestUsers::new(&all).await.unwrap();
        let mut phone = users.register(&all, "ann", REGIONS[1]).await.unwrap();
        all.set_limit(&phone, 64, users.request_id()).await.unwrap();
        let mut sessions = vec![phone.session];
        link(&users, &cluster, &mut phone, &mut sessions).await;

        let moved = ctl(&cluster, &["account", "ann", "move", "--to", REGIONS[2]]);
        while !moved.is_finished() && sessions.len() < COMPANIONS {
            link(&users, &cluster, &mut phone, &mut sessions).await;
        }
        let moved = moved.await.unwrap().unwrap();
        assert_eq!((&moved["home_region"], &moved["home_epoch"]), (&REGIONS[2].into(), &2.into()), "{moved}");
        assert_eq!(moved["moves"]["latest"]["from_region"], REGIONS[1], "{moved}");

        // The client still has the former home region cached.
        cluster.nodes[1].kill();
        assert_eq!(phone.home_region, REGIONS[1]);
        link(&users, &cluster, &mut phone, &mut sessions).await;
        for session in &sessions {
            assert_eq!(
                wait_verdict(&all, &phone.account, session).await.unwrap(),
                ValidationResult::Valid,
                "{session}"
            );
        }
        let timeline = ctl(&cluster, &["account", "ann", "timeline"]).await.unwrap().unwrap();
        assert_eq!(timeline["verified_from"], "BEGINNING", "the digest chain survives the migration");
        assert_eq!(timeline["moved"]["from_region"], REGIONS[1]);

        let error = ctl(&cluster, &["account", "ann", "move", "--to", "atlantis"]).await.unwrap().unwrap_err();
        assert!(error.contains("INVALID_REQUEST"), "{error:?}");
    })
    .await;
}
