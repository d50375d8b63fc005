//! Reads from whichever node answers first.
//!
//! A timeout per attempt cannot tell a frozen node from one that is waiting for a leader and will answer. So a slow
//! call keeps running while the next node is asked too, which is safe because the console only reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kindred_client::{Client, Error, RetryPolicy};
use kindred_connect::is_final;
use kindred_health::limits::WINDOW_SECONDS_MAX;
use kindred_health::snapshot::Snapshot;
use kindred_wire::net::Net;
use kindred_wire::pb::admin::v1::{GetClusterStatusReply, GetLinkingReply};
use kindred_wire::pb::status::v1::GetSummaryReply;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

use crate::limits::{HEDGE_DELAY, READ_TIMEOUT};

pub(crate) struct Nodes {
    /// One client per address.
    clients: Vec<Client>,
    /// Index of the client that answered last.
    preferred: AtomicUsize,
}

impl Nodes {
    pub(crate) fn connect(net: &Arc<dyn Net>, addresses: &[String]) -> Result<Self, Error> {
        if addresses.is_empty() {
            return Err(Error::NoAddress);
        }
        // The second attempt replaces a connection that the node has closed, or outlasts an election.
        let policy = RetryPolicy { attempts: 2, attempt: READ_TIMEOUT, ..RetryPolicy::default() };
        let mut clients = Vec::new();
        for address in addresses {
            clients.push(Client::connect(net.clone(), std::slice::from_ref(address))?.with_retry_policy(policy));
        }
        Ok(Self { clients, preferred: AtomicUsize::new(0) })
    }

    /// Returns the first reply or definite refusal, or else the most informative failure.
    pub(crate) async fn read<T, F>(&self, call: impl Fn(Client) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.read_best(call, |_| false).await
    }

