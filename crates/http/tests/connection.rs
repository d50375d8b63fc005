//! A connection over an in-memory stream, on the paused clock.
#![allow(clippy::unwrap_used)]

use std::pin::pin;
use std::time::Duration;

use axum::response::Response;
use kindred_http::{Connection, Ending, Handler, http1, http2};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
/// Starts with the same byte as the HTTP/2 preface.
const REQUEST: &[u8] = b"POST /path HTTP/1.1\r\nhost: a\r\n\r\n";

/// What a client receives for `input`, sent byte by byte. `ending` comes after one second, and a response after two.
async fn exchange(input: &[u8], ending: Ending, grace: Duration) -> Vec<u8> {
    let (mut client, server) = tokio::io::duplex(1024);
    let handler = Handler::new(|request| async move {
        sleep(2 * SECOND).await;
        Ok(Response::new(format!("{} {}", request.method(), request.uri()).into()))
    });
    let connection = Connection::either(http1(8192), http2(8192, 1), Box::new(server), handler);
    let serving = tokio::spawn(async move {
        let ending = pin!(async {
            sleep(SECOND).await;
            ending
        });
        connection.serve(ending, grace).await.unwrap()
    });
    for byte in input {
        client.write_u8(*byte).await.unwrap();
        sleep(Duration::from_millis(1)).await;
    }
    let mut output = Vec::new();
    client.read_to_end(&mut output).await.unwrap();
    assert_eq!(serving.await.unwrap(), ending);
    output
}

#[tokio::test(start_paused = true)]
async fn a_request_finishes_only_within_the_grace_of_an_expired_connection() {
    assert!(exchange(REQUEST, Ending::Expired, 2 * SECOND).await.ends_with(b"POST /path"));
    assert_eq!(exchange(REQUEST, Ending::Expired, SECOND / 2).await, b"");
    assert_eq!(exchange(REQUEST, Ending::Stalled, 2 * SECOND).await, b"");
}

#[tokio::test(start_paused = true)]
async fn only_the_whole_preface_selects_http2() {
    const SETTINGS_FRAME: u8 = 4;
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    assert_eq!(exchange(preface, Ending::Expired, SECOND).await[3], SETTINGS_FRAME);
    assert_eq!(exchange(&preface[..23], Ending::Expired, SECOND).await, b"");
}
