//! Tells apart clusters that present the same id, which happens after a move by export and import.
//!
//! Gateways keep feed positions and a key set version, and tokens hold status list indexes. These count from zero in
//! every cluster, so each carries the instance. Otherwise the new cluster would take an old number for its own.
//!
//! ```text
//!   feed position     offset
//!   key set version   bits 40 and up: incarnation │ bits 20 to 39: instance │ bits 0 to 19: counter
//!   status list       bits 16 and up: instance │ bits 0 to 15: counter
//! ```

use crate::id::ClusterId;
use crate::limits::INCARNATION_NUMBERS;

const KEY_SET_VERSIONS: u64 = 1 << 20;
const STATUS_LISTS: u64 = 1 << 16;
const INSTANCES: u32 = 1 << 20;

const _: () = assert!(INSTANCES as u64 * KEY_SET_VERSIONS == INCARNATION_NUMBERS);

/// 0 for a cluster that presents the id that it generated, so that its numbers are the same in every release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Instance(pub u32);

impl Instance {
    /// The instance of a cluster that generated this id but presents another. Never 0.
    pub fn of_successor(generated: &ClusterId) -> Self {
        let [a, b, c, d, ..] = generated.0;
        Self(1 + u32::from_be_bytes([a, b, c, d]) % (INSTANCES - 1))
    }

    /// The instance that published this key set version.
    pub fn of_key_set(version: u64) -> Self {
        Self(u32::try_from(version % INCARNATION_NUMBERS / KEY_SET_VERSIONS).unwrap_or_default())
    }

    /// The version to publish for a stored one. 0 means that there are no keys, in every instance.
    pub fn key_set_version(self, stored: u64) -> u64 {
        if stored == 0 { 0 } else { stored + u64::from(self.0) * KEY_SET_VERSIONS }
    }

    /// The number under which each shard publishes its first status list.
    pub fn first_status_list(self) -> u64 {
        u64::from(self.0) * STATUS_LISTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_set_version_names_its_instance_in_every_incarnation() {
        let successors = [0, 1, 0x7F, 0xFF].map(|byte| Instance::of_successor(&ClusterId([byte; 16])));
        assert!(!successors.contains(&Instance::default()));
        for instance in successors.into_iter().chain([Instance::default()]) {
            assert_eq!(instance.key_set_version(0), 0);
            for stored in [1, KEY_SET_VERSIONS - 1, 3 * INCARNATION_NUMBERS + 7] {
                assert_eq!(Instance::of_key_set(instance.key_set_version(stored)), instance);
            }
        }
    }
}
