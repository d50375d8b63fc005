//! Region keys and their rotation steps.

use kindred_core::crypto::region_keys::{KeyStage, KeyStep, Purpose, RegionKey, RegionKeys};

use crate::codec::{Codec, Decoded, Malformed};
use crate::proto as pb;

/// A key's purpose is stored as the variant that holds its id.
const KEY_ID: &str = "id of a region key";

struct_codec! { RegionKeys = RegionKeys { version, keys } }

oneof_codec! {
    KeyStage = region_key::Stage, "stage of a region key" {
        Published { since_ms, signs_from_ms } = PublishedKey,
        Active,
        Passive { since_ms } as PassiveSinceMs,
    }
}

impl Codec<pb::RegionKey> for RegionKey {
    fn to_proto(&self) -> pb::RegionKey {
        use pb::region_key::Id;
        let Self { id, purpose, region, encrypted, stage } = self;
        let id = match purpose {
            Purpose::Token => Id::Token(id.to_proto()),
            Purpose::Ticket => Id::Ticket(id.to_proto()),
        };
        to_message!(RegionKey { id: Some(id) }, region, encrypted, stage)
    }

    fn from_proto(key: pb::RegionKey, _: &'static str) -> Decoded<Self> {
        use pb::region_key::Id;
        let (purpose, id) = match key.id.ok_or(Malformed(KEY_ID))? {
            Id::Token(id) => (Purpose::Token, Codec::from_proto(id, KEY_ID)?),
            Id::Ticket(id) => (Purpose::Ticket, Codec::from_proto(id, KEY_ID)?),
        };
        Ok(from_message!(RegionKey, key, Self { id, purpose, region, encrypted, stage }, region, encrypted, stage))
    }
}

impl Codec<pb::RegionKeyStep> for KeyStep {
    fn to_proto(&self) -> pb::RegionKeyStep {
        use pb::publish_region_key::Id;
        use pb::region_key_step::Step;
        let step = match self {
            Self::Publish { purpose, region, id, encrypted } => {
                let id = match purpose {
                    Purpose::Token => Id::Token(id.to_proto()),
                    Purpose::Ticket => Id::Ticket(id.to_proto()),
                };
                Step::Publish(to_message!(PublishRegionKey { id: Some(id) }, region, encrypted))
            }
            Self::Advance => Step::Advance(pb::Unit {}),
            Self::Rotate { from, at_once } => Step::Rotate(to_message!(RotateRegionKey, from, at_once)),
            Self::Retire(id) => Step::Retire(id.to_proto()),
        };
        pb::RegionKeyStep { step: Some(step) }
    }

    fn from_proto(message: pb::RegionKeyStep, _: &'static str) -> Decoded<Self> {
        use pb::publish_region_key::Id;
        use pb::region_key_step::Step;
        Ok(match message.step.ok_or(Malformed("variant of a region key step"))? {
            Step::Publish(key) => {
                let (purpose, id) = match key.id.ok_or(Malformed(KEY_ID))? {
                    Id::Token(id) => (Purpose::Token, Codec::from_proto(id, KEY_ID)?),
                    Id::Ticket(id) => (Purpose::Ticket, Codec::from_proto(id, KEY_ID)?),
                };
                from_message!(
                    PublishRegionKey,
                    key,
                    Self::Publish { purpose, region, id, encrypted },
                    region,
                    encrypted
                )
            }
            Step::Advance(_) => Self::Advance,
            Step::Rotate(rotate) => from_message!(RotateRegionKey, rotate, Self::Rotate { from, at_once }),
            Step::Retire(id) => Self::Retire(Codec::from_proto(id, KEY_ID)?),
        })
    }
}
