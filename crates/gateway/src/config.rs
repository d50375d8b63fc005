//! The gateway's settings and limits (docs/how-to/run-the-public-gateway.md).

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;

use crate::{AllowedOrigin, IdentityProvider, LinkUrl, MethodPattern, PublicUrl};

/// How the gateway decides who may register or recover an account.
#[derive(Clone, Debug)]
pub enum Ownership {
    /// Register and StartRecovery need a JWT from this provider.
    Verified(IdentityProvider),
    /// Anyone may register any unused account id. Nobody may start a recovery.
    OpenRegistration,
    /// Anyone may also start the recovery of any account, and so take it over. Only for `kindred dev`.
    Development,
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
    /// Plain HTTP, every device-facing method, no other origin, no trusted proxy, and optional DPoP.
    pub fn new(ownership: Ownership) -> Self {
        Self {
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
    /// Account watches that start in one batch. A pause follows each batch and leaves CPU for other calls, but a batch
    /// starts every 10 ms or sooner. Four times as many listings and watches with a new token may overtake the queue.
    pub reconnects_max: usize,
    /// Calls in progress. A session may have a sixteenth as many watches, and an address four times as many others.
    pub requests_per_address_max: usize,
    /// Requests that one address may start per minute, and as many unlinks and renewals. It may use a minute's
    /// allowance at once.
    pub requests_per_minute: u32,
    /// The same for the calls that write to the log without a session: OpenTicket, Register and StartRecovery.
    pub anonymous_writes_per_minute: u32,
    /// Time for each of the TLS handshake, a request's headers and its body.
    pub read_timeout: Duration,
}

impl Limits {
    pub const DEFAULT: Self = Self {
        body_bytes_max: 256 * 1024,
        connections_max: 16_384,
        connections_per_address_max: 8_192,
        requests_max: 8_192,
        streams_max: 262_144,
        reconnects_max: 8,
        requests_per_address_max: 256,
        requests_per_minute: 6_000,
        anonymous_writes_per_minute: 1_200,
        read_timeout: Duration::from_secs(10),
    };

    /// The connections to one node that suffice for `requests_max` calls, and as many watches that are not multiplexed.
    pub fn connections_per_node(&self) -> usize {
        self.requests_max / crate::cluster::pool::CALLS_PER_CONNECTION_MAX + 1
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self::DEFAULT
    }
}
