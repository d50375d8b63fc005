//! The identity that a node presents to its peers.

use bytes::{Bytes, BytesMut};
use kindred_core::id::ClusterId;

use crate::base::codec::{Compact, Malformed, compact_struct, read_bytes};
use crate::identity::incarnation::Incarnations;

/// Version of the handshake. Nodes with different values refuse to connect, so releases leave it unchanged and add
/// frames and commands under a new cluster version instead.
pub const FORMAT: u16 = 1;

/// A node's identity, sent in the handshake and in pings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// The sender's [`FORMAT`]. Must remain the first field in every version.
    pub format: u16,
    /// The sender's cluster, or `None` if it has not joined one.
    pub cluster: Option<ClusterId>,
    pub node_id: u64,
    pub name: String,
    pub incarnations: Incarnations,
}

compact_struct!(Hello: format, cluster, node_id, name, incarnations);

impl Compact for ClusterId {
    fn write_to(&self, out: &mut BytesMut) {
        out.extend_from_slice(self.as_bytes());
    }
    fn read_from(input: &mut Bytes) -> Result<Self, Malformed> {
        ClusterId::from_slice(&read_bytes(input, Self::LEN)?).ok_or(Malformed("cluster id"))
    }
}