    /// Like [`Self::read`], but a reply from a node that seems cut off is used only if no other node has a better one.
    async fn read_best<T, F>(&self, call: impl Fn(Client) -> F, is_cut_off: fn(&T) -> bool) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let first = self.preferred.load(Ordering::Relaxed);
        let count = self.clients.len();
        let mut deadline = Instant::now() + READ_TIMEOUT;
        let mut calls = FuturesUnordered::new();
        let mut started = 0;
        let mut failure: Option<Error> = None;
        let mut fallback = None;
        while started < count || !calls.is_empty() {
            if started < count {
                let node = (first + started) % count;
                let reply = call(self.clients[node].clone());
                calls.push(async move { (node, reply.await) });
                started += 1;
            }
            let (node, result) = tokio::select! {
                biased;
                Some(finished) = calls.next() => finished,
                () = sleep_until(deadline) => break,
                () = sleep(HEDGE_DELAY) => continue,
            };
            match result {
                Err(error) if !is_final(&error) => {
                    if failure.is_none() || error.reason().is_some() {
                        failure = Some(error);
                    }
                }
                Ok(reply) if is_cut_off(&reply) => {
                    fallback = Some(reply);
                    // The nodes that it lacks may be frozen. Each that has not been asked still gets its turn.
                    deadline = deadline.min(Instant::now() + HEDGE_DELAY * (count - started + 1) as u32);
                }
                answer => {
                    self.preferred.store(node, Ordering::Relaxed);
                    return answer;
                }
            }
        }
        let timed_out = || Status::deadline_exceeded(format!("timed out after {} s", READ_TIMEOUT.as_secs())).into();
        fallback.ok_or_else(|| failure.unwrap_or_else(timed_out))
    }

    pub(crate) async fn cluster_status(&self) -> Result<GetClusterStatusReply, Error> {
        self.read(|client| async move { client.cluster_status().await }).await
    }

    pub(crate) async fn linking(&self) -> Result<GetLinkingReply, Error> {
        self.read_best(|client| async move { client.get_linking().await }, |reply| reply.is_stale).await
    }

    pub(crate) async fn summary(&self) -> Result<GetSummaryReply, Error> {
        self.read(|client| async move { client.health_summary().await }).await
    }

    pub(crate) async fn health(&self, window_seconds: u32) -> Result<Snapshot, Error> {
        let health = |client: Client| async move {
            match window_seconds {
                ..=WINDOW_SECONDS_MAX => client.health(window_seconds).await.map(Snapshot::from),
                _ => client.health_history(window_seconds, 0).await.map(Snapshot::from),
            }
        };
        self.read_best(health, |snapshot| snapshot.nodes_missing.len() > snapshot.nodes_reporting.len()).await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use kindred_wire::net::Tcp;
    use kindred_wire::reason::Reason;
    use kindred_wire::status::Failure;

    use super::*;

    #[derive(Clone, Copy)]
    enum Behavior {
        Answers,
        Hangs,
        Down,
        Fails(Reason),
    }

    /// Reads with one behavior per call, in the order of the calls. Returns the outcome and the number of calls.
    async fn read(behaviors: &[Behavior]) -> (Result<(), Option<Reason>>, usize) {
        // Clients connect on first use, and these are never used.
        let net: Arc<dyn Net> = Arc::new(Tcp);
        let nodes = Nodes::connect(&net, &vec!["127.0.0.1:1".to_owned(); behaviors.len()]).unwrap();
        let calls = Cell::new(0);
        let result = nodes.read(|_| {
            let behavior = behaviors[calls.replace(calls.get() + 1)];
            async move {
                match behavior {
                    Behavior::Answers => Ok(()),
                    Behavior::Hangs => std::future::pending().await,
                    Behavior::Down => Err(Error::from(Status::unavailable("connection refused"))),
                    Behavior::Fails(reason) => Err(Error::from(Status::from(Failure::new(reason)))),
                }
            }
        });
        (result.await.map_err(|error| error.reason()), calls.get())
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_passes_over_dead_and_hanging_nodes() {
        use Behavior::{Answers, Down, Fails, Hangs};
        let unavailable = Reason::ShardUnavailable;
        let unknown = Reason::AccountNotFound;
        assert_eq!(read(&[Answers, Down]).await, (Ok(()), 1));
        assert_eq!(read(&[Hangs, Down, Fails(unavailable), Answers]).await, (Ok(()), 4));
        assert_eq!(read(&[Hangs, Fails(unknown), Answers]).await, (Err(Some(unknown)), 2));
        assert_eq!(read(&[Down, Fails(unavailable), Down, Hangs]).await, (Err(Some(unavailable)), 4));
        assert_eq!(read(&[Hangs, Hangs]).await, (Err(None), 2));
    }

    #[tokio::test(start_paused = true)]
    async fn frozen_nodes_do_not_hold_back_the_answer_of_the_last_one() {
        let net: Arc<dyn Net> = Arc::new(Tcp);
        let nodes = Nodes::connect(&net, &vec!["127.0.0.1:1".to_owned(); 3]).unwrap();
        let calls = Cell::new(0);
        let call = |_| {
            let is_first = calls.replace(calls.get() + 1) == 0;
            async move { if is_first { Ok(()) } else { std::future::pending().await } }
        };
        tokio::time::timeout(READ_TIMEOUT / 2, nodes.read_best(call, |()| true)).await.unwrap().unwrap();
        assert_eq!(calls.get(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_cut_off_node_answers_only_if_no_other_does() {
        let net: Arc<dyn Net> = Arc::new(Tcp);
        for (replies, expected) in [(["cut off", "connected"], "connected"), (["cut off", "cut off"], "cut off")] {
            let nodes = Nodes::connect(&net, &vec!["127.0.0.1:1".to_owned(); 2]).unwrap();
            let calls = Cell::new(0);
            let call = |_| std::future::ready(Ok(replies[calls.replace(calls.get() + 1)]));
            assert_eq!(nodes.read_best(call, |reply| *reply == "cut off").await.unwrap(), expected);
        }
    }
}
