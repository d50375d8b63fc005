//! The accounts whose id or name contains what support has typed.

use std::collections::BTreeMap;

use kindred_client::Error;
use kindred_core::id::AccountId;
use kindred_core::limits::ACCOUNTS_SCANNED_MAX;
use kindred_wire::convert::raw;
use kindred_wire::pb::admin::v1::{AccountSummary, ListAccountsRequest};

use super::account;
use crate::limits::{SEARCH_MATCHES_MAX, SEARCH_PAGES_MAX};
use crate::nodes::Nodes;
use crate::query::Query;
use crate::view::Tone;
use crate::view::blocks::Notice;
use crate::view::page::Section;
use crate::view::table::{Cell, Table};

/// `after` is where an earlier search stopped.
pub(super) async fn section(nodes: &Nodes, text: &str, after: Option<AccountId>) -> Section {
    let section = Section::new("Similar accounts").hint("Their id or name contains each word.");
    let (found, next) = match search(nodes, text.trim(), after).await {
        Ok(found) => found,
        Err(error) => return section.with(Notice::failed("the accounts", &error)),
    };
    let rows = found.iter().map(|(id, it)| {
        [
            Cell::name(id).link(account::href(id)),
            Cell::text(&it.name),
            Cell::text(&it.home_region),
            Cell::number(it.sessions.into()),
        ]
    });
    let table = Table::new("Similar accounts", ["Account", "Name", "Home region", ">Sessions"], rows);
    let Some(next) = next else { return section.with(table.or_empty("No account has such an id or name.")) };
    let further = Query::default().with("id", text).with("after", &next.to_string()).href("/account");
    let notice = Notice::new(Tone::Neutral, "There may be more", "Not all accounts have been searched.");
    section.with(table.or_empty("There is no match so far.")).with(notice.link("Search further", &further))
}

/// Returns the matches, and the last account that was searched unless that is the last of all.
async fn search(
    nodes: &Nodes,
    text: &str,
    after: Option<AccountId>,
) -> Result<(BTreeMap<AccountId, AccountSummary>, Option<AccountId>), Error> {
    let list = |request: ListAccountsRequest| {
        nodes.read(move |client| {
            let request = request.clone();
            async move { client.list_accounts(request).await }
        })
    };
    let keyed = |it: AccountSummary| Some((AccountId::new(&it.account)?, it));
    let mut found = BTreeMap::new();
    // The start of an id is found at once, however many accounts there are.
    if let (Some(prefix), None) = (AccountId::parse(text), &after) {
        let request = ListAccountsRequest { prefix: raw(prefix.as_bytes()), page_size: 20, ..Default::default() };
        found.extend(list(request).await?.accounts.into_iter().filter_map(keyed));
    }
    let mut next = after;
    for _ in 0..SEARCH_PAGES_MAX {
        let request = ListAccountsRequest {
            search: text.to_owned(),
            after: next.map(|id| raw(id.as_bytes())).unwrap_or_default(),
            page_size: u32::try_from(ACCOUNTS_SCANNED_MAX).unwrap_or_default(),
            ..Default::default()
        };
        let page = list(request).await?;
        next = AccountId::new(&page.next);
        for (id, summary) in page.accounts.into_iter().filter_map(keyed) {
            found.insert(id.clone(), summary);
            if found.len() >= SEARCH_MATCHES_MAX {
                return Ok((found, Some(id)));
            }
        }
        if next.is_none() {
            break;
        }
    }
    Ok((found, next))
}
