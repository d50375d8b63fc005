//! The policy terms that a ticket carries.

use kindred_core::linking::terms::{StepUp, TicketTerms, Trial};

use crate::codec::Malformed;
use crate::codec::convert::enum_codec;
use crate::proto::storage::v1 as pb;

enum_codec! {
    step_up_to_proto, step_up_from_proto, "step-up rule of a ticket",
    StepUp = TicketStepUp { Never, DifferentContext, Always }
}

impl From<&TicketTerms> for pb::TicketTerms {
    fn from(terms: &TicketTerms) -> Self {
        Self {
            policy_version: terms.policy_version,
            trial: terms.trial.map(|Trial { rollout, stage, is_candidate }| pb::TicketTrial {
                rollout,
                stage: stage.into(),
                is_candidate,
            }),
            ttl_ms: terms.ttl_ms,
            step_up: step_up_to_proto(terms.step_up).into(),
            companions_max: terms.companions_max,
            code_tries_max: terms.code_tries_max.into(),
        }
    }
}

impl TryFrom<pb::TicketTerms> for TicketTerms {
    type Error = Malformed;
    fn try_from(terms: pb::TicketTerms) -> Result<Self, Malformed> {
        Ok(Self {
            policy_version: terms.policy_version,
            trial: terms.trial.map(trial_from_proto).transpose()?,
            ttl_ms: terms.ttl_ms,
            step_up: step_up_from_proto(terms.step_up)?,
            companions_max: terms.companions_max,
            code_tries_max: u8::try_from(terms.code_tries_max).map_err(|_| Malformed("code tries of a ticket"))?,
        })
    }
}

fn trial_from_proto(trial: pb::TicketTrial) -> Result<Trial, Malformed> {
    let stage = u8::try_from(trial.stage).map_err(|_| Malformed("rollout stage of a ticket"))?;
    Ok(Trial { rollout: trial.rollout, stage, is_candidate: trial.is_candidate })
}
