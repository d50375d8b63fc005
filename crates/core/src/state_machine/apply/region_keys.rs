//! Applies region key steps. The logic is in [`crate::crypto::region_keys`].

use super::{StepResult, Tx, has_allowed_sender};
use crate::crypto::region_keys::KeyStep;
use crate::limits::SEALED_KEY_BYTES_MAX;
use crate::model::Rejection;
use crate::outcome::Outcome;
use crate::state::{Key, Record, record};
use crate::state_machine::command::Invocation;

impl Tx<'_> {
    pub(super) fn update_region_keys(&mut self, invocation: &Invocation, step: &KeyStep) -> StepResult {
        if !has_allowed_sender(invocation) {
            return Ok(Err(Rejection::CallerNotAllowed));
        }
        if matches!(step, KeyStep::Publish { encrypted, .. } if encrypted.len() > SEALED_KEY_BYTES_MAX) {
            return Ok(Err(Rejection::InvalidRequest("sealed")));
        }
        let before = record!(RegionKeys, self.get(&Key::RegionKeys)?).unwrap_or_default();
        let after = before.after(step, self.now());
        if after != before {
            self.put(Key::RegionKeys, Record::RegionKeys(after));
        }
        Ok(Ok(Outcome::Done))
    }
}
