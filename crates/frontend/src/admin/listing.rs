//! The `kindred.admin.v1.Accounts` service: merges the shards' accounts into one list in id order.
//!
//! The cursor is an account id and names no shard, so it stays valid when shards split or merge.
//!
//! **Invariant:** a page has every account that exists throughout the call, from its `after` to its `next`.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _};
use kindred_core::cluster::slots::Slots;
use kindred_core::id::{AccountId, RegionIndex, ShardId, Slot};
use kindred_core::limits::{ACCOUNT_ID_BYTES_MAX, ACCOUNTS_SCANNED_MAX};
use kindred_core::state_machine::query::listing::{AccountPage, Selection};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::convert::raw;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;
use tonic::{Request, Response, Status};
use unicode_normalization::UnicodeNormalization as _;
use unicode_normalization::char::is_combining_mark;

use crate::request::reply::{invalid, unexpected};
use crate::routing::ShardRouter;
use crate::subsystems::Subsystems;

const PAGE_SIZE_DEFAULT: usize = 100;
const SEARCH_BYTES_MAX: usize = 256;
/// How many shards are read concurrently.
const CONCURRENCY: usize = 64;
/// Each shard is asked for twice its share of a page, plus this many.
const SHARE_MARGIN: usize = 8;

/// The accounts read so far.
#[derive(Default)]
struct Merged {
    accounts: BTreeMap<AccountId, pb::AccountSummary>,
    /// The lowest id after which some shard has unread accounts.
    complete_to: Option<AccountId>,
}

pub(crate) struct AccountsService {
    router: Arc<ShardRouter>,
}

#[tonic::async_trait]
impl pb::accounts_server::Accounts for AccountsService {
    async fn list_accounts(
        &self,
        request: Request<pb::ListAccountsRequest>,
    ) -> Result<Response<pb::ListAccountsReply>, Status> {
        Ok(Response::new(self.account_page(request.into_inner()).await?))
    }
}

impl AccountsService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone() }
    }

    async fn account_page(&self, request: pb::ListAccountsRequest) -> Result<pb::ListAccountsReply, Failure> {
        let prefix = optional_id(&request.prefix, "prefix")?;
        let after = optional_id(&request.after, "after")?;
        let size = match usize::try_from(request.page_size) {
            Ok(0) => PAGE_SIZE_DEFAULT,
            Ok(size) if size <= ACCOUNTS_SCANNED_MAX => size,
            _ => return Err(invalid("page_size")),
        };
        if request.search.len() > SEARCH_BYTES_MAX {
            return Err(invalid("search").expecting(format!("at most {SEARCH_BYTES_MAX} bytes")));
        }
        let region =
            (!request.region.is_empty()).then(|| self.router.known_region(&request.region, "region")).transpose()?;
        let map = self.router.shards().map();
        let shards = map.shards().into_iter().filter_map(|(shard, home)| Some((shard, home?, map.slots(shard))));
        let shards = shards.filter(|(_, home, slots)| !slots.is_empty() && region.is_none_or(|only| only == *home));
        let shards: Vec<_> = shards.collect();
        let share = size.min(2 * size / shards.len().max(1) + SHARE_MARGIN);
        let selection = Selection { prefix, after, limit: u32::try_from(share).unwrap_or(u32::MAX) };
        let mut merged = Merged::default();
        self.read_shards(&shards, &selection, &mut merged).await?;
        // The first pass misses a migrating account if it reads the destination before the account arrives and the
        // source after it has left. The second pass then finds it at the destination.
        if region.is_none() && map.regions.len() > 1 {
            self.read_shards(&shards, &selection, &mut merged).await?;
        }
        let mut page = merged.into_page(size);
        if !request.search.is_empty() {
            let search = folded(&request.search);
            page.accounts
                .retain(|it| has_words(&format!("{} {}", it.name, String::from_utf8_lossy(&it.account)), &search));
        }
        Ok(page)
    }

    /// Reads a page of each shard, given with its region and its slots in this node's shard map.
    async fn read_shards(
        &self,
        shards: &[(ShardId, RegionIndex, Slots)],
        selection: &Selection,
        merged: &mut Merged,
    ) -> Result<(), Failure> {
        let reads: Vec<_> = shards.iter().map(|(shard, ..)| self.read_shard(*shard, selection.clone())).collect();
        let pages: Vec<AccountPage> = futures::stream::iter(reads).buffered(CONCURRENCY).try_collect().await?;
        let mut covered = BTreeMap::<RegionIndex, Slots>::new();
        for ((shard, home, slots), page) in shards.iter().zip(pages) {
            let all = covered.entry(*home).or_default();
            *all = all.with(&page.owned.unwrap_or(*slots));
            merged.add(page, *shard, &self.router.region_name(*home));
        }
        // Slots changed owner between two reads, or this node's shard map is out of date.
        if covered.values().any(|slots| slots.count() < u32::from(Slot::COUNT)) {
            return Err(Failure::new(Reason::ShardUnavailable));
        }
        Ok(())
    }

    async fn read_shard(&self, shard: ShardId, selection: Selection) -> Result<AccountPage, Failure> {
        match self.router.query(shard, Query::ListAccounts(selection), Consistency::Linearizable).await?.answer {
            Answer::ListAccounts(page) => Ok(*page),
            _ => Err(unexpected()),
        }
    }
}

