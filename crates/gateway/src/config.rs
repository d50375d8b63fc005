//! The gateway's settings and limits (docs/how-to/run-the-public-gateway.md).

use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use ipnet::IpNet;
use kindred_core::limits::LABEL_BYTES_MAX;

use crate::{AllowedOrigin, IdentityProvider, LinkUrl, MethodPattern, PublicUrl};

/// How the gateway decides who may register, join or recover an account.
#[derive(Clone, Debug)]
pub enum Ownership {
    /// Register, Join and StartRecovery need a JWT from this provider.
    Verified(IdentityProvider),
    /// Anyone may register any unused account id. Nobody may join an account or start a recovery.
    OpenRegistration,
    /// Anyone may also join or recover any account, and so take it over. Only for `kindred dev`.
    Development,
}

/// A gateway's name in health.
#[derive(Clone, Debug)]
pub struct GatewayName(String);

impl GatewayName {
    /// `HOST:SUFFIX`. A long host name keeps the end of its first label, in which those of pods differ.
    pub fn of_host(host: &str, suffix: u32) -> Self {
        let host = host.trim();
        let is_long = format!("{host}:{suffix}").len() > LABEL_BYTES_MAX;
        let host = host.split('.').next().filter(|_| is_long).unwrap_or(host);
        let name = format!("{host}:{suffix}").replace(|c: char| !Self::allows(c), "-");
        Self(name[name.len().saturating_sub(LABEL_BYTES_MAX)..].to_owned())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    fn allows(c: char) -> bool {
        c.is_ascii_alphanumeric() || "-._:".contains(c)
    }
}

impl Default for GatewayName {
    fn default() -> Self {
        Self("gateway".to_owned())
    }
}

impl FromStr for GatewayName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if !(1..=LABEL_BYTES_MAX).contains(&text.len()) || !text.chars().all(Self::allows) {
            return Err(format!("a gateway's name has 1 to {LABEL_BYTES_MAX} ASCII letters, digits and `-._:`"));
        }
        Ok(Self(text.to_owned()))
    }
}

/// PEM files for the public listener.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    /// The server certificate, followed by any intermediates.
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// Start from [`Config::new`]. There is no `Default`, because no choice of [`Ownership`] is a safe one.
#[derive(Clone, Debug)]
pub struct Config {
    pub name: GatewayName,
    /// The program's version, for health.
    pub release: String,
    /// Whether `/status.html` is served.
    pub has_status_page: bool,
    pub ownership: Ownership,
    /// Narrows the device-facing methods. Empty allows all of them.
    pub methods: Vec<MethodPattern>,
    /// Origins, besides the gateway's own, whose pages may call it.
    pub origins: Vec<AllowedOrigin>,
    /// The URL under which devices reach the gateway. By default it is derived from each request.
    pub public_url: Option<PublicUrl>,
    /// Peers whose `X-Forwarded-For`, `X-Forwarded-Proto` and location header are believed.
    pub trusted_proxies: Vec<IpNet>,
    /// The header in which a trusted proxy names the client's location.
    pub location_header: Option<http::HeaderName>,
    /// A City or Country database in the MaxMind DB format. It names a client's place unless the location header does.
    pub geo_database: Option<PathBuf>,
    /// The address that stands for any client on loopback, which is then on the network of this machine's neighbors.
    pub loopback_alias: Option<IpAddr>,
    /// Makes QR payloads links to this URL. [`crate::links::LinkSite`] has the routes that go with it.
    pub link_url: Option<LinkUrl>,
    /// Home region of new accounts. Empty means the region of the node that answers.
    pub home_region: String,
    pub dpop: kindred_client::dpop::Options,
    pub tls: Option<TlsFiles>,
    pub limits: Limits,
    /// Time for the cluster to answer a call or start a stream, on all nodes together. `None` keeps the usual limits.
    pub cluster_timeout: Option<Duration>,
    /// The open files for the connections to each node. At least [`Limits::connections_per_node`].
    pub node_connections_max: usize,
}

impl Config {
    /// Plain HTTP, every device-facing method, no other origin, no trusted proxy, and no bearer tokens.
    pub fn new(ownership: Ownership) -> Self {
        Self {
            name: GatewayName::default(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            has_status_page: false,
            ownership,
            methods: Vec::new(),
            origins: Vec::new(),
            public_url: None,
            trusted_proxies: Vec::new(),
            location_header: None,
            geo_database: None,
            loopback_alias: None,
            link_url: None,
            home_region: String::new(),
            dpop: kindred_client::dpop::Options::default(),
            tls: None,
            limits: Limits::default(),
            cluster_timeout: None,
            node_connections_max: usize::MAX,
        }
    }
}

/// "Address" means a client's IPv4 address or IPv6 /64.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Size of a request body as sent.
    pub body_bytes_max: usize,
    pub connections_max: usize,
    /// Does not apply to trusted proxies.
    pub connections_per_address_max: usize,
    /// Calls in progress. New pairings have as many more, and unlinks and renewals half as many each.
    pub requests_max: usize,
    /// Open streams. A connected device has one.
    pub streams_max: usize,
    /// Account watches that start in one batch. Below this limit, the size adapts to the load.
    pub reconnects_max: usize,
    /// Calls in progress. A session may have a sixteenth as many watches, and an address four times as many others.
    pub requests_per_address_max: usize,
    /// Requests that one address may start per minute, and as many unlinks and renewals. It may use a minute's
    /// allowance at once.
    pub requests_per_minute: u32,
    /// The same for the calls that write to the log without a session: OpenTicket, Register, Join and StartRecovery.
    pub anonymous_writes_per_minute: u32,
    /// Time for each of the TLS handshake, a request's headers and its body.
    pub read_timeout: Duration,
    /// The age of a connection that carries an account watch. Others last an hour at most.
    pub connection_age_max: Duration,
    /// The time over which a stopping gateway ends its streams.
    pub drain_time_max: Duration,
}

impl Limits {
    pub const DEFAULT: Self = Self {
        body_bytes_max: 256 * 1024,
        connections_max: 16_384,
        connections_per_address_max: 8_192,
        requests_max: 8_192,
        streams_max: 262_144,
        reconnects_max: 1_024,
        requests_per_address_max: 256,
        requests_per_minute: 6_000,
        anonymous_writes_per_minute: 1_200,
        read_timeout: Duration::from_secs(10),
        connection_age_max: Duration::from_secs(12 * 3_600),
        drain_time_max: Duration::from_secs(10),
    };

    /// The connections to one node that suffice for `requests_max` calls, and as many unshared watch streams.
    pub fn connections_per_node(&self) -> usize {
        self.requests_max / crate::cluster::pool::CALLS_PER_CONNECTION_MAX + 1
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self::DEFAULT
    }
}

#[cfg(test)]
mod tests {
    use kindred_test_support::fuzz;

    use super::*;

    #[test]
    fn any_host_gives_a_valid_name_with_its_port() {
        let long = format!("{}-x7k2p.example.com\n", "a".repeat(57));
        assert!(GatewayName::of_host(&long, 7480).as_str().ends_with("a-x7k2p:7480"));
        fuzz::run_text(1, &["Zoë's laptop", long.as_str()], 1_000, |host| {
            assert!(GatewayName::of_host(host, 80).as_str().parse::<GatewayName>().unwrap().as_str().ends_with(":80"));
        });
    }
}
