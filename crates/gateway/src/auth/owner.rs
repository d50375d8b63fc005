//! Account ownership: verifies the JWT with which the operator's identity provider vouches for an account id.

use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Validation};
use kindred_client::dpop::{self, Scheme};
use kindred_core::env::Env;
use kindred_core::id::AccountId;
use kindred_core::limits::ACCOUNT_ID_BYTES_MAX;
use kindred_health::steps::GatewayRefusal;
use kindred_wire::reason::Reason;
use kindred_wire::status::{FIELD, Failure, WHY};
use serde_json::Value;
use tonic::Status;

use super::jwks::{JwksSource, KeyCache};
use super::login::{self, LoginTime};
use super::{Credential, quoted, quoted_claim};
use crate::cluster::unavailable;
use crate::health::Refused;
use crate::rpc::not_allowed;
use crate::{Error, Ownership};

/// How far the provider's clock may be ahead of the gateway's, in seconds. An expired JWT gets no such allowance.
const CLOCK_AHEAD_MAX_S: u32 = 60;

/// The explicit types (RFC 8725, section 3.11) of access and ID tokens. Any other is a JWT for another purpose.
const OWNER_TYPES: [&str; 3] = ["at+jwt", "id+jwt", "id_token+jwt"];
/// Keycloak's `typ` claims for JWTs of other purposes.
const OTHER_TYPE_CLAIMS: [&str; 3] = ["Logout", "Refresh", "Offline"];

/// The service that signs the operator's users in.
#[derive(Clone, Debug)]
pub struct IdentityProvider {
    /// Must equal `iss`. Commas separate alternatives, which share the keys and the account ids.
    pub issuer: String,
    /// Must name the JWT's recipient, which is normally in `aud`. Commas separate alternatives.
    pub audience: String,
    pub jwks: JwksSource,
    /// The top-level claim whose value is the account id.
    pub account_claim: String,
    /// The top-level claim whose value is the owner's display name.
    pub name_claim: Option<String>,
    /// How long after the login a JWT can start a recovery, or join an account.
    pub account_recovery_max_age: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Register,
    Recover,
    Join,
}

/// Which account a caller may claim, and what the cluster is told about the login. The default is for a gateway that
/// checks no login: any account, with a login of just now.
#[derive(Default)]
pub(crate) struct Owner {
    /// The owner's ids; `None` if the caller may claim any.
    accounts: Option<Vec<AccountId>>,
    /// A lower bound.
    pub(crate) login_age_ms: u64,
    /// By how much the login may be older.
    pub(crate) login_rounding_ms: u64,
    /// Whether the JWT does not say when its user logged in, so that the login may be much older.
    pub(crate) is_undated: bool,
    pub(crate) name: Option<String>,
}

impl Owner {
    pub(crate) fn require(&self, account: &[u8]) -> Result<(), Status> {
        match &self.accounts {
            Some(own) if own.iter().all(|own| own.as_bytes() != account) => {
                let quote = |id: &[u8]| quoted(&String::from_utf8_lossy(id).into());
                let own = Vec::from_iter(own.iter().map(|own| quote(own.as_bytes()))).join(" or ");
                let named = quote(account);
                let why = format!(
                    "the identity provider's JWT is for another account, {own} and not {named}; sign in as the \
                     account's owner, or check --account-claim"
                );
                let failure = Failure::new(Reason::CallerNotAllowed).with(FIELD, "account").with(WHY, why);
                Err(Refused::new(GatewayRefusal::Login).mark(failure))
            }
            _ => Ok(()),
        }
    }
}

pub(crate) enum Owners {
    Verified(Box<IdentityProvider>, Arc<KeyCache>),
    Open { allows_existing_accounts: bool },
}

impl Owners {
    pub(crate) fn new(ownership: &Ownership) -> Result<Self, Error> {
        Ok(match ownership {
            Ownership::Verified(provider) => Self::Verified(Box::new(provider.clone()), KeyCache::new(&provider.jwks)?),
            Ownership::OpenRegistration => Self::Open { allows_existing_accounts: false },
            Ownership::Development => Self::Open { allows_existing_accounts: true },
        })
    }

    pub(crate) fn key_problem(&self) -> Option<(kindred_health::facts::FactKind, String)> {
        if let Self::Verified(_, keys) = self { keys.problem() } else { None }
    }

