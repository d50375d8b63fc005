//! Reads the state on the disks at the end of a run, for the final checks.

use kindred_check::{Note, StoredTicket, TicketState};
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::{Digest, ShardId};
use kindred_core::model::{Ticket, TicketState as State};
use kindred_core::state::{Key, Record};
use kindred_store::codec::decode_record;
use kindred_store::engine::{Column, Pair, Read};
use kindred_store::keys::{self, MetaKey};

use crate::world::node::SimNode;
use crate::world::{World, applied};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaState {
    pub node: usize,
    pub replica: u64,
    pub shard: ShardId,
    /// The last applied index, or 0.
    pub log_index: u64,
    /// SHA-256 of all state records, without the generation prefix, so equal states have equal digests.
    pub digest: Digest,
}

impl World {
    /// Every replica stored on a cluster member, ordered by node and shard.
    pub fn replica_states(&self) -> Vec<ReplicaState> {
        let shards = self.map.shards();
        let all = self.member_nodes().flat_map(|sim_node| shards.iter().map(move |(shard, _)| (sim_node, *shard)));
        all.filter_map(|(sim_node, shard)| replica_state(sim_node, shard)).collect()
    }

    /// A replica's last applied index and its records.
    pub fn records(&self, replica: &ReplicaState) -> Option<(u64, applied::Records)> {
        applied::records(self.nodes.get(replica.node)?.disk().as_ref(), replica.shard)
    }

    /// Each replica's tickets, on disk and in memory, as history notes.
    pub fn tickets(&self) -> Vec<Note> {
        let mut notes = Vec::new();
        for sim_node in self.member_nodes() {
            for (shard, _) in self.map.shards() {
                let Some((_, pairs)) = state(sim_node, shard) else { continue };
                let mut tickets: Vec<StoredTicket> = pairs
                    .iter()
                    .filter_map(|(key, value)| match keys::parse_state(key).ok()? {
                        (_, _, key @ Key::Ticket(_)) => match decode_record(&key, value).ok()? {
                            Record::Ticket(ticket) => Some(stored_ticket(&ticket)),
                            _ => None,
                        },
                        _ => None,
                    })
                    .collect();
                let replicas = sim_node.replicas().map(|replicas| replicas.all()).unwrap_or_default();
                for replica in replicas.iter().filter(|replica| replica.shard() == shard) {
                    tickets.extend(replica.state.tickets_in_memory().iter().map(|ticket| stored_ticket(ticket)));
                }
                if !tickets.is_empty() {
                    notes.push(Note::Tickets { shard: shard.0, node: sim_node.name.clone(), tickets });
                }
            }
        }
        notes
    }
}

/// Reads a replica's current state generation, last applied index and records. `None` if the node has no replica.
pub(super) fn state(sim_node: &SimNode, shard: ShardId) -> Option<((u32, u64), Vec<Pair>)> {
    let disk = sim_node.disk();
    let (generation, log_index) = position(disk.as_ref(), shard)?;
    let (from, to) = keys::state_range(shard, generation);
    let pairs = disk.scan(Column::State, &from, &to, usize::MAX).ok()?;
    Some(((generation, log_index), pairs))
}

/// A replica's current state generation and last applied index.
pub(super) fn position(disk: &dyn Read, shard: ShardId) -> Option<(u32, u64)> {
    let applied = disk.get(Column::Meta, &keys::meta(shard, MetaKey::Applied)).ok()??;
    let (generation, log_id) = kindred_replica::state::decode_position(&applied)?;
    Some((generation, log_id.map_or(0, |id| id.index)))
}

fn replica_state(sim_node: &SimNode, shard: ShardId) -> Option<ReplicaState> {
    let ((generation, log_index), pairs) = state(sim_node, shard)?;
    let prefix = keys::state_range(shard, generation).0.len();
    let parts: Vec<&[u8]> =
        pairs.iter().flat_map(|(key, value)| [&key[prefix.min(key.len())..], value.as_ref()]).collect();
    let replica = super::observer::read_replica_id(sim_node.disk().as_ref(), shard)?;
    Some(ReplicaState { node: sim_node.index, replica, shard, log_index, digest: sha256(&parts) })
}

fn stored_ticket(ticket: &Ticket) -> StoredTicket {
    let (state, session) = match &ticket.state {
        State::Open => (TicketState::Open, None),
        State::Scanned(_) => (TicketState::Scanned, None),
        State::Approved { .. } => (TicketState::Approved, None),
        State::Linked { receipt, .. } => (TicketState::Linked, Some(receipt.session.to_string())),
        State::Refused { .. } => (TicketState::Refused, None),
        State::Expired => (TicketState::Expired, None),
        State::Denied => (TicketState::Denied, None),
        State::Cancelled => (TicketState::Cancelled, None),
        State::Locked => (TicketState::Locked, None),
    };
    StoredTicket { ticket: ticket.id.to_string(), state, session, device_key: Some(ticket.device_key.to_string()) }
}
