//! The public listener: accepts connections within the limits, and drains them on shutdown.

pub(crate) mod activity;
mod connection;
mod handshakes;
pub(crate) mod tls;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use kindred_health::facts::FactKind;
use kindred_health::steps::Step;
use kindred_http::budget::Claim;
use kindred_wire::accept::{Accept, accept_until};
use tokio::net::{TcpListener, TcpStream};

use self::connection::Server;
pub(crate) use self::connection::jitter;
use crate::quota::{Exceeded, Holder, Permit, Quotas};
use crate::request::client::Peer;
use crate::{State, metrics};

/// Connections that may wait to be accepted, unless the system's limit is lower. The usual 128 overflow in a wave of
/// reconnections, and a client repeats a dropped SYN only after a second or more.
const BACKLOG: i32 = 4_096;

/// Records failed accepts, and logs the first of each series.
struct LoggingListener {
    state: Arc<State>,
    listener: TcpListener,
    is_failing: bool,
}

impl Accept for LoggingListener {
    type Connection = (TcpStream, SocketAddr);

    async fn next_connection(&mut self) -> io::Result<Self::Connection> {
        let accepted = self.listener.accept().await;
        let was_failing = std::mem::replace(&mut self.is_failing, accepted.is_err());
        if let Err(error) = &accepted {
            self.state.sightings.record(
                FactKind::GatewayNotAccepting,
                self.state.env.clock.monotonic_ms(),
                error.to_string(),
            );
            if !was_failing {
                tracing::warn!(%error, "cannot accept connections; check the limit on open files");
            }
        }
        accepted
    }
}

pub(crate) async fn run(
    state: Arc<State>,
    listener: TcpListener,
    routes: axum::Router,
    shutdown: impl Future<Output = ()>,
) {
    let _ = socket2::SockRef::from(&listener).listen(BACKLOG);
    let listener = state.quotas.budget.pace(LoggingListener { state: state.clone(), listener, is_failing: false });
    let server = Server::new(state.clone(), routes);
    let mut connections = accept_until(listener, shutdown, |_, (stream, address), connections| {
        let peer = Peer::new(address.ip(), &state.config.trusted_proxies);
        match admit(&state.quotas, peer) {
            Ok((permit, claim)) => _ = connections.spawn(server.clone().serve(stream, peer, permit, claim)),
            Err(exceeded) => {
                if exceeded == Exceeded::Total {
                    state.sightings.record(
                        FactKind::GatewayNotAccepting,
                        state.env.clock.monotonic_ms(),
                        "it is at its limit".to_owned(),
                    );
                }
                state.counts.connection_refusal(peer.address, Some(Step::Open), &exceeded.refused());
            }
        }
    })
    .await;
    tokio::select! {
        () = server.drain() => {}
        () = async { while connections.join_next().await.is_some() {} } => {}
    }
}

fn admit(quotas: &Quotas, peer: Peer) -> Result<(Permit, Claim), Exceeded> {
    let permit = quotas.connections.acquire((!peer.is_trusted).then_some(Holder::address(peer.address)));
    let permit = permit.inspect_err(|_| metrics::record_rejection("connections"))?;
    Ok((permit, quotas.budget.admit(Some(peer.address)).ok_or(Exceeded::Total)?))
}
