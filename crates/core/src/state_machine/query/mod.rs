//! Queries and their answers, which are pure functions of a [`View`].

mod events;
pub mod handoffs;
pub mod listing;

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::account::event_log::{self, EventPage, EventsFrom, HeldEvent, Webhooks};
use crate::account::suspension::Suspension;
use crate::cluster::registry::Registry;
use crate::cluster::shard_map::ShardMap;
use crate::code::{AttachedCode, CodeState};
use crate::crypto::region_keys::RegionKeys;
use crate::crypto::ticket_keys::TicketKeys;
use crate::id::{AccountId, Digest, PublicKey, RegionKeyId, RequestId, SessionId, ShardId, Signature, Slot, TicketId};
use crate::limits::{
    ACCOUNTS_SCANNED_MAX, HELD_EVENTS_PAGE_MAX, REF_WINDOW_FIRST_MS, REF_WINDOW_MS, REVOCATIONS_SEEN_MAX,
    SESSIONS_PER_QUERY_MAX,
};
use crate::migration::account::redirect_for;
use crate::migration::export::{ExportFilter, ExportPage, export_head, export_page};
use crate::migration::history::read_for_export;
use crate::model::{
    Account, Deletion, DirectoryEntry, DirectoryState, Method, Redirect, Requester, RevocationBatch, SetChange,
    SharedSession, Stub, Ticket, TicketOutcome, Tombstone,
};
use crate::reconcile::{ClientView, Verdict, compare};
use crate::state::{HistoryPiece, Key, ReadError, Record, Shard, View, changes, record};
use crate::state_machine::query::handoffs::{HandoffsAnswer, Selector};
use crate::state_machine::query::listing::{AccountPage, Selection};

