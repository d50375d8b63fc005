//! The probe's flags, and the configuration that they describe.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use http::HeaderValue;
use kindred_core::crypto::canonical::sha256;
use kindred_core::env::Env;
use kindred_core::id::AccountId;
use kindred_core::limits::ACCOUNT_ID_BYTES_MAX;
use kindred_process::duration::seconds_in;
use kindred_process::output::Output;
use kindred_process::text_file;
use reqwest::Url;

use super::http_client::http_client;
use super::limits::{INTERVAL_SECONDS_MAX, ROUND_SECONDS_MAX};
use super::login::{Login, OAuthClient};

pub(super) const ACCOUNT_DEFAULT: &str = "kindred-probe";
const KEY_BYTES_MIN: usize = 32;

// URLs are parsed after clap, whose errors would repeat a password in one.
#[derive(clap::Args)]
pub struct Args {
    /// The gateway's public URL as your app has it, with any path prefix.
    #[arg(long, value_name = "URL")]
    #[arg(env = "KINDRED_PROBE_URL", hide_env_values = true)]
    url: String,
    /// The origin of your web app, such as https://app.example.com.
    #[arg(long, value_name = "ORIGIN")]
    #[arg(env = "KINDRED_PROBE_ORIGIN", hide_env_values = true)]
    origin: String,
    /// File with a random secret of at least 32 characters, from which the phone's key is derived. Keep it: only this
    /// secret can use the account again.
    #[arg(long, value_name = "FILE")]
    #[arg(env = "KINDRED_PROBE_KEY_FILE", hide_env_values = true)]
    key_file: PathBuf,
    /// The test user's account id. The probe registers it if it is unused, so never name a person.
    #[arg(long, value_name = "ID", default_value = ACCOUNT_DEFAULT)]
    #[arg(env = "KINDRED_PROBE_ACCOUNT", hide_env_values = true)]
    account: String,
    /// Also GET this URL of your own API with the new session's token, and expect a status of 2xx.
    #[arg(long, value_name = "URL")]
    #[arg(env = "KINDRED_PROBE_API_URL", hide_env_values = true)]
    api_url: Option<String>,
    /// PEM certificates to trust besides the system's. The file is read for each round.
    #[arg(long, value_name = "FILE")]
    #[arg(env = "KINDRED_PROBE_CA_FILE", hide_env_values = true)]
    ca_file: Option<PathBuf>,
    /// Time limit of a whole round.
    #[arg(long, value_name = "DURATION", default_value = "15s",
          value_parser = seconds_in::<u64>(1..=ROUND_SECONDS_MAX))]
    timeout: u64,
    /// Start a round this often, until a signal stops the probe [default: run one round].
    #[arg(long, value_name = "DURATION", value_parser = seconds_in::<u64>(1..=INTERVAL_SECONDS_MAX))]
    #[arg(env = "KINDRED_PROBE_INTERVAL", hide_env_values = true)]
    pub(super) interval: Option<u64>,
    /// Address for /livez, /readyz and /metrics, over plain HTTP. Do not expose it.
    #[arg(long, value_name = "HOST:PORT", requires = "interval")]
    #[arg(env = "KINDRED_PROBE_LISTEN_OPERATIONS", hide_env_values = true)]
    pub(super) listen_operations: Option<String>,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    pub(super) output: Output,
    /// Exit when standard input closes, so that the process does not outlive its parent.
    #[arg(long, hide = true)]
    pub(super) lifeline: bool,
    /// With --interval, tell these nodes when two rounds in a row fail, so that they open a fault. It needs a
    /// certificate with the role `probe` or `gateway`.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(env = "KINDRED_PROBE_ADDRESS")]
    pub(super) address: Vec<String>,
    #[command(flatten)]
    pub(super) tls: kindred_connect::TlsArgs,
    #[command(flatten)]
    login: LoginFlags,
}

#[derive(clap::Args)]
#[command(next_help_heading = "Test login (none with open registration)")]
struct LoginFlags {
    /// Use no login, because the account is already registered with --key-file, as after `kindred setup`.
    #[arg(long, env = "KINDRED_PROBE_REGISTERED")]
    #[arg(conflicts_with_all = ["login_file", "login_command", "oauth_token_url"])]
    registered: bool,
    /// File with the test user's JWT from your identity provider. It is read for each round.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["login_command", "oauth_token_url"])]
    login_file: Option<PathBuf>,
    /// Shell command that prints the JWT. It runs for each round, and its standard error is discarded.
    #[arg(long, value_name = "COMMAND", conflicts_with = "oauth_token_url")]
    login_command: Option<String>,
    /// Get the JWT from this token endpoint with the client credentials grant: https, or http on loopback.
    #[arg(long, value_name = "URL", requires_all = ["oauth_client_id", "oauth_client_secret_file"])]
    oauth_token_url: Option<String>,
    /// The OAuth client's id.
    #[arg(long, value_name = "ID", requires = "oauth_token_url")]
    oauth_client_id: Option<String>,
    /// File with the OAuth client's secret. It is read for each request.
    #[arg(long, value_name = "FILE", requires = "oauth_token_url")]
    oauth_client_secret_file: Option<PathBuf>,
    /// A further parameter of the token request, such as scope=link or audience=kindred. Repeat it for several.
    #[arg(long, value_name = "NAME=VALUE", requires = "oauth_token_url")]
    oauth_param: Vec<String>,
}