    /// Keeps the provider's keys current until dropped.
    pub(crate) async fn refresh_keys(&self) {
        if let Self::Verified(_, keys) = self {
            keys.refresh_loop().await;
        }
    }

    pub(crate) async fn authenticate(&self, headers: &HeaderMap, purpose: Purpose, env: &Env) -> Result<Owner, Status> {
        match self {
            Self::Open { allows_existing_accounts: false } if purpose == Purpose::Recover => Err(not_allowed(
                GatewayRefusal::Method,
                "account recovery needs an identity provider, and this gateway has none; \
                     ask the operator to replace the primary",
            )),
            Self::Open { allows_existing_accounts: false } if purpose == Purpose::Join => Err(not_allowed(
                GatewayRefusal::Method,
                "joining needs an identity provider, and this gateway has none; link the device with a code instead",
            )),
            Self::Open { .. } => Ok(Owner::default()),
            Self::Verified(provider, keys) => {
                let bearer =
                    dpop::Request::from_headers("POST", "", headers).filter(|sent| sent.scheme == Scheme::Bearer);
                let bearer = bearer.ok_or_else(|| invalid("is missing; send it as `Authorization: Bearer`"))?;
                let claims = provider.verify(bearer.token, keys, env).await?;
                provider.owner(&claims, purpose, env.clock.wall_ms() as f64 / 1_000.0)
            }
        }
    }
}

impl IdentityProvider {
    /// Returns the claims of a JWT with a valid signature, issuer and audience.
    async fn verify(&self, jwt: &str, keys: &Arc<KeyCache>, env: &Env) -> Result<Value, Status> {
        let header = jsonwebtoken::decode_header(jwt).ok().filter(|header| header.crit.is_none());
        let header = header.ok_or_else(|| invalid("is malformed, or is not signed with RSA, ECDSA or EdDSA"))?;
        if header.alg.family() == AlgorithmFamily::Hmac {
            return Err(invalid(&format!("is not signed with RSA, ECDSA or EdDSA, but with {:?}", header.alg)));
        }
        let candidates = keys.find(header.kid.as_deref(), header.alg).await;
        let candidates = candidates.ok_or_else(|| {
            let error = unavailable("the gateway cannot load the identity provider's keys");
            Refused::new(GatewayRefusal::LoginKeys).mark(error)
        })?;
        let offset_of = |name| {
            let claims = jsonwebtoken::dangerous::insecure_decode_claims(jwt).unwrap_or_default();
            offset(&claims, name, env.clock.wall_ms() as f64 / 1_000.0)
        };
        for key in &candidates {
            match self.decode(jwt, header.alg, key) {
                Ok(claims) if claims["iss"].is_string() => {
                    self.check_recipient(jwt, &claims)?;
                    return check_kind(header.typ.as_deref(), &claims).map(|()| claims);
                }
                // The library also accepts a list that contains the issuer.
                Ok(_) => return Err(invalid("has no valid `iss` claim")),
                Err(ErrorKind::InvalidSignature) => {}
                Err(ErrorKind::ExpiredSignature) => return Err(expired(&offset_of("exp"))),
                Err(ErrorKind::ImmatureSignature) => return Err(from_the_future(&offset_of("nbf"))),
                Err(ErrorKind::InvalidIssuer) => {
                    return Err(mismatch(jwt, "iss", GatewayRefusal::LoginIssuer, &self.issuer));
                }
                Err(ErrorKind::MissingRequiredClaim(name)) => {
                    return Err(invalid(&format!("has no valid `{name}` claim")));
                }
                Err(_) => return Err(invalid("is malformed")),
            }
        }
        let kid = quoted(&header.kid.into());
        let problem = format!("is not signed by any of the provider's published keys (--jwks); its `kid` is {kid}");
        Err(Refused::of_value(GatewayRefusal::LoginKeys, &kid).mark(invalid(&problem)))
    }

    fn decode(&self, jwt: &str, algorithm: Algorithm, key: &DecodingKey) -> Result<Value, ErrorKind> {
        let mut validation = Validation::new(algorithm);
        validation.set_issuer(&alternatives(&self.issuer));
        // `check_recipient` does that.
        validation.validate_aud = false;
        // The library checks `iss` only if it is present.
        validation.set_required_spec_claims(&["exp", "iss"]);
        (validation.validate_nbf, validation.leeway) = (true, CLOCK_AHEAD_MAX_S.into());
        jsonwebtoken::decode::<Value>(jwt, key, &validation).map(|data| data.claims).map_err(|error| error.into_kind())
    }

