//! Snapshot transfer. The shard's key range is sent in checksummed, acknowledged chunks, so a broken connection costs
//! only one chunk. The receiver stages them beside its live state and switches over in one write.
//! One batch would need the whole shard in memory, and ingesting SST files would bypass the write-ahead log.
//!
//! ```text
//! chunk    = vote ‖ meta (4 + n) ‖ snapshot (8) ‖ sequence (4) ‖ last (1) ‖ pairs (4) × pair
//! pair     = key (4 + n) ‖ value (4 + n)
//! response = 0 ‖ next sequence (4), or 1 ‖ vote
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kindred_store::codec;
use openraft::AsyncRuntime as _;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{NetworkError, StreamingError, Unreachable};
use parking_lot::Mutex;
use rand::Rng as _;
use tokio::time::sleep;

use crate::base::codec::{Compact, Malformed};
use crate::base::types::{SnapshotMeta, Types, Vote};
use crate::raft::snapshot_throttle::SnapshotThrottle;
use crate::raft::state_machine::Raft;
use crate::state::State;
use crate::state::snapshot_data::{Cursor, Snapshot, SnapshotData};
use crate::transport::client::{CallError, ERROR_DELAY, PeerConnection};
use crate::transport::frames::{Failure, Frame, Kind, PeerError};

const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
/// Attempts per chunk before the error is reported to openraft.
const CHUNK_ATTEMPTS_MAX: u32 = 5;

pub(crate) struct Chunk {
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    pub(crate) snapshot: u64,
    pub(crate) sequence: u32,
    pub(crate) last: bool,
    pub(crate) pairs: Vec<(Bytes, Bytes)>,
}

impl Compact for Chunk {
    fn write_to(&self, out: &mut BytesMut) {
        self.vote.write_to(out);
        self.meta.encode().write_to(out);
        self.snapshot.write_to(out);
        self.sequence.write_to(out);
        self.last.write_to(out);
        u32::try_from(self.pairs.len()).unwrap_or(u32::MAX).write_to(out);
        for (key, value) in &self.pairs {
            key.write_to(out);
            value.write_to(out);
        }
    }
    fn read_from(input: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self {
            vote: Vote::read_from(input)?,
            meta: SnapshotMeta::decode(Bytes::read_from(input)?)?,
            snapshot: u64::read_from(input)?,
            sequence: u32::read_from(input)?,
            last: bool::read_from(input)?,
            pairs: (0..u32::read_from(input)?)
                .map(|_| Ok((Bytes::read_from(input)?, Bytes::read_from(input)?)))
                .collect::<Result<_, Malformed>>()?,
        })
    }
}

pub(crate) enum ChunkResponse {
    /// The sequence number to send next.
    Next(u32),
    /// The transfer is over: the snapshot was installed, or the receiver has a higher vote.
    Vote(Vote),
}

impl Compact for ChunkResponse {
    fn write_to(&self, out: &mut BytesMut) {
        match self {
            Self::Next(sequence) => {
                0u8.write_to(out);
                sequence.write_to(out);
            }
            Self::Vote(vote) => {
                1u8.write_to(out);
                vote.write_to(out);
            }
        }
    }
    fn read_from(input: &mut Bytes) -> Result<Self, Malformed> {
        match u8::read_from(input)? {
            0 => Ok(Self::Next(u32::read_from(input)?)),
            1 => Ok(Self::Vote(Vote::read_from(input)?)),
            _ => Err(Malformed("snapshot response")),
        }
    }
}

