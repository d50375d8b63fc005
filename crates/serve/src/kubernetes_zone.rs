//! Reads a node's zone from the label of its Kubernetes machine. Pods get that label only since Kubernetes 1.35.

use std::net::Ipv6Addr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use kindred_config::check_name;

/// Names the pod's machine, and thereby turns the lookup on.
const MACHINE_VARIABLE: &str = "KINDRED_KUBERNETES_NODE";
const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// In the data directory.
const FILE_NAME: &str = "zone";
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// A new role binding, or a new pod's network, can take a few seconds to work.
const ATTEMPTS_MAX: u32 = 5;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the zone, or an empty string if the lookup is off. A node must start while the API server is down, so it
/// then keeps the zone of its last start. Another zone would move shards.
pub async fn lookup(data_dir: &Path) -> String {
    let variable = |name: &str| std::env::var(name).unwrap_or_default();
    let machine = variable(MACHINE_VARIABLE);
    if machine.is_empty() {
        return String::new();
    }
    let server = server_url(&variable("KUBERNETES_SERVICE_HOST"), &variable("KUBERNETES_SERVICE_PORT"));
    or_last(read_zone(&server, Path::new(SERVICE_ACCOUNT_DIR), &machine).await, &data_dir.join(FILE_NAME), &machine)
}

fn or_last(read: anyhow::Result<Option<String>>, file: &Path, machine: &str) -> String {
    let zone = match read {
        Ok(zone) => zone.unwrap_or_default(),
        Err(error) => {
            let zone = std::fs::read_to_string(file).ok().filter(|zone| check_name("node.zone", zone).is_ok());
            tracing::warn!(
                machine,
                last_zone = zone,
                "cannot read the zone: {error:#}; check that the pod can reach the API server and that its service \
                 account may get Nodes, then restart it"
            );
            return zone.unwrap_or_default();
        }
    };
    if zone.is_empty() {
        tracing::warn!(machine, "starting without a zone, because the machine has no label {ZONE_LABEL}");
    } else {
        tracing::info!(machine, zone, "read the zone from Kubernetes");
    }
    if let Err(error) = std::fs::write(file, &zone) {
        tracing::warn!(file = %file.display(), %error, "cannot save the zone for the next start");
    }
    zone
}

fn server_url(host: &str, port: &str) -> String {
    if host.parse::<Ipv6Addr>().is_ok() { format!("https://[{host}]:{port}") } else { format!("https://{host}:{port}") }
}

async fn read_zone(server: &str, service_account: &Path, machine: &str) -> anyhow::Result<Option<String>> {
    let read = |name: &str| {
        let path = service_account.join(name);
        std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))
    };
    let token = read("token")?;
    let trust = read("ca.crt")?;
    // Fails only if a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    // A redirect or a proxy would receive the token.
    let client = reqwest::Client::builder()
        .timeout(REQUEST_TIMEOUT)
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
        .tls_certs_only(reqwest::Certificate::from_pem_bundle(trust.as_bytes())?)
        .build()?;
    let url = format!("{server}/api/v1/nodes/{machine}");
    for _ in 1..ATTEMPTS_MAX {
        if let Ok(zone) = request_zone(&client, &url, token.trim()).await {
            return Ok(zone);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    request_zone(&client, &url, token.trim()).await
}

async fn request_zone(client: &reqwest::Client, url: &str, token: &str) -> anyhow::Result<Option<String>> {
    let response = client.get(url).bearer_auth(token).send().await?;
    let status = response.status();
    ensure!(status.is_success(), "{url} answered {status}");
    let body = response.bytes().await?;
    let node: serde_json::Value = serde_json::from_slice(&body).with_context(|| format!("decode {url}"))?;
    // Every value that Kubernetes allows for a label is a valid zone name.
    Ok(node["metadata"]["labels"][ZONE_LABEL].as_str().filter(|zone| !zone.is_empty()).map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    const LABELLED: &str = r#"{"metadata": {"labels": {"topology.kubernetes.io/zone": "eu-1a"}}}"#;

    /// Reads the zone from a server that gives these answers in order.
    async fn read_from(answers: &[(u16, &str)]) -> anyhow::Result<Option<String>> {
        let account = tempfile::tempdir().unwrap();
        std::fs::write(account.path().join("token"), "secret\n").unwrap();
        std::fs::write(account.path().join("ca.crt"), "").unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = format!("http://{}", listener.local_addr().unwrap());
        let serve = async {
            for (status, body) in answers {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = String::new();
                while !request.ends_with("\r\n\r\n") {
                    request.push(char::from(stream.read_u8().await.unwrap()));
                }
                assert!(request.starts_with("GET /api/v1/nodes/machine-1 "), "{request}");
                assert!(request.contains("authorization: Bearer secret\r\n"), "{request}");
                let length = body.len();
                let answer = format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n");
                stream.write_all((answer + *body).as_bytes()).await.unwrap();
            }
        };
        let both = futures::future::join(serve, read_zone(&server, account.path(), "machine-1"));
        tokio::time::timeout(Duration::from_secs(60), both).await.unwrap().1
    }

    #[tokio::test]
    async fn the_zone_is_the_machines_label() {
        assert_eq!(read_from(&[(200, LABELLED)]).await.unwrap().as_deref(), Some("eu-1a"));
        assert_eq!(read_from(&[(200, r#"{"metadata": {}}"#)]).await.unwrap(), None);
    }

    #[tokio::test]
    async fn a_failure_is_retried_and_then_reported() {
        assert_eq!(read_from(&[(503, ""), (200, LABELLED)]).await.unwrap().as_deref(), Some("eu-1a"));
        let error = read_from(&[(403, ""); ATTEMPTS_MAX as usize]).await.unwrap_err().to_string();
        assert!(error.ends_with("/api/v1/nodes/machine-1 answered 403 Forbidden"), "{error}");
    }

    #[test]
    fn a_failed_lookup_keeps_the_last_zone() {
        let dir = tempfile::tempdir().unwrap();
        let zone = |read| or_last(read, &dir.path().join(FILE_NAME), "machine-1");
        let down = || Err(anyhow::anyhow!("connection refused"));
        assert_eq!(
            [down(), Ok(Some("eu-1a".into())), down(), Ok(None), down()].map(zone),
            ["", "eu-1a", "eu-1a", "", ""]
        );
    }

    #[test]
    fn an_ipv6_host_is_bracketed() {
        assert_eq!(server_url("::1", "443"), "https://[::1]:443");
        assert_eq!(server_url("127.0.0.1", "443"), "https://127.0.0.1:443");
    }
}
