//! The `[[feature]]` tables of a scenario file. Each seed draws some of them, and they are merged into the file.

use rand::RngExt as _;
use serde::Deserialize;
use toml::{Table, Value};

use crate::world::Network;
use crate::world::setup::FEATURE_RNG_STREAM;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Feature {
    pub(super) name: String,
    /// The share of seeds that draw it.
    pub(super) percent: u32,
    /// The network that it needs, if it does not work on both.
    pub(super) network: Option<Network>,
    /// Another feature. A seed that draws that one does not get this one.
    pub(super) unless: Option<String>,
    #[serde(default)]
    world: Table,
    #[serde(default)]
    admission: Table,
    #[serde(default)]
    run: Table,
}

impl Feature {
    /// Each feature has its own random stream, so that adding one changes no other's seeds.
    pub(super) fn is_drawn(&self, seed: u64, network: Network) -> bool {
        let stream =
            self.name.bytes().fold(FEATURE_RNG_STREAM, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
        self.network.is_none_or(|needed| needed == network)
            && crate::clock::rng(seed, stream).random_range(0..100) < self.percent
    }

    /// Lists in `[run]` are joined. Any other value replaces the file's.
    pub(super) fn merge_into(&self, file: &mut Table) {
        for (name, own) in [("world", &self.world), ("admission", &self.admission), ("run", &self.run)] {
            let Value::Table(table) = file.entry(name).or_insert_with(|| Table::new().into()) else { continue };
            for (key, value) in own {
                match (table.get_mut(key), value) {
                    (Some(Value::Array(list)), Value::Array(more)) if name == "run" => {
                        list.extend(more.iter().cloned())
                    }
                    _ => _ = table.insert(key.clone(), value.clone()),
                }
            }
        }
        if let (Some(network), Some(Value::Table(world))) = (self.network, file.get_mut("world")) {
            world.insert("networks".into(), vec![network.as_str()].into());
        }
    }
}
