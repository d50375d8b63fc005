//! Reads what accounts have beside their own record. A range read costs far more than a record, and most accounts have
//! few records, so the accounts of a page share their reads.

use std::collections::BTreeMap;

use crate::id::{AccountId, SessionId, TicketId};
use crate::limits::BUNDLE_RECORDS_MAX;
use crate::model::{Stub, TicketOutcome, Tombstone};
use crate::state::{Key, ReadError, Record, View};

/// The key of each kind of record, with all bytes of its last field set to one value.
const KINDS: [fn(AccountId, u8) -> Key; 3] = [
    |account, byte| Key::Tombstone(account, SessionId([byte; SessionId::LEN])),
    |account, byte| Key::Stub(account, SessionId([byte; SessionId::LEN])),
    |account, byte| Key::Outcome(account, TicketId([byte; TicketId::LEN])),
];

#[derive(Default)]
pub(super) struct Past {
    pub(super) tombstones: Vec<Tombstone>,
    pub(super) stubs: Vec<Stub>,
    pub(super) outcomes: BTreeMap<TicketId, TicketOutcome>,
}

impl Past {
    /// Reads one record of each kind more than a bundle can have.
    pub(super) fn of_account(view: &dyn View, id: &AccountId) -> Result<Self, ReadError> {
        Ok(Self {
            tombstones: view.tombstones(id, BUNDLE_RECORDS_MAX + 1)?,
            stubs: view.stubs(id, BUNDLE_RECORDS_MAX + 1)?,
            outcomes: view.outcomes(id, BUNDLE_RECORDS_MAX + 1)?.into_iter().collect(),
        })
    }

    /// Returns the first accounts of `ids`: those whose records one read of each kind has completely.
    pub(super) fn of_page<'a>(
        view: &dyn View,
        ids: impl Iterator<Item = &'a AccountId>,
    ) -> Result<BTreeMap<AccountId, Self>, ReadError> {
        let mut all: BTreeMap<_, _> = ids.map(|id| (id.clone(), Self::default())).collect();
        for key in KINDS {
            let Some((first, last)) = all.keys().next().zip(all.keys().next_back()) else { break };
            let records = view.records(key(first.clone(), 0)..=key(last.clone(), u8::MAX), BUNDLE_RECORDS_MAX)?;
            if let Some(unfinished) = records.get(BUNDLE_RECORDS_MAX - 1).and_then(|(key, _)| key.belongs_to()) {
                all.retain(|id, _| id < unfinished);
            }
            for (key, record) in records {
                match (key.belongs_to().and_then(|id| all.get_mut(id)), key, record) {
                    (Some(past), _, Record::Tombstone(tombstone)) => past.tombstones.push(tombstone),
                    (Some(past), _, Record::Stub(stub)) => past.stubs.push(stub),
                    (Some(past), Key::Outcome(_, ticket), Record::Outcome(it)) => {
                        drop(past.outcomes.insert(ticket, it))
                    }
                    _ => {}
                }
            }
        }
        Ok(all)
    }
}
