//! The public listener: accepts connections within the limits, and drains them on shutdown.

mod activity;
mod connection;
pub(crate) mod tls;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::request::client::Peer;
use crate::{State, metrics};

/// Pause after a failed accept, which would otherwise fail again at once while file descriptors are short.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

pub(crate) async fn run(
    state: Arc<State>,
    listener: TcpListener,
    routes: axum::Router,
    shutdown: impl Future<Output = ()>,
) {
    let (mut shutdown, closing) = (pin!(shutdown), CancellationToken::new());
    let (mut connections, mut is_failing) = (JoinSet::new(), false);
    loop {
        let accepted = tokio::select! {
            biased;
            () = &mut shutdown => break,
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        let was_failing = std::mem::replace(&mut is_failing, accepted.is_err());
        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if !was_failing {
                    tracing::warn!(%error, "cannot accept connections; check the limit on open files");
                }
                sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let peer = Peer::new(address.ip(), &state.config.trusted_proxies);
        let Ok(permit) = state.quotas.connections.acquire((!peer.is_trusted).then_some(peer.address)) else {
            metrics::record_rejection("connections");
            continue;
        };
        let served = connection::serve(state.clone(), routes.clone(), stream, peer, closing.child_token());
        connections.spawn(async move {
            served.await;
            drop(permit);
        });
    }
    drop(listener);
    closing.cancel();
    while connections.join_next().await.is_some() {}
}
