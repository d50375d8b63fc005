//! ListAccounts, over three regions with two shards each.

use kindred_client::{Client, Operator};
use kindred_wire::pb::admin::v1::{AccountSummary, ListAccountsRequest};
use kindred_wire::reason::Reason;
use kindred_wire::shards::ShardError;

use crate::support::{Cluster, OPS, REGIONS, refusal_reason};

async fn all_pages(client: &Client, mut request: ListAccountsRequest) -> Vec<AccountSummary> {
    let mut all = Vec::new();
    loop {
        let page = client.list_accounts(request.clone()).await.unwrap();
        assert!(request.page_size == 0 || page.accounts.len() <= request.page_size as usize);
        all.extend(page.accounts);
        if page.next.is_empty() {
            return all;
        }
        assert!(page.next > request.after, "the cursor must advance");
        request.after = page.next;
    }
}

#[tokio::test(start_paused = true)]
async fn every_page_size_and_filter_lists_each_selected_account_once() {
    let cluster = Cluster::start().await;
    // Most ids are in one region, so its shards fill their shares of a page. Many ids are prefixes of others.
    let mut accounts: Vec<_> =
        (1..=120_usize).map(|n| (format!("{n:b}"), REGIONS[(n % 8).saturating_sub(5)])).collect();
    accounts.extend(["1\0", "1\0\0", "1\u{ff}"].map(|id| (id.to_owned(), REGIONS[0])));
    accounts.sort();
    for (id, home) in &accounts {
        cluster.register(id, home).await;
    }
    let client = cluster.client(&[OPS]);
    for page_size in [0, 1, 2, 7, 40, 123, 1_024] {
        for (region, prefix) in [("", ""), ("north", ""), ("", "101"), ("west", "11"), ("", "1\0"), ("", "2")] {
            let request =
                ListAccountsRequest { region: region.into(), prefix: prefix.into(), page_size, ..Default::default() };
            let listed = all_pages(&client, request).await;
            let listed: Vec<_> = listed.iter().map(|account| (&*account.account, &*account.home_region)).collect();
            let selected = accounts.iter().filter(|(id, home)| id.starts_with(prefix) && ["", *home].contains(&region));
            let selected: Vec<_> = selected.map(|(id, home)| (id.as_bytes(), *home)).collect();
            assert_eq!(listed, selected, "{page_size} {region} {prefix}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn migrating_account_is_listed_once_at_every_step() {
    for (from, to) in [("west", "east"), ("east", "west")] {
        let (cluster, phone) = Cluster::with_account(from).await;
        let client = cluster.client(&[OPS]);
        cluster.groups.allow_migration_steps(0);
        Operator { client: &client, account: &phone.account, request: cluster.request() }.move_to(to).await.unwrap();
        // Copying, fenced, committed, served by the destination but still stored at the source, complete.
        for (steps, home) in [(0, from), (2, from), (1, from), (2, to), (usize::MAX, to)] {
            cluster.groups.allow_migration_steps(steps);
            let listed = all_pages(&client, ListAccountsRequest::default()).await;
            let listed: Vec<_> = listed.iter().map(|account| (&*account.home_region, account.moving)).collect();
            assert_eq!(listed, [(home, home == from)]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn unavailable_shard_fails_the_listing_of_its_region_only() {
    let (cluster, phone) = Cluster::with_account("west").await;
    let unavailable = ShardError::Unavailable { retry_after_ms: 1 };
    cluster.groups.fail_queries(cluster.groups.account_shard("east", &phone.account), Some(unavailable));
    let client = cluster.no_retry(OPS);
    assert_eq!(refusal_reason(client.list_accounts(ListAccountsRequest::default()).await), Reason::ShardUnavailable);
    let west = ListAccountsRequest { region: "west".into(), ..Default::default() };
    assert_eq!(all_pages(&client, west).await.len(), 1);
}
