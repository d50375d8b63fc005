//! Session tokens: claims, encoding, parsing and verification. See `docs/reference/tokens.md`.
//!
//! **Invariant:** a token error never implies that a session has ended. At worst the device has to renew the token.

mod error;
pub mod signing;
pub mod status_list;

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kindred_core::id::{AccountId, Digest, RegionKeyId, SessionId, Signature, hex, unhex};
use kindred_core::limits::{ACCOUNT_ID_BYTES_MAX, TOKEN_SHORT_TTL_MS, TOKEN_TTL_MS};
use kindred_core::model::{Account, Role, Session};
use serde::{Deserialize, Serialize};

pub use self::error::TokenError;
use crate::token::signing::{KeySet, Signer, kid};
use crate::token::status_list::StatusReference;

/// Maximum token length.
pub const TOKEN_BYTES_MAX: usize = 2_048;
/// Maximum issuer length.
pub const ISSUER_BYTES_MAX: usize = 128;

/// Whether `issuer` is a bare https origin: verifiers compare it exactly and derive URLs from it (RFC 8414).
pub fn is_valid_issuer(issuer: &str) -> bool {
    let host = issuer.strip_prefix("https://").unwrap_or_default();
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b".-:[]".contains(&byte);
    !host.is_empty() && issuer.len() <= ISSUER_BYTES_MAX && host.bytes().all(is_allowed)
}

/// Allowed clock skew between signer and verifier, in seconds.
pub const LEEWAY_S: u64 = 60;

const ALGORITHM: &str = "EdDSA";
const TYPE: &str = "at+jwt";
/// The `client_id` of a device that reported no usable platform.
const CLIENT_UNKNOWN: &str = "unknown";

/// The kind of gateway that a token is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Audience {
    /// Gateways that subscribe to the revocation feed.
    Edge,
    /// Gateways that only verify the JWT.
    JwtOnly,
}

impl Audience {
    /// Every audience.
    pub const ALL: [Self; 2] = [Self::Edge, Self::JwtOnly];

    /// The value of the `aud` claim.
    pub fn name(self) -> &'static str {
        match self {
            Self::Edge => "kindred-edge",
            Self::JwtOnly => "kindred-jwt-only",
        }
    }

    /// The lifetime of tokens for this audience.
    pub fn ttl_ms(self) -> u64 {
        match self {
            Self::Edge => TOKEN_TTL_MS,
            Self::JwtOnly => TOKEN_SHORT_TTL_MS,
        }
    }

    fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|audience| audience.name() == name)
    }
}

/// The claims of a token. Times are in seconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    /// The kind of gateway that accepts the token (`aud`).
    pub audience: Audience,
    /// The device's platform (`client_id`).
    pub client: String,
    /// The token id (`jti`).
    pub id: [u8; 16],
    /// The account (`sub`).
    pub account: AccountId,
    /// The session (`sid`).
    pub session: SessionId,
    /// Name of the account's home region.
    pub region: String,
    /// The account's `set_version` when the token was signed.
    pub set_version: u64,
    /// The version of the session's device key, incremented by each key rotation.
    pub key_generation: u64,
    /// The issue time (`iat`).
    pub issued_s: u64,
    /// The expiry time (`exp`).
    pub expires_s: u64,
    /// When the device should renew the token (`rnw`).
    pub renew_s: u64,
    /// Thumbprint of the device key.
    pub holder: Digest,
    /// The session's status list entry, if any, for gateways without the revocation feed. Always `None` after parsing.
    pub status: Option<StatusReference>,
}

impl Claims {
    /// Returns true if the token has expired, allowing for [`LEEWAY_S`] of clock skew.
    pub fn is_expired(&self, now_s: u64) -> bool {
        now_s >= self.expires_s.saturating_add(LEEWAY_S)
    }
}

/// The JWS header. Any other field is rejected.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Header<'a> {
    alg: &'a str,
    typ: &'a str,
    kid: &'a str,
}

