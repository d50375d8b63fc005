//! Converts an account's audit trail (changes other than links and sign-outs) to protobuf.

use kindred_core::model::Actor;
use kindred_core::past::{Changed, RecordChange};

use crate::convert::raw;
use crate::pb::session::v1 as session;
use crate::pb::session::v1::record_change::Actor as By;

pub fn record_change(change: &RecordChange) -> session::RecordChange {
    let actor = match &change.actor {
        Actor::Session(id) => By::ActorSession(raw(id.as_bytes())),
        Actor::Operator(name) => By::ActorOperator(name.clone()),
    };
    session::RecordChange {
        version: change.version,
        what: changed(change.what).into(),
        session: change.session.as_ref().map(|session| raw(session.as_bytes())).unwrap_or_default(),
        value: change.value,
        actor: Some(actor),
        command: raw(change.command.as_bytes()),
        log_index: change.log_index,
        wall_ms: change.wall_ms,
        policy_version: change.policy_version,
    }
}

fn changed(what: Changed) -> session::Changed {
    match what {
        Changed::Locked => session::Changed::Locked,
        Changed::Unlocked => session::Changed::Unlocked,
        Changed::Limit => session::Changed::Limit,
        Changed::Pinned => session::Changed::Pinned,
        Changed::Unpinned => session::Changed::Unpinned,
        Changed::KeyRotated => session::Changed::KeyRotated,
        Changed::IdleWarned => session::Changed::IdleWarned,
        Changed::Imported => session::Changed::Imported,
    }
}
