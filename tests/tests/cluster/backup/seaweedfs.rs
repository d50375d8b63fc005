//! A SeaweedFS server on loopback, with one bucket.

use std::path::Path;
use std::process::{Command, Stdio};

use kindred_launcher::free_ports;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::Backups;
use crate::support::{KillOnDrop, temp_dir, wait_for};

const SERVICES: [&str; 4] = ["master", "volume", "filer", "s3"];
const IDENTITIES: &str = r#"{"identities": [
    {"name": "writer", "credentials": [{"accessKey": "writer", "secretKey": "secret"}],
     "actions": ["Read", "Write", "List"]},
    {"name": "uploader", "credentials": [{"accessKey": "uploader", "secretKey": "secret"}], "actions": ["Write"]},
    {"name": "reader", "credentials": [{"accessKey": "reader", "secretKey": "secret"}], "actions": ["Read", "List"]}
]}"#;

pub struct SeaweedFs {
    _process: KillOnDrop,
    /// The HTTP and gRPC port of each of [`SERVICES`].
    ports: Vec<u16>,
    _directory: tempfile::TempDir,
}

impl SeaweedFs {
    pub async fn start() -> Self {
        let tool = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/tool")).arg("weed").output();
        let tool = tool.unwrap();
        assert!(tool.status.success(), "{tool:?}");
        let directory = temp_dir();
        let ports = free_ports(2 * SERVICES.len()).unwrap();
        std::fs::write(directory.path().join("s3.json"), IDENTITIES).unwrap();
        let mut command = Command::new(String::from_utf8(tool.stdout).unwrap().trim());
        command.args(["server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-dir=."]);
        command.args(["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock"]);
        command.args(["-filer.localSocket=filer.sock", "-master.volumeSizeLimitMB=64", "-volume.max=32"]);
        command.arg("-volume.minFreeSpace=0");
        for (service, ports) in SERVICES.iter().zip(ports.chunks(2)) {
            command.args([format!("-{service}.port={}", ports[0]), format!("-{service}.port.grpc={}", ports[1])]);
        }
        // The test runner shows the log only if the test fails.
        let process = command.current_dir(&directory).stdout(Stdio::null()).spawn().unwrap();
        let server = Self { _process: KillOnDrop(process), ports, _directory: directory };
        let filer = server.address(2);
        let s3 = server.address(3);
        wait_for("SeaweedFS to serve S3", async || status_line(&s3, "GET /").await).await;
        wait_for("SeaweedFS to create the bucket", async || {
            let status = status_line(&filer, "POST /buckets/backups/").await?;
            // An attempt whose connection broke may have created it.
            if status.starts_with("HTTP/1.1 201") || status.starts_with("HTTP/1.1 409") { Ok(()) } else { Err(status) }
        })
        .await;
        server
    }

    fn address(&self, service: usize) -> String {
        format!("127.0.0.1:{}", self.ports[2 * service])
    }

    /// A location in the bucket, with the key of `backups`. `user` is `writer`, `uploader` or `reader`.
    pub(super) fn location(&self, backups: &Backups, user: &str) -> Backups {
        let variables = vec![
            ("AWS_ENDPOINT_URL", format!("http://{}", self.address(3))),
            ("AWS_ACCESS_KEY_ID", user.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "secret".to_owned()),
        ];
        Backups { location: "s3://backups/prod/kindred".into(), key: backups.key.clone(), variables }
    }
}

impl Drop for SeaweedFs {
    fn drop(&mut self) {
        // No flag moves these sockets.
        for (service, ports) in SERVICES.iter().zip(self.ports.chunks(2)) {
            let _ = std::fs::remove_file(format!("/tmp/seaweedfs-{service}-grpc-{}.sock", ports[1]));
        }
    }
}

/// Does not wait for the end of the response: on a busy machine, SeaweedFS ignores `connection: close`.
async fn status_line(address: &str, method_and_path: &str) -> Result<String, String> {
    let exchange = async {
        let mut stream = BufReader::new(TcpStream::connect(address).await?);
        let mut line = String::new();
        let request = format!("{method_and_path} HTTP/1.1\r\nhost: {address}\r\ncontent-length: 0\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        stream.read_line(&mut line).await.map(|_| line)
    };
    exchange.await.map_err(|error: std::io::Error| error.to_string())
}