/// Not `Debug`, because the seed is secret.
pub(super) struct Config {
    pub(super) url: Url,
    pub(super) origin: HeaderValue,
    pub(super) account: AccountId,
    pub(super) phone_seed: [u8; 32],
    pub(super) login: Login,
    pub(super) api_url: Option<Url>,
    pub(super) ca_file: Option<PathBuf>,
    pub(super) timeout: Duration,
    pub(super) env: Env,
}

impl Args {
    pub(super) fn config(&self) -> anyhow::Result<Config> {
        let url = parse_url(&self.url).context("--url")?;
        ensure!(url.query().is_none(), "--url: a gateway's URL has no query");
        let account = AccountId::new(self.account.as_bytes())
            .with_context(|| format!("--account: an account id has 1 to {ACCOUNT_ID_BYTES_MAX} bytes"))?;
        http_client(self.ca_file.as_deref())?;
        Ok(Config {
            url,
            origin: parse_origin(&self.origin).context("--origin")?,
            account,
            phone_seed: read_seed(&self.key_file).context("--key-file")?,
            login: self.login.login()?,
            api_url: self.api_url.as_deref().map(parse_url).transpose().context("--api-url")?,
            ca_file: self.ca_file.clone(),
            timeout: Duration::from_secs(self.timeout),
            env: kindred_client::env::real(),
        })
    }
}

impl LoginFlags {
    fn login(&self) -> anyhow::Result<Login> {
        if self.registered {
            return Ok(Login::Registered);
        }
        if let Some(path) = &self.login_file {
            return Ok(Login::File(path.clone()));
        }
        if let Some(command) = &self.login_command {
            return Ok(Login::Command(command.clone()));
        }
        let (Some(url), Some(id), Some(secret_file)) =
            (&self.oauth_token_url, &self.oauth_client_id, &self.oauth_client_secret_file)
        else {
            return Ok(Login::None);
        };
        let url = parse_url(url).context("--oauth-token-url")?;
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let is_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
        ensure!(url.scheme() == "https" || is_loopback, "--oauth-token-url: http would expose the secret; use https");
        let mut params = vec![("grant_type".to_owned(), "client_credentials".to_owned())];
        for param in &self.oauth_param {
            let (name, value) = param.split_once('=').context("--oauth-param: give NAME=VALUE, such as scope=link")?;
            params.push((name.to_owned(), value.to_owned()));
        }
        Ok(Login::OAuth(Box::new(OAuthClient::new(url, id.clone(), secret_file.clone(), params))))
    }
}

fn parse_url(text: &str) -> anyhow::Result<Url> {
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let mut url = url.context("give an http or https URL, such as https://link.example.com")?;
    ensure!(url.username().is_empty() && url.password().is_none(), "remove the user and password from the URL");
    url.set_fragment(None);
    Ok(url)
}

/// The origin as a browser sends it. Any scheme will do, because web views have their own.
fn parse_origin(text: &str) -> anyhow::Result<HeaderValue> {
    let is_bare = |url: &Url| url.has_host() && matches!(url.path(), "" | "/") && !text.contains(['@', '?', '#', '*']);
    let url = Url::parse(text).ok().filter(is_bare);
    let url = url.context("give a scheme and a host without a path, such as https://app.example.com")?;
    Ok(url.as_str().trim_end_matches('/').parse()?)
}

pub(super) fn read_seed(path: &Path) -> anyhow::Result<[u8; 32]> {
    let advice = "create the file once, with `openssl rand -hex 32`";
    let text = text_file::read(path).map_err(|error| anyhow::anyhow!("cannot read it: {error}; {advice}"))?;
    // Copies that differ only in line breaks or indentation must give the same key.
    let secret: String = text.split_whitespace().collect();
    ensure!(secret.len() >= KEY_BYTES_MIN, "it has fewer than {KEY_BYTES_MIN} characters; {advice}");
    Ok(sha256(&[b"kindred/probe/phone/v1", secret.as_bytes()]).0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_url_or_origin_is_normalized_or_refused_without_its_password() {
        let pieces = ["", "https://", "app://", "a:hunter2@", "App.example", ":443", "/", "/path", "?q#f", "é\r\n"];
        for number in 0..10_000 {
            let text = [1, 10, 100, 1_000].map(|place| pieces[number / place % 10]).concat();
            match parse_url(&text) {
                Ok(url) => assert!(url.password().is_none() && url.fragment().is_none(), "{text}"),
                Err(error) => assert!(!format!("{error:#}").contains("hunter2"), "{text}"),
            }
            if let Ok(origin) = parse_origin(&text) {
                assert_eq!(parse_origin(origin.to_str().unwrap()).unwrap(), origin, "{text}");
            }
        }
        assert_eq!(parse_origin("https://App.example:443/").unwrap(), "https://app.example");
        assert_eq!(parse_origin("capacitor://localhost").unwrap(), "capacitor://localhost");
        assert!(parse_origin("https://app.example/chat").is_err());
    }
}
