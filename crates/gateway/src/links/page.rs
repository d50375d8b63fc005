//! The page that a browser shows when no app opens the link. It has no script, so it cannot read the payload.

use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use html_escape::encode_double_quoted_attribute as escape;
use http::Uri;
use kindred_core::crypto::canonical::sha256;

/// It is inline, so that the page needs no second route through a proxy.
pub(super) const STYLE: &str = include_str!("page.css");
const APP_NAME_CHARS_MAX: usize = 64;
const STORE_URL_BYTES_MAX: usize = 512;

/// What the page says about the operator's app.
#[derive(Clone, Debug, Default)]
pub struct FallbackPage {
    pub app_name: Option<AppName>,
    pub android_store: Option<StoreUrl>,
    pub apple_store: Option<StoreUrl>,
}

impl FallbackPage {
    pub(super) fn html(&self) -> String {
        let name = self.app_name.as_ref().map(|name| escape(&name.0));
        let stores = [(&self.android_store, "Android"), (&self.apple_store, "iPhone")].map(|(store, platform)| {
            store.as_ref().map_or_else(String::new, |StoreUrl(url)| {
                format!("<a href=\"{}\">Get the app for {platform}</a>", escape(url))
            })
        });
        format!(
            include_str!("page.html"),
            style = STYLE,
            app = name.map_or_else(|| "the app".to_owned(), |name| format!("<bdi>{name}</bdi>")),
            stores = stores.concat(),
        )
    }
}

/// Allows a page's inline style and nothing else.
pub(crate) fn content_security_policy(style: &str) -> String {
    let style = STANDARD.encode(sha256(&[style.as_bytes()]).0);
    format!(
        "default-src 'none'; style-src 'sha256-{style}'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    )
}

/// The app's name as its users know it.
#[derive(Clone, Debug)]
pub struct AppName(String);

impl FromStr for AppName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if !(1..=APP_NAME_CHARS_MAX).contains(&text.chars().count()) || text.contains(char::is_control) {
            return Err(format!("an app's name is one line of 1 to {APP_NAME_CHARS_MAX} characters"));
        }
        Ok(Self(text.to_owned()))
    }
}

/// The `https` URL of the app's page in a store.
#[derive(Clone, Debug)]
pub struct StoreUrl(String);

impl FromStr for StoreUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let is_https = text.parse::<Uri>().is_ok_and(|uri| {
            uri.scheme_str() == Some("https") && uri.authority().is_some_and(|host| !host.as_str().contains('@'))
        });
        if !is_https || text.len() > STORE_URL_BYTES_MAX {
            return Err(format!(
                "give the https URL of the app's page in the store, without credentials and of at most \
                 {STORE_URL_BYTES_MAX} bytes, such as https://play.google.com/store/apps/details?id=com.example.app"
            ));
        }
        Ok(Self(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use kindred_test_support::fuzz;

    use super::*;

    #[test]
    fn only_https_store_urls_and_short_names_are_accepted() {
        for text in ["", "javascript:alert(1)", "market://details?id=a.b", "apps.apple.com/app", "https://a@b.example"]
        {
            assert!(text.parse::<StoreUrl>().is_err(), "{text}");
        }
        for text in [" ".to_owned(), "two\nlines".to_owned(), "東".repeat(65)] {
            assert!(text.parse::<AppName>().is_err(), "{text}");
        }
        assert!("東".repeat(64).parse::<AppName>().is_ok());
    }

    #[test]
    fn no_name_or_url_adds_markup() {
        let markup = |name: &str, url: &str| {
            let page = FallbackPage {
                app_name: Some(name.parse().ok()?),
                android_store: Some(url.parse().ok()?),
                apple_store: None,
            };
            Some(page.html().replace(|c: char| !"<>\"".contains(c), ""))
        };
        let name = "Chat";
        let url = "https://store.example/app";
        let expected = markup(name, url).unwrap();
        fuzz::run_text(1, &["</bdi><script>&amp;{app}", "https://store.example/\"a?b&c#\"><i id=\"d"], 300, |text| {
            for found in [markup(text, url), markup(name, text)].into_iter().flatten() {
                assert_eq!(found, expected, "{text}");
            }
        });
    }
}