fn network_error(error: &(impl std::error::Error + 'static)) -> StreamingError<Types> {
    StreamingError::Network(NetworkError::new(error))
}

fn to_streaming_error(error: &CallError) -> StreamingError<Types> {
    match error {
        CallError::NotSent | CallError::Peer(_) => StreamingError::Unreachable(Unreachable::new(error)),
        CallError::ConnectionLost | CallError::Timeout => network_error(error),
    }
}

/// Sends a snapshot to `to` (shard, replica id) and returns the receiver's vote.
pub async fn send_snapshot(
    connection: Arc<PeerConnection>,
    throttle: &SnapshotThrottle,
    to: (u32, u64),
    is_voter: bool,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<Vote, StreamingError<Types>> {
    let id = crate::base::runtime::Runtime::thread_rng().next_u64();
    let mut cursor = Cursor::default();
    let mut sequence = 0;
    let mut large = None;
    loop {
        // Only a receiver that has taken the first chunk gets a turn, so that an unreachable one blocks no other.
        if sequence > 0 && large.is_none() {
            large = Some(throttle.begin_large(to, snapshot.meta.last_log_id.map_or(0, |id| id.index), is_voter).await);
        }
        let started = throttle.ready().await;
        let read = snapshot.snapshot.chunk(&mut cursor);
        let pairs = read.map_err(|error| network_error(&error))?.unwrap_or_default();
        let chunk = Chunk { vote, meta: snapshot.meta.clone(), snapshot: id, sequence, last: cursor.done, pairs };
        let payload = codec::wrap_record(codec::Kind::Chunk, &chunk.encode());
        let response = send_chunk(&connection, to, payload.clone()).await?;
        throttle.count(payload.len(), started);
        match response {
            ChunkResponse::Vote(vote) => return Ok(vote),
            ChunkResponse::Next(next) if next == sequence + 1 && !chunk.last => sequence = next,
            ChunkResponse::Next(_) => {
                // The receiver lost its staged chunks. openraft restarts with a new snapshot.
                sleep(ERROR_DELAY).await;
                return Err(network_error(&Malformed("snapshot sequence: the receiver restarted")));
            }
        }
    }
}

async fn send_chunk(
    connection: &Arc<PeerConnection>,
    (shard, replica): (u32, u64),
    payload: Bytes,
) -> Result<ChunkResponse, StreamingError<Types>> {
    let mut attempts = 0;
    loop {
        let frame = Frame::request(shard, replica, Kind::Snapshot, payload.clone());
        match connection.call(frame, CHUNK_TIMEOUT).await {
            Ok(response) => {
                return ChunkResponse::decode(response).map_err(|error| network_error(&error));
            }
            Err(error) => {
                attempts += 1;
                if attempts >= CHUNK_ATTEMPTS_MAX || matches!(error, CallError::Peer(_)) {
                    sleep(ERROR_DELAY).await;
                    return Err(to_streaming_error(&error));
                }
                sleep(ERROR_DELAY * attempts).await;
            }
        }
    }
}

/// Receives one snapshot at a time. A new transfer replaces the current one.
#[derive(Default)]
pub struct SnapshotReceiver(Mutex<Option<Staging>>);

struct Staging {
    snapshot: u64,
    next: u32,
    generation: u32,
}

impl SnapshotReceiver {
    /// Stages one chunk, and installs the snapshot after the last.
    pub async fn receive(&self, payload: Bytes, state: &State, raft: &Raft) -> Result<Bytes, PeerError> {
        let body = codec::unwrap_record(codec::Kind::Chunk, &payload).map_err(|_| Failure::Refused)?;
        let chunk = Chunk::decode(body)?;
        let own_vote = raft.metrics().borrow_watched().vote;
        if chunk.vote < own_vote {
            return Ok(ChunkResponse::Vote(own_vote).encode());
        }
        let Some(generation) = self.stage(&chunk, state)? else {
            let next = self.0.lock().as_ref().map_or(0, |s| s.next);
            return Ok(ChunkResponse::Next(next).encode());
        };
        if !chunk.last {
            return Ok(ChunkResponse::Next(chunk.sequence + 1).encode());
        }
        let snapshot = Snapshot { meta: chunk.meta, snapshot: SnapshotData::Staged { generation } };
        match raft.install_full_snapshot(chunk.vote, snapshot).await {
            Ok(response) => Ok(ChunkResponse::Vote(response.vote).encode()),
            Err(error) => {
                tracing::error!(shard = state.shard.0, %error, "cannot install snapshot");
                Err(Failure::Unavailable.into())
            }
        }
    }

    /// Writes the chunk if it is the next in sequence. Returns its generation, or `None` if it is out of order.
    fn stage(&self, chunk: &Chunk, state: &State) -> Result<Option<u32>, PeerError> {
        let mut staging = self.0.lock();
        if chunk.sequence == 0 && staging.as_ref().is_none_or(|s| s.snapshot != chunk.snapshot) {
            let fresh = Staging { snapshot: chunk.snapshot, next: 0, generation: state.stage() };
            if let Some(replaced) = staging.replace(fresh)
                && let Err(error) = state.unstage(replaced.generation)
            {
                tracing::warn!(shard = state.shard.0, %error, "cannot delete abandoned snapshot");
            }
        }
        let Some(current) = staging.as_mut().filter(|s| s.snapshot == chunk.snapshot) else { return Ok(None) };
        // Acknowledge a retry of the previous chunk, whose response was lost.
        if chunk.sequence + 1 == current.next && !chunk.last {
            return Ok(Some(current.generation));
        }
        if chunk.sequence != current.next {
            return Ok(None);
        }
        let written = state.stage_pairs(current.generation, chunk.pairs.clone());
        written.map_err(|error| {
            tracing::error!(shard = state.shard.0, %error, "cannot write snapshot chunk");
            PeerError::from(Failure::Unavailable)
        })?;
        current.next += 1;
        let generation = current.generation;
        if chunk.last {
            *staging = None;
        }
        Ok(Some(generation))
    }
}
