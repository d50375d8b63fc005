//! Applies registry steps. The logic is in [`crate::cluster::registry`].

use super::{StepResult, Tx, has_allowed_sender};
use crate::cluster::registry::RegistryStep;
use crate::linking::StepContext;
use crate::model::Rejection;
use crate::outcome::Outcome;
use crate::state::{Key, Record, record};
use crate::state_machine::command::{Invocation, Principal};

impl Tx<'_> {
    pub(super) fn registry(&mut self, invocation: &Invocation, step: &RegistryStep) -> StepResult {
        if !has_allowed_sender(invocation) {
            return Ok(Err(Rejection::CallerNotAllowed));
        }
        let before = record!(Registry, self.get(&Key::Registry)?).unwrap_or_default();
        let operator = if let Principal::Operator(name) = &invocation.principal { Some(name.as_str()) } else { None };
        let context = StepContext { operator, now_ms: self.now(), wall_ms: self.wall_ms };
        Ok(match before.after_in(step, &context) {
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