/// The JWT payload. Unknown claims are ignored.
#[derive(Serialize, Deserialize)]
struct Payload<'a> {
    /// The session id. Must be the first claim, because [`session_part`] reads it at a fixed offset.
    sid: &'a str,
    #[serde(borrow)]
    iss: Cow<'a, str>,
    aud: &'a str,
    #[serde(borrow)]
    client_id: Cow<'a, str>,
    jti: &'a str,
    sub: &'a str,
    hr: &'a str,
    sv: u64,
    #[serde(rename = "gen")]
    generation: u64,
    iat: u64,
    exp: u64,
    rnw: u64,
    cnf: Confirmation<'a>,
    /// Not `role`, which some frameworks take for a right of the user. Only [`device_role`] reads it.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    device_role: Option<&'static str>,
    /// The account's generation. Only [`account_generation`] reads it.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    ag: Option<u64>,
    /// The account's `auth_epoch`, for verifiers that follow token floors.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    ae: Option<u64>,
    /// The session's lifetime in ms, if it has one. Only [`is_temporary`] reads it.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    lt: Option<u64>,
    /// The end of that lifetime, in Unix seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    end: Option<u64>,
    /// The status list reference. Written but never parsed: Kindred's own verifiers do not use status lists.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    status: Option<Status>,
}

/// The `status` claim (draft-ietf-oauth-status-list-21 §6.1).
#[derive(Serialize)]
struct Status {
    status_list: StatusReference,
}

/// The `cnf` claim, which binds the token to a device key (RFC 7800).
#[derive(Serialize, Deserialize)]
struct Confirmation<'a> {
    jkt: &'a str,
}

/// Encodes and signs a token.
pub fn sign(claims: &Claims, issuer: &str, signer: &Signer) -> String {
    let unsigned = unsigned(claims, issuer, &signer.id());
    let signature = signer.sign(unsigned.as_bytes());
    signed(unsigned, &signature)
}

/// Encodes the signing input (header and payload) of a token to be signed by `key`.
pub fn unsigned(claims: &Claims, issuer: &str, key: &RegionKeyId) -> String {
    unsigned_with_role(claims, None, issuer, key)
}

/// Like [`unsigned`], with the session's role.
pub fn unsigned_with_role(claims: &Claims, role: Option<Role>, issuer: &str, key: &RegionKeyId) -> String {
    unsigned_with_account(claims, role, None, issuer, key)
}

/// Like [`unsigned_with_role`], with the account's generation and epoch, and the session's lifetime.
pub fn unsigned_with_account(
    claims: &Claims,
    role: Option<Role>,
    account: Option<&Account>,
    issuer: &str,
    key: &RegionKeyId,
) -> String {
    let session = account.and_then(|it| it.session(&claims.session));
    let payload = Payload {
        sid: &hex(claims.session.as_bytes()),
        iss: issuer.into(),
        aud: claims.audience.name(),
        client_id: client_id(&claims.client).into(),
        jti: &URL_SAFE_NO_PAD.encode(claims.id),
        sub: &subject(&claims.account),
        hr: &claims.region,
        sv: claims.set_version,
        generation: claims.key_generation,
        iat: claims.issued_s,
        exp: claims.expires_s,
        rnw: claims.renew_s,
        cnf: Confirmation { jkt: &URL_SAFE_NO_PAD.encode(claims.holder.0) },
        device_role: role.map(role_name),
        ag: account.map(Account::generation),
        ae: account.map(|account| account.auth_epoch),
        lt: session.map(|it| it.lifetime_ms).filter(|ms| *ms > 0),
        end: session.and_then(Session::expires_wall_ms).map(|ms| ms.div_ceil(1_000)),
        status: claims.status.clone().map(|status_list| Status { status_list }),
    };
    compact(TYPE, &kid(&claims.region, key), &payload)
}

/// The session's role, from a token that the caller has verified. `None` if it lacks that claim.
pub fn device_role(token: &str) -> Option<Role> {
    let payload: serde_json::Value = serde_json::from_slice(&Segments::parse(token)?.payload).ok()?;
    [Role::Primary, Role::Companion].into_iter().find(|role| payload["device_role"] == role_name(*role))
}

