//! Lists a shard's accounts in id order, without their sessions.

use crate::cluster::slots::Slots;
use crate::id::AccountId;
use crate::limits::ACCOUNTS_SCANNED_MAX;
use crate::model::{Account, Role};
use crate::state::{ReadError, Shard, View};

/// Which accounts to list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    /// Only ids that start with these bytes.
    pub prefix: Option<AccountId>,
    pub after: Option<AccountId>,
    /// How many accounts to scan; clamped to between 1 and [`ACCOUNTS_SCANNED_MAX`].
    pub limit: u32,
}

/// One row of an account listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountSummary {
    pub id: AccountId,
    pub name: String,
    /// Live sessions, including the primary.
    pub sessions: u32,
    pub companions: u32,
    pub is_locked: bool,
    /// The account is migrating away, so its destination may list it too.
    pub is_moving: bool,
}

/// One page of a shard's accounts, in id order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccountPage {
    pub accounts: Vec<AccountSummary>,
    /// The last id scanned, if more selected accounts follow it.
    pub next: Option<AccountId>,
    /// The slots that the shard owned at the read; `None` if it has never taken part in a split or merge.
    pub owned: Option<Slots>,
}

impl From<&Account> for AccountSummary {
    fn from(account: &Account) -> Self {
        let count = |sessions: usize| u32::try_from(sessions).unwrap_or(u32::MAX);
        Self {
            id: account.id.clone(),
            name: account.name.clone(),
            sessions: count(account.sessions.len()),
            companions: count(account.sessions.iter().filter(|session| session.role == Role::Companion).count()),
            is_locked: account.locked_at_ms.is_some(),
            is_moving: account.migration.outbound.is_some(),
        }
    }
}

pub(crate) fn page(view: &dyn View, shard: &Shard, selection: &Selection) -> Result<AccountPage, ReadError> {
    let Selection { prefix, after, limit } = selection;
    let limit = usize::try_from(*limit).unwrap_or(usize::MAX).clamp(1, ACCOUNTS_SCANNED_MAX);
    let mut accounts = Vec::new();
    // A scan starts after an id, so it would skip the account whose id is the prefix itself.
    if let Some(prefix) = prefix.as_ref().filter(|_| after < prefix) {
        accounts.extend(view.account(prefix)?.as_deref().map(AccountSummary::from));
    }
    let is_selected = |id: &AccountId| prefix.as_ref().is_none_or(|p| id.as_bytes().starts_with(p.as_bytes()));
    let scanned = view.accounts(after.max(prefix).as_ref(), limit + 1)?;
    accounts.extend(scanned.iter().take_while(|account| is_selected(&account.id)).map(AccountSummary::from));
    let has_more = accounts.len() > limit;
    accounts.truncate(limit);
    let next = accounts.last().filter(|_| has_more).map(|account| account.id.clone());
    // During a split or merge, a shard also stores copies of accounts that another shard owns.
    accounts.retain(|account| shard.owns(|| Some(account.id.slot())));
    Ok(AccountPage { accounts, next, owned: shard.ownership.map(|ownership| ownership.owned) })
}