/// Answers `query`. `now_ms` is the replica's estimate of shard time; `keys` are the ticket keys of the shard's region.
pub fn answer(view: &dyn View, keys: &TicketKeys, now_ms: u64, query: &Query) -> Result<Answer, ReadError> {
    let shard = Shard::of(view)?;
    if !shard.owns(|| query.slot()) {
        return Ok(Answer::WrongShard);
    }
    if let Some(id) = query.account()
        && let Some(redirect) = redirect_for(view, id, false)?
    {
        return Ok(Answer::Redirect(redirect));
    }
    Ok(match query {
        Query::Account(id) => match view.account(id)? {
            Some(account) => Answer::Account(Some(account)),
            None => deletion(view, id)?.map_or(Answer::Account(None), Answer::Deleted),
        },
        Query::Session(id, session) => session_answer(view, id, Some(*session))?,
        Query::Sessions(requested) => {
            let one = |(id, session): &(AccountId, SessionId)| match shard.owns(|| Some(id.slot())) {
                true => session_summary(view, id, *session),
                false => Ok((SessionStatusSummary::Unknown, None)),
            };
            Answer::Sessions(requested.iter().take(SESSIONS_PER_QUERY_MAX).map(one).collect::<Result<_, _>>()?)
        }
        Query::SessionByKey(id, key) => {
            let live = view.account(id)?.and_then(|a| a.sessions.iter().find(|s| s.device_key == *key).map(|s| s.id));
            let session = match live {
                Some(session) => Some(session),
                None => view.ended_by_key(id, key)?,
            };
            session_answer(view, id, session)?
        }
        Query::Changes(id, from) => match view.account(id)? {
            Some(account) => Answer::Changes { changes: changes(view, &account, *from)?, account: Some(account) },
            None => deletion(view, id)?.map_or(Answer::Changes { account: None, changes: Vec::new() }, Answer::Deleted),
        },
        Query::Ticket(id) => Answer::Ticket(match view.get(&Key::Ticket(*id))? {
            Some(Record::Ticket(ticket)) => Some(Box::new(ticket_answer(ticket, keys, now_ms))),
            _ => None,
        }),
        Query::Directory(id) => {
            let entry = record!(Directory, view.get(&Key::Directory(id.clone()))?);
            Answer::Directory(entry.filter(|entry| entry.state != DirectoryState::Unclaimed))
        }
        Query::Outcome(id, ticket) => Answer::Outcome(match view.get(&Key::Outcome(id.clone(), *ticket))? {
            Some(Record::Outcome(outcome)) => Some(outcome),
            _ => record!(Ticket, view.get(&Key::Ticket(*ticket))?).and_then(|ticket| ticket.outcome_at(id)),
        }),
        Query::HasReply(id, request) => Answer::HasReply(view.get(&Key::AccountReply(id.clone(), *request))?.is_some()),
        Query::Export(after, filter) => Answer::Export(Box::new(export_page(view, after.as_ref(), *filter, now_ms)?)),
        Query::ExportHead(id) => match export_head(view, id, now_ms)? {
            Some(page) => Answer::Export(Box::new(page)),
            None => Answer::Account(None),
        },
        Query::History(id, _) if view.account(id)?.is_none() && deletion(view, id)?.is_none() => Answer::Account(None),
        Query::History(id, after) => Answer::History(Box::new(read_for_export(view, id, after.as_ref(), now_ms)?)),
        Query::ListAccounts(selection) => Answer::ListAccounts(Box::new(listing::page(view, &shard, selection)?)),
        Query::Reconcile(id, client_view) => Answer::Reconcile(match view.account(id)? {
            Some(account) => {
                let verdict = compare(view, &account, client_view)?;
                Some(Box::new(Comparison { account, verdict }))
            }
            None => None,
        }),
        Query::RegionKeys => Answer::RegionKeys(record!(RegionKeys, view.get(&Key::RegionKeys)?).unwrap_or_default()),
        Query::Map => Answer::Map(ShardMap::of(view)?.map(Box::new)),
        Query::Revoked(after) => revocations_after(view, *after)?,
        Query::Events(from) => Answer::Events(events::page(view, &shard, *from)?),
        Query::Webhooks => Answer::Webhooks(record!(Webhooks, view.get(&Key::Webhooks)?).unwrap_or_default()),
        Query::HeldEvents(name, after) => {
            Answer::HeldEvents(view.held_events(event_log::endpoint_digest(name), *after, HELD_EVENTS_PAGE_MAX)?)
        }
        Query::Registry => Answer::Registry(record!(Registry, view.get(&Key::Registry)?).unwrap_or_default()),
        Query::FindSessions(after, sessions) => {
            let accounts = view.accounts(after.as_ref(), ACCOUNTS_SCANNED_MAX)?;
            let wanted: BTreeSet<_> = sessions.iter().take(SESSIONS_PER_QUERY_MAX).copied().collect();
            let matches = accounts.iter().flat_map(|account| {
                let found = account.sessions.iter().filter(|session| wanted.contains(&session.id));
                found.map(|session| (account.id.clone(), session.id))
            });
            Answer::FindSessions { found: matches.collect(), last: accounts.last().map(|account| account.id.clone()) }
        }
        Query::Nonce(shard, requested) => {
            Answer::Nonce { is_fresh: keys.accepts_nonce(requested, *shard, now_ms), next: keys.nonce(*shard, now_ms) }
        }
        Query::Suspensions(id) => {
            Answer::Suspensions(record!(Suspensions, view.get(&Key::Suspensions(id.clone()))?).unwrap_or_default())
        }
        Query::Handoffs(id, selector) => crate::state_machine::query::handoffs::answer(view, &shard, id, *selector)?,
        // The leader handles Sign outside the state machine.
        Query::Sign { .. } => Answer::Signed(None),
        Query::Code(id) => {
            let latest = record!(Codes, view.get(&Key::Codes(id.clone()))?).and_then(|codes| codes.attached);
            Answer::Code(latest.map(|code| Box::new(code_answer(code, now_ms))))
        }
        Query::UnboundCode(slot, digest) => {
            Answer::CodeIndex(record!(CodeIndex, view.get(&Key::UnboundCode(*slot, *digest))?).map(|at| at.ticket))
        }
        Query::CodeIndex(id, digest) => {
            Answer::CodeIndex(record!(CodeIndex, view.get(&Key::CodeIndex(id.clone(), *digest))?).map(|at| at.ticket))
        }
    })
}

