//! Applies region key steps. The logic is in [`crate::crypto::region_keys`].

use super::{Step, Tx};
use crate::command::{Outcome, Proven};
use crate::limits::SEALED_KEY_BYTES_MAX;
use crate::model::Rejection;
use crate::region_keys::{KeyStep, RegionKeys};
use crate::state::{Key, Record};

impl Tx<'_> {
    pub(super) fn turn_region_keys(&mut self, proven: &Proven, step: &KeyStep) -> Step {
        let may = match step {
            KeyStep::Publish { .. } | KeyStep::Turn => *proven == Proven::Cluster,
            KeyStep::Rotate { .. } | KeyStep::Retire(_) => matches!(proven, Proven::Operator(_)),
        };
        if !may {
            return Ok(Err(Rejection::CallerNotAllowed));
        }
        if matches!(step, KeyStep::Publish { sealed, .. } if sealed.len() > SEALED_KEY_BYTES_MAX) {
            return Ok(Err(Rejection::InvalidRequest("sealed")));
        }
        let before = match self.get(&Key::RegionKeys)? {
            Some(Record::RegionKeys(keys)) => keys,
            _ => RegionKeys::default(),
        };
        let after = before.after(step, self.now());
        if after != before {
            self.put(Key::RegionKeys, Record::RegionKeys(after));
        }
        Ok(Ok(Outcome::Done))
    }
}
