//! Patterns that match a SPIFFE ID or a DNS name.

use std::fmt;
use std::str::FromStr;

use super::names::{self, SCHEME, SPIFFE_ID_BYTES_MAX};

const ANY: &str = "*";
const NAME: &str = "{name}";

/// A SPIFFE ID or DNS name in which whole path segments or labels may be `*`, and one may be `{name}`. Each matches
/// exactly one segment or label, and `{name}` captures it as the holder's name.
///
/// A wildcard in a certificate is never expanded: the label `*` matches only a `*` in the pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern(String);

/// A successful match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Match<'a> {
    /// The text in the place of `{name}`, if the pattern has one.
    pub(super) name: Option<&'a str>,
}

impl Pattern {
    /// Matches a valid SPIFFE ID or a lowercase DNS name.
    pub(super) fn matches<'a>(&self, text: &'a str) -> Option<Match<'a>> {
        let is_spiffe = self.0.starts_with(SCHEME);
        if is_spiffe != text.starts_with(SCHEME) {
            return None;
        }
        let separator = if is_spiffe { '/' } else { '.' };
        let mut parts = text.split(separator);
        let mut name = None;
        for expected in self.0.split(separator) {
            let part = parts.next()?;
            match expected {
                ANY => {}
                NAME if part != ANY => name = Some(part),
                _ if expected == part => {}
                _ => return None,
            }
        }
        parts.next().is_none().then_some(Match { name })
    }
}

impl FromStr for Pattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let invalid = |why| format!("`{}` is not a SPIFFE ID or DNS name pattern: {why}", names::list([text]));
        parse(text).map(Self).map_err(invalid)
    }
}

fn parse(text: &str) -> Result<String, String> {
    if text.len() > SPIFFE_ID_BYTES_MAX {
        return Err(format!("it is longer than {SPIFFE_ID_BYTES_MAX} bytes"));
    }
    let is_spiffe = text.contains('/');
    let text = if is_spiffe { text.to_owned() } else { text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase() };
    let parts: Vec<_> =
        if is_spiffe { names::split_spiffe_id(&text)?.1.split('/').collect() } else { text.split('.').collect() };
    if parts.iter().filter(|part| **part == NAME).count() > 1 {
        return Err(format!("{NAME} may appear only once"));
    }
    for part in parts.iter().filter(|part| ![ANY, NAME].contains(*part)) {
        if part.contains(['*', '{', '}']) {
            return Err(format!("`{ANY}` and `{NAME}` must each stand for a whole segment or label"));
        } else if is_spiffe {
            names::check_segment(part)?;
        } else if !names::is_word(part) {
            return Err("each label of a DNS name must consist of a-z 0-9 _ -, and there is no port".to_owned());
        }
    }
    if text.parse::<std::net::Ipv4Addr>().is_ok() {
        return Err("IP addresses in certificates are not matched".to_owned());
    }
    Ok(text)
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
