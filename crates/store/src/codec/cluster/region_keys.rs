//! Region keys and their rotation steps.

use bytes::Bytes;
use kindred_core::crypto::region_keys::{KeyStage, KeyStep, Purpose, RegionKey, RegionKeys};
use kindred_core::id::RegionKeyId;

use crate::codec::Malformed;
use crate::codec::convert::{UNIT, id, raw, region, required, struct_codec};
use crate::proto::storage::v1 as pb;

struct_codec! { RegionKeys = pb::RegionKeys { version, keys: repeated } }

impl From<&RegionKey> for pb::RegionKey {
    fn from(key: &RegionKey) -> Self {
        use pb::region_key::{Id, Stage};
        let stage = match key.stage {
            KeyStage::Published { since_ms, signs_from_ms } => {
                Stage::Published(pb::PublishedKey { since_ms, signs_from_ms })
            }
            KeyStage::Active => Stage::Active(UNIT),
            KeyStage::Passive { since_ms } => Stage::PassiveSinceMs(since_ms),
        };
        let id = match key.purpose {
            Purpose::Token => Id::Token(raw(&key.id)),
            Purpose::Ticket => Id::Ticket(raw(&key.id)),
        };
        let sealed = Bytes::copy_from_slice(&key.encrypted);
        Self { id: Some(id), region: key.region.0.into(), sealed, stage: Some(stage) }
    }
}

impl TryFrom<pb::RegionKey> for RegionKey {
    type Error = Malformed;
    fn try_from(key: pb::RegionKey) -> Result<Self, Malformed> {
        use pb::region_key::{Id, Stage};
        let stage = match required(key.stage, "stage of a region key")? {
            Stage::Published(pb::PublishedKey { since_ms, signs_from_ms }) => {
                KeyStage::Published { since_ms, signs_from_ms }
            }
            Stage::Active(_) => KeyStage::Active,
            Stage::PassiveSinceMs(since_ms) => KeyStage::Passive { since_ms },
        };
        let (purpose, id) = match required(key.id, KEY_ID)? {
            Id::Token(bytes) => (Purpose::Token, id(&bytes)?),
            Id::Ticket(bytes) => (Purpose::Ticket, id(&bytes)?),
        };
        Ok(Self { id, purpose, region: region(key.region)?, encrypted: key.sealed.into(), stage })
    }
}

const KEY_ID: &str = "id of a region key";

impl From<&KeyStep> for pb::RegionKeyStep {
    fn from(step: &KeyStep) -> Self {
        use pb::region_key_step::Step;
        let step = match step {
            KeyStep::Publish { purpose, region, id, encrypted } => {
                Step::Publish(publish_to_proto((*purpose, id), region.0.into(), encrypted))
            }
            KeyStep::Advance => Step::Turn(UNIT),
            KeyStep::Rotate { from, at_once } => {
                Step::Rotate(pb::RotateRegionKey { from: raw(from), at_once: *at_once })
            }
            KeyStep::Retire(id) => Step::Retire(raw(id)),
        };
        Self { step: Some(step) }
    }
}

fn publish_to_proto((purpose, id): (Purpose, &RegionKeyId), region: u32, sealed: &[u8]) -> pb::PublishRegionKey {
    use pb::publish_region_key::Id;
    let id = match purpose {
        Purpose::Token => Id::Token(raw(id)),
        Purpose::Ticket => Id::Ticket(raw(id)),
    };
    pb::PublishRegionKey { region, id: Some(id), sealed: Bytes::copy_from_slice(sealed) }
}

impl TryFrom<pb::RegionKeyStep> for KeyStep {
    type Error = Malformed;
    fn try_from(step: pb::RegionKeyStep) -> Result<Self, Malformed> {
        use pb::publish_region_key::Id;
        use pb::region_key_step::Step;
        Ok(match required(step.step, "variant of a region key step")? {
            Step::Publish(p) => {
                let (purpose, id) = match required(p.id, KEY_ID)? {
                    Id::Token(bytes) => (Purpose::Token, id(&bytes)?),
                    Id::Ticket(bytes) => (Purpose::Ticket, id(&bytes)?),
                };
                Self::Publish { purpose, region: region(p.region)?, id, encrypted: p.sealed.into() }
            }
            Step::Turn(_) => Self::Advance,
            Step::Rotate(r) => Self::Rotate { from: id(&r.from)?, at_once: r.at_once },
            Step::Retire(retired) => Self::Retire(id(&retired)?),
        })
    }
}
