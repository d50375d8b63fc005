//! Reads handoffs together with their account, so that one read can also authenticate the caller.

use std::sync::Arc;

use crate::handoff::Handoff;
use crate::id::{AccountId, SessionId};
use crate::model::Account;
use crate::state::{Key, ReadError, Record, Shard, View, record};
use crate::state_machine::query::Answer;

/// Which of an account's handoffs to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Selector {
    /// The handoff to this session, open or ended.
    To(SessionId),
    /// The open handoffs in which this session is the source or the companion.
    OpenFor(SessionId),
}

/// The selected handoffs and their account, from one read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandoffsAnswer {
    pub account: Arc<Account>,
    pub handoffs: Vec<Handoff>,
    /// The account or its slot is migrating, so heartbeats cannot be recorded.
    pub is_read_only: bool,
    /// Shard time of the last applied entry. A replica's estimate of the present can overshoot after an election.
    pub committed_ms: u64,
}

/// Answers like a read of the account if that is deleted or not in this shard.
pub(crate) fn answer(view: &dyn View, shard: &Shard, id: &AccountId, selector: Selector) -> Result<Answer, ReadError> {
    let Some(account) = record!(Account, view.get(&Key::Account(id.clone()))?) else {
        let deletion = record!(Deleted, view.get(&Key::Deleted(id.clone()))?);
        return Ok(deletion.map_or(Answer::Account(None), Answer::Deleted));
    };
    let read = |companion| Ok::<_, ReadError>(record!(Handoff, view.get(&Key::Handoff(id.clone(), companion))?));
    let mut handoffs = Vec::new();
    match selector {
        Selector::To(companion) => handoffs.extend(read(companion)?),
        Selector::OpenFor(session) => {
            for companion in &account.sessions {
                handoffs
                    .extend(read(companion.id)?.filter(|found| found.is_open() && found.side_of(&session).is_some()));
            }
        }
    }
    let is_read_only = account.migration.outbound.is_some() || !shard.accepts_writes(|| Some(id.slot()));
    Ok(Answer::Handoffs(Box::new(HandoffsAnswer { account, handoffs, is_read_only, committed_ms: shard.time_ms })))
}
