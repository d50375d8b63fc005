//! A client's nodes, and the one that it prefers. The list can change, so every index is taken modulo its length.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use kindred_wire::calls::{RpcChannel, calls};
use kindred_wire::net::Net;

use super::approval_batcher::ApprovalBatcher;
use crate::Error;

pub(crate) struct Node {
    pub(crate) address: String,
    pub(crate) channel: RpcChannel,
    pub(crate) batcher: ApprovalBatcher,
}

pub(crate) struct Nodes {
    net: Arc<dyn Net>,
    /// Never empty.
    list: ArcSwap<Vec<Arc<Node>>>,
    preferred: AtomicUsize,
}

impl Nodes {
    pub(crate) fn new(net: Arc<dyn Net>, addresses: &[String]) -> Result<Self, Error> {
        let nodes = Self { net, list: ArcSwap::default(), preferred: AtomicUsize::new(0) };
        nodes.replace(addresses)?;
        Ok(nodes)
    }

    /// Reuses the nodes whose addresses stay, and prefers the first address again.
    pub(crate) fn replace(&self, addresses: &[String]) -> Result<(), Error> {
        if addresses.is_empty() {
            return Err(Error::NoAddress);
        }
        let before = self.list.load_full();
        let node = |address: &String| {
            if let Some(known) = before.iter().find(|node| node.address == *address) {
                return Ok(known.clone());
            }
            let channel = calls(self.net.clone(), address)?;
            Ok(Arc::new(Node { address: address.clone(), channel, batcher: ApprovalBatcher::default() }))
        };
        self.list.store(Arc::new(addresses.iter().map(node).collect::<Result<_, Error>>()?));
        self.preferred.store(0, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn count(&self) -> usize {
        self.list.load().len()
    }

    pub(crate) fn get(&self, index: usize) -> Arc<Node> {
        let list = self.list.load();
        list[index % list.len()].clone()
    }

    pub(crate) fn preferred(&self) -> usize {
        self.preferred.load(Ordering::Relaxed)
    }

    pub(crate) fn fail_over(&self, failed: usize) {
        let next = (failed + 1) % self.count();
        let _ = self.preferred.compare_exchange(failed, next, Ordering::Relaxed, Ordering::Relaxed);
    }
}
