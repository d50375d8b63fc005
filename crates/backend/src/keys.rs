//! API keys, and the check of a request's `Authorization` header.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::sync::Arc;

use http::HeaderMap;
use http::header::AUTHORIZATION;
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::hex;
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, WHY};
use ring::hmac;

use crate::limits::{KEYS_MAX, NAME_BYTES_MAX};
use crate::secret_file::{entries, is_comment};

const KEY_BYTES: RangeInclusive<usize> = 32..=256;

/// The name of an authenticated backend.
pub(crate) type Backend = Arc<str>;

#[derive(PartialEq)]
pub struct ApiKeys {
    /// By the SHA-256 of their keys, so that the time of a lookup says nothing about a key.
    names: BTreeMap<[u8; 32], Backend>,
    nonce_keys: BTreeMap<Backend, Vec<String>>,
}

impl ApiKeys {
    /// The error does not quote the key.
    pub fn check_key(key: &str) -> Result<(), String> {
        if KEY_BYTES.contains(&key.len()) && key.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Ok(());
        }
        let (min, max) = KEY_BYTES.into_inner();
        Err(format!(
            "a key must have {min} to {max} printable ASCII characters and no space; `openssl rand -hex 32` makes one"
        ))
    }

    pub(crate) fn name_of(&self, key: &str) -> Option<&Backend> {
        self.names.get(&digest(key))
    }

    /// The secrets of the backend's DPoP nonces: one for each of its API keys, in the order of the file.
    pub(crate) fn nonce_keys(&self, backend: &Backend) -> &[String] {
        self.nonce_keys.get(backend).map(Vec::as_slice).unwrap_or_default()
    }

    pub(crate) fn authenticate(&self, headers: &HeaderMap) -> Result<Backend, Failure> {
        let credentials = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
        let why = match credentials.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")) {
            Some((_, key)) => match self.name_of(key.trim()) {
                Some(name) => return Ok(name.clone()),
                None => "the API key is unknown; use one from this node's `backend.keys` file, without its name",
            },
            None => "the request has no API key; send the header `Authorization: Bearer KEY`",
        };
        Err(Failure::new(Reason::CallerNotAllowed).with(WHY, why))
    }
}

impl FromStr for ApiKeys {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut keys = BTreeMap::new();
        let mut nonce_keys = BTreeMap::<Backend, Vec<String>>::new();
        for (number, words) in entries(text) {
            let (name, key) = parse_line(&words).map_err(|cause| format!("line {number}: {cause}"))?;
            if keys.insert(digest(key), Backend::from(name)).is_some() {
                return Err(format!("line {number}: an earlier line has the same key; give each line its own"));
            }
            nonce_keys.entry(name.into()).or_default().push(nonce_key(key));
        }
        match keys.len() {
            0 => Err("it has no key; add a line `NAME KEY`".to_owned()),
            1..=KEYS_MAX => Ok(Self { names: keys, nonce_keys }),
            count => Err(format!("it has {count} keys, but the limit is {KEYS_MAX}; remove those that are unused")),
        }
    }
}

fn parse_line<'a>(words: &[&'a str]) -> Result<(&'a str, &'a str), String> {
    let (name, key) = match words {
        [name, key, rest @ ..] if is_comment(rest) => (*name, *key),
        _ => return Err("expected a name and a key, separated by a space".to_owned()),
    };
    if name.len() > NAME_BYTES_MAX || !name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-')) {
        return Err(format!("the line must begin with a name of 1 to {NAME_BYTES_MAX} characters from a-z 0-9 -"));
    }
    ApiKeys::check_key(key).map(|()| (name, key))
}

/// The Node and Python packages derive the same from their own key.
fn nonce_key(key: &str) -> String {
    hex(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()), b"kindred/dpop-nonce/v1").as_ref())
}

fn digest(key: &str) -> [u8; 32] {
    sha256(&[key.as_bytes()]).0
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const KEY: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn errors_name_the_line_and_never_the_key() {
        let too_many: String = (0..=KEYS_MAX).map(|n| format!("app {KEY}{n}\n")).collect();
        for (text, cause) in [
            (format!("# keys\n\n{KEY}"), "line 3: expected a name and a key"),
            (format!("app {KEY} {KEY}"), "line 1: expected a name and a key"),
            (format!("{KEY} app"), "must begin with a name"),
            (format!("App {KEY}"), "must begin with a name"),
            (format!("app {}", &KEY[1..]), "32 to 256"),
            (format!("app {KEY}é"), "32 to 256"),
            (format!("a {KEY}\nb {KEY}"), "line 2: an earlier line"),
            ("# none yet".to_owned(), "no key"),
            (too_many, "the limit is 64"),
        ] {
            let error = text.parse::<ApiKeys>().err().unwrap();
            assert!(error.contains(cause) && !error.contains(&KEY[1..]), "{error}");
        }
    }

    #[test]
    fn only_a_bearer_of_a_listed_key_is_authenticated() {
        let keys: ApiKeys = format!("app {KEY}").parse().unwrap();
        let check = |value: String| keys.authenticate(&[(AUTHORIZATION, value.parse().unwrap())].into_iter().collect());
        assert_eq!(check(format!("bearer  {KEY}")).as_deref(), Ok("app"));
        for value in [KEY.to_owned(), format!("Basic {KEY}"), format!("Bearer {KEY}0"), "Bearer ".to_owned()] {
            assert_eq!(check(value).unwrap_err().reason, Reason::CallerNotAllowed);
        }
    }

    #[test]
    fn a_backend_gets_the_nonce_keys_of_its_own_name() {
        let keys: ApiKeys = format!("app {KEY}\njob {KEY}1\napp {KEY}2").parse().unwrap();
        let derived_by_packages = "3983a7470db5fc5c6a95fbe60b625ca223fe11734101ced9d327d4f3d1ed3de0";
        assert_eq!(keys.nonce_keys(&"app".into()), [derived_by_packages.to_owned(), nonce_key(&format!("{KEY}2"))]);
    }

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn every_key_of_a_valid_file_has_its_name(
            lines in prop::collection::btree_map("[!-~]{32,256}", "[a-z0-9-]{1,20}", 1..8),
            space in "[ \t]{1,3}",
            end in "( # note)?\r?\n(\n|# note\n)?",
        ) {
            let text: String = lines.iter().map(|(key, name)| format!("{name}{space}{key}{end}")).collect();
            let keys: ApiKeys = text.parse().unwrap();
            for (key, name) in &lines {
                prop_assert_eq!(keys.name_of(key).map(|found| &**found), Some(name.as_str()));
                prop_assert!(keys.name_of(&key[1..]).is_none());
            }
        }
    }
}
