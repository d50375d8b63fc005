//! The proof JWT (RFC 9449 §4.2). Only the two algorithms of device keys exist here, so a general JWT library would add
//! only choices that must be refused.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kindred_core::crypto::signatures;
use kindred_core::env::Env;
use kindred_core::id::{KeyType, PublicKey, Signature};
use kindred_wire::token::signing::jwk;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use super::Error::{self, Malformed};
use super::{JTI_BYTES_MAX, PROOF_BYTES_MAX};
use crate::Device;

type Object = Map<String, Value>;

/// The members of a JWK that hold private or symmetric key material (RFC 7518 §6).
const PRIVATE_MEMBERS: [&str; 8] = ["d", "p", "q", "dp", "dq", "qi", "oth", "k"];
/// The first byte of an uncompressed SEC1 point.
const SEC1_UNCOMPRESSED: u8 = 4;

pub(super) struct Claims {
    /// `jti`.
    pub(super) id: String,
    /// `htm`.
    pub(super) method: String,
    /// `htu`.
    pub(super) url: String,
    /// `iat`, by the device's clock.
    pub(super) issued_ms: i64,
    /// `ath`.
    pub(super) token_hash: Option<String>,
    pub(super) nonce: Option<String>,
}

impl Device {
    /// Signs the `DPoP` header for one HTTP request that carries `token`. `nonce` is the latest `DPoP-Nonce` header
    /// from that server, if any. If it answers `use_dpop_nonce`, sign again with its nonce and repeat the request.
    pub fn sign_dpop(&self, env: &Env, method: &str, url: &str, token: &str, nonce: Option<&str>) -> String {
        let key = self.key();
        let algorithm = match key.key_type() {
            KeyType::Ed25519 => "EdDSA",
            KeyType::P256 => "ES256",
        };
        let header = format!(r#"{{"typ":"dpop+jwt","alg":"{algorithm}","jwk":{}}}"#, jwk(&key));
        let mut payload = json!({
            "jti": URL_SAFE_NO_PAD.encode(env.random::<16>()),
            "htm": method,
            "htu": url.split(['?', '#']).next(),
            "iat": env.clock.wall_ms() / 1_000,
            "ath": token_hash(token),
        });
        if let Some(nonce) = nonce {
            payload["nonce"] = nonce.into();
        }
        let signed = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(payload.to_string()));
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(self.signature(signed.as_bytes()).0))
    }
}

/// The `ath` claim for `token`.
pub(super) fn token_hash(token: &str) -> String {
    URL_SAFE_NO_PAD.encode(Sha256::digest(token))
}

/// The signature of a parsed proof.
pub(super) struct Unverified<'a> {
    key: PublicKey,
    signed: &'a str,
    signature: Signature,
}

impl Unverified<'_> {
    /// Returns the key in the proof's header, if it has signed the proof.
    pub(super) fn verify(self) -> Result<PublicKey, Error> {
        let Self { key, signed, signature } = self;
        if signatures::verify(&key, signed.as_bytes(), &signature) { Ok(key) } else { Err(Error::Signature) }
    }
}

pub(super) fn parse(proof: &str) -> Result<(Unverified<'_>, Claims), Error> {
    if proof.len() > PROOF_BYTES_MAX {
        return Err(Malformed("it must be at most 8192 bytes long"));
    }
    let not_jwt = Malformed("it must be a JWT of three base64url parts without padding");
    let (signed, signature) = proof.rsplit_once('.').ok_or(not_jwt)?;
    let (header, payload) = signed.split_once('.').ok_or(not_jwt)?;
    let key = header_key(&object(header).ok_or(not_jwt)?)?;
    let claims = claims(&object(payload).ok_or(not_jwt)?)?;
    let signature = Signature(decode(signature).ok_or(Error::Signature)?);
    Ok((Unverified { key, signed, signature }, claims))
}

fn object(part: &str) -> Option<Object> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    URL_SAFE_NO_PAD.decode(text).ok()?.try_into().ok()
}

fn text<'a>(object: &'a Object, name: &str) -> Option<&'a str> {
    object.get(name)?.as_str()
}

fn header_key(header: &Object) -> Result<PublicKey, Error> {
    // `typ` is a media type, whose case and `application/` prefix do not matter (RFC 7515 §4.1.9).
    let typ = text(header, "typ").unwrap_or_default();
    if !["dpop+jwt", "application/dpop+jwt"].iter().any(|known| typ.eq_ignore_ascii_case(known)) {
        return Err(Malformed("typ must be dpop+jwt"));
    }
    if header.contains_key("crit") {
        return Err(Malformed("crit must be absent, because no extension is supported"));
    }
    let jwk = header.get("jwk").and_then(Value::as_object).ok_or(Malformed("jwk must hold the device's public key"))?;
    if PRIVATE_MEMBERS.iter().any(|name| jwk.contains_key(*name)) {
        return Err(Malformed("jwk must not contain a private key; replace the device key"));
    }
    let coordinate = |name| text(jwk, name).and_then(decode::<32>);
    let bytes = match (text(header, "alg"), text(jwk, "kty"), text(jwk, "crv")) {
        (Some("ES256"), Some("EC"), Some("P-256")) => {
            coordinate("x").zip(coordinate("y")).map(|(x, y)| [&[SEC1_UNCOMPRESSED][..], &x[..], &y[..]].concat())
        }
        (Some("EdDSA" | "Ed25519"), Some("OKP"), Some("Ed25519")) => coordinate("x").map(Vec::from),
        _ => return Err(Malformed("alg must be ES256 with a P-256 jwk, or EdDSA or Ed25519 with an Ed25519 jwk")),
    };
    let key = bytes.and_then(|bytes| PublicKey::from_slice(&bytes));
    key.ok_or(Malformed("jwk must be a point on its curve, with 32 bytes of base64url for each coordinate"))
}

fn claims(payload: &Object) -> Result<Claims, Error> {
    let owned = |name| text(payload, name).map(str::to_owned);
    let id = owned("jti").filter(|id| (1..=JTI_BYTES_MAX).contains(&id.len()));
    let issued_s = payload.get("iat").and_then(Value::as_f64);
    Ok(Claims {
        id: id.ok_or(Malformed("jti must be a string of 1 to 256 bytes"))?,
        method: owned("htm").ok_or(Malformed("htm must be the method of the request"))?,
        url: owned("htu").ok_or(Malformed("htu must be the URL of the request"))?,
        // The conversion saturates.
        issued_ms: (issued_s.ok_or(Malformed("iat must be a number of seconds since 1970"))? * 1_000.0) as i64,
        token_hash: owned("ath"),
        nonce: owned("nonce"),
    })
}
