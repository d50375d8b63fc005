//! Web origins: which pages may call the gateway, and the URL under which it is called.

use std::str::FromStr;

use http::Uri;
use http::header::{HOST, ORIGIN};
use http::request::Parts;

/// An origin in the form in which browsers compare it (RFC 6454).
#[derive(Clone, Debug, PartialEq, Eq)]
struct Origin {
    scheme: String,
    host: String,
    /// `None` for the scheme's default port.
    port: Option<u16>,
}

impl Origin {
    /// Splits a URL into its origin and its path, without a trailing slash.
    fn split(url: &str) -> Option<(Self, String)> {
        let uri: Uri = url.parse().ok().filter(|_| !url.contains(['@', '?', '#', '*']))?;
        let (scheme, host, port) = (uri.scheme_str()?.to_ascii_lowercase(), uri.host()?, uri.port_u16());
        // `Uri` ignores a port that it cannot parse, and any text between the host and the port.
        let authority = port.map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
        if host.is_empty() || uri.authority()?.as_str() != authority {
            return None;
        }
        let port = port.filter(|port| !matches!((&*scheme, port), ("http", 80) | ("https", 443)));
        Some((Self { scheme, host: host.to_ascii_lowercase(), port }, uri.path().trim_end_matches('/').to_owned()))
    }

    fn parse(text: &str) -> Option<Self> {
        Self::split(text).filter(|(_, path)| path.is_empty()).map(|(origin, _)| origin)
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

impl AllowedOrigin {
    fn matches(&self, other: &Origin) -> bool {
        let Origin { scheme, host, port } = &self.origin;
        *scheme == other.scheme && *host == other.host && (self.is_any_port || *port == other.port)
    }
}

/// The URL under which devices reach the gateway. It may have a path prefix, which a proxy removes.
#[derive(Clone, Debug)]
pub struct PublicUrl {
    origin: Origin,
    prefix: String,
}

impl FromStr for PublicUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = Origin::split(text.trim()).filter(|(origin, _)| matches!(&*origin.scheme, "http" | "https"));
        let (origin, prefix) =
            parts.ok_or_else(|| format!("`{text}` is not an http or https URL; example: https://link.example.com"))?;
        Ok(Self { origin, prefix })
    }
}

impl PublicUrl {
    /// The URL that the request was sent to, according to its `Host` or `:authority`.
    pub(crate) fn of_request(request: &Parts, is_https: bool) -> Option<Self> {
        let authority = request.uri.authority().map(|authority| authority.as_str());
        let authority = authority.or_else(|| request.headers.get(HOST)?.to_str().ok())?;
        let origin = Origin::parse(&format!("{}://{authority}", if is_https { "https" } else { "http" }))?;
        Some(Self { origin, prefix: String::new() })
    }

    pub(crate) fn join(&self, path: &str) -> String {
        let Origin { scheme, host, port } = &self.origin;
        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        format!("{scheme}://{host}{port}{}{path}", self.prefix)
    }
}

/// Whether the request comes from the gateway's own pages, from a listed origin, or not from a web page at all.
pub(crate) fn is_allowed(request: &Parts, own: Option<&PublicUrl>, allowed: &[AllowedOrigin]) -> bool {
    request.headers.get_all(ORIGIN).iter().all(|value| {
        value.to_str().ok().and_then(Origin::parse).is_some_and(|origin| {
            own.is_some_and(|own| own.origin == origin) || allowed.iter().any(|entry| entry.matches(&origin))
        })
    })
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