impl Merged {
    fn add(&mut self, page: AccountPage, shard: ShardId, region: &str) {
        self.complete_to = self.complete_to.take().into_iter().chain(page.next).min();
        for account in page.accounts {
            // The source of a migration keeps its copy for a moment after the destination has taken over.
            if account.is_moving && self.accounts.contains_key(&account.id) {
                continue;
            }
            let summary = pb::AccountSummary {
                account: raw(account.id.as_bytes()),
                home_region: region.to_owned(),
                shard: shard.0,
                sessions: account.sessions,
                companions: account.companions,
                locked: account.is_locked,
                moving: account.is_moving,
                name: account.name,
            };
            self.accounts.insert(account.id, summary);
        }
    }

    fn into_page(self, size: usize) -> pb::ListAccountsReply {
        let Self { accounts, complete_to } = self;
        let complete = accounts.into_iter().take_while(|(id, _)| complete_to.as_ref().is_none_or(|last| id <= last));
        let mut accounts: Vec<_> = complete.map(|(_, summary)| summary).collect();
        let next = if accounts.len() > size {
            accounts.truncate(size);
            accounts.last().map(|last| last.account.clone())
        } else {
            complete_to.map(|last| raw(last.as_bytes()))
        };
        pb::ListAccountsReply { accounts, next: next.unwrap_or_default() }
    }
}

fn optional_id(bytes: &[u8], field: &'static str) -> Result<Option<AccountId>, Failure> {
    if bytes.len() > ACCOUNT_ID_BYTES_MAX {
        return Err(invalid(field).expecting(format!("at most {ACCOUNT_ID_BYTES_MAX} bytes")));
    }
    Ok(AccountId::new(bytes))
}

/// Without case, accents and apostrophes, which a caller on the phone does not spell out.
fn folded(text: &str) -> String {
    text.nfkd().filter(|c| !is_combining_mark(*c) && !['\'', '’'].contains(c)).flat_map(char::to_lowercase).collect()
}

/// Whether `text` contains each word of the [`folded`] `search`.
fn has_words(text: &str, search: &str) -> bool {
    let text = folded(text);
    search.split_whitespace().all(|word| text.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_ignores_case_accents_apostrophes_and_the_order_of_words() {
        let finds = |search| has_words("Ann de Müller-O'Brien user-7", &folded(search));
        assert!(["muller ANN", "Mu\u{308}ller", "o’brien", "Ann Müller user-7"].into_iter().all(finds));
        assert!(!finds("Ann Miller"));
    }
}
