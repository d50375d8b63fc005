//! Connection flags, client setup and the mapping from RPC errors to exit codes.

#[cfg(test)]
mod fuzz;
pub mod import;
pub mod keys;
pub mod nonce_key;
pub mod registration;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kindred_client::{Client, Device, Error, RetryPolicy};
use kindred_config::certificates;
use kindred_core::id::{AccountId, SessionId};
use kindred_core::model;
use kindred_process::output::{Exit, exit};
use kindred_process::text::printable;
use kindred_reports::records::describe_tombstone;
use kindred_wire::caller::Role;
use kindred_wire::convert::raw;
use kindred_wire::net::{Net, Tcp};
use kindred_wire::pb::session::v1::EndReason;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use kindred_wire::reason::{Reason, Retry};
use kindred_wire::status::{EXPECTED, POLICY_VERSION, WHY, metadata, root_cause, tombstone};
use kindred_wire::tls::{Pattern, Tls, TlsFailure};

use crate::keys::KeyFile;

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

/// Returns the device of a key file. The first use pins the cluster id in the file; other clusters are then rejected.
pub async fn device(client: &Client, file: &mut KeyFile) -> anyhow::Result<Device> {
    let (cluster, _) = client.cluster().await.rpc_context("get cluster info")?;
    match &file.cluster {
        None => {
            file.cluster = Some(cluster.to_string());
            file.save()?;
        }
        Some(trusted) if *trusted == cluster.to_string() => {}
        Some(trusted) => {
            return Err(Exit::usage(format!(
                "{} belongs to cluster {trusted}, but --address points to cluster {cluster}; change --address or \
                     use another --keys file",
                file.path().display()
            )));
        }
    }
    repair_account(client, file).await?;
    Ok(Device::with_key_type(file.key_type()?, &file.secret()?, cluster))
}

/// Like [`device`], for a key file that must hold a session.
pub async fn linked_device(client: &Client, file: &mut KeyFile) -> anyhow::Result<(Device, AccountId, SessionId)> {
    let session = file.account().and_then(|_| file.session()).map_err(Exit::usage)?;
    let device = device(client, file).await?;
    Ok((device, file.account()?, session))
}

/// Release 0.1.0 wrote both the bytes `ab` and the text `0xab` as `0xab`. Session ids are unique, so the file's account
/// is the one that has its session. Without a definite answer, the file stays as it is.
async fn repair_account(client: &Client, file: &mut KeyFile) -> anyhow::Result<()> {
    let literal = file.account.as_ref().and_then(|text| AccountId::new(text.as_bytes()));
    let (Some(literal), Ok(session)) = (literal, file.session()) else { return Ok(()) };
    let Some(parsed) = file.account().ok().filter(|parsed| *parsed != literal) else { return Ok(()) };
    let find = async |account| client.why(account, Which::Session(raw(session.as_bytes())), "").await;
    let is_absent = |error: Error| matches!(error.reason(), Some(Reason::AccountNotFound | Reason::SessionUnknown));
    if find(&parsed).await.is_err_and(is_absent) && find(&literal).await.is_ok() {
        file.save_session(&literal, session)?;
    }
    Ok(())
}

/// Returns the self-reported description of a device created by the CLI.
pub fn device_info(platform: &str, name: Option<&str>, keys: &Path) -> model::Device {
    let stem = keys.file_stem().map(|stem| stem.to_string_lossy().into_owned()).unwrap_or_default();
    model::Device {
        platform: platform.to_owned(),
        app_version: env!("CARGO_PKG_VERSION").to_owned(),
        display_name: name.map_or(stem, str::to_owned).into_bytes(),
    }
}

/// Applies [`rpc_error`] to the result of a call.
pub trait RpcContext<T> {
    fn rpc_context(self, operation: &str) -> anyhow::Result<T>;
}

impl<T> RpcContext<T> for Result<T, Error> {
    fn rpc_context(self, operation: &str) -> anyhow::Result<T> {
        self.map_err(|e| rpc_error(operation, &e))
    }
}

/// Converts a failed call into an exit code and a message with the next step.
pub fn rpc_error(operation: &str, error: &Error) -> anyhow::Error {
    let Some(reason) = error.reason() else {
        return match error {
            Error::Status(status) => {
                let cause = root_cause(status);
                let tls = TlsFailure::of(status);
                let advice = tls.and_then(tls_advice).unwrap_or_else(|| connection_advice(&cause));
                Exit::no_response(format!("{operation}: no response from the cluster ({cause}); {advice}"), tls)
            }
            Error::Malformed(_) => {
                Exit::failed(format!("{operation}: malformed reply ({error}); the node may run a different version"))
            }
            Error::Address(_) | Error::NoAddress => Exit::usage(format!("{operation}: {error}")),
        };
    };
    let code = if is_retryable(reason) { exit::UNAVAILABLE } else { exit::REFUSED };
    let metadata = error.status().map(metadata).unwrap_or_default();
    let sent = error.status().map_or(reason.advice(), tonic::Status::message);
    let (details, explanation) = match metadata.get(WHY) {
        Some(why) => (String::new(), if sent == reason.advice() { why.as_str() } else { sent }),
        None => (details(error), sent),
    };
    let wait = error.retry_after().filter(|_| matches!(reason, Reason::RateLimited | Reason::Overloaded));
    let wait = wait.map(|wait| format!(" (wait {} s)", wait.as_millis().div_ceil(1_000))).unwrap_or_default();
    let role = metadata.get("role").map(String::as_str);
    let advice = missing_account_advice(operation, error).unwrap_or_else(|| refusal_advice(reason, sent, role));
    let message = printable(&format!("{operation}: {}{details}: {explanation}{advice}{wait}", reason.name()));
    Exit::from_cluster(code, message, reason.name(), metadata)
}