/// Describes an attached code, treating it as closed once it is older than a ticket's lifetime.
fn code_answer(code: AttachedCode, now_ms: u64) -> CodeAnswer {
    let age_ms = now_ms.saturating_sub(code.attached_at_ms);
    let (ttl_ms, state) = match code.lifetime_ms().checked_sub(age_ms) {
        Some(left_ms) if left_ms > 0 && code.standing != CodeState::Over => (left_ms, code.standing),
        _ => (0, CodeState::Over),
    };
    CodeAnswer { ticket: code.ticket, requester: code.requester, age_ms, ttl_ms, state }
}

/// The number of the ticket's QR code that is current at `now_ms`, and the time until the next one.
pub fn window(ticket: &Ticket, now_ms: u64) -> (u16, u64) {
    let age = now_ms.saturating_sub(ticket.opened_at_ms);
    match age.checked_sub(REF_WINDOW_FIRST_MS) {
        None => (0, REF_WINDOW_FIRST_MS - age),
        Some(later) => {
            let number = u16::try_from(1 + later / REF_WINDOW_MS).unwrap_or(u16::MAX);
            (number, REF_WINDOW_MS - later % REF_WINDOW_MS)
        }
    }
}

/// Derives what a companion needs from a ticket, at shard time `now_ms`.
pub fn ticket_answer(ticket: Arc<Ticket>, keys: &TicketKeys, now_ms: u64) -> TicketAnswer {
    let ticket_ttl_ms = ticket.deadline_ms.saturating_sub(now_ms);
    let (window, left_ms) = match ticket.method {
        Method::Qr => window(&ticket, now_ms),
        Method::Code { .. } | Method::UnboundCode => (0, ticket_ttl_ms),
    };
    let (reference, watch_secret) = match (keys.of(&ticket), &ticket.method) {
        (Some(key), Method::Qr) => {
            (key.salted(ticket.reference_salt).reference(&ticket.id, window), key.watch_secret(&ticket.id))
        }
        (Some(key), _) => (key.code_of(&ticket).letters().to_vec(), key.watch_secret(&ticket.id)),
        (None, _) => (Vec::new(), Digest([0; 32])),
    };
    TicketAnswer {
        reference,
        reference_ttl_ms: left_ms.min(ticket_ttl_ms),
        ticket_ttl_ms,
        watch_secret,
        is_keyless: keys.is_key_removed(&ticket),
        ticket,
    }
}

fn deletion(view: &dyn View, id: &AccountId) -> Result<Option<Deletion>, ReadError> {
    Ok(record!(Deleted, view.get(&Key::Deleted(id.clone()))?))
}

/// The session's status and the `set_version`. With no session, only the version.
fn session_answer(view: &dyn View, id: &AccountId, session: Option<SessionId>) -> Result<Answer, ReadError> {
    let account = view.account(id)?;
    let set_version = match &account {
        Some(account) => Some(account.set_version),
        None => deletion(view, id)?.map(|deletion| deletion.set_version),
    };
    let (Some(session), Some(_)) = (session, set_version) else {
        return Ok(Answer::Session { status: SessionStatus::Unknown, set_version });
    };
    let status = match account.and_then(|account| live_status(&account, &session)) {
        Some(status) => status,
        None => ended_status(view, id, session)?,
    };
    Ok(Answer::Session { status, set_version })
}

/// Like [`session_answer`], without copying the account or the session record.
fn session_summary(
    view: &dyn View,
    id: &AccountId,
    session: SessionId,
) -> Result<(SessionStatusSummary, Option<u64>), ReadError> {
    let found = view
        .validation_view(id, session)?
        .map(|validation| (validation.set_version, validation.connection, validation.locked_at_ms));
    let status = match found {
        Some((set_version, Some(connection), None)) => {
            return Ok((SessionStatusSummary::Active { connection }, Some(set_version)));
        }
        Some((set_version, Some(_), Some(since_ms))) => {
            return Ok((SessionStatusSummary::Suspended { since_ms }, Some(set_version)));
        }
        Some((set_version, None, _)) => (ended_status(view, id, session)?, Some(set_version)),
        None => match deletion(view, id)? {
            Some(deletion) => (ended_status(view, id, session)?, Some(deletion.set_version)),
            None => (SessionStatus::Unknown, None),
        },
    };
    Ok(match status {
        (SessionStatus::Ended(tombstone), set_version) => (SessionStatusSummary::Ended(tombstone), set_version),
        (SessionStatus::Stub(stub), set_version) => (SessionStatusSummary::Stub(stub), set_version),
        (_, set_version) => (SessionStatusSummary::Unknown, set_version),
    })
}