/// The account's generation, from a token that the caller has verified. `None` if it lacks that claim.
pub fn account_generation(token: &str) -> Option<u64> {
    number_claim(token, "ag")
}

/// The account's `auth_epoch`, like [`account_generation`].
pub fn auth_epoch(token: &str) -> Option<u64> {
    number_claim(token, "ae")
}

/// Whether the session has a lifetime, from a token that the caller has verified.
pub fn is_temporary(token: &str) -> bool {
    number_claim(token, "lt").is_some()
}

/// When the session's lifetime ends, in Unix seconds, from a token that the caller has verified. No verifier accepts
/// the token from then on, not even during an outage.
pub fn session_end_s(token: &str) -> Option<u64> {
    number_claim(token, "end")
}

fn number_claim(token: &str, name: &str) -> Option<u64> {
    serde_json::from_slice::<serde_json::Value>(&Segments::parse(token)?.payload).ok()?[name].as_u64()
}

fn role_name(role: Role) -> &'static str {
    match role {
        Role::Primary => "primary",
        Role::Companion => "companion",
    }
}

/// Encodes the header and payload of a compact JWT.
pub(crate) fn compact(typ: &str, kid: &str, payload: &impl Serialize) -> String {
    format!("{}.{}", encode_segment(&Header { alg: ALGORITHM, typ, kid }), encode_segment(payload))
}

/// Appends `signature` to a signing input.
pub fn signed(mut unsigned: String, signature: &Signature) -> String {
    unsigned.push('.');
    unsigned.push_str(&URL_SAFE_NO_PAD.encode(signature.0));
    unsigned
}

/// Parses a token and verifies its signature against `keys`. The caller must check expiry, audience and session state.
pub fn verify(token: &str, keys: &KeySet) -> Result<Claims, TokenError> {
    verify_with_details(token, keys).map(|verified| verified.claims)
}

/// A token that passed [`verify`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedToken {
    /// The token's claims.
    pub claims: Claims,
    /// The id of the signing key.
    pub kid: String,
    /// The position of `sub` in the token. `None` if it is too large to represent.
    pub subject: Option<SubjectSpan>,
    /// See [`session_end_s`].
    pub session_end_s: Option<u64>,
}

/// Like [`verify`], but also returns the signing key's id and the position of `sub`, for a token cache.
pub fn verify_with_details(token: &str, keys: &KeySet) -> Result<VerifiedToken, TokenError> {
    let parts = Segments::parse(token).ok_or(TokenError::Unreadable)?;
    let header: Header<'_> = serde_json::from_slice(&parts.header).map_err(|_| TokenError::Unreadable)?;
    if header.alg != ALGORITHM || header.typ != TYPE {
        return Err(TokenError::Unreadable);
    }
    let key = keys.get(header.kid).ok_or(TokenError::Key)?;
    if !key.verifies(parts.signing_input.as_bytes(), &parts.signature) {
        return Err(TokenError::Signature);
    }
    let payload: Payload<'_> = serde_json::from_slice(&parts.payload).map_err(|_| TokenError::Unreadable)?;
    if payload.iss != keys.issuer {
        return Err(TokenError::Issuer);
    }
    let claims = payload.claims()?;
    if claims.region != key.region {
        return Err(TokenError::Region);
    }
    let subject = SubjectSpan::find(token, &parts.payload, payload.sub);
    Ok(VerifiedToken { claims, kid: header.kid.to_owned(), subject, session_end_s: payload.end })
}

/// The position of `sub` in an encoded token. A cache that sees a verified token again uses it to decode only the
/// account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubjectSpan {
    /// Offset in the token of the four-character base64 group that holds the first byte of `sub`.
    at: u16,
    /// How many decoded bytes of that base64 group precede `sub`.
    skipped: u8,
    /// The length of `sub` in decoded bytes.
    len: u8,
}