fn tls_advice(failure: TlsFailure) -> Option<&'static str> {
    Some(match failure {
        TlsFailure::OwnIdentityRefused => {
            "the node refused this client's certificate; its log names the cause, such as tls.roles"
        }
        TlsFailure::OwnIssuerUnknown => {
            "the node does not trust the CA of this client's certificate; use this cluster's files for --tls or --cert"
        }
        TlsFailure::PeerIssuerUnknown => {
            "no CA in --tls or --cacert issued the node's certificate; check that they and --address are for one \
             cluster"
        }
        TlsFailure::NotTls => {
            "this port does not use TLS; check that --address is a node's listen.gateway, and pass --plaintext only if \
             the nodes have tls.mode = \"plaintext\""
        }
        _ => return None,
    })
}

/// The next step after any other call without a response. The resolver, for one, reports its errors only as text.
fn connection_advice(cause: &str) -> &'static str {
    let has = |text: &str| cause.contains(text);
    if has("frame with invalid size") {
        "this port does not serve plaintext gRPC; if the nodes use TLS, pass --tls instead of --plaintext, and \
         otherwise check that --address is a node's listen.gateway"
    } else if has("Connection refused") {
        "nothing listens at --address (or KINDRED_ADDRESS); check it and that the node is running, then retry"
    } else if has("failed to lookup address") {
        "the host name in --address (or KINDRED_ADDRESS) does not resolve; check it and DNS, then retry"
    } else if has("timed out") {
        "check that the node is running, that no firewall blocks it, and that --address (or KINDRED_ADDRESS) is its \
         listen.gateway and not an HTTP port, then retry"
    } else {
        "check that it is running and that --address (or KINDRED_ADDRESS) and the TLS flags (--tls, --cacert, --cert) \
         are correct, then retry; a node logs why it refuses a connection"
    }
}

/// What to add to a refusal when there is no account that a phone could recover.
fn missing_account_advice(operation: &str, error: &Error) -> Option<&'static str> {
    let end_reason = error.status().and_then(tombstone).map(|ended| ended.reason());
    match error.reason()? {
        Reason::AccountNotFound if operation == "recover" => {
            Some("; to create an account, run `kindred phone register ACCOUNT`")
        }
        Reason::SignedOut if end_reason == Some(EndReason::AccountDeleted) => {
            Some(" (`kindred companion`) to a new account, or create one (`kindred phone register ACCOUNT`)")
        }
        _ => None,
    }
}

/// What to add to a refusal about flags and commands, which the node cannot know.
fn refusal_advice(reason: Reason, sent: &str, role: Option<&str>) -> &'static str {
    match (reason, role) {
        (Reason::CallerNotAllowed, Some("node")) => {
            "; check that --address is a node's listen.gateway, not its listen.node, and that --cert is not a node's"
        }
        (Reason::CallerNotAllowed, Some("gateway" | "operator")) => {
            "; check --tls or --cert: `kindred ctl` needs the operator's certificate, and other commands the gateway's"
        }
        (Reason::InvalidRequest, _) if sent == "no such method" => {
            "; either --address is not a node's listen.gateway, or the node is too old for this command"
        }
        (Reason::AccountExists, _) if sent.contains("account recovery") => " (`kindred phone recover ACCOUNT`)",
        (Reason::CallerNotAllowed, _) if sent.contains("/SignOutPrimary") => " (`kindred phone sign-out`)",
        (Reason::CallerNotAllowed, _) if sent.contains("Session/Unlink") => " (`kindred phone unlink SESSION`)",
        (Reason::SignedOut, _) => " (`kindred companion`), or become the primary (`kindred phone recover ACCOUNT`)",
        _ => "",
    }
}

pub fn refusal_error(operation: &str, refusal: &kindred_wire::pb::error::v1::Refusal) -> anyhow::Error {
    let reason = refusal.reason().as_str_name();
    let message = printable(&format!("{operation}: {reason}: {}", refusal.advice));
    Exit::from_cluster(exit::REFUSED, message, reason, refusal.metadata.clone())
}

