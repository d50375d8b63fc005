//! The flags that describe the app and its login.

use kindred_process::duration::seconds_in;
use kindred_process::output::Exit;

use super::values::{self, or_empty};
use super::{ask, discovery, is_interactive, set, set_list, set_optional};
use crate::deployment::limits::{CERTIFICATE_SECONDS_MAX, CERTIFICATE_SECONDS_MIN, DAY_SECONDS};
use crate::deployment::{Proxy, SharedSettings, Supervisor};

const AUDIENCE_DEFAULT: &str = "kindred";

#[derive(clap::Args)]
#[command(next_help_heading = "Your app")]
pub struct AppFlags {
    /// The DNS name under which browsers and phones reach Kindred, such as link.example.com.
    #[arg(long, value_parser = values::domain)]
    domain: Option<String>,
    /// The issuer of your login's JWTs. Its keys are found through OpenID Connect discovery.
    #[arg(long, value_name = "URL", value_parser = values::plain)]
    issuer: Option<String>,
    /// The URL of the issuer's public keys, if it has no discovery.
    #[arg(long, value_name = "URL", value_parser = values::secure_url, requires = "issuer")]
    jwks: Option<String>,
    /// The `aud` of your login's JWTs, which is often the app's client id [default: kindred].
    #[arg(long, value_parser = values::plain)]
    audience: Option<String>,
    /// The claim whose value is the account id [default: sub].
    #[arg(long, value_name = "NAME", value_parser = values::plain)]
    account_claim: Option<String>,
    /// The origins of your web app, comma-separated, such as https://app.example.com.
    #[arg(long, value_delimiter = ',', value_parser = or_empty(values::origin))]
    origin: Vec<String>,
    /// Send events to this URL of your backend.
    #[arg(long, value_name = "URL", value_parser = or_empty(values::webhook))]
    webhook: Option<String>,
    /// Also run the OpenID Connect provider, under this DNS name.
    #[arg(long, value_name = "DOMAIN", value_parser = or_empty(values::domain))]
    oidc_domain: Option<String>,
    /// The callbacks of the provider's client `app`, comma-separated.
    #[arg(long, value_name = "URL", value_delimiter = ',', value_parser = values::secure_url)]
    oidc_redirect_uri: Vec<String>,
    /// Whether a daily sweep ends the sessions of browsers that have been unused for 45 days [default: true].
    #[arg(long, value_name = "BOOL")]
    idle_sweep: Option<bool>,
    /// The lifetime of internal certificates, which are renewed after a third of it [default: 30d].
    #[arg(long, value_name = "DURATION")]
    #[arg(value_parser = seconds_in::<u64>(CERTIFICATE_SECONDS_MIN..=CERTIFICATE_SECONDS_MAX))]
    certificate_lifetime: Option<u64>,
}

/// The settings of a new deployment, before the flags are applied.
pub fn defaults(region: &str) -> SharedSettings {
    SharedSettings {
        domain: String::new(),
        issuer: String::new(),
        jwks: String::new(),
        audience: AUDIENCE_DEFAULT.to_owned(),
        account_claim: "sub".to_owned(),
        origins: Vec::new(),
        webhook: None,
        oidc_domain: None,
        oidc_redirect_uris: Vec::new(),
        regions: vec![region.to_owned()],
        backup: None,
        accepts_local_backups: false,
        backup_interval_s: 15 * 60,
        backup_keep: 96,
        idle_sweep: true,
        certificate_lifetime_s: 30 * DAY_SECONDS,
        supervisor: Supervisor::Systemd,
        image: None,
        proxy: Proxy::Caddy,
        trusted_proxies: Vec::new(),
    }
}

impl AppFlags {
    /// Asks for what a new deployment lacks.
    pub fn complete(&mut self) -> anyhow::Result<()> {
        if !is_interactive() {
            let example = "a new deployment needs --domain and --issuer, as in `kindred setup --domain \
                           link.example.com --issuer https://login.example.com`; on a terminal, it asks for them";
            return if self.domain.is_some() && self.issuer.is_some() { Ok(()) } else { Err(Exit::usage(example)) };
        }
        if self.domain.is_none() {
            self.domain = Some(ask("DNS name of this machine, such as link.example.com", "", values::domain)?);
        }
        if self.issuer.is_none() {
            self.issuer = Some(ask("Issuer of your login, such as https://login.example.com", "", values::secure_url)?);
        }
        if self.audience.is_none() {
            self.audience = Some(ask("Audience of your login's JWTs", AUDIENCE_DEFAULT, values::plain)?);
        }
        if self.origin.is_empty() {
            let origins = |text: &str| text.split(',').map(or_empty(values::origin)).collect();
            self.origin = ask("Origin of your web app, such as https://app.example.com", "", origins)?;
        }
        Ok(())
    }

    pub async fn apply(&self, settings: &mut SharedSettings) -> anyhow::Result<()> {
        set(&mut settings.domain, &self.domain);
        set(&mut settings.audience, &self.audience);
        set(&mut settings.account_claim, &self.account_claim);
        set_list(&mut settings.origins, &self.origin);
        set_optional(&mut settings.webhook, &self.webhook);
        set_optional(&mut settings.oidc_domain, &self.oidc_domain);
        set_list(&mut settings.oidc_redirect_uris, &self.oidc_redirect_uri);
        set(&mut settings.idle_sweep, &self.idle_sweep);
        set(&mut settings.certificate_lifetime_s, &self.certificate_lifetime);
        if settings.oidc_domain.as_ref() == Some(&settings.domain) {
            return Err(Exit::usage("--oidc-domain must differ from --domain"));
        }
        if settings.oidc_domain.is_some() && settings.oidc_redirect_uris.is_empty() {
            return Err(Exit::usage("--oidc-domain needs --oidc-redirect-uri, the callback of the app that logs in"));
        }
        self.apply_issuer(settings).await
    }

    async fn apply_issuer(&self, settings: &mut SharedSettings) -> anyhow::Result<()> {
        let Some(issuer) = &self.issuer else { return Ok(()) };
        let found = match &self.jwks {
            Some(jwks) => {
                let provider = discovery::Provider { issuer: issuer.clone(), jwks: jwks.clone() };
                discovery::check_keys(jwks).await.map(|()| provider)
            }
            None => {
                values::secure_url(issuer).map_err(|advice| Exit::usage(format!("--issuer: {advice}")))?;
                discovery::discover(issuer).await
            }
        };
        let is_same = discovery::base(issuer) == discovery::base(&settings.issuer);
        match found {
            Ok(provider) => {
                if !is_same && !settings.issuer.is_empty() {
                    eprintln!("kindred: warning: the new issuer's users now own the accounts that have their ids");
                }
                settings.issuer = provider.issuer;
                settings.jwks = provider.jwks;
            }
            // A repeated command must not depend on the provider.
            Err(error) if is_same && self.jwks.as_ref().is_none_or(|jwks| *jwks == settings.jwks) => {
                eprintln!("kindred: warning: the keys stay at {}, because {error:#}", settings.jwks);
            }
            Err(error) => return Err(Exit::usage(error.context("--issuer"))),
        }
        Ok(())
    }
}
