//! Conversions of a handoff's manifest and timeouts.

use kindred_core::handoff::{Manifest, Timeouts};

use super::raw;
use crate::pb::handoff::v1 as pb;

/// Encodes a manifest.
pub fn manifest(Manifest { chunks, total_bytes, references }: &Manifest) -> pb::Manifest {
    let references = references.iter().map(|reference| raw(reference)).collect();
    pb::Manifest { chunks: *chunks, total_bytes: *total_bytes, references }
}

/// Decodes a manifest without checking its limits.
pub fn decode_manifest(pb::Manifest { chunks, total_bytes, references }: pb::Manifest) -> Manifest {
    Manifest { chunks, total_bytes, references: references.into_iter().map(Into::into).collect() }
}

/// Encodes timeouts.
pub fn timeouts(Timeouts { first_heartbeat_ms, stall_ms, total_ms }: Timeouts) -> pb::Timeouts {
    pb::Timeouts { first_heartbeat_ms, stall_ms, total_ms }
}

/// Decodes timeouts without checking their limits or filling in defaults.
pub fn decode_timeouts(pb::Timeouts { first_heartbeat_ms, stall_ms, total_ms }: pb::Timeouts) -> Timeouts {
    Timeouts { first_heartbeat_ms, stall_ms, total_ms }
}
