//! A bucket with Object Lock, which refuses every upload without a checksum.
#![allow(clippy::unwrap_used)]

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use kindred_backup::{Location, Name, Restore, S3Settings};
use kindred_core::id::ClusterId;

/// Answers one request, and returns its method and status.
fn answer(mut stream: TcpStream) -> String {
    let mut reader = BufReader::new(&stream);
    let head: Vec<_> = reader.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));
    let length = header("content-length: ").map_or(0, |length| length.parse().unwrap());
    reader.read_exact(&mut vec![0; length]).unwrap();
    let (method, checksum) = (head[0].split(' ').next().unwrap(), header("x-amz-checksum-sha256: "));
    let status = if method == "PUT" && checksum.is_none() { 400 } else { 200 };
    let body = "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>";
    let headers = format!("etag: 1\r\nx-amz-checksum-sha256: {}\r\nconnection: close", checksum.unwrap_or_default());
    write!(stream, "HTTP/1.1 {status} -\r\n{headers}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
    format!("{method} {status}")
}

#[test]
fn backups_and_markers_are_sent_again_with_a_checksum() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let expected = "POST 200, PUT 400, POST 200, DELETE 200, PUT 200, POST 200, PUT 400, PUT 200, PUT 400, PUT 200";
    let requests =
        move || listener.incoming().take(expected.split(", ").count()).map(|it| answer(it.unwrap())).collect();
    let server = std::thread::spawn(requests);
    let variables = [("AWS_ENDPOINT_URL", &*endpoint), ("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let location = Location::open("s3://bucket", &S3Settings { variables, use_instance_credentials: false }).unwrap();

    let name = Name { time_ms: 1, cluster: ClusterId([7; 16]), incarnation: 0 };
    let mut upload = location.upload(name).unwrap();
    upload.write_all(b"backup").unwrap();
    upload.publish().unwrap();
    location.reserve(name.cluster, 16).unwrap();
    location.record(Restore { backup: name, incarnation: 16 }).unwrap();
    let answers: Vec<String> = server.join().unwrap();
    assert_eq!(answers.join(", "), expected);
}
