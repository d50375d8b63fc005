//! The connections to one node for one kind of call.
//!
//! **Invariant:** a pool never outgrows its share of the open files. Once it is full, its connections carry more calls.

use std::sync::Arc;

use kindred_wire::net::{Net, channel};
use parking_lot::Mutex;
use tonic::transport::Channel;

/// A node serves a limited number of streams per connection, so slow calls would otherwise block all others.
pub(crate) const CALLS_PER_CONNECTION_MAX: usize = 256;
/// The default of that limit. A call beyond it waits until another one ends.
const NODE_STREAMS_MAX: usize = 1_024;

pub(super) struct Pool {
    net: Arc<dyn Net>,
    address: String,
    connections_max: usize,
    /// Each call holds a reference to its connection, so the reference count is the connection's load.
    connections: Mutex<Vec<Arc<Channel>>>,
}

impl Pool {
    /// A pool may have one connection even if `connections_max` is 0.
    pub(super) fn new(net: Arc<dyn Net>, address: &str, connections_max: usize) -> Self {
        let address = address.to_owned();
        Self { net, address, connections_max: connections_max.max(1), connections: Mutex::default() }
    }

    /// Returns `None` if the address is invalid.
    pub(super) fn connection(&self) -> Option<Arc<Channel>> {
        let mut connections = self.connections.lock();
        if let Some(free) = connections.iter().find(|open| Arc::strong_count(open) <= CALLS_PER_CONNECTION_MAX) {
            return Some(free.clone());
        }
        if connections.len() >= self.connections_max {
            return connections.iter().min_by_key(|open| Arc::strong_count(open)).cloned();
        }
        let added = Arc::new(channel(self.net.clone(), &self.address).ok()?);
        connections.push(added.clone());
        Some(added)
    }

    /// Whether a further call would wait for another one to end.
    pub(super) fn is_exhausted(&self) -> bool {
        let connections = self.connections.lock();
        connections.len() >= self.connections_max
            && connections.iter().all(|open| Arc::strong_count(open) > NODE_STREAMS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_full_pool_spreads_further_calls_over_its_connections() {
        // A channel connects only when it is first used.
        let pool = Pool::new(Arc::new(kindred_wire::net::Tcp), "127.0.0.1:7400", 2);
        let mut calls = Vec::new();
        let mut loads_with = |count| {
            calls.resize_with(count, || pool.connection().unwrap());
            let loads = Vec::from_iter(pool.connections.lock().iter().map(|open| Arc::strong_count(open) - 1));
            (loads, pool.is_exhausted())
        };
        assert_eq!(loads_with(256), (vec![256], false));
        assert_eq!(loads_with(257), (vec![256, 1], false));
        assert_eq!(loads_with(2_047), (vec![1_024, 1_023], false));
        assert_eq!(loads_with(2_048), (vec![1_024, 1_024], true));
        assert_eq!(loads_with(1), (vec![1, 0], false));
    }
}
