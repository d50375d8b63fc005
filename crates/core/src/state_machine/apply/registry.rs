//! Applies registry steps. The logic is in [`crate::cluster::registry`].

use super::{StepResult, Tx};
use crate::cluster::registry::RegistryStep;
use crate::model::Rejection;
use crate::state_machine::command::Principal;
use crate::state_machine::outcome::Outcome;
use crate::state_machine::state::{Key, Record, record};

impl Tx<'_> {
    pub(super) fn registry(&mut self, principal: &Principal, step: &RegistryStep) -> StepResult {
        let is_allowed = match step {
            RegistryStep::Announce { .. } | RegistryStep::FinishDecommission { .. } | RegistryStep::Finalize { .. } => {
                *principal == Principal::Cluster
            }
            _ => matches!(principal, Principal::Operator(_)),
        };
        if !is_allowed {
            return Ok(Err(Rejection::CallerNotAllowed));
        }
        let before = record!(Registry, self.get(&Key::Registry)?).unwrap_or_default();
        Ok(match before.after(step) {
            Ok(after) => {
                if after != before {
                    self.put(Key::Registry, Record::Registry(after));
                }
                Ok(Outcome::Done)
            }
            Err(rejection) => Err(rejection),
        })
    }
}