impl SubjectSpan {
    /// The most that [`Self::read`] decodes: the longest account id fully percent-encoded, plus three bytes of
    /// alignment.
    const BYTES_MAX: usize = 3 * ACCOUNT_ID_BYTES_MAX + 3;

    /// Locates `subject` in `token`. It must be a subslice of `payload`, the token's decoded second segment.
    fn find(token: &str, payload: &[u8], subject: &str) -> Option<Self> {
        let from = payload.element_offset(subject.as_bytes().first()?)?;
        let at = token.find('.')? + 1 + from / 3 * 4;
        Some(Self {
            at: at.try_into().ok()?,
            skipped: (from % 3).try_into().ok()?,
            len: subject.len().try_into().ok()?,
        })
    }

    /// Decodes the account from the token in which this position was found. For any other token the result is
    /// arbitrary.
    pub fn read(self, token: &str) -> Option<AccountId> {
        let at = usize::from(self.at);
        let skipped = usize::from(self.skipped);
        let end = skipped + usize::from(self.len);
        let (quads, _) = token.as_bytes().get(at..at + end.div_ceil(3) * 4)?.as_chunks::<4>();
        let mut bytes = [0; Self::BYTES_MAX];
        // The token is already verified, so skip base64 validation, which costs more than the decoding.
        for (quad, triple) in quads.iter().zip(bytes.as_chunks_mut::<3>().0) {
            let bits =
                quad.iter().fold(0, |bits, letter| bits << 6 | u32::from(BASE64URL_VALUES[usize::from(*letter)]));
            let [_, first, second, third] = bits.to_be_bytes();
            *triple = [first, second, third];
        }
        let subject = bytes.get(skipped..end)?;
        if subject.contains(&b'%') { account(std::str::from_utf8(subject).ok()?) } else { AccountId::new(subject) }
    }

    /// Packs the position into an integer.
    pub fn pack(self) -> u32 {
        u32::from(self.at) << 16 | u32::from(self.skipped) << 8 | u32::from(self.len)
    }

    /// Reverses [`Self::pack`].
    pub fn unpack(packed: u32) -> Self {
        let [high, low, skipped, len] = packed.to_be_bytes();
        Self { at: u16::from_be_bytes([high, low]), skipped, len }
    }
}

/// The 6-bit value of each base64url character; 0 for other bytes.
const BASE64URL_VALUES: [u8; 256] = {
    let alphabet = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let mut bits = [0; 256];
    let mut at = 0;
    while at < alphabet.len() {
        bits[alphabet[at] as usize] = at as u8;
        at += 1;
    }
    bits
};

/// Parses the claims without verifying the signature. Use it only on a token that is already trusted.
pub fn claims(token: &str) -> Option<Claims> {
    let parts = Segments::parse(token)?;
    let payload: Payload<'_> = serde_json::from_slice(&parts.payload).ok()?;
    payload.claims().ok()
}

/// Returns the account and session without verifying the signature. Use them only for a lookup, never to authenticate.
pub fn unverified_ids(token: &str) -> Option<(AccountId, SessionId)> {
    claims(token).map(|claims| (claims.account, claims.session))
}

/// Returns the 48 characters that encode the session id, which are the same in every token of a session. For input that
/// is not a token the result is arbitrary.
pub fn session_part(token: &str) -> &[u8; 48] {
    // Four characters encode three bytes, and the payload starts with `{"sid":"`, 32 hex digits and `",`.
    const BEFORE: usize = 8;
    let claims = token.find('.').map_or(0, |dot| dot + 1);
    token.as_bytes().get(claims + BEFORE..).and_then(<[u8]>::first_chunk).unwrap_or(&[0; 48])
}

/// Returns the [`session_part`] of every token that [`sign`] creates for `session`.
pub fn session_part_for(session: &SessionId) -> [u8; 48] {
    let mut part = [0; 48];
    // 36 bytes encode to exactly 48 characters.
    let _ = URL_SAFE_NO_PAD.encode_slice(format!(":\"{}\",", hex(session.as_bytes())), &mut part);
    part
}