fn live_status(account: &Account, session: &SessionId) -> Option<SessionStatus> {
    let locked_at_ms = account.locked_at_ms;
    let session = account.sessions.iter().find(|s| s.id == *session)?.clone();
    Some(match locked_at_ms {
        Some(since_ms) => SessionStatus::Suspended { session, since_ms },
        None => SessionStatus::Active(session),
    })
}

fn ended_status(view: &dyn View, id: &AccountId, session: SessionId) -> Result<SessionStatus, ReadError> {
    if let Some(Record::Tombstone(tombstone)) = view.get(&Key::Tombstone(id.clone(), session))? {
        return Ok(SessionStatus::Ended(Box::new(tombstone)));
    }
    // `Key::Replayed` holds revocations that a disaster recovery lost and a gateway replayed.
    for key in [Key::Stub(id.clone(), session), Key::Replayed(session)] {
        if let Some(Record::Stub(stub)) = view.get(&key)? {
            return Ok(SessionStatus::Stub(stub));
        }
    }
    Ok(SessionStatus::Unknown)
}

/// A read of one shard. Unless noted, it returns the [`Answer`] variant of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    Account(AccountId),
    Session(AccountId, SessionId),
    /// The status of up to [`crate::limits::SESSIONS_PER_QUERY_MAX`] sessions.
    Sessions(Vec<(AccountId, SessionId)>),
    /// The live or most recently ended session with this device key. Returns [`Answer::Session`].
    SessionByKey(AccountId, PublicKey),
    /// Membership changes after the given `set_version`.
    Changes(AccountId, u64),
    Ticket(TicketId),
    Directory(AccountId),
    /// A ticket's outcome, as recorded in the account's shard.
    Outcome(AccountId, TicketId),
    /// Whether the account has a stored reply for this request id.
    HasReply(AccountId, RequestId),
    /// Checks whether a nonce is fresh. The id must be that of the queried shard.
    Nonce(ShardId, Vec<u8>),
    /// The account's latest code.
    Code(AccountId),
    /// The ticket of the account's code with this lookup digest. Answered even if the account has migrated away.
    CodeIndex(AccountId, Digest),
    /// The ticket of a code that names no account. Returns [`Answer::CodeIndex`].
    UnboundCode(Slot, Digest),
    /// A page of accounts in id order, starting after the given id.
    Export(Option<AccountId>, Option<ExportFilter>),
    /// One live or deleted account without its history. Returns [`Answer::Export`], or [`Answer::Account`] if there is
    /// no such account. Needs cluster version 5.
    ExportHead(AccountId),
    /// The next records of an account's history after this key. Returns [`Answer::Account`] if there is no such
    /// account. Needs cluster version 5.
    History(AccountId, Option<Key>),
    /// A page of account summaries in id order.
    ListAccounts(Selection),
    /// Compares a client's view with the session set.
    Reconcile(AccountId, ClientView),
    RegionKeys,
    /// Revocations after this log index.
    Revoked(u64),
    Events(EventsFrom),
    Webhooks,
    /// A page of an endpoint's held events, after this number.
    HeldEvents(String, u64),
    Registry,
    /// Searches one page of accounts, starting after the given id, for these live sessions.
    FindSessions(Option<AccountId>, Vec<SessionId>),
    /// The account's suspensions, stored in a shard outside its home region.
    Suspensions(AccountId),
    /// The account and some of its handoffs. Answered like [`Self::Account`] if there is no such account.
    Handoffs(AccountId, Selector),
    Map,
    /// Signs with an encrypted token key that not every node can decrypt. The leader handles it outside the state
    /// machine and returns [`Answer::Signed`].
    Sign {
        key: RegionKeyId,
        /// The encrypted private key.
        encrypted: Vec<u8>,
        message: Vec<u8>,
    },
}