    /// Refuses a JWT that was meant for another app.
    fn check_recipient(&self, jwt: &str, claims: &Value) -> Result<(), Status> {
        let claim = login::recipient_claim(claims);
        let recipients = claims[claim].as_array().map_or(std::slice::from_ref(&claims[claim]), Vec::as_slice);
        match alternatives(&self.audience).into_iter().any(|own| recipients.iter().any(|named| named == own)) {
            true => Ok(()),
            false => Err(mismatch(jwt, claim, GatewayRefusal::LoginAudience, &self.audience)),
        }
    }

    /// Users often choose their own name, so one that the cluster would refuse must not fail their login.
    fn name(&self, claims: &Value) -> Option<String> {
        let name = claims[self.name_claim.as_ref()?].as_str()?.trim();
        (!name.is_empty() && kindred_core::account::name::is_valid(name)).then(|| name.to_owned())
    }

    fn require_recent(&self, login: Option<LoginTime>, action: &str, now_s: f64) -> Result<(), Status> {
        // Signing in again would not help with the first two.
        let login =
            login.ok_or_else(|| invalid(&format!("has no `iat` or `auth_time` claim, which {action} needs")))?;
        if login.earliest_s - now_s > f64::from(CLOCK_AHEAD_MAX_S) {
            return Err(from_the_future(&offset_from(login.claim, login.earliest_s, now_s)));
        }
        let max_s = self.account_recovery_max_age.as_secs();
        if now_s - login.latest_s > max_s as f64 {
            return Err(challenge(&format!(
                "is not from a login in the last {max_s} s, as {action} requires; sign in again with `max_age=0` ({})",
                offset_from(login.claim, login.latest_s, now_s)
            )));
        }
        Ok(())
    }

    /// Returns the owner that verified claims name, if they are recent enough for `purpose`.
    fn owner(&self, claims: &Value, purpose: Purpose, now_s: f64) -> Result<Owner, Status> {
        if claims["exp"].as_f64().is_none_or(|expires_s| expires_s <= now_s) {
            return Err(expired(&offset(claims, "exp", now_s)));
        }
        let login = LoginTime::of(claims);
        match purpose {
            Purpose::Register => {}
            Purpose::Recover => self.require_recent(login, "recovery", now_s)?,
            Purpose::Join => self.require_recent(login, "joining", now_s)?,
        }
        let claim = &self.account_claim;
        let account = account_id(&claims[claim]).ok_or_else(|| {
            let seen = quoted(&claims[claim]);
            invalid(&format!(
                "has no `{claim}` claim with an account id of 1 to {ACCOUNT_ID_BYTES_MAX} bytes, but {seen}"
            ))
        })?;
        let shared = login::shared_subject(claims).filter(|_| claim == "sub").and_then(account_id);
        Ok(Owner {
            accounts: Some(std::iter::once(account).chain(shared).collect()),
            login_age_ms: login.map_or(u64::MAX, |login| login.age_ms(now_s)),
            login_rounding_ms: login.map_or(0, LoginTime::rounding_ms),
            is_undated: login.is_none_or(LoginTime::is_of_token),
            name: self.name(claims),
        })
    }
}

fn account_id(claim: &Value) -> Option<AccountId> {
    match claim {
        Value::String(text) => AccountId::new(text.as_bytes()),
        Value::Number(number) if !number.is_f64() => AccountId::new(number.to_string().as_bytes()),
        _ => None,
    }
}

/// The items of a list, and the whole text, because one value may contain a comma.
fn alternatives(list: &str) -> Vec<&str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty()).chain([list]).collect()
}

