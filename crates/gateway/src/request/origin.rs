//! Web origins: which pages may call the gateway, and the URL under which it is called.

use std::fmt;
use std::str::FromStr;

use http::header::{HOST, ORIGIN};
use http::request::Parts;
use http::{HeaderMap, Uri};
use kindred_core::limits::ORIGIN_BYTES_MAX;

/// An origin in the form in which browsers compare it (RFC 6454).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) scheme: String,
    pub(crate) host: String,
    /// `None` for the scheme's default port.
    port: Option<u16>,
}

impl Origin {
    /// Splits a URL into its origin and its path, without a trailing slash.
    fn split(url: &str) -> Option<(Self, String)> {
        let uri: Uri = url.parse().ok().filter(|_| !url.contains(['@', '?', '#', '*']))?;
        let scheme = uri.scheme_str()?.to_ascii_lowercase();
        let host = uri.host()?;
        let port = uri.port_u16();
        // `Uri` ignores a port that it cannot parse, and any text between the host and the port.
        let authority = port.map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
        if host.is_empty() || host.contains(',') || uri.authority()?.as_str() != authority {
            return None;
        }
        let port = port.filter(|port| !matches!((&*scheme, port), ("http", 80) | ("https", 443)));
        Some((Self { scheme, host: host.to_ascii_lowercase(), port }, uri.path().trim_end_matches('/').to_owned()))
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        Self::split(text).filter(|(_, path)| path.is_empty()).map(|(origin, _)| origin)
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}://{}", self.scheme, self.host)?;
        self.port.map_or(Ok(()), |port| write!(formatter, ":{port}"))
    }
}

/// An entry of the origin allow list: `scheme://host`, with an optional port or `:*` for any port.
#[derive(Clone, Debug)]
pub struct AllowedOrigin {
    origin: Origin,
    is_any_port: bool,
}

impl FromStr for AllowedOrigin {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let any_port = text.strip_suffix(":*");
        let origin = Origin::parse(any_port.unwrap_or(text)).ok_or_else(|| {
            format!(
                "`{text}` is not an origin; give a scheme and an exact ASCII host without a path, such as \
                 https://app.example.com or http://localhost:*"
            )
        })?;
        Ok(Self { origin, is_any_port: any_port.is_some() })
    }
}

impl fmt::Display for AllowedOrigin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}{}", self.origin, if self.is_any_port { ":*" } else { "" })
    }
}

impl AllowedOrigin {
    fn matches(&self, other: &Origin) -> bool {
        let Origin { scheme, host, port } = &self.origin;
        *scheme == other.scheme && *host == other.host && (self.is_any_port || *port == other.port)
    }
}

/// The URL under which devices reach the gateway. It may have a path prefix, which a proxy removes. Commas separate
/// the URLs of a gateway with several host names.
#[derive(Clone, Debug)]
pub struct PublicUrl {
    origin: Origin,
    prefix: String,
    others: Vec<PublicUrl>,
}

impl FromStr for PublicUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // A path may contain a comma too.
        let items: Vec<_> = text.split(',').filter(|item| !item.trim().is_empty()).collect();
        let is_list = items.iter().all(|item| item.contains("://"));
        let (Some((first, others)), true) = (items.split_first(), is_list) else { return Self::parse_one(text) };
        let others = others.iter().map(|item| Self::parse_one(item)).collect::<Result<_, _>>()?;
        Ok(Self { others, ..Self::parse_one(first)? })
    }
}

impl PublicUrl {
    fn parse_one(text: &str) -> Result<Self, String> {
        let parts = Origin::split(text.trim()).filter(|(origin, _)| matches!(&*origin.scheme, "http" | "https"));
        let (origin, prefix) =
            parts.ok_or_else(|| format!("`{text}` is not an http or https URL; example: https://link.example.com"))?;
        Ok(Self { origin, prefix, others: Vec::new() })
    }

    /// The URL whose host the request names, or else the first. Any caller may choose, because all are the operator's.
    pub(crate) fn for_request(&self, request: &Parts) -> Self {
        let forwarded = request.headers.get("x-forwarded-host").and_then(|value| value.to_str().ok());
        let named = [forwarded, authority(request)].into_iter().flatten().find_map(|authority| {
            let is_named = |url: &&Self| {
                Origin::parse(&format!("{}://{authority}", url.origin.scheme)).is_some_and(|it| it == url.origin)
            };
            std::iter::once(self).chain(&self.others).find(is_named)
        });
        let Self { origin, prefix, .. } = named.unwrap_or(self);
        Self { origin: origin.clone(), prefix: prefix.clone(), others: Vec::new() }
    }

