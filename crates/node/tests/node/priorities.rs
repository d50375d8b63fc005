//! Tests which calls overtake others. They write HTTP/2 frames directly, so that all calls arrive in one read.

use kindred_node::Limits;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::support::{TIMEOUT, TestNode};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const END_STREAM_AND_HEADERS: u8 = 5;
const BACKLOG: u32 = 200;
const OPEN_TICKET: &str = "/kindred.pairing.v1.Pairing/OpenTicket";

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// A call without a message, which its handler refuses at its first poll.
fn call(stream: u32, path: &str) -> Vec<u8> {
    // HPACK for `:method: POST`, `:scheme: http` and a literal `:path`.
    let fields = [&[0x83, 0x86, 0x04, u8::try_from(path.len()).unwrap()], path.as_bytes()].concat();
    frame(HEADERS, END_STREAM_AND_HEADERS, stream, &fields)
}

/// Sends a backlog of new pairings and then a call to `path`. Returns how many of those are answered before it.
async fn replies_before(node: &TestNode, path: &str) -> u32 {
    let mut connection = node.dial().await;
    let last = 2 * BACKLOG + 1;
    let mut bytes = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
    bytes.extend((1..last).step_by(2).flat_map(|stream| call(stream, OPEN_TICKET)));
    bytes.extend(call(last, path));
    connection.write_all(&bytes).await.unwrap();
    let mut replies = 0;
    loop {
        let [length @ .., kind] = connection.read_u32().await.unwrap().to_be_bytes();
        let _flags = connection.read_u8().await.unwrap();
        let stream = connection.read_u32().await.unwrap();
        let length = length.into_iter().fold(0, |sum, byte| sum * 256 + usize::from(byte));
        connection.read_exact(&mut vec![0; length]).await.unwrap();
        if stream == last {
            return replies;
        }
        replies += u32::from(kind == HEADERS);
    }
}

#[tokio::test]
async fn validations_and_unlinks_overtake_new_pairings_on_the_same_connection() {
    let node = TestNode::start(Limits::default()).await;
    for (method, overtakes) in [("Validate", true), ("Unlink", true), ("ListSessions", false)] {
        let path = format!("/kindred.session.v1.Session/{method}");
        let replies = tokio::time::timeout(TIMEOUT, replies_before(&node, &path)).await.unwrap();
        assert_eq!(replies < BACKLOG / 2, overtakes, "{method} was answered after {replies} new pairings");
    }
}
