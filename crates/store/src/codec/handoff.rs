//! Handoff records and commands.

use kindred_core::handoff::{Handoff, HandoffStep, Liveness, Manifest, Report, Side, Stall, State, Timeouts};

use super::{Codec, Decoded, Malformed};
use crate::proto::{self as pb, HandoffState};

struct_codec! {
    Handoff = Handoff {
        companion, source, attempt, state: fields!(state, failed_by, failure, stall), manifest, timeouts, chunks_sent,
        chunks_acked, source_liveness, companion_liveness, reported_ms, due_ms
    }
    Manifest = HandoffManifest { chunks, total_bytes, references }
    Timeouts = HandoffTimeouts { first_heartbeat_ms, stall_ms, total_ms }
    Liveness = HandoffLiveness { seen_ms, has_responded }
    Stall = HandoffStall { owner, silent_ms }
    Report = HandoffReport { account, companion, attempt, chunks_sent, chunks_acked, source_seen_ms, companion_seen_ms }
}

oneof_codec! {
    HandoffStep = handoff_step::Step, "step of a handoff" {
        Begin { manifest, timeouts } = BeginHandoff,
        Skip,
        Fail { attempt, failure } = FailHandoff,
    }
}

enum_codec! { Side = HandoffSide, "side of a handoff" { Source, Companion } }

type StateFields = (i32, i32, String, Option<pb::HandoffStall>);

impl Codec<StateFields> for State {
    fn to_proto(&self) -> StateFields {
        let plain = |state: HandoffState| (state.into(), 0, String::new(), None);
        match self {
            Self::Transferring => plain(HandoffState::Transferring),
            Self::Completed => plain(HandoffState::Completed),
            Self::Skipped => plain(HandoffState::Skipped),
            Self::Failed { by, failure } => (HandoffState::Failed.into(), by.to_proto(), failure.clone(), None),
            Self::Expired(stall) => (HandoffState::Expired.into(), 0, String::new(), stall.to_proto()),
        }
    }

    fn from_proto((state, failed_by, failure, stall): StateFields, what: &'static str) -> Decoded<Self> {
        Ok(match HandoffState::try_from(state) {
            Ok(HandoffState::Transferring) => Self::Transferring,
            Ok(HandoffState::Completed) => Self::Completed,
            Ok(HandoffState::Skipped) => Self::Skipped,
            Ok(HandoffState::Failed) => Self::Failed { by: Codec::from_proto(failed_by, what)?, failure },
            Ok(HandoffState::Expired) => Self::Expired(Codec::from_proto(stall, what)?),
            Ok(HandoffState::Unspecified) | Err(_) => return Err(Malformed("state of a handoff")),
        })
    }
}
