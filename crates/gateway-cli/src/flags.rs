//! The flags that become the gateway's [`Config`].

use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use clap::builder::{BoolishValueParser, RangedU64ValueParser};
use ipnet::IpNet;
use kindred_client::dpop::{self, Freshness};
use kindred_gateway::{
    AllowedOrigin, Config, IdentityProvider, JwksSource, Limits, LinkUrl, MethodPattern, Ownership, PublicUrl,
    TlsFiles, parse_network,
};
use kindred_process::duration::seconds_in;
use kindred_process::text_file;

#[derive(Debug, clap::Args)]
pub(super) struct ConfigFlags {
    #[command(flatten)]
    ownership: OwnershipFlags,
    #[command(flatten)]
    access: AccessFlags,
    #[command(flatten)]
    network: NetworkFlags,
    #[command(flatten)]
    limits: LimitFlags,
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Account ownership")]
struct OwnershipFlags {
    /// The identity provider's issuer. It must equal the `iss` of its JWTs exactly. List several spellings with commas.
    #[arg(long, value_name = "ISSUER", env = "KINDRED_GATEWAY_JWT_ISSUER")]
    jwt_issuer: Vec<String>,
    /// The value that a JWT's `aud` must contain, or several, comma-separated, of which it must contain one.
    ///
    /// A Cognito access token is matched by its `client_id`. A Clerk token is matched by its `azp`, or else its `iss`.
    #[arg(long, value_name = "AUDIENCE", env = "KINDRED_GATEWAY_JWT_AUDIENCE")]
    jwt_audience: Vec<String>,
    /// The identity provider's public keys: an https URL, an http URL on loopback, or a file.
    #[arg(long, value_name = "URL|FILE", env = "KINDRED_GATEWAY_JWKS",
          value_parser = |text: &str| JwksSource::parse(text, text_file::read))]
    jwks: Option<JwksSource>,
    /// The claim whose value is the account id. With `sub`, a token of Microsoft Entra also vouches for its `oid`.
    #[arg(long, value_name = "NAME", env = "KINDRED_GATEWAY_ACCOUNT_CLAIM", default_value = "sub")]
    account_claim: String,
    /// The claim whose value becomes the account's display name, such as `name` or `email`. The cluster stores it.
    #[arg(long, value_name = "CLAIM", env = "KINDRED_GATEWAY_JWT_NAME_CLAIM")]
    jwt_name_claim: Option<String>,
    /// How long after the login a JWT can start an account recovery, or join an account.
    #[arg(long, value_name = "DURATION", env = "KINDRED_GATEWAY_RECOVERY_JWT_MAX_AGE", default_value = "5m",
          value_parser = seconds_in::<u64>(1..=86_400))]
    recovery_jwt_max_age: u64,
    /// Let anyone register any unused account id, without an identity provider. Joins and recoveries are refused.
    #[arg(long, env = "KINDRED_GATEWAY_OPEN_REGISTRATION", value_parser = BoolishValueParser::new())]
    open_registration: bool,
    /// Home region of new accounts [default: the region of the node that answers].
    #[arg(long, value_name = "REGION", env = "KINDRED_GATEWAY_HOME_REGION")]
    home_region: Option<String>,
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Access")]
struct AccessFlags {
    /// Origins whose pages may call the gateway, comma-separated: https://app.example.com, http://localhost:*.
    #[arg(long, value_name = "ORIGIN", env = "KINDRED_GATEWAY_ALLOW_ORIGIN", value_delimiter = ',')]
    allow_origin: Vec<AllowedOrigin>,
    /// Serve only these services and methods, comma-separated: Pairing, Session/RenewToken [default: all for devices].
    #[arg(long, value_name = "METHOD", env = "KINDRED_GATEWAY_ALLOW_METHOD", value_delimiter = ',')]
    allow_method: Vec<MethodPattern>,
    /// Accept session tokens without a DPoP proof. A copied token then works without its device's key.
    #[arg(long, env = "KINDRED_GATEWAY_ALLOW_BEARER_TOKENS", value_parser = BoolishValueParser::new())]
    allow_bearer_tokens: bool,
    /// The default. Setting its variable to false is the same as --allow-bearer-tokens.
    #[arg(long, env = "KINDRED_GATEWAY_REQUIRE_DPOP", value_parser = BoolishValueParser::new(),
          default_value_t = true, hide = true)]
    require_dpop: bool,
    /// File with a random secret of at least 32 characters that issues the DPoP nonces [default: the cluster's secret].
    #[arg(long, value_name = "FILE", env = "KINDRED_GATEWAY_DPOP_NONCE_KEY")]
    dpop_nonce_key: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "TLS, proxies and places")]
