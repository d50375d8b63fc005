//! Buckets with Object Lock, lifecycle rules and temporary credentials, played by a server on loopback.
#![allow(clippy::unwrap_used)]

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

use kindred_backup::{BackupKey, Error, Location, Name, Restore, S3Settings, Writer};
use kindred_core::id::ClusterId;

/// A status and a body.
type Reply = (u16, Vec<u8>);

const UPLOADED: &str = "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>";
const STATIC_KEY: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")];

/// Returns the server's URL, and each request with the status of its reply.
fn serve(mut reply: impl FnMut(&str) -> Reply + Send + 'static) -> (String, Receiver<(String, u16)>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (sender, requests) = channel();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let request = read_request(&stream);
            let (status, body) = reply(&request);
            let checksum = header(&request, "x-amz-checksum-sha256: ").unwrap_or_default();
            let length = body.len();
            let last = body.len().saturating_sub(1);
            let head = format!(
                "HTTP/1.1 {status} -\r\netag: 1\r\nx-amz-checksum-sha256: {checksum}\r\nconnection: close\r\n\
                 last-modified: Wed, 01 Jan 2020 00:00:00 GMT\r\ncontent-range: bytes 0-{last}/{length}\r\n\
                 content-length: {length}\r\n\r\n"
            );
            let _ = sender.send((request, status));
            let _ = stream.write_all(&[head.into_bytes(), body].concat());
        }
    });
    (url, requests)
}

fn read_request(stream: &TcpStream) -> String {
    let mut reader = BufReader::new(stream);
    let head: Vec<_> = reader.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    let head = head.join("\n");
    let mut body = vec![0; header(&head, "content-length: ").map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body).unwrap();
    format!("{head}\n\n{}", String::from_utf8_lossy(&body))
}

fn header<'a>(request: &'a str, prefix: &str) -> Option<&'a str> {
    request.lines().find_map(|line| line.strip_prefix(prefix))
}

fn refusal(status: u16, code: &str) -> Reply {
    (status, format!("<Error><Code>{code}</Code><Message>no</Message><Token-0>private</Token-0></Error>").into())
}

fn open(endpoint: &str, variables: &[(&str, &str)]) -> Location {
    let all = variables.iter().copied().chain([("AWS_ENDPOINT_URL", endpoint)]);
    let variables = all.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    Location::open("s3://bucket", &S3Settings { variables, use_instance_credentials: false }).unwrap()
}

fn name(time_ms: u64) -> Name {
    Name { time_ms, cluster: ClusterId([7; 16]), incarnation: 0 }
}

fn upload(location: &Location) -> Result<(), Error> {
    let mut upload = location.upload(name(1))?;
    upload.write_all(b"backup")?;
    upload.publish().map(drop)
}

#[track_caller]
fn assert_advice(error: &Error, advice: &str) {
    let text = error.to_string();
    assert!(text.contains(advice) && !text.contains("private"), "{text}");
}

#[test]
fn backups_and_markers_are_sent_again_with_a_checksum() {
    let (url, requests) = serve(|request| {
        let is_refused = request.starts_with("PUT") && header(request, "x-amz-checksum-sha256: ").is_none();
        if is_refused { refusal(400, "InvalidRequest") } else { (200, UPLOADED.into()) }
    });
    let location = open(&url, &STATIC_KEY);
    upload(&location).unwrap();
    location.reserve(name(1).cluster, 16).unwrap();
    location.record(Restore { backup: name(1), incarnation: 16 }).unwrap();
    let summary = |(request, status): (String, u16)| format!("{} {status}", request.split(' ').next().unwrap());
    assert_eq!(
        requests.try_iter().map(summary).collect::<Vec<_>>().join(", "),
        "POST 200, PUT 400, DELETE 200, POST 200, PUT 200, POST 200, PUT 400, PUT 200, PUT 400, PUT 200"
    );
}

#[test]
fn a_refused_checksum_does_not_hide_the_first_error() {
    let (url, _) = serve(|request| match (request.starts_with("PUT"), header(request, "x-amz-checksum-sha256: ")) {
        (true, None) => refusal(400, "QuotaExceeded"),
        (true, Some(_)) => refusal(400, "InvalidArgument"),
        (false, _) => (200, UPLOADED.into()),
    });
    assert_advice(&upload(&open(&url, &STATIC_KEY)).unwrap_err(), "the bucket is full");
}

#[test]
fn an_unknown_ca_names_the_variable() {
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let config = rustls::ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![issued.cert.der().clone()], issued.signing_key.into()).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let _ = rustls::ServerConnection::new(config.clone()).unwrap().complete_io(&mut stream);
        }
    });
    assert_advice(&upload(&open(&url, &STATIC_KEY)).unwrap_err(), "give its PEM file in AWS_CA_BUNDLE");
}

#[test]
fn each_refusal_gets_its_own_advice() {
    for (reply, advice) in [
        (refusal(403, "AccessDenied"), "allow s3:PutObject"),
        (refusal(403, "InvalidAccessKeyId"), "check AWS_ACCESS_KEY_ID"),
        (refusal(403, "SignatureDoesNotMatch"), "check AWS_SECRET_ACCESS_KEY"),
        (refusal(403, "RequestTimeTooSkewed"), "clock"),
        (refusal(403, "SecondLevelDomainForbidden"), "AWS_VIRTUAL_HOSTED_STYLE_REQUEST"),
        (refusal(400, "ExpiredToken"), "have expired"),
        (refusal(400, "AuthorizationHeaderMalformed"), "another region"),
        (refusal(301, "PermanentRedirect"), "another region"),
        (refusal(404, "NoSuchBucket"), "create the bucket"),
        (refusal(404, "NoSuchUpload"), "incomplete uploads"),
        ((413, b"<html>".to_vec()), "a proxy limits"),
    ] {
        let (url, _) =
            serve(move |request| if request.starts_with("PUT") { reply.clone() } else { (200, UPLOADED.into()) });
        assert_advice(&upload(&open(&url, &STATIC_KEY)).unwrap_err(), advice);
    }
}

