//! `--address-file`: the nodes' addresses, which change while the gateway runs.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::uri::Authority;
use kindred_client::Client;
use kindred_core::limits::{ADDRESS_BYTES_MAX, NODES_MAX};
use kindred_gateway::PublicGateway;
use kindred_process::text_file;
use kindred_wire::net::{Listener, Net, Stream};
use kindred_wire::shards::BoxFuture;
use kindred_wire::tls::Expiry;
use tokio::sync::watch;

const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct AddressFile {
    path: PathBuf,
    addresses: watch::Sender<Vec<String>>,
    logged_problem: Option<String>,
}

impl AddressFile {
    /// Reads the file. `fallback` applies until it has a valid list, because another process may yet have to write it.
    pub(super) fn open(path: PathBuf, fallback: &[String]) -> Self {
        let mut file = Self { path, addresses: watch::Sender::new(fallback.to_vec()), logged_problem: None };
        file.reload();
        file
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.addresses.borrow().clone()
    }

    /// Wraps `inner` so that a connection closes once its address leaves the list. Streams would keep it open.
    pub(super) fn net(&self, inner: Arc<dyn Net>) -> Arc<dyn Net> {
        Arc::new(ListedNet { inner, addresses: self.addresses.clone() })
    }

    /// Passes every change to the gateway and to the client of its revocation feed. Never returns.
    pub(super) async fn follow(mut self, gateway: PublicGateway, client: Client) {
        let apply = |addresses: &[String]| {
            gateway.set_addresses(addresses)?;
            anyhow::Ok(client.set_addresses(addresses)?)
        };
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            if self.reload()
                && let Err(error) = apply(&self.addresses())
            {
                tracing::error!(%error, "cannot use the addresses in --address-file");
            }
        }
    }

    /// Returns whether the list has changed.
    fn reload(&mut self) -> bool {
        let read = text_file::read(&self.path).map_err(|error| error.to_string()).and_then(|text| parse(&text));
        let logged = std::mem::replace(&mut self.logged_problem, read.as_ref().err().cloned());
        match read {
            Ok(addresses) if addresses != self.addresses() => {
                tracing::info!(nodes = addresses.join(","), "using the nodes in --address-file");
                self.addresses.send_replace(addresses);
                return true;
            }
            Err(error) if logged != self.logged_problem => {
                let nodes = self.addresses().join(",");
                tracing::warn!(file = %self.path.display(), error, nodes, "ignoring --address-file; the nodes stay");
            }
            _ => {}
        }
        false
    }
}

fn parse(text: &str) -> Result<Vec<String>, String> {
    let is_dialable = |parsed: Authority| !parsed.host().is_empty() && parsed.port_u16().is_some_and(|port| port > 0);
    let mut addresses = Vec::new();
    for (line, number) in text.lines().map(str::trim).zip(1_usize..) {
        if line.is_empty() || line.starts_with('#') || addresses.iter().any(|address| address == line) {
            continue;
        }
        if line.len() > ADDRESS_BYTES_MAX || line.contains(['@', ',']) || !line.parse().is_ok_and(is_dialable) {
            return Err(format!("line {number} is not one host:port"));
        }
        if addresses.len() == NODES_MAX {
            return Err(format!("it has more than {NODES_MAX} addresses"));
        }
        addresses.push(line.to_owned());
    }
    if addresses.is_empty() { Err("it has no address".to_owned()) } else { Ok(addresses) }
}

struct ListedNet {
    inner: Arc<dyn Net>,
    addresses: watch::Sender<Vec<String>>,
}

impl Net for ListedNet {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Stream>> {
        let dialled = self.inner.dial(address.clone());
        let mut addresses = self.addresses.subscribe();
        let removed = Box::pin(async move {
            let _ = addresses.wait_for(|listed| !listed.contains(&address)).await;
            format!("{address} is no longer in --address-file")
        });
        Box::pin(async move { Ok(dialled.await?.close_when(removed)) })
    }

    fn unready_reason(&self) -> Option<String> {
        self.inner.unready_reason()
    }

    fn certificate_expiry(&self) -> Option<Expiry> {
        self.inner.certificate_expiry()
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        self.inner.listen(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_file_keeps_the_previous_list() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = AddressFile::open(dir.path().join("addresses"), &["a:1".to_owned()]);
        assert_eq!(file.addresses(), ["a:1"]);
        for text in ["# nearest first\r\nb:1\r\n [::1]:2\n\nb:1", "", "c:1\nd", "c:1,d:1", "http://c:1", ":1", "c:0"] {
            std::fs::write(&file.path, text).unwrap();
            assert_eq!(file.reload(), text.starts_with('#'), "{text}");
            assert_eq!(file.addresses(), ["b:1", "[::1]:2"]);
        }
    }

    #[test]
    fn parsed_addresses_are_valid_endpoints() {
        kindred_test_support::fuzz::run_text(1, &["a.example:1\n# b\n[::1]:7400\n"], 2_000, |text| {
            for address in parse(text).unwrap_or_default() {
                tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap();
            }
        });
    }
}