/// What a shard knows about a session id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionStatus {
    Active(SharedSession),
    Ended(Box<Tombstone>),
    /// No record of the session. Must never be treated as a sign-out.
    Unknown,
    /// Live, but denied while its account is locked.
    Suspended {
        session: SharedSession,
        /// Shard time at which the account was locked.
        since_ms: u64,
    },
    /// Ended long ago, or when its account was deleted.
    Stub(Stub),
}

/// A [`SessionStatus`] without the session's record, for [`Query::Sessions`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionStatusSummary {
    Active {
        /// Number of the latest connection; 0 if there was none.
        connection: u64,
    },
    Ended(Box<Tombstone>),
    /// No record of the session. Must never be treated as a sign-out.
    Unknown,
    /// Live, but denied while its account is locked.
    Suspended {
        /// Shard time at which the account was locked.
        since_ms: u64,
    },
    /// Ended long ago, or when its account was deleted.
    Stub(Stub),
}

/// Result of a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant)] // values are short-lived
pub enum Answer {
    Account(Option<Arc<Account>>),
    /// A session's status and its account's `set_version`, which is `None` if the account is not in this shard.
    Session {
        status: SessionStatus,
        set_version: Option<u64>,
    },
    /// Status and `set_version` of each session, in query order.
    Sessions(Vec<(SessionStatusSummary, Option<u64>)>),
    /// The current account and the requested consecutive changes. `changes` is empty if they are no longer retained.
    Changes {
        account: Option<Arc<Account>>,
        changes: Vec<SetChange>,
    },
    /// The ticket, with its current ref and watch secret if this replica has its key.
    Ticket(Option<Box<TicketAnswer>>),
    Directory(Option<DirectoryEntry>),
    Outcome(Option<TicketOutcome>),
    HasReply(bool),
    /// The account was deleted in this shard.
    Deleted(Deletion),
    /// Whether the nonce is fresh, and the one to use next (empty if this replica lacks the region's keys).
    Nonce {
        is_fresh: bool,
        next: Vec<u8>,
    },
    Code(Option<Box<CodeAnswer>>),
    CodeIndex(Option<TicketId>),
    Export(Box<ExportPage>),
    /// Has no records at the end of the history.
    History(Box<HistoryPiece>),
    ListAccounts(Box<AccountPage>),
    /// How the client's view compares with the session set; `None` if the account is not in this shard.
    Reconcile(Option<Box<Comparison>>),
    /// The keys of all regions. Only the metadata shard has them.
    RegionKeys(RegionKeys),
    /// Revocations in log order. An entry is never split across answers.
    Revoked {
        /// Log index of the shard's latest revocation; 0 if there is none. If it is beyond `entries`, more follow. If
        /// it is beyond the queried index and `entries` is empty, the revocations are no longer retained.
        last: u64,
        /// Highest status-list index assigned so far.
        last_status_index: u64,
        entries: Vec<(u64, RevocationBatch)>,
    },
    Events(EventPage),
    Webhooks(Webhooks),
    HeldEvents(Vec<HeldEvent>),
    /// The node registry. Only the metadata shard has it.
    Registry(Registry),
    /// The live sessions found, and the last account scanned; `last` is `None` when no accounts remain.
    FindSessions {
        found: Vec<(AccountId, SessionId)>,
        last: Option<AccountId>,
    },
    /// The account's suspensions, oldest first.
    Suspensions(Vec<Suspension>),
    Handoffs(Box<HandoffsAnswer>),
    /// The requested signature; `None` if this replica cannot decrypt the key.
    Signed(Option<Signature>),
    /// The account is migrating or has migrated. Any single-account query can get this answer.
    Redirect(Redirect),
    /// The latest shard map in this shard's log, if any.
    Map(Option<Box<ShardMap>>),
    /// This shard does not own the query's slot. The router retries at the owner, so clients never see this answer.
    WrongShard,
}

/// Result of [`Query::Reconcile`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    pub account: Arc<Account>,
    pub verdict: Verdict,
}

