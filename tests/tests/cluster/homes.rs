//! An account migrates to another region while it links companions; then its former home region's node is killed.

use kindred_client::Member;
use kindred_core::id::SessionId;
use kindred_tests::people::verdict;
use kindred_tests::{Cluster, Options, People, REGIONS, Told, story};

use crate::ctl;

/// Maximum links during the migration, to stay within the companion limit.
const COMPANIONS: usize = 60;

/// Links a companion and asserts that all its siblings survive.
async fn link(people: &People, cluster: &Cluster, phone: &mut Member, sessions: &mut Vec<SessionId>) {
    let (companion, through) = (cluster.client(&[2, 0]).unwrap(), cluster.client(&[0, 2]).unwrap());
    let receipt = people.link(phone, &companion, &through).await.unwrap().receipt;
    assert_eq!(receipt.sessions_before, *sessions, "a sibling is lost");
    sessions.push(receipt.session);
}

#[tokio::test]
async fn an_account_moves_while_it_is_used_and_does_not_need_its_old_home() {
    story(async {
        let mut cluster = Cluster::start(Options::default()).await.unwrap();
        let all = cluster.client(&[0, 1, 2]).unwrap();
        let people = People::new(&all).await.unwrap();
        let mut phone = people.register(&all, "ann", REGIONS[1]).await.unwrap();
        all.set_limit(&phone, 64, people.request()).await.unwrap();
        let mut sessions = vec![phone.session];
        link(&people, &cluster, &mut phone, &mut sessions).await;

        let moved = ctl(&cluster, &["account", "ann", "move", "--to", REGIONS[2]]);
        while !moved.is_finished() && sessions.len() < COMPANIONS {
            link(&people, &cluster, &mut phone, &mut sessions).await;
        }
        let moved = moved.await.unwrap().unwrap();
        assert_eq!((&moved["home_region"], &moved["home_epoch"]), (&REGIONS[2].into(), &2.into()), "{moved}");
        assert_eq!(moved["moves"]["latest"]["from_region"], REGIONS[1], "{moved}");

        // The client still has the former home region cached.
        cluster.nodes[1].kill();
        assert_eq!(phone.home_region, REGIONS[1]);
        link(&people, &cluster, &mut phone, &mut sessions).await;
        for session in &sessions {
            assert_eq!(verdict(&all, &phone.account, session).await.unwrap(), Told::Valid, "{session}");
        }
        let past = ctl(&cluster, &["account", "ann", "timeline"]).await.unwrap().unwrap();
        assert_eq!(past["verified_from"], "BEGINNING", "the digest chain survives the migration");
        assert_eq!(past["moved"]["from_region"], REGIONS[1]);

        let nowhere = ctl(&cluster, &["account", "ann", "move", "--to", "atlantis"]).await.unwrap().unwrap_err();
        assert!(nowhere.contains("INVALID_REQUEST"), "{nowhere:?}");
    })
    .await;
}