struct NetworkFlags {
    /// Serve HTTPS with this PEM certificate chain. It is reloaded when it changes.
    #[arg(long, value_name = "FILE", env = "KINDRED_GATEWAY_PUBLIC_CERTIFICATE", requires = "public_key")]
    public_certificate: Option<PathBuf>,
    /// The PEM private key of --public-certificate.
    #[arg(long, value_name = "FILE", env = "KINDRED_GATEWAY_PUBLIC_KEY", requires = "public_certificate")]
    public_key: Option<PathBuf>,
    /// The URLs that devices call and DPoP proofs name, comma-separated [default: taken from each request's Host].
    #[arg(long, value_name = "URL", env = "KINDRED_GATEWAY_PUBLIC_URL")]
    public_url: Option<PublicUrl>,
    /// Addresses or networks of proxies whose X-Forwarded-For and X-Forwarded-Proto are believed, comma-separated.
    #[arg(long, value_name = "CIDR", env = "KINDRED_GATEWAY_TRUSTED_PROXY", value_delimiter = ',',
          value_parser = parse_network)]
    trusted_proxy: Vec<IpNet>,
    /// The header in which a trusted proxy names the client's location, such as `Ghent, Belgium`.
    #[arg(long, value_name = "NAME", env = "KINDRED_GATEWAY_LOCATION_HEADER", requires = "trusted_proxy")]
    location_header: Option<http::HeaderName>,
    /// A City or Country database (.mmdb) that names clients' places. It is reloaded when it changes.
    #[arg(long, value_name = "FILE", env = "KINDRED_GATEWAY_GEO_DATABASE")]
    geo_database: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Limits")]
struct LimitFlags {
    /// Largest request body, in bytes.
    #[arg(long, value_name = "BYTES", env = "KINDRED_GATEWAY_MAX_BODY_BYTES",
          default_value_t = Limits::DEFAULT.body_bytes_max, value_parser = up_to::<usize>(1 << 20))]
    max_body_bytes: usize,
    /// Most open connections. Each connected device holds one, unless a proxy shares connections.
    #[arg(long, value_name = "COUNT", env = "KINDRED_GATEWAY_MAX_CONNECTIONS",
          default_value_t = Limits::DEFAULT.connections_max, value_parser = up_to::<usize>(1_000_000))]
    max_connections: usize,
    /// Most open connections from one address that is not a trusted proxy.
    #[arg(long, value_name = "COUNT", env = "KINDRED_GATEWAY_MAX_CONNECTIONS_PER_ADDRESS",
          default_value_t = Limits::DEFAULT.connections_per_address_max, value_parser = up_to::<usize>(1_000_000))]
    max_connections_per_address: usize,
    /// Most ordinary calls in progress.
    ///
    /// Some calls are counted separately, so that one kind cannot crowd out another. New pairings have an allowance of
    /// the same size. Unlinks and renewals each have one of half the size.
    #[arg(long, value_name = "COUNT", env = "KINDRED_GATEWAY_MAX_REQUESTS",
          default_value_t = Limits::DEFAULT.requests_max, value_parser = up_to::<usize>(1_000_000))]
    max_requests: usize,
    /// Most open streams. Each connected device holds one.
    #[arg(long, value_name = "COUNT", env = "KINDRED_GATEWAY_MAX_STREAMS",
          default_value_t = Limits::DEFAULT.streams_max, value_parser = up_to::<usize>(1_000_000))]
    max_streams: usize,
    /// Most account watches that start in one batch.
    ///
    /// The gateway finds the size that it and the nodes can take, so this limit rarely matters.
    #[arg(long, value_name = "COUNT", env = "KINDRED_GATEWAY_MAX_RECONNECTS",
          default_value_t = Limits::DEFAULT.reconnects_max, value_parser = up_to::<usize>(1_000_000))]
    max_reconnects: usize,
    /// Most calls in progress from one client address.
    ///
    /// It also sets two limits on streams. A session may have a sixteenth as many account watches, and an address four
    /// times as many other streams.
    #[arg(long, value_name = "COUNT", env = "KINDRED_GATEWAY_MAX_REQUESTS_PER_ADDRESS",
          default_value_t = Limits::DEFAULT.requests_per_address_max, value_parser = up_to::<usize>(1_000_000))]
    max_requests_per_address: usize,
    /// Most requests per minute from one client address.
    #[arg(long, value_name = "COUNT", env = "KINDRED_GATEWAY_REQUESTS_PER_MINUTE",
          default_value_t = Limits::DEFAULT.requests_per_minute, value_parser = up_to::<u32>(1_000_000_000))]
    requests_per_minute: u32,
    /// Most OpenTicket, Register, Join and StartRecovery calls per minute from one client address.
    #[arg(long, value_name = "COUNT", env = "KINDRED_GATEWAY_ANONYMOUS_WRITES_PER_MINUTE",
          default_value_t = Limits::DEFAULT.anonymous_writes_per_minute, value_parser = up_to::<u32>(1_000_000_000))]
    anonymous_writes_per_minute: u32,
    /// How long a client may take for the TLS handshake, for a request's headers, and again for its body. Give a
    /// duration such as 10s, or a number of seconds.
    #[arg(long, value_name = "DURATION", env = "KINDRED_GATEWAY_READ_TIMEOUT",
          default_value_t = Limits::DEFAULT.read_timeout.as_secs(), value_parser = seconds_in::<u64>(1..=300))]
    read_timeout: u64,
    /// How long a connection with an account watch may last. Each ends at a random time in the last third.
    ///
    /// With a lower value, devices spread to new replicas sooner, and their reconnections cost more CPU.
    #[arg(long, value_name = "DURATION", env = "KINDRED_GATEWAY_MAX_CONNECTION_AGE", default_value = "12h",
          value_parser = seconds_in::<u64>(1..=86_400))]
    max_connection_age: u64,
    /// The longest time over which a stopping gateway sends its devices to other replicas, 200 per second.
    ///
    /// Use 0s if there is no other replica. The process may need 10 s more to exit.
    #[arg(long, value_name = "DURATION", env = "KINDRED_GATEWAY_MAX_DRAIN_TIME", default_value = "10s",
          value_parser = seconds_in::<u64>(0..=3_600))]
    max_drain_time: u64,
}

