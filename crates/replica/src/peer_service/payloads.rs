//! The decoders of frame payloads, exposed for fuzzing.

use bytes::Bytes;
use kindred_core::cluster::membership::ShardStatus;
use kindred_core::id::TicketId;
use kindred_wire::routing::subscribers::AckQuery;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};

use crate::backup::messages as backup;
use crate::base::codec::Compact;
use crate::base::types::Types;
use crate::cluster::registration::{AddressBook, Announcement};
use crate::identity::hello::Hello;
use crate::lifecycle::bootstrap::FormResponse;
use crate::raft::network::decode_append;
use crate::raft::snapshot::Chunk;
use crate::state::change_log::{ChangesReply, ChangesRequest};

pub use crate::transport::frames::{Frame, Frames, Kind};

/// Decodes the payload of a request or response of this kind and encodes it again. Returns `None` if it is malformed,
/// or if the kind's payload is not in the [`Compact`] encoding.
pub fn reencode(kind: Kind, payload: Bytes) -> Option<Bytes> {
    fn of<T: Compact>(payload: &Bytes) -> Option<Bytes> {
        T::decode(payload.clone()).ok().map(|value| value.encode())
    }
    match kind {
        Kind::Append | Kind::Heartbeat => {
            let (append, _) = decode_append(payload.clone()).ok()?;
            Some([payload.slice(..size_of::<u32>()), append.encode()].concat().into())
        }
        Kind::Hello | Kind::Ping => of::<Hello>(&payload),
        Kind::Vote | Kind::PreVote => {
            of::<VoteRequest<Types>>(&payload).or_else(|| of::<VoteResponse<Types>>(&payload))
        }
        Kind::TransferLeader => of::<TransferLeaderRequest<Types>>(&payload),
        Kind::Backup => of::<backup::Request>(&payload).or_else(|| of::<backup::Reply>(&payload)),
        Kind::Snapshot => of::<Chunk>(&payload),
        Kind::Form => of::<FormResponse>(&payload),
        Kind::Heard => of::<AckQuery>(&payload),
        Kind::Announce => of::<Announcement>(&payload).or_else(|| of::<AddressBook>(&payload)),
        Kind::Standing => of::<ShardStatus>(&payload),
        Kind::Changes => of::<ChangesRequest>(&payload).or_else(|| of::<ChangesReply>(&payload)),
        Kind::TicketsEnded => of::<Vec<TicketId>>(&payload),
        _ => None,
    }
}
