//! An app's webhook endpoint, which records what it is sent.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::State;
use axum::response::IntoResponse as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use kindred_wire::net::Stream;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::support::wait_for;

pub type Deliveries = Arc<Mutex<Vec<(Uri, HeaderMap, Bytes)>>>;

/// Accepts deliveries on every path but `/moved`, which redirects, and `/gone`.
pub struct Receiver {
    pub url: String,
    pub deliveries: Deliveries,
}

impl Receiver {
    pub async fn start() -> Self {
        Self::start_with(None).await
    }

    pub async fn start_with(tls: Option<TlsAcceptor>) -> Self {
        let receive = async |State(all): State<Deliveries>, uri: Uri, headers: HeaderMap, body: Bytes| {
            let status = match uri.path() {
                "/moved" => StatusCode::TEMPORARY_REDIRECT,
                "/gone" => StatusCode::GONE,
                _ => StatusCode::OK,
            };
            all.lock().push((uri, headers, body));
            (status, [("location", "/elsewhere")], "no such user").into_response()
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let deliveries = Deliveries::default();
        let url = format!("{}://{}", if tls.is_some() { "https" } else { "http" }, listener.local_addr().unwrap());
        let routes = axum::Router::new().fallback(receive).with_state(deliveries.clone());
        tokio::spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                tokio::spawn(serve(tcp, tls.clone(), routes.clone()));
            }
        });
        Self { url, deliveries }
    }

    /// Waits for `count` deliveries to `/live` of events that match, and returns the events.
    pub async fn wait(&self, count: usize, matches: impl Fn(&Value) -> bool) -> Vec<Value> {
        wait_for("deliveries", async || {
            let all = self.deliveries.lock().clone().into_iter().filter(|(uri, ..)| uri.path() == "/live");
            let all: Vec<Value> = all.map(|(.., body)| serde_json::from_slice(&body).unwrap()).collect();
            let found: Vec<_> = all.iter().filter(|event| matches(event)).cloned().collect();
            if found.len() >= count { Ok(found) } else { Err(format!("{all:?}")) }
        })
        .await
    }

    pub fn assert_signed_by(&self, secrets: &[&str]) {
        for (_, headers, body) in self.deliveries.lock().iter() {
            let header = |name: &str| headers[name].to_str().unwrap();
            assert_eq!(serde_json::from_slice::<Value>(body).unwrap()["id"], header("webhook-id"));
            let content =
                [format!("{}.{}.", header("webhook-id"), header("webhook-timestamp")).as_bytes(), body].concat();
            let sign = |secret: &&str| {
                let key = STANDARD.decode(secret.trim_start_matches("whsec_")).unwrap();
                let tag = ring::hmac::sign(&ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &key), &content);
                format!("v1,{}", STANDARD.encode(tag))
            };
            assert_eq!(header("webhook-signature"), secrets.iter().map(sign).collect::<Vec<_>>().join(" "));
        }
    }
}

async fn serve(tcp: TcpStream, tls: Option<TlsAcceptor>, routes: axum::Router) -> std::io::Result<()> {
    let stream = match tls {
        Some(tls) => Stream::new(tls.accept(tcp).await?),
        None => Stream::new(tcp),
    };
    let io = TokioIo::new(stream);
    let service = TowerToHyperService::new(routes);
    let connection = hyper::server::conn::http1::Builder::new().serve_connection(io, service);
    connection.await.map_err(std::io::Error::other)
}

pub fn about(account: &str) -> impl Fn(&Value) -> bool {
    move |event| event["data"]["account"] == account
}