    /// The URL that the request was sent to, according to its `Host` or `:authority`.
    pub(crate) fn of_request(request: &Parts, is_https: bool) -> Option<Self> {
        let authority = authority(request)?;
        let origin = Origin::parse(&format!("{}://{authority}", if is_https { "https" } else { "http" }))?;
        Some(Self { origin, prefix: String::new(), others: Vec::new() })
    }

    pub(crate) fn join(&self, path: &str) -> String {
        format!("{}{}{path}", self.origin, self.prefix)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = String> {
        std::iter::once(self).chain(&self.others).map(|url| url.join(""))
    }

    /// The path prefix of each URL, which may be empty.
    pub(crate) fn prefixes(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self).chain(&self.others).map(|url| url.prefix.as_str())
    }
}

fn authority(request: &Parts) -> Option<&str> {
    let authority = request.uri.authority().map(http::uri::Authority::as_str);
    authority.or_else(|| request.headers.get(HOST)?.to_str().ok())
}

/// Whether the request comes from the gateway's own pages, from a listed origin, or not from a web page at all.
pub(crate) fn is_allowed(request: &Parts, own: Option<&PublicUrl>, allowed: &[AllowedOrigin]) -> bool {
    request.headers.get_all(ORIGIN).iter().all(|value| {
        value.to_str().ok().and_then(Origin::parse).is_some_and(|origin| {
            own.is_some_and(|own| own.origin == origin) || allowed.iter().any(|entry| entry.matches(&origin))
        })
    })
}

/// The origin of the page that sent a request. One that is too long for a ticket is left out, because a prefix of it
/// could be another site's origin.
pub(crate) fn of_page(headers: &HeaderMap) -> Option<String> {
    let origin = Origin::parse(headers.get(ORIGIN)?.to_str().ok()?)?.to_string();
    (origin.len() <= ORIGIN_BYTES_MAX).then_some(origin)
}

#[cfg(test)]
mod tests {
    use kindred_test_support::fuzz;

    use super::*;

    fn allows(origin: &str) -> bool {
        let allowed = ["HTTPS://App.Example.com:443/", "http://localhost:*", "capacitor://localhost"];
        let request = http::Request::builder().header(HOST, "link.example.com").header(ORIGIN, origin).body(());
        let (request, ()) = request.unwrap().into_parts();
        is_allowed(&request, PublicUrl::of_request(&request, true).as_ref(), &allowed.map(|text| text.parse().unwrap()))
    }

    #[test]
    fn only_listed_origins_and_the_gateways_own_are_allowed() {
        for origin in
            ["https://app.example.com", "http://localhost:5173", "capacitor://localhost", "https://link.example.com"]
        {
            assert!(allows(origin), "{origin}");
        }
        let others = "null http://app.example.com https://app.example.com:8443 https://app.example.com:99999 \
            https://app.example.com.example.net https://a.app.example.com https://example.net@app.example.com \
            http://link.example.com https://localhost:5173";
        for origin in others.split(' ').chain([""]) {
            assert!(!allows(origin), "{origin}");
        }
    }

    #[test]
    fn wildcard_hosts_and_paths_are_not_origins() {
        for text in ["*", "https://*.example.com", "app.example.com", "https://example.com/app", "https://", "null"] {
            assert!(text.parse::<AllowedOrigin>().unwrap_err().contains("such as https://"), "{text}");
        }
    }

    #[test]
    fn a_request_gets_the_public_url_whose_host_it_names() {
        let urls: PublicUrl = "https://a.example, https://B.example:8443/link,".parse().unwrap();
        for (header, host, expected) in [
            ("host", "b.example:8443", "https://b.example:8443/link"),
            ("x-forwarded-host", "b.example:8443", "https://b.example:8443/link"),
            ("host", "a.example:443", "https://a.example"),
            ("host", "10.0.0.7:7480", "https://a.example"),
        ] {
            let (request, ()) = http::Request::builder().header(header, host).body(()).unwrap().into_parts();
            assert_eq!(urls.for_request(&request).join(""), expected, "{header}: {host}");
        }
        assert_eq!("https://a.example/b,c".parse::<PublicUrl>().unwrap().join(""), "https://a.example/b,c");
        assert!("https://a.example,b.example".parse::<PublicUrl>().is_err());
    }

    #[test]
    fn a_public_url_is_printed_as_the_same_url() {
        assert_eq!(
            "https://Example.com:443/link/".parse::<PublicUrl>().unwrap().join("/a"),
            "https://example.com/link/a"
        );
        fuzz::run_text(1, &["https://Example.com:8443/link/", "http://[::1]:80"], 2_000, |text| {
            if let Ok(url) = text.parse::<PublicUrl>() {
                assert_eq!(url.join("").parse::<PublicUrl>().unwrap().join(""), url.join(""));
            }
        });
    }
}