/// Returns the header's `kid` without verifying the signature.
pub fn unverified_kid(token: &str) -> Option<String> {
    let header = Segments::parse(token)?.header;
    serde_json::from_slice::<Header<'_>>(&header).ok().map(|header| header.kid.to_owned())
}

/// A token split into its decoded segments.
struct Segments<'a> {
    signing_input: &'a str,
    header: Vec<u8>,
    payload: Vec<u8>,
    signature: [u8; 64],
}

impl<'a> Segments<'a> {
    fn parse(token: &'a str) -> Option<Self> {
        if token.len() > TOKEN_BYTES_MAX {
            return None;
        }
        let (signing_input, signature) = token.rsplit_once('.')?;
        let (header, payload) = signing_input.split_once('.')?;
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?.try_into().ok()?;
        let header = URL_SAFE_NO_PAD.decode(header).ok()?;
        let payload = URL_SAFE_NO_PAD.decode(payload).ok()?;
        Some(Self { signing_input, header, payload, signature })
    }
}

impl Payload<'_> {
    fn claims(&self) -> Result<Claims, TokenError> {
        let fixed = |text: &str| URL_SAFE_NO_PAD.decode(text).ok();
        let session = || {
            let is_plain = !self.sid.bytes().any(|c| c.is_ascii_uppercase());
            SessionId::from_slice(&unhex(self.sid).filter(|_| is_plain)?)
        };
        let read = || {
            Some(Claims {
                audience: Audience::Edge,
                client: self.client_id.clone().into_owned(),
                id: fixed(self.jti)?.try_into().ok()?,
                account: account(self.sub)?,
                session: session()?,
                region: self.hr.to_owned(),
                set_version: self.sv,
                key_generation: self.generation,
                issued_s: self.iat,
                expires_s: self.exp,
                renew_s: self.rnw,
                holder: Digest::from_slice(&fixed(self.cnf.jkt)?)?,
                status: None,
            })
        };
        let claims = read().ok_or(TokenError::Unreadable)?;
        let audience = Audience::from_name(self.aud).ok_or(TokenError::Audience)?;
        Ok(Claims { audience, ..claims })
    }
}

fn encode_segment(fields: &impl Serialize) -> String {
    let Ok(json) = serde_json::to_vec(fields) else { unreachable!("strings and numbers always serialize to JSON") };
    URL_SAFE_NO_PAD.encode(json)
}

/// Returns `platform` as the `client_id`, or `unknown` if it is empty or not printable ASCII (RFC 6749, appendix A.1).
fn client_id(platform: &str) -> &str {
    let is_valid = !platform.is_empty() && platform.bytes().all(|c| (0x20..=0x7E).contains(&c));
    if is_valid { platform } else { CLIENT_UNKNOWN }
}

/// Returns true for bytes that RFC 3986 allows unescaped in `segment-nz-nc`.
fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=@".contains(&byte)
}

/// Percent-encodes an account id as `sub`. Colons are escaped, since they would make it a URI (RFC 7519 §2).
pub fn subject(account: &AccountId) -> String {
    use std::fmt::Write as _;
    account.as_bytes().iter().fold(String::new(), |mut out, byte| {
        if is_plain(*byte) {
            out.push(char::from(*byte));
        } else {
            let _ = write!(out, "%{byte:02X}");
        }
        out
    })
}

/// Reverses [`subject`]. Rejects non-canonical encodings.
pub fn account(subject: &str) -> Option<AccountId> {
    let mut bytes = Vec::new();
    let mut rest = subject.as_bytes();
    while let [first, tail @ ..] = rest {
        if *first == b'%' {
            let (digits, tail) = tail.split_at_checked(2)?;
            bytes.extend(unhex(std::str::from_utf8(digits).ok()?)?);
            rest = tail;
        } else {
            bytes.push(*first);
            rest = tail;
        }
    }
    AccountId::new(&bytes).filter(|account| self::subject(account) == subject)
}