/// Whether the call's outcome is definite, so that the next attempt needs a new request id.
pub fn is_final(error: &Error) -> bool {
    error.reason().is_some_and(|reason| !is_retryable(reason))
}

pub(crate) fn is_retryable(reason: Reason) -> bool {
    matches!(reason.retry(), Retry::After | Retry::SameRequestId)
}

fn details(error: &Error) -> String {
    let Some(status) = error.status() else { return String::new() };
    if error.reason() == Some(Reason::SignedOut) {
        return tombstone(status).map_or_else(String::new, |t| format!(" ({})", describe_tombstone(&t)));
    }
    // The status message already gives the expected values, and the built-in policy needs no mention.
    let pairs: Vec<_> = metadata(status)
        .iter()
        .filter(|(key, value)| *key != EXPECTED && (key.as_str(), value.as_str()) != (POLICY_VERSION, "0"))
        .map(|(key, value)| format!("{key} {value}"))
        .collect();
    if pairs.is_empty() { String::new() } else { format!(" ({})", pairs.join(", ")) }
}

#[cfg(test)]
mod tests {
    use kindred_wire::status::Failure;

    use super::*;

    #[track_caller]
    fn code(error: &Error) -> u8 {
        rpc_error("test", error).downcast_ref::<Exit>().unwrap().code
    }

    #[test]
    fn retryable_errors_exit_4_and_refusals_exit_3() {
        let status = |reason| Error::from(tonic::Status::from(Failure::new(reason)));
        for reason in [Reason::ShardUnavailable, Reason::OutcomeUnknown, Reason::RateLimited] {
            assert_eq!((code(&status(reason)), is_final(&status(reason))), (exit::UNAVAILABLE, false));
        }
        for reason in [Reason::TicketExpired, Reason::AccountExists, Reason::CompanionLimitReached] {
            assert_eq!((code(&status(reason)), is_final(&status(reason))), (exit::REFUSED, true));
        }
        let unreachable = Error::from(tonic::Status::unavailable("connection refused"));
        assert_eq!((code(&unreachable), is_final(&unreachable)), (exit::UNAVAILABLE, false));
    }

    #[test]
    fn rate_limit_message_says_how_long_to_wait() {
        let limited = Failure::new(Reason::RateLimited).with("scope", "device").after(11_200);
        let message = rpc_error("open", &Error::from(tonic::Status::from(limited))).to_string();
        assert_eq!(message, "open: RATE_LIMITED (scope device): too many attempts; try again later (wait 12 s)");
    }

    #[test]
    fn refusal_message_includes_metadata() {
        let full = Failure::new(Reason::CompanionLimitReached).with("now", 4).with("max", 4);
        let error = Error::from(tonic::Status::from(full.with(POLICY_VERSION, 0)));
        assert!(
            rpc_error("approve", &error).to_string().starts_with("approve: COMPANION_LIMIT_REACHED (max 4, now 4): ")
        );
    }

    #[test]
    fn connection_advice_fits_the_cause() {
        for (cause, advice) in [
            ("Connection refused (os error 111)", "nothing listens"),
            ("failed to lookup address information: Name or service not known", "does not resolve"),
            ("connection error detected: frame with invalid size", "--tls instead of --plaintext"),
            ("the attempt timed out", "not an HTTP port"),
            ("broken pipe", "a node logs why"),
        ] {
            let message = rpc_error("test", &Error::from(tonic::Status::unavailable(cause))).to_string();
            assert!(message.contains(cause) && message.contains(advice), "{message}");
        }
    }

    #[test]
    fn tls_advice_fits_the_failure() {
        use rustls::{AlertDescription, CertificateError, InvalidMessage};
        for (cause, advice) in [
            (InvalidMessage::InvalidContentType.into(), "does not use TLS"),
            (CertificateError::UnknownIssuer.into(), "no CA in --tls"),
            (rustls::Error::AlertReceived(AlertDescription::UnknownCA), "does not trust the CA"),
            (rustls::Error::AlertReceived(AlertDescription::CertificateUnknown), "tls.roles"),
        ] {
            let status = tonic::Status::from_error(std::io::Error::other(cause.clone()).into());
            let error = rpc_error("test", &Error::from(status));
            let exit: &Exit = error.downcast_ref().unwrap();
            assert!(exit.message.contains(&cause.to_string()) && exit.message.contains(advice), "{exit}");
            assert!(exit.tls_failure.is_some());
        }
    }

    #[test]
    fn wrong_role_or_port_names_the_flag() {
        for (role, advice) in [("gateway", "the operator's certificate"), ("node", "not its listen.node")] {
            let refused = Failure::new(Reason::CallerNotAllowed).with("role", role);
            let message = rpc_error("test", &Error::from(tonic::Status::from(refused))).to_string();
            assert!(message.contains(advice), "{message}");
        }
        assert!(refusal_advice(Reason::InvalidRequest, "no such method", None).contains("--address"));
        assert_eq!(refusal_advice(Reason::CallerNotAllowed, "", None), "");
    }
}
