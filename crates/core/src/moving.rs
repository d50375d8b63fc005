//! Accounts that go to live in another region (docs/decisions/0052).
//!
//! ```text
//!   old home   MoveHome: leaving ──► Fence: says nothing ──────────────► Leave: a note where it went
//!                 │ reads go on         │                                  ▲
//!   directory     │                     └─► Commit: home and home_epoch    │
//!   new home      └─► Bring: luggage, which nobody sees ──► Enter: lives here
//! ```
//!
//! **Invariant:** between Fence and Enter no shard says anything of the account; before, the old home does, behind, the new one.

use crate::clocks::Clocks;
use crate::command::{Answer, Command, Outcome, Query};
use crate::id::{AccountId, RegionIndex, SessionId, ShardId};
use crate::limits::{LUGGAGE_BYTES_MAX, LUGGAGE_RECORDS_MAX};
use crate::model::{Account, DirectoryEntry, DirectoryState, Ticket, TicketOutcome, TicketState};
use crate::recall::Recall;
use crate::state::{Key, ReadError, Record, Shard, View};

/// How an account stands to its home.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Moves {
    /// It is on its way out: its home takes no changes of it.
    pub leaving: Option<Leaving>,
    /// How it came to where it is, if it was not always here; for people.
    pub came: Option<Came>,
    /// Where status lists of former homes may still be asked about its sessions; the oldest first.
    pub listed: Vec<Listed>,
}

/// A session's place in the status lists of a former home, which tokens that were signed there name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listed {
    /// That home.
    pub home: RegionIndex,
    /// The shard there; none for the one of the first map.
    pub shard: Option<ShardId>,
    /// The session.
    pub session: SessionId,
    /// Its place, as in [`crate::model::Session`].
    pub status_index: u64,
    /// When the last such token is out of time, shard time.
    pub until_ms: u64,
}

/// A move under way, as the old home knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leaving {
    /// Where it goes.
    pub to: RegionIndex,
    /// Its home_epoch there. No two attempts have the same.
    pub home_epoch: u64,
    /// Since when, shard time.
    pub since_ms: u64,
    /// Only the directory knows any more who has it.
    pub is_fenced: bool,
    /// The operator that wants it.
    pub by: String,
}

/// A move that was completed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Came {
    /// The home before.
    pub from: RegionIndex,
    /// The version of the set that came.
    pub set_version: u64,
    /// When, the leader's wall clock.
    pub wall_ms: u64,
    /// The operator that wanted it.
    pub by: String,
}

/// What an old home keeps of an account, for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moved {
    /// Where it went. It may have gone on from there.
    pub home: RegionIndex,
    /// Its home_epoch there.
    pub home_epoch: u64,
}

/// Where an account is that a shard does not answer for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whereabouts {
    /// On its way; nobody says anything of it for a moment, or takes changes of it.
    Moving,
    /// It went there.
    Moved(Moved),
}

/// Everything that an account takes along, under the clocks of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Luggage {
    /// Whose.
    pub account: AccountId,
    /// The home that it leaves.
    pub from: RegionIndex,
    /// The shard there, as in [`Listed`]; whoever sends it fills this in.
    pub shard: Option<ShardId>,
    /// Its home_epoch where it goes.
    pub home_epoch: u64,
    /// Shard time that all shard times in it count against.
    pub time_ms: u64,
    /// The same of the idle clock ([`crate::presence`]).
    pub idle_ms: u64,
    /// All that [`Key::belongs_to`] it; of its changes perhaps only the latest.
    pub records: Vec<(Key, Record)>,
}

/// One step of a move, by the cluster itself. Each may be done again, late, or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "fields are the dictionary's words")]
pub enum MoveStep {
    /// New home: this is the account. Nobody sees it yet.
    Bring(Box<Luggage>),
    /// Old home: nothing is said of it any more.
    Fence { account: AccountId, home_epoch: u64 },
    /// Old home: it stays after all. Nothing behind the fence.
    GiveUp { account: AccountId, home_epoch: u64 },
    /// Directory: it lives there, if it has lived where it is said, under a lower home_epoch. Answers with the entry that stands.
    Commit { account: AccountId, from: RegionIndex, to: RegionIndex, home_epoch: u64 },
    /// New home: the directory says that it lives here.
    Enter { account: AccountId, home_epoch: u64 },
    /// Old home: it lives elsewhere; only a note stays.
    Leave { account: AccountId, home_epoch: u64 },
    /// New home: it will not come.
    Forget { account: AccountId, home_epoch: u64 },
    /// A former home: sessions that have these places in its status lists have ended.
    EndPlaces { account: AccountId, places: Vec<u64> },
}

/// Who does a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The shard that asks.
    Here,
    /// The directory's shard of the account.
    Directory,
    /// The account's shard in this region.
    Home(RegionIndex),
}