/// Prunes the backups 1 to 4, of which 2 is archived and 3 has just expired. Deleting 4 fails with `message`.
/// Also returns whether 1 was deleted.
fn prune(message: &'static str) -> (Result<Vec<Name>, Error>, bool) {
    let key = BackupKey::parse(&BackupKey::generate()).unwrap();
    let files = [1, 2, 3, 4].map(|time| {
        let file = Writer::create(Vec::<u8>::new(), &key.node_key(), &name(time)).unwrap().finish().unwrap();
        (time, name(time).to_string(), file)
    });
    let rows = files.each_ref().map(|(_, key, file)| {
        let time = "<LastModified>2020-01-01T00:00:00Z</LastModified>";
        format!("<Contents><Key>{key}</Key><Size>{}</Size>{time}</Contents>", file.len())
    });
    let (url, requests) = serve(move |request| {
        let Some((time, key, file)) = files.iter().find(|(_, key, _)| request.contains(key.as_str())) else {
            return (200, format!("<ListBucketResult>{}</ListBucketResult>", rows.concat()).into());
        };
        let result = match (request.starts_with("GET"), *time) {
            (true, 2) => return refusal(403, "InvalidObjectState"),
            (true, 3) => return refusal(404, "NoSuchKey"),
            (true, _) => return (206, file.clone()),
            (false, 4) => {
                format!("<Error><Key>{key}</Key><Code>AccessDenied</Code><Message>{message}</Message></Error>")
            }
            (false, _) => format!("<Deleted><Key>{key}</Key></Deleted>"),
        };
        (200, format!("<DeleteResult>{result}</DeleteResult>").into())
    });
    let pruned = open(&url, &STATIC_KEY).prune(&name(5), 1, &key);
    let oldest = name(1).to_string();
    let is_deleted = requests.try_iter().any(|(request, _)| request.starts_with("POST") && request.contains(&oldest));
    (pruned.map(|pruned| pruned.skipped.into_iter().map(|(name, _)| name).collect()), is_deleted)
}

#[test]
fn pruning_continues_past_locked_archived_and_expired_backups() {
    let (skipped, is_oldest_deleted) = prune("Access Denied because object protected by object lock.");
    assert_eq!((skipped.unwrap(), is_oldest_deleted), (vec![name(4), name(3), name(2)], true));

    let (denied, is_oldest_deleted) = prune("Access Denied");
    assert_advice(&denied.unwrap_err(), "allow s3:DeleteObject");
    assert!(is_oldest_deleted);
}

/// The server is also the proxy, so no name is resolved.
#[test]
fn virtual_hosted_requests_name_the_bucket_once() {
    let (proxy, requests) = serve(|_| (200, "<ListBucketResult></ListBucketResult>".into()));
    let style = ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true");
    let variables = [STATIC_KEY[0], STATIC_KEY[1], style, ("AWS_PROXY_URL", proxy.as_str())];
    let port = proxy.rsplit(':').next().unwrap();
    for host in ["localhost", "bucket.localhost"] {
        open(&format!("http://{host}:{port}"), &variables).list().unwrap();
        let (request, _) = requests.try_recv().unwrap();
        assert!(request.starts_with(&format!("GET http://bucket.localhost:{port}/")), "{request}");
    }
}

fn open_in_container(endpoint: &str, credentials: &str, token: &tempfile::NamedTempFile) -> Location {
    let token = ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token.path().to_str().unwrap());
    open(endpoint, &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", credentials), token])
}

#[test]
fn container_credentials_are_renewed_during_an_upload() {
    let mut issued = 0;
    let (credentials, _) = serve(move |_| {
        issued += 1;
        let rest = r#""SecretAccessKey": "b", "Token": "c", "Expiration": "2020-01-01T00:00:00Z""#;
        (200, format!(r#"{{"AccessKeyId": "key{issued}", {rest}}}"#).into())
    });
    let (url, requests) = serve(|_| (200, UPLOADED.into()));
    let token = tempfile::NamedTempFile::new().unwrap();
    upload(&open_in_container(&url, &credentials, &token)).unwrap();
    let has_first_key: Vec<_> = requests.try_iter().map(|(request, _)| request.contains("Credential=key1/")).collect();
    assert_eq!(has_first_key, [true, false, false]);
}

#[test]
fn a_failing_credential_source_is_not_blamed_on_the_bucket() {
    let (url, _) = serve(|_| refusal(403, "AccessDenied"));
    let token = tempfile::NamedTempFile::new().unwrap();
    let location = open_in_container(&url, &format!("{url}/credentials"), &token);
    assert_advice(&location.list().unwrap_err(), "associated with a role");

    let absent = format!("{}.absent", token.path().display());
    let sts = url.replace("http:", "https:");
    let role = ("AWS_ROLE_ARN", "role");
    let variables = [role, ("AWS_WEB_IDENTITY_TOKEN_FILE", absent.as_str()), ("AWS_ENDPOINT_URL_STS", sts.as_str())];
    assert_advice(&open(&url, &variables).list().unwrap_err(), "mount the workload identity's token");
}
