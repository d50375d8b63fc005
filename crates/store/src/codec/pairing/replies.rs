//! The stored replies that a compact ticket carries.

use bytes::{Buf as _, BufMut as _};
use kindred_core::id::{RequestId, ShardId};
use kindred_core::limits::TICKET_REPLIES_MAX;
use kindred_core::model::{InlineReply, TicketReplies};

use crate::codec::{Codec, Decoded, Malformed};
use crate::proto as pb;

const REPLY_BYTES: usize = 44;
/// Stands for the ticket's own shard. No shard has this id.
const OWN_SHARD: u32 = crate::keys::NODE.0;

impl Codec<pb::TicketReplies> for TicketReplies {
    fn to_proto(&self) -> pb::TicketReplies {
        let mut inline = Vec::with_capacity(self.inline.len() * REPLY_BYTES);
        for reply in &self.inline {
            inline.put_slice(reply.request.as_bytes());
            inline.put_slice(&reply.command_hash);
            inline.put_u64(reply.log_index);
            inline.put_u32(reply.shard.map_or(OWN_SHARD, |shard| shard.0));
        }
        pb::TicketReplies { inline: inline.into(), has_overflow: self.has_overflow }
    }

    fn from_proto(replies: pb::TicketReplies, _: &'static str) -> Decoded<Self> {
        match replies.inline.as_chunks() {
            (all, []) if all.len() <= TICKET_REPLIES_MAX => {
                Ok(Self { inline: all.iter().map(read_reply).collect(), has_overflow: replies.has_overflow })
            }
            _ => Err(Malformed("replies of a ticket")),
        }
    }
}

fn read_reply(bytes: &[u8; REPLY_BYTES]) -> InlineReply {
    let mut rest = bytes.as_slice();
    let request = RequestId(rest.get_u128().to_be_bytes());
    let command_hash = rest.get_u128().to_be_bytes();
    let log_index = rest.get_u64();
    let shard = rest.get_u32();
    InlineReply { request, command_hash, log_index, shard: (shard != OWN_SHARD).then_some(ShardId(shard)) }
}
