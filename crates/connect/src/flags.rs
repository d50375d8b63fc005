//! The flags that select a cluster and a certificate, and the client that they give.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kindred_client::{Client, RetryPolicy};
use kindred_config::certificates;
use kindred_process::output::Exit;
use kindred_wire::caller::Role;
use kindred_wire::net::{Net, Tcp};
use kindred_wire::tls::{Pattern, Tls};

/// How often a client checks its TLS files for changes.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
const TIMEOUT_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// Time after `--timeout` in which a command may still report, in its own words, what it was waiting for.
const TIMEOUT_GRACE: Duration = Duration::from_millis(500);

/// Flags that select the cluster.
#[derive(Debug, Clone, clap::Args)]
pub struct ClusterArgs {
    /// Nodes' client API addresses (listen.gateway), comma-separated. If one does not respond, the next is tried.
    #[arg(
        long,
        value_name = "HOST:PORT",
        env = "KINDRED_ADDRESS",
        value_delimiter = ',',
        default_value = "127.0.0.1:7400",
        global = true
    )]
    address: Vec<String>,
    /// Give up after this long, such as 30s or 5m. It limits a whole `ctl` command, and elsewhere each call.
    ///
    /// Until then, a call is retried while the cluster is unavailable. By default, it gets 12 attempts.
    #[arg(id = "cluster_timeout", long = "timeout", value_name = "DURATION", value_parser = parse_timeout)]
    #[arg(global = true)]
    timeout: Option<Duration>,
    #[command(flatten)]
    tls: TlsArgs,
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = kindred_process::duration::parse(text, Duration::from_secs(1))?;
    let is_valid = (kindred_process::duration::MILLISECOND..=TIMEOUT_MAX).contains(&timeout);
    if is_valid { Ok(timeout) } else { Err(format!("`{text}` must be between 1ms and 7d")) }
}

/// Flags that select the client's credentials.
#[derive(Debug, Clone, clap::Args)]
pub struct TlsArgs {
    /// Directory with the TLS files, as written by `kindred dev` or `kindred certificates`.
    ///
    /// It must contain ca.pem, gateway.pem and gateway.key. `kindred ctl` uses operator.pem and operator.key instead of
    /// the gateway files. A directory with tls.crt, tls.key and ca.crt also works, as does one that holds such a
    /// directory for each role. After `kindred setup`, the default is the machine's own certificates.
    #[arg(long, value_name = "DIR", env = "KINDRED_TLS", global = true)]
    tls: Option<PathBuf>,
    /// PEM file with the trusted CA certificates. Overrides the one in --tls.
    #[arg(long, value_name = "FILE", env = "KINDRED_CACERT", global = true)]
    cacert: Option<PathBuf>,
    /// PEM file with the client certificate, followed by any intermediates. Overrides the one in --tls.
    #[arg(long, value_name = "FILE", env = "KINDRED_CERT", global = true)]
    cert: Option<PathBuf>,
    /// PEM file with the client certificate's private key. Overrides the one in --tls.
    // Not named `key`: a global argument shares its value with a subcommand's argument of the same name.
    #[arg(long = "key", value_name = "FILE", env = "KINDRED_KEY", global = true)]
    certificate_key: Option<PathBuf>,
    /// SPIFFE IDs or DNS names of the nodes' certificates, as in tls.roles.node; repeatable or comma-separated.
    ///
    /// Not needed for certificates from `kindred certificates`. With other certificates, the default is to require the
    /// host name of --address.
    #[arg(long, value_name = "PATTERN", env = "KINDRED_SERVER_IDENTITY", value_delimiter = ',', global = true)]
    server_identity: Vec<Pattern>,
    /// Connect without TLS, to nodes that have tls.mode = "plaintext". Overrides the other TLS flags.
    #[arg(long, global = true)]
    plaintext: bool,
}

impl TlsArgs {
    /// Returns a transport that authenticates as `role`.
    pub fn net(&self, role: Role) -> anyhow::Result<Arc<dyn Net>> {
        Ok(reloading(self.load(role)?))
    }

    /// Loads the certificate of `role`; `None` with `--plaintext`.
    fn load(&self, role: Role) -> anyhow::Result<Option<Tls>> {
        // The explicit flag wins, because KINDRED_TLS may be exported for other commands.
        if self.plaintext {
            return Ok(None);
        }
        let given = [&self.cert, &self.certificate_key, &self.cacert];
        let in_directory = self.tls.as_deref().map(|dir| certificates::find(dir, role));
        if in_directory.is_none()
            && given.iter().all(|path| path.is_none())
            && let Some(files) = certificates::managed::find(role)
        {
            let advice = "cannot use this machine's certificate, which needs sudo and a running kindred-agent";
            return Tls::new(Arc::new(Tcp), files).map(Some).context(advice).map_err(Exit::usage);
        }
        let files = certificates::override_files(in_directory, given).ok_or_else(|| missing_files(role, given))?;
        let flags = if given.iter().all(|path| path.is_none()) { "--tls" } else { "--cert, --key and --cacert" };
        Tls::client(Arc::new(Tcp), files, &self.server_identity).map(Some).context(flags).map_err(Exit::usage)
    }
}

