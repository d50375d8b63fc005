//! Parsers of single values. What they accept is plain text in every generated file.

use std::net::IpAddr;

use kindred_gateway::AllowedOrigin;
use reqwest::Url;
use rustls::pki_types::DnsName;

use crate::deployment::layout::parse_directory;

const BYTES_MAX: usize = 1_024;

type Parsed = Result<String, String>;

pub(super) fn or_empty(parse: fn(&str) -> Parsed) -> impl Fn(&str) -> Parsed + Clone {
    move |text| if text.trim().is_empty() { Ok(String::new()) } else { parse(text) }
}

/// Environment files have no escape that systemd, Compose and shells all understand.
pub(super) fn plain(text: &str) -> Parsed {
    let text = text.trim();
    if !(1..=BYTES_MAX).contains(&text.len()) || text.contains(|c: char| c.is_control() || "'\\".contains(c)) {
        return Err(format!("give 1 to {BYTES_MAX} bytes without apostrophes, backslashes or line breaks"));
    }
    Ok(text.to_owned())
}

pub(super) fn name(text: &str) -> Parsed {
    kindred_config::check_name("name", text).map(|()| text.to_owned()).map_err(|error| error.to_string())
}

/// A host with an optional port, also if it is pasted as a URL.
pub(super) fn domain(text: &str) -> Parsed {
    let parse = || {
        let text = text.trim().to_lowercase();
        let text = text.strip_prefix("https://").unwrap_or(&text).trim_end_matches('/');
        let url = Url::parse(&format!("https://{text}")).ok().filter(|_| !text.contains(['/', '\\', '@', '?', '#']))?;
        let host = url.domain()?.trim_end_matches('.');
        DnsName::try_from(host).ok()?;
        Some(url.port().map_or(host.to_owned(), |port| format!("{host}:{port}")))
    };
    parse().ok_or_else(|| "give a DNS name without a path, such as link.example.com".to_owned())
}

pub(super) fn secure_url(text: &str) -> Parsed {
    let is_secure = |url: &Url| {
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let is_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
        (url.scheme() == "https" || url.scheme() == "http" && is_loopback) && url.password().is_none()
    };
    match Url::parse(text).is_ok_and(|url| is_secure(&url)) {
        true => plain(text),
        false => Err("give a URL that starts with https://; http works only on loopback".to_owned()),
    }
}

pub(super) fn origin(text: &str) -> Parsed {
    plain(&text.trim().parse::<AllowedOrigin>()?.to_string())
}

pub(super) fn webhook(text: &str) -> Parsed {
    kindred_backend::parse_url(text).map_err(|cause| cause.to_string())?;
    plain(text)
}

pub(super) fn network(text: &str) -> Parsed {
    kindred_gateway::parse_network(text).map(|network| network.to_string())
}

pub(super) fn location(text: &str) -> Parsed {
    match text.trim() {
        bucket if bucket.starts_with("s3://") => plain(bucket),
        other if other.contains(':') => Err("give a directory on this machine, or s3://BUCKET/PREFIX".to_owned()),
        directory => parse_directory(directory).map(|path| path.display().to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepted_values_are_stable_and_cannot_leave_their_place_in_a_file() {
        let pieces = ["", "https://", "s3://", "Bücher.example", ":8443", "/", "'", "\n", " {$A}", "."];
        for number in 0..10_000 {
            let text = [1, 10, 100, 1_000].map(|place| pieces[number / place % 10]).concat();
            for parse in [domain, secure_url, origin, location] {
                if let Ok(value) = parse(&text) {
                    assert!(!value.contains(['\'', '\n']), "{text:?}");
                    assert_eq!(parse(&value), Ok(value));
                }
            }
            assert!(!domain(&text).is_ok_and(|domain| domain.contains([' ', '{', '$', '/'])), "{text:?}");
        }
        assert_eq!(domain(" https://Bücher.example.:443/ ").unwrap(), "xn--bcher-kva.example");
        assert!(domain("10.0.0.1").is_err() && domain("*.example.com").is_err());
    }
}