fn up_to<T: TryFrom<u64>>(max: u64) -> RangedU64ValueParser<T> {
    RangedU64ValueParser::new().range(1..=max)
}

impl ConfigFlags {
    pub(super) fn into_config(self, link_url: Option<LinkUrl>) -> anyhow::Result<Config> {
        let Self { ownership, access, network, limits } = self;
        let freshness = access.dpop_nonce_key.as_deref().map(kindred_connect::nonce_key::read).transpose()?;
        Ok(Config {
            home_region: ownership.home_region.clone().unwrap_or_default(),
            methods: access.allow_method,
            origins: access.allow_origin,
            public_url: network.public_url,
            trusted_proxies: network.trusted_proxy,
            location_header: network.location_header,
            geo_database: network.geo_database,
            link_url,
            dpop: dpop::Options {
                required: access.require_dpop && !access.allow_bearer_tokens,
                freshness: freshness.map_or(Freshness::Nonce, Freshness::SharedNonce),
                ..Default::default()
            },
            tls: network
                .public_certificate
                .zip(network.public_key)
                .map(|(certificate, key)| TlsFiles { certificate, key }),
            limits: Limits {
                body_bytes_max: limits.max_body_bytes,
                connections_max: limits.max_connections,
                connections_per_address_max: limits.max_connections_per_address,
                requests_max: limits.max_requests,
                streams_max: limits.max_streams,
                reconnects_max: limits.max_reconnects,
                requests_per_address_max: limits.max_requests_per_address,
                requests_per_minute: limits.requests_per_minute,
                anonymous_writes_per_minute: limits.anonymous_writes_per_minute,
                read_timeout: Duration::from_secs(limits.read_timeout),
                connection_age_max: Duration::from_secs(limits.max_connection_age),
                drain_time_max: Duration::from_secs(limits.max_drain_time),
            },
            ..Config::new(ownership.into_ownership()?)
        })
    }
}

impl OwnershipFlags {
    fn into_ownership(self) -> anyhow::Result<Ownership> {
        let [issuer, audience] =
            [self.jwt_issuer, self.jwt_audience].map(|list| Some(list.join(",")).filter(|text| !text.is_empty()));
        let name_claim = self.jwt_name_claim.filter(|claim| !claim.is_empty());
        match (self.open_registration, issuer, audience, self.jwks) {
            (true, None, None, None) if name_claim.is_some() => {
                bail!("--jwt-name-claim needs a JWT, and --open-registration checks none; remove one of them")
            }
            (true, None, None, None) => Ok(Ownership::OpenRegistration),
            (true, ..) => bail!("--open-registration contradicts --jwt-issuer, --jwt-audience and --jwks; remove it"),
            (false, Some(issuer), Some(audience), Some(jwks)) => Ok(Ownership::Verified(IdentityProvider {
                issuer,
                audience,
                jwks,
                account_claim: self.account_claim,
                name_claim,
                account_recovery_max_age: Duration::from_secs(self.recovery_jwt_max_age),
            })),
            (false, ..) => bail!(
                "the gateway must know who owns an account; pass all of --jwt-issuer, --jwt-audience and --jwks for \
                 your identity provider, or --open-registration to let anyone take any unused account id"
            ),
        }
    }
}
