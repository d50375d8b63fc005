//! Handoff records, commands and queries.

use bytes::Bytes;
use kindred_core::handoff::query::{HandoffsAnswer, Selector};
use kindred_core::handoff::{Handoff, HandoffStep, Liveness, Manifest, Report, Side, Stall, State, Timeouts};
use kindred_core::id::{AccountId, SessionId};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::Query;

use crate::codec::Malformed;
use crate::codec::convert::{
    account, decode_required, enum_codec, id, optional_id, raw, raw_account, required, struct_codec,
};
use crate::proto::shard::v1 as shard_pb;
use crate::proto::shard::v1::handoffs_query::Selector as SelectorArm;
use crate::proto::storage::v1 as pb;
use crate::proto::storage::v1::handoff_step::Step;

pub(crate) fn step_to_proto(account: &AccountId, companion: &SessionId, step: &HandoffStep) -> pb::HandoffStep {
    let step = match step {
        HandoffStep::Begin { manifest, timeouts } => {
            Step::Begin(pb::BeginHandoff { manifest: Some(manifest.into()), timeouts: Some(timeouts.into()) })
        }
        HandoffStep::Skip => Step::Skip(pb::SkipHandoff {}),
        HandoffStep::Fail { attempt, failure } => {
            Step::Fail(pb::FailHandoff { attempt: *attempt, failure: failure.clone() })
        }
    };
    pb::HandoffStep { account: raw_account(account), companion: raw(companion), step: Some(step) }
}

pub(crate) fn step_from_proto(message: pb::HandoffStep) -> Result<Command, Malformed> {
    let step = match required(message.step, "step of a handoff")? {
        Step::Begin(begin) => HandoffStep::Begin {
            manifest: required(begin.manifest, "manifest of a handoff")?.into(),
            timeouts: decode_required(begin.timeouts, "timeouts of a handoff")?,
        },
        Step::Skip(_) => HandoffStep::Skip,
        Step::Fail(pb::FailHandoff { attempt, failure }) => HandoffStep::Fail { attempt, failure },
    };
    Ok(Command::Handoff { account: account(&message.account)?, companion: id(&message.companion)?, step })
}

pub(crate) fn query_to_proto(account: &AccountId, selector: &Selector) -> shard_pb::HandoffsQuery {
    let selector = match selector {
        Selector::To(companion) => SelectorArm::To(raw(companion)),
        Selector::OpenFor(session) => SelectorArm::OpenFor(raw(session)),
    };
    shard_pb::HandoffsQuery { account: raw_account(account), selector: Some(selector) }
}

pub(crate) fn query_from_proto(query: shard_pb::HandoffsQuery) -> Result<Query, Malformed> {
    let selector = match required(query.selector, "selector of a handoff query")? {
        SelectorArm::To(companion) => Selector::To(id(&companion)?),
        SelectorArm::OpenFor(session) => Selector::OpenFor(id(&session)?),
    };
    Ok(Query::Handoffs(account(&query.account)?, selector))
}

impl From<&Handoff> for pb::Handoff {
    fn from(handoff: &Handoff) -> Self {
        let mut message = Self {
            companion: raw(&handoff.companion),
            source: handoff.source.as_ref().map(raw),
            attempt: handoff.attempt,
            manifest: Some((&handoff.manifest).into()),
            timeouts: Some((&handoff.timeouts).into()),
            chunks_sent: handoff.chunks_sent,
            chunks_acked: handoff.chunks_acked,
            source_liveness: Some((&handoff.source_liveness).into()),
            companion_liveness: Some((&handoff.companion_liveness).into()),
            reported_ms: handoff.reported_ms,
            due_ms: handoff.due_ms,
            ..Self::default()
        };
        let state = match &handoff.state {
            State::Transferring => pb::HandoffState::Transferring,
            State::Completed => pb::HandoffState::Completed,
            State::Skipped => pb::HandoffState::Skipped,
            State::Failed { by, failure } => {
                (message.failed_by, message.failure) = (side_to_proto(*by).into(), failure.clone());
                pb::HandoffState::Failed
            }
            State::Expired(stall) => {
                message.stall = stall.as_ref().map(Into::into);
                pb::HandoffState::Expired
            }
        };
        Self { state: state.into(), ..message }
    }
}

impl TryFrom<pb::Handoff> for Handoff {
    type Error = Malformed;
    fn try_from(message: pb::Handoff) -> Result<Self, Malformed> {
        let state = match pb::HandoffState::try_from(message.state) {
            Ok(pb::HandoffState::Transferring) => State::Transferring,
            Ok(pb::HandoffState::Completed) => State::Completed,
            Ok(pb::HandoffState::Skipped) => State::Skipped,
            Ok(pb::HandoffState::Failed) => {
                State::Failed { by: side_from_proto(message.failed_by)?, failure: message.failure }
            }
            Ok(pb::HandoffState::Expired) => State::Expired(message.stall.map(TryInto::try_into).transpose()?),
            Ok(pb::HandoffState::Unspecified) | Err(_) => return Err(Malformed("state of a handoff")),
        };
        Ok(Self {
            companion: id(&message.companion)?,
            source: optional_id(message.source.as_ref())?,
            attempt: message.attempt,
            state,
            manifest: required(message.manifest, "manifest of a handoff")?.into(),
            timeouts: decode_required(message.timeouts, "timeouts of a handoff")?,
            chunks_sent: message.chunks_sent,
            chunks_acked: message.chunks_acked,
            source_liveness: decode_required(message.source_liveness, "liveness of a handoff's source")?,
            companion_liveness: decode_required(message.companion_liveness, "liveness of a handoff's companion")?,
            reported_ms: message.reported_ms,
            due_ms: message.due_ms,
        })
    }
}

impl From<&Manifest> for pb::HandoffManifest {
    fn from(Manifest { chunks, total_bytes, references }: &Manifest) -> Self {
        let references = references.iter().map(|reference| Bytes::copy_from_slice(reference)).collect();
        Self { chunks: *chunks, total_bytes: *total_bytes, references }
    }
}

impl From<pb::HandoffManifest> for Manifest {
    fn from(pb::HandoffManifest { chunks, total_bytes, references }: pb::HandoffManifest) -> Self {
        Self { chunks, total_bytes, references: references.into_iter().map(Into::into).collect() }
    }
}

enum_codec! { side_to_proto, side_from_proto, "side of a handoff", Side = HandoffSide { Source, Companion } }

struct_codec! { Stall = pb::HandoffStall { owner: enumeration(side_to_proto, side_from_proto), silent_ms } }

struct_codec! { Timeouts = pb::HandoffTimeouts { first_heartbeat_ms, stall_ms, total_ms } }

struct_codec! { Liveness = pb::HandoffLiveness { seen_ms, has_responded } }

struct_codec! {
    Report = pb::HandoffReport {
        account: account, companion: id, attempt, chunks_sent, chunks_acked, source_seen_ms, companion_seen_ms
    }
}

struct_codec! {
    HandoffsAnswer = shard_pb::HandoffsAnswer {
        account: shared("account of a handoff answer"), handoffs: repeated, is_read_only, committed_ms
    }
}