/// What the old home, in `region`, has to see to next, in this order: each step needs the one before it done. Nothing once the
/// account has left, or stays.
pub fn errands(
    view: &dyn View,
    region: RegionIndex,
    id: &AccountId,
    home_epoch: u64,
) -> Result<Vec<(Place, MoveStep)>, ReadError> {
    let mut leaving = None;
    view.look_at_account(id, &mut |account| leaving.clone_from(&account.moves.leaving))?;
    let Some(Leaving { to, is_fenced, .. }) = leaving.filter(|leaving| leaving.home_epoch == home_epoch) else {
        return Ok(Vec::new());
    };
    let account = || id.clone();
    if is_fenced {
        return Ok(vec![
            (Place::Directory, MoveStep::Commit { account: account(), from: region, to, home_epoch }),
            (Place::Home(to), MoveStep::Enter { account: account(), home_epoch }),
            (Place::Here, MoveStep::Leave { account: account(), home_epoch }),
        ]);
    }
    let Some(luggage) = Luggage::pack(view, id)? else { return Ok(Vec::new()) };
    Ok(vec![
        (Place::Home(to), MoveStep::Bring(Box::new(luggage))),
        (Place::Here, MoveStep::Fence { account: account(), home_epoch }),
    ])
}

/// What becomes of luggage that was brought to `region` under this home_epoch, by what the directory says; nothing while that has not
/// decided. An old entry will do: what it says of this attempt stays true.
pub fn decided(id: &AccountId, home_epoch: u64, region: RegionIndex, entry: &DirectoryEntry) -> Option<MoveStep> {
    let account = id.clone();
    match entry.state {
        DirectoryState::Home { home_epoch: at } if at == home_epoch && entry.home == region => {
            Some(MoveStep::Enter { account, home_epoch })
        }
        DirectoryState::Home { home_epoch: at } if at < home_epoch => None,
        DirectoryState::Home { .. } | DirectoryState::Deleted => Some(MoveStep::Forget { account, home_epoch }),
        DirectoryState::Claimed => None,
    }
}

/// Whether an old home that says this of the account will never bring it by the attempt with this home_epoch. One that says nothing may
/// have fenced it, and be about to commit.
pub fn is_given_up(said: &Answer, home_epoch: u64) -> bool {
    match said {
        Answer::Account(Some(account)) => {
            let leaving = account.moves.leaving.as_ref();
            account.home_epoch >= home_epoch && leaving.is_none_or(|leaving| leaving.home_epoch != home_epoch)
        }
        Answer::Deleted(_) => true,
        _ => false,
    }
}

/// Where the account is, unless this shard has it and answers for it. With `is_change` also if it takes no changes.
pub(crate) fn elsewhere(view: &dyn View, id: &AccountId, is_change: bool) -> Result<Option<Whereabouts>, ReadError> {
    let mut found = None;
    view.look_at_account(id, &mut |account| found = Some(waits(account, is_change)))?;
    match found {
        Some(waits) => Ok(waits.then_some(Whereabouts::Moving)),
        None => gone(id, |key| view.get(key)),
    }
}

/// Whether nothing can be said of an account that is here, or changed in it.
pub(crate) fn waits(account: &Account, is_change: bool) -> bool {
    let leaving = account.moves.leaving.as_ref();
    #[cfg(kindred_mutants)]
    let leaving = leaving.filter(|leaving| leaving.is_fenced || !crate::mutants::is("move-copies-before-freeze"));
    leaving.is_some_and(|leaving| is_change || leaving.is_fenced)
}

/// Where an account is that is not here, if it ever was or is about to be. A note leads on to who answers now; luggage does not.
pub(crate) fn gone(
    id: &AccountId,
    get: impl Fn(&Key) -> Result<Option<Record>, ReadError>,
) -> Result<Option<Whereabouts>, ReadError> {
    if let Some(Record::Moved(moved)) = get(&Key::Moved(id.clone()))? {
        return Ok(Some(Whereabouts::Moved(moved)));
    }
    Ok(get(&Key::Luggage(id.clone()))?.map(|_| Whereabouts::Moving))
}

impl Command {
    /// The account at whose home this is decided. MoveHome is decided there too, and knows about moves by itself.
    pub fn at_home(&self) -> Option<&AccountId> {
        match self {
            Self::Register { account, .. }
            | Self::SetLimit { account, .. }
            | Self::DecideTicket { account, .. }
            | Self::Unlink { account, .. }
            | Self::UnlinkOthers { account, .. }
            | Self::Revoke { account, .. }
            | Self::Lock { account, .. }
            | Self::Pin { account, .. }
            | Self::RotateDeviceKey { account, .. }
            | Self::ReplacePrimary { account, .. }
            | Self::Delete { account, .. }
            | Self::AttachCode { account, .. }
            | Self::HoldCode { account, .. }
            | Self::DetachCode { account, .. }
            | Self::Connect { account, .. } => Some(account),
            Self::Link { approval, .. } => Some(&approval.account),
            Self::Install { bundle, .. } => Some(&bundle.account.id),
            Self::Recall(Recall::Readmit(forgotten)) => Some(&forgotten.account),
            _ => None,
        }
    }
}

