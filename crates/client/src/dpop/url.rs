//! Comparison of a proof's `htu` with the request's URL, after the normalization of RFC 3986 §6.2.2 and §6.2.3.

use std::fmt::{self, Write as _};
use std::str::FromStr;

use http::uri::Authority;

const QUOTED_CHARS_MAX: usize = 200;

/// The scheme, host and port at which devices reach a server, such as `https://chat.example`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin(String);

impl FromStr for Origin {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match split_origin(text.trim()) {
            Some((origin, "" | "/")) => Ok(origin),
            _ => Err("expected a scheme, a host, an optional port and no path, such as https://chat.example"),
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Builds [`super::Request::url`] from a request's scheme, `Host` header and target. Plain concatenation would let a
/// `Host` that contains `/` or `?` hide the real path. With an invalid scheme or host, only the target is returned.
pub fn request_url(scheme: &str, host: &str, target: &str) -> String {
    if !target.starts_with('/') {
        return String::new();
    }
    match split_origin(&format!("{scheme}://{host}")) {
        Some((origin, "")) => format!("{origin}{target}"),
        _ => target.to_owned(),
    }
}

/// Normalizes an HTTP URL, and removes its query and fragment.
pub(super) fn normalize(text: &str) -> Option<String> {
    split_origin(text).map(|(origin, rest)| origin.0 + &normalize_path(rest))
}

/// The normalized URLs that a proof for `requested` may name. Any `origins` replace the origin of `requested`.
pub(super) fn expected(requested: &str, origins: &[Origin]) -> Vec<String> {
    if origins.is_empty() {
        return normalize(requested).into_iter().collect();
    }
    let rest = if requested.starts_with('/') { Some(requested) } else { split(requested).map(|(.., rest)| rest) };
    let Some(path) = rest.map(normalize_path) else { return Vec::new() };
    origins.iter().map(|origin| format!("{origin}{path}")).collect()
}

/// Shortens normalized URLs for a message.
pub(super) fn quote(urls: &str) -> String {
    if urls.is_empty() { "an invalid URL".to_owned() } else { urls.chars().take(QUOTED_CHARS_MAX).collect() }
}

/// Splits a URL into scheme, authority and the rest.
fn split(text: &str) -> Option<(&str, &str, &str)> {
    let (scheme, rest) = text.split_once("://")?;
    let (authority, rest) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    Some((scheme, authority, rest))
}

fn split_origin(text: &str) -> Option<(Origin, &str)> {
    let (scheme, authority, rest) = split(text)?;
    let (scheme, default_port) =
        [("http", 80), ("https", 443)].into_iter().find(|(known, _)| scheme.eq_ignore_ascii_case(known))?;
    // User information is not allowed in HTTP URLs (RFC 9110 §4.2.4).
    let parsed = Authority::from_str(authority).ok().filter(|_| !authority.contains('@'))?;
    let host = Some(parsed.host()).filter(|host| !host.is_empty())?;
    let port = match authority.strip_prefix(host)? {
        "" | ":" => default_port,
        port => port.strip_prefix(':').filter(|digits| !digits.starts_with('+'))?.parse::<u16>().ok()?,
    };
    let port = if port == default_port { String::new() } else { format!(":{port}") };
    Some((Origin(format!("{scheme}://{}{port}", host.to_ascii_lowercase())), rest))
}

/// Normalizes what follows the authority: no query or fragment, one spelling of each byte, no dot segments.
fn normalize_path(rest: &str) -> String {
    let path = normalize_escapes(rest.split(['?', '#']).next().unwrap_or_default());
    let mut kept = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => drop(kept.pop()),
            _ => kept.push(segment),
        }
    }
    if path.ends_with("/.") || path.ends_with("/..") {
        kept.push("");
    }
    format!("/{}", kept.join("/"))
}

/// Gives each byte one spelling, because proxies decode escapes such as `%40`. Only `%2F` and `/` stay distinct.
fn normalize_escapes(path: &str) -> String {
    let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let mut normal = String::with_capacity(path.len());
    let mut rest = path.as_bytes();
    while let [first, tail @ ..] = rest {
        let escaped = match rest {
            [b'%', high, low, ..] => digit(*high).zip(digit(*low)).map(|(high, low)| high * 16 + low),
            _ => None,
        };
        let byte = escaped.unwrap_or(*first);
        if byte.is_ascii_alphanumeric() || b"-._~:@!$&'()*+,;=".contains(&byte) || *first == b'/' {
            normal.push(char::from(byte));
        } else {
            // Writing to a string cannot fail.
            let _ = write!(normal, "%{byte:02X}");
        }
        rest = if escaped.is_some() { &tail[2..] } else { tail };
    }
    normal
}