fn missing_files(role: Role, given: [&Option<PathBuf>; 3]) -> anyhow::Error {
    let flags = ["--cert (KINDRED_CERT)", "--key (KINDRED_KEY)", "--cacert (KINDRED_CACERT)"];
    let missing: Vec<_> = flags.into_iter().zip(given).filter(|(_, path)| path.is_none()).map(|it| it.0).collect();
    if missing.len() < flags.len() {
        return Exit::usage(format!("missing {}; pass all three TLS files, or --tls DIR", missing.join(" and ")));
    }
    Exit::usage(format!(
        "no TLS directory given; pass --tls DIR or set KINDRED_TLS to the directory with {0}.pem, {0}.key and ca.pem \
         (`kindred dev` prints it), pass --cacert, --cert and --key, or pass --plaintext if the nodes run without TLS",
        role.name()
    ))
}

/// Returns a TLS transport with the certificate of `holder` (a node name, `gateway` or `operator`) from `dir`, or plain
/// TCP without `dir`. Must be called inside a Tokio runtime.
pub fn net(dir: Option<&Path>, holder: &str) -> anyhow::Result<Arc<dyn Net>> {
    Ok(reloading(dir.map(|dir| load(dir, holder)).transpose()?))
}

fn load(dir: &Path, holder: &str) -> anyhow::Result<Tls> {
    Ok(Tls::new(Arc::new(Tcp), certificates::files(dir, holder))?)
}

fn reloading(tls: Option<Tls>) -> Arc<dyn Net> {
    let Some(tls) = tls.map(Arc::new) else { return Arc::new(Tcp) };
    // A long-running command may outlive its certificate.
    tokio::spawn(tls.clone().reload_loop(RELOAD_INTERVAL, Arc::default()));
    tls
}

impl ClusterArgs {
    /// Returns a client with the gateway role. Its calls give up after about ten seconds if no node is reachable.
    pub fn client(&self) -> anyhow::Result<Client> {
        self.client_as(Role::Gateway)
    }

    /// Like [`Self::client`], with the given role.
    pub fn client_as(&self, role: Role) -> anyhow::Result<Client> {
        self.client_over(self.tls.net(role)?)
    }

    /// Returns a transport that authenticates as `role`.
    pub fn net(&self, role: Role) -> anyhow::Result<Arc<dyn Net>> {
        self.tls.net(role)
    }

    /// The nodes' addresses, in order of preference.
    pub fn addresses(&self) -> &[String] {
        &self.address
    }

    /// The value of `--timeout`. A command that waits for the cluster should stop then, and say what it waited for.
    pub fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    /// Runs `command`, and abandons it once `--timeout` has passed.
    pub async fn within_timeout(&self, command: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
        let Some(timeout) = self.timeout else { return command.await };
        tokio::time::timeout(timeout + TIMEOUT_GRACE, command).await.unwrap_or_else(|_| {
            Err(Exit::unavailable(format!(
                "the command did not finish within --timeout {}; a change that it requested may still take effect, so \
                 run it again",
                humantime::format_duration(timeout)
            )))
        })
    }

    /// Loads the gateway's certificate, for a server that reloads it itself; `None` with `--plaintext`.
    pub fn gateway_tls(&self) -> anyhow::Result<Option<Tls>> {
        self.tls.load(Role::Gateway)
    }

    /// Like [`Self::client`], over the given transport.
    pub fn client_over(&self, net: Arc<dyn Net>) -> anyhow::Result<Client> {
        let retry_policy = RetryPolicy {
            attempts: if self.timeout.is_some() { u32::MAX } else { 12 },
            attempt: Duration::from_secs(10),
            pause: Duration::from_millis(100),
            pause_max: Duration::from_secs(1),
        };
        let client = Client::connect(net, &self.address);
        let client = client.map_err(|error| {
            Exit::usage(format!("--address {}: {error}; expected host:port", self.address.join(",")))
        })?;
        let client = client.with_retry_policy(retry_policy);
        Ok(match self.timeout {
            Some(timeout) => client.with_call_timeout(timeout),
            None => client,
        })
    }
}