/// Refuses a JWT that the provider has signed, but not as proof of a login that any bearer may use.
fn check_kind(header_type: Option<&str>, claims: &Value) -> Result<(), Status> {
    let header_type = header_type.unwrap_or_default().to_ascii_lowercase();
    let header_type = header_type.trim_start_matches("application/");
    let is_other_type = header_type.ends_with("+jwt") && !OWNER_TYPES.contains(&header_type);
    if is_other_type || OTHER_TYPE_CLAIMS.iter().any(|name| claims["typ"] == *name) || !claims["events"].is_null() {
        return Err(invalid("has the `typ` or `events` of another kind of token; send an ID token or an access token"));
    }
    // Clerk issues these before the user has done all that the app requires for a login.
    if claims["sts"] == "pending" {
        return Err(challenge("is from a login that is not complete (`sts`); finish signing in"));
    }
    if !claims["cnf"].is_null() {
        return Err(invalid("is bound to a key (`cnf`) that the gateway cannot check; send an ID token instead"));
    }
    Ok(())
}

fn invalid(problem: &str) -> Status {
    Credential::OwnerToken.invalid(format!("the identity provider's JWT {problem}"))
}

/// Unlike [`invalid`], no loss: an app is meant to answer it with a new login.
fn challenge(problem: &str) -> Status {
    Credential::OwnerToken.outdated(format!("the identity provider's JWT {problem}"))
}

fn offset(claims: &Value, name: &str, now_s: f64) -> String {
    let Some(at_s) = claims[name].as_f64() else { return format!("`{name}` is not a number") };
    offset_from(name, at_s, now_s)
}

fn offset_from(name: &str, at_s: f64, now_s: f64) -> String {
    let direction = if at_s > now_s { "ahead of" } else { "behind" };
    format!("`{name}` is {:.0} s {direction} the gateway's clock", (at_s - now_s).abs())
}

fn expired(offset: &str) -> Status {
    Refused::of_value(GatewayRefusal::LoginTime, offset)
        .mark(invalid(&format!("has expired; sign in again ({offset})")))
}

fn from_the_future(offset: &str) -> Status {
    let error = invalid(&format!("is not valid yet ({offset}); check the clocks of the gateway and the provider"));
    Refused::of_value(GatewayRefusal::LoginTime, offset).mark(error)
}

fn mismatch(jwt: &str, claim: &str, reason: GatewayRefusal, expected: &str) -> Status {
    let seen = quoted_claim(jwt, claim);
    let flag = if reason == GatewayRefusal::LoginAudience { "--jwt-audience" } else { "--jwt-issuer" };
    let error = invalid(&format!("has `{claim}` {seen}, but the gateway expects {expected} ({flag})"));
    Refused::of_value(reason, &seen).mark(error)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn mismatch_names_the_seen_and_the_expected_value() {
        // The claims are {"aud":["ios"]}.
        let status = mismatch("e30.eyJhdWQiOlsiaW9zIl19.AA", "aud", GatewayRefusal::LoginAudience, "web");
        let both = r#"has `aud` ["ios"], but the gateway expects web (--jwt-audience)"#;
        assert!(status.message().contains(both), "{}", status.message());
        assert_eq!(Refused::of(&status).unwrap().to_string(), "GATEWAY_LOGIN_AUDIENCE");
    }

    fn provider() -> IdentityProvider {
        IdentityProvider {
            issuer: String::new(),
            audience: String::new(),
            jwks: JwksSource::parse("keys.json", |path| std::fs::read_to_string(path)).unwrap(),
            account_claim: "sub".to_owned(),
            name_claim: Some("name".to_owned()),
            account_recovery_max_age: Duration::from_secs(300),
        }
    }

    #[test]
    fn an_unusable_name_is_dropped() {
        let claims = json!({ "name": " Zoë <b>\n" });
        assert_eq!(provider().name(&claims).as_deref(), Some("Zoë <b>"));
        assert_eq!(IdentityProvider { name_claim: None, ..provider() }.name(&claims), None);
        for name in [Value::Null, json!(7), json!(" "), json!("a\nb"), json!("a\u{202e}"), json!("é".repeat(129))] {
            assert_eq!(provider().name(&json!({ "name": name })), None, "{name}");
        }
    }

    #[test]
    fn only_an_old_jwt_is_told_to_sign_in_again() {
        for (issued, advice) in [(json!(1), "sign in again"), (json!(1_500), "clocks"), (Value::Null, "no `iat`")] {
            let claims = json!({ "sub": "ann", "exp": 2_000, "iat": issued });
            for purpose in [Purpose::Recover, Purpose::Join] {
                let status = provider().owner(&claims, purpose, 1_000.0).err().unwrap();
                assert!(status.message().contains(advice), "{}", status.message());
            }
        }
    }
}