/// A CODE ticket as known to the account's shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CodeAnswer {
    pub ticket: TicketId,
    pub requester: Requester,
    /// Time since the code was attached.
    pub age_ms: u64,
    /// Upper bound on the time left to type it; 0 once it is closed.
    pub ttl_ms: u64,
    pub state: CodeState,
}

/// A ticket with the values derived from its ticket key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TicketAnswer {
    pub ticket: Arc<Ticket>,
    /// What the companion displays. QR: the current ref, ticket id ‖ window ‖ MAC (34 bytes). CODE: the code's 8
    /// letters. Empty without the key.
    pub reference: Vec<u8>,
    /// Time until `reference` changes.
    pub reference_ttl_ms: u64,
    /// Time until the ticket expires.
    pub ticket_ttl_ms: u64,
    /// A secret that resumes the ticket's watch without a signature, but gives no access to the token or envelope. All
    /// zeros if this replica lacks the ticket key.
    pub watch_secret: Digest,
    /// The ticket key has been removed permanently. False if this replica merely lacks the region's keys.
    pub is_keyless: bool,
}

impl Query {
    /// The slot whose owner answers the query; see [`Command::slot`](super::command::Command::slot).
    pub fn slot(&self) -> Option<Slot> {
        match self {
            Self::Ticket(ticket) => Some(ticket.slot()),
            Self::UnboundCode(slot, _) => Some(*slot),
            Self::Directory(account) | Self::Suspensions(account) | Self::CodeIndex(account, _) => Some(account.slot()),
            _ => self.account().map(AccountId::slot),
        }
    }
}

/// Whether the source shard's `answer` proves that the account migration with this `home_epoch` was aborted. A redirect
/// proves nothing: the source may be fenced and about to commit.
pub fn is_aborted(answer: &Answer, home_epoch: u64) -> bool {
    match answer {
        Answer::Account(Some(account)) => {
            let outbound = account.migration.outbound.as_ref();
            account.home_epoch >= home_epoch && outbound.is_none_or(|outbound| outbound.home_epoch != home_epoch)
        }
        Answer::Deleted(_) => true,
        _ => false,
    }
}

impl Query {
    /// The account that the query reads, if it reads exactly one.
    pub fn account(&self) -> Option<&AccountId> {
        match self {
            Self::Account(account)
            | Self::Session(account, _)
            | Self::SessionByKey(account, _)
            | Self::Changes(account, _)
            | Self::Outcome(account, _)
            | Self::HasReply(account, _)
            | Self::Code(account)
            | Self::Handoffs(account, _)
            | Self::ExportHead(account)
            | Self::History(account, _)
            | Self::Reconcile(account, _) => Some(account),
            _ => None,
        }
    }
}

/// Revocation batches fetched by the first read, and by any read that follows a large one.
const ENTRIES_READ_MIN: usize = 2;

/// Most revocation batches fetched by one read.
const ENTRIES_READ_MAX: usize = 32;

/// The retained revocations after log index `after`, as many as fit in one answer.
pub(crate) fn revocations_after(view: &dyn View, after: u64) -> Result<Answer, ReadError> {
    let (status_indexes, last) = match view.get(&Key::Shard)? {
        Some(Record::Shard(Shard { last_status_index, last_revoked, .. })) => (last_status_index, last_revoked),
        _ => (0, 0),
    };
    let mut at = after;
    let mut found = Vec::new();
    let mut sessions = 0;
    let mut limit = ENTRIES_READ_MIN;
    while at < last && sessions < REVOCATIONS_SEEN_MAX {
        let read = view.revoked(at, limit)?;
        let count: usize = read.iter().map(|(_, revoked)| revoked.count()).sum();
        let is_small = count < REVOCATIONS_SEEN_MAX / 16;
        limit = if is_small { (2 * limit).min(ENTRIES_READ_MAX) } else { ENTRIES_READ_MIN };
        if read.is_empty() {
            break;
        }
        for (log_index, revoked) in read {
            if sessions < REVOCATIONS_SEEN_MAX {
                (at, sessions) = (log_index, sessions + revoked.count());
                found.push((log_index, revoked));
            }
        }
    }
    Ok(Answer::Revoked { last, last_status_index: status_indexes, entries: found })
}
