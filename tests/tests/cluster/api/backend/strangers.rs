//! Connections without a key.

use kindred_backend::limits::CONNECTIONS_MAX;
use kindred_core::id::hex;
use kindred_process::open_files;
use kindred_tests::run_test;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{App, Backend, KEY, PLAINTEXT_NODE};

#[tokio::test]
async fn idle_connections_without_a_key_displace_no_backend_and_block_no_sign_out() {
    run_test(async {
        let mut sockets = 2 * CONNECTIONS_MAX;
        assert_eq!(open_files::fit(0, &mut [("connections", &mut sockets)]).unwrap(), None);
        let app = App::start("1h", &[]).await;
        let (_, [laptop]) = app.account("ann").await;
        let backend = &app.backends[PLAINTEXT_NODE];
        let connect = async |headers: &str| {
            let mut stream = TcpStream::connect(backend.url.trim_start_matches("http://")).await.unwrap();
            exchange(&mut stream, headers).await;
            stream
        };
        let mut pooled = connect(&format!("authorization: Bearer {KEY}\r\n")).await;
        let mut idle = Vec::new();
        for _ in 0..CONNECTIONS_MAX + 10 {
            idle.push(connect("").await);
        }
        let sign_out = json!({ "account": "ann", "session": hex(laptop.as_bytes()), "reason": "stolen" });
        Backend::new(&backend.url, KEY, b"").ok("sign-out", sign_out).await;
        exchange(&mut pooled, "").await;
    })
    .await;
}

async fn exchange(stream: &mut TcpStream, headers: &str) {
    stream.write_all(format!("HEAD /health HTTP/1.1\r\nhost: a\r\n{headers}\r\n").as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        assert_ne!(stream.read_buf(&mut head).await.unwrap(), 0, "the connection was closed");
    }
}
