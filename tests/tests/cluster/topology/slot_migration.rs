//! A shard is split and merged again while its accounts link companions, and one that has grown splits by itself.

use kindred_client::LinkedDevice;
use kindred_core::id::SessionId;
use kindred_tests::users::wait_verdict;
use kindred_tests::{Cluster, Options, REGIONS, TestUsers, ValidationResult, run_test};
use serde_json::Value;

use crate::support::{client_as, ctl, restart_all, start, wait_for};

const ACCOUNTS: usize = 16;
/// Maximum links per account during one migration. Twice this fits within the companion limit.
const LINKS: usize = 30;

type TestAccount = (LinkedDevice, Vec<SessionId>);

/// Links companions round-robin while the `ctl` command runs. Returns the slot count of each shard that it reports.
async fn link_during(
    cluster: &Cluster,
    users: &TestUsers,
    all: &mut [TestAccount],
    args: &[&str],
) -> Vec<(Value, Value)> {
    let client = cluster.client(&[0, 1, 2]).unwrap();
    let command = ctl(cluster, args);
    for turn in (0..ACCOUNTS * LINKS).take_while(|_| !command.is_finished()) {
        let (phone, sessions) = &mut all[turn % ACCOUNTS];
        let receipt = users.link(phone, &client, &client).await.unwrap().receipt;
        assert_eq!(receipt.sessions_before, *sessions, "a sibling is lost");
        sessions.push(receipt.session);
    }
    let reply = command.await.unwrap().unwrap();
    reply["shards"].as_array().unwrap().iter().map(|shard| (shard["shard"].clone(), shard["slots"].clone())).collect()
}

#[tokio::test]
async fn split_and_merge_under_load_survive_restart() {
    run_test(async {
        let mut cluster = start().await;
        let client = cluster.client(&[0, 1, 2]).unwrap();
        let users = TestUsers::new(&client).await.unwrap();
        let mut all = Vec::new();
        for number in 0..ACCOUNTS {
            let phone = users.register(&client, &format!("a{number}"), REGIONS[0]).await.unwrap();
            client.set_limit(&phone, 64, users.request_id()).await.unwrap();
            all.push((phone.clone(), vec![phone.session]));
        }
        let steps: [(&[&str], _); 2] =
            [(&["shard", "split", "100"], 512), (&["shard", "merge", "10000", "--into", "100"], 0)];
        for (args, slots) in steps {
            let shards = link_during(&cluster, &users, &mut all, args).await;
            assert_eq!(shards, [(100.into(), (1_024 - slots).into()), (10_000.into(), slots.into())]);
            cluster.kill_all();
            restart_all(&mut cluster).await;
            for (phone, session) in
                all.iter().flat_map(|(phone, sessions)| sessions.iter().map(move |one| (phone, one)))
            {
                assert_eq!(wait_verdict(&client, &phone.account, session).await.unwrap(), ValidationResult::Valid);
            }
            let swept = ctl(&cluster, &["idle"]).await.unwrap().unwrap();
            assert_eq!((&swept["accounts"], &swept["done"]), (&ACCOUNTS.into(), &Value::Null), "each is in one shard");
        }
        let refused = ctl(&cluster, &["shard", "merge", "100", "--into", "200"]).await.unwrap().unwrap_err();
        assert!(refused.contains("another shard of the same region"), "{refused}");
    })
    .await;
}

#[tokio::test]
async fn shard_splits_once_when_it_passes_the_configured_size() {
    const LIMIT: u64 = 64 << 10;
    run_test(async {
        let cluster = Cluster::start_with(Options::default(), |node| {
            let text = std::fs::read_to_string(node.config()).unwrap();
            std::fs::write(node.config(), text.replace("[cluster]\n", "[cluster]\nsplit_above = \"64 KiB\"\n"))
                .unwrap();
        });
        let cluster = cluster.await.unwrap();
        let client = cluster.client(&[0, 1, 2]).unwrap();
        let users = TestUsers::new(&client).await.unwrap();
        let mut phones = Vec::new();
        // Between one and two times the limit.
        for number in 0..100 {
            phones.push(users.register(&client, &format!("{number:064}"), REGIONS[0]).await.unwrap());
        }
        let operator = client_as(&cluster, "operator");
        let sizes = async || {
            let topology = operator.topology().await.unwrap();
            let shards = topology.shards.iter().filter(|shard| shard.region == REGIONS[0]);
            (topology.transfer, shards.map(|shard| (shard.slots, shard.bytes)).collect::<Vec<_>>())
        };
        let halves = wait_for("the split", async || match sizes().await {
            (None, halves) if halves.len() > 1 && halves.iter().map(|(_, bytes)| bytes).sum::<u64>() > LIMIT => {
                Ok(halves)
            }
            other => Err(format!("{other:?}")),
        })
        .await;
        assert!(halves.iter().all(|(slots, bytes)| *slots == 512 && *bytes < LIMIT), "{halves:?}");
        for phone in &phones {
            assert_eq!(wait_verdict(&client, &phone.account, &phone.session).await.unwrap(), ValidationResult::Valid);
        }
    })
    .await;
}