impl Query {
    /// The account that it is about, if it is about one.
    pub fn account(&self) -> Option<&AccountId> {
        match self {
            Self::Account(account)
            | Self::Session(account, _)
            | Self::SessionByKey(account, _)
            | Self::Changes(account, _)
            | Self::Outcome(account, _)
            | Self::Code(account)
            | Self::Reconcile(account, _) => Some(account),
            _ => None,
        }
    }
}

impl Luggage {
    /// All that an account on its way out takes along, as it is now; none if it is not on its way.
    pub fn pack(view: &dyn View, id: &AccountId) -> Result<Option<Self>, ReadError> {
        let Some(Record::Account(Account { home, moves, .. })) = view.get(&Key::Account(id.clone()))? else {
            return Ok(None);
        };
        let Some(Leaving { home_epoch, .. }) = moves.leaving else { return Ok(None) };
        let Shard { time_ms, idle_ms, .. } = Shard::of(view)?;
        let records = with_what_fits(view.belongings(id, usize::MAX)?);
        #[cfg(kindred_mutants)]
        let records = without_tombstones_by_mistake(records);
        Ok(Some(Self { account: id.clone(), from: home, shard: None, home_epoch, time_ms, idle_ms, records }))
    }

    /// Whether the account has so little that it can be moved.
    pub(crate) fn fits(view: &dyn View, id: &AccountId) -> Result<bool, ReadError> {
        let all = view.belongings(id, LUGGAGE_RECORDS_MAX + 1)?;
        let needed: usize = all.iter().filter(|(key, _)| !is_change(key)).map(|(_, record)| record.weight()).sum();
        Ok(all.len() <= LUGGAGE_RECORDS_MAX && needed <= LUGGAGE_BYTES_MAX)
    }

    /// An upper estimate of its encoded size, in bytes.
    pub fn weight(&self) -> usize {
        self.records.iter().map(|(_, record)| record.weight()).sum()
    }

    /// The same as the clocks of another shard show it.
    pub(crate) fn rebased(self, now_ms: u64, idle_ms: u64) -> Self {
        let clocks = Clocks { from_ms: self.time_ms, now_ms, idle: Some((self.idle_ms, idle_ms)) };
        let mut records = self.records;
        records.iter_mut().for_each(|(_, record)| clocks.record(record));
        Self { records, time_ms: now_ms, idle_ms, ..self }
    }
}

fn is_change(key: &Key) -> bool {
    matches!(key, Key::Change(..))
}

/// Everything but the oldest changes, if there is no room for them: a watch that asks for those gets a snapshot.
fn with_what_fits(all: Vec<(Key, Record)>) -> Vec<(Key, Record)> {
    let (changes, mut kept): (Vec<_>, Vec<_>) = all.into_iter().partition(|(key, _)| is_change(key));
    let needed: usize = kept.iter().map(|(_, record)| record.weight()).sum();
    let mut room = LUGGAGE_BYTES_MAX.saturating_sub(needed);
    for (key, record) in changes.into_iter().rev() {
        let Some(left) = room.checked_sub(record.weight()) else { break };
        room = left;
        kept.push((key, record));
    }
    kept
}

#[cfg(kindred_mutants)]
fn without_tombstones_by_mistake(mut records: Vec<(Key, Record)>) -> Vec<(Key, Record)> {
    if crate::mutants::is("move-forgets-tombstones") {
        records.retain(|(key, _)| !matches!(key, Key::Tombstone(..) | Key::Stub(..) | Key::KeyIndex(..)));
    }
    records
}

impl Record {
    /// An upper estimate of its encoded size with its key, in bytes.
    pub fn weight(&self) -> usize {
        const SMALL: usize = 256;
        const SESSION: usize = 1_024;
        let sessions = match self {
            Record::Luggage(luggage) => return luggage.weight(),
            Record::Ticket(Ticket {
                state: TicketState::Approved { envelope, .. } | TicketState::Linked { envelope, .. },
                ..
            }) => 4 + envelope.len() / SESSION,
            Record::Suspensions(all) => all.len() / 4,
            Record::Stub(_) | Record::KeyIndex(_) => return SMALL,
            Record::Outcome(TicketOutcome::Linked(receipt)) => {
                return SMALL + 20 * (receipt.sessions_before.len() + receipt.sessions_after.len());
            }
            Record::Account(account) => {
                account.sessions.len() + account.past.len() / 4 + account.moves.listed.len() / 16
            }
            Record::Change(change) => change.added.len() + change.ended.len(),
            Record::Reply(kept) => match &kept.reply {
                Ok(Outcome::EndedOthers { tombstones, .. } | Outcome::Replaced { tombstones, .. }) => tombstones.len(),
                _ => 1,
            },
            _ => 1,
        };
        SESSION * (1 + sessions)
    }
}
