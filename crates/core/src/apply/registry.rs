//! Applies registry steps. The logic is in [`crate::cluster::registry`].

use super::{Step, Tx};
use crate::command::{Outcome, Proven};
use crate::model::Rejection;
use crate::registry::{Registry, RegistryStep};
use crate::state::{Key, Record};

impl Tx<'_> {
    pub(super) fn registry(&mut self, proven: &Proven, step: &RegistryStep) -> Step {
        let may = match step {
            RegistryStep::Announce { .. } | RegistryStep::Close { .. } => *proven == Proven::Cluster,
            _ => matches!(proven, Proven::Operator(_)),
        };
        if !may {
            return Ok(Err(Rejection::CallerNotAllowed));
        }
        let before = match self.get(&Key::Registry)? {
            Some(Record::Registry(registry)) => registry,
            _ => Registry::default(),
        };
        Ok(match before.after(step) {
            Ok(after) => {
                if after != before {
                    self.put(Key::Registry, Record::Registry(after));
                }
                Ok(Outcome::Done)
            }
            Err(refused) => Err(refused),
        })
    }
}
