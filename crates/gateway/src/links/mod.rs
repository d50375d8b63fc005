//! HTTPS links in QR codes, which a phone's camera opens in the operator's app: the link's URL, the files that
//! associate it with the apps, and the page for a phone without the app.

mod android;
mod apple;
mod page;
mod url;

use std::collections::BTreeSet;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{self, Next};
use axum::routing::{MethodRouter, get};
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY};
use tower::ServiceExt as _;

pub use self::android::AndroidApps;
pub use self::apple::AppleApp;
pub(crate) use self::page::content_security_policy;
pub use self::page::{AppName, FallbackPage, StoreUrl};
pub use self::url::LinkUrl;
use crate::rpc::methods;
use crate::{PublicUrl, status};

/// Most Android fingerprints, and most Apple apps.
const APPS_MAX: usize = 64;
/// Longest Android package name or Apple app id.
const APP_ID_BYTES_MAX: usize = 255;

/// What the gateway serves for a [`LinkUrl`].
#[derive(Clone, Debug, Default)]
pub struct LinkSite {
    pub android_apps: Vec<AndroidApps>,
    pub apple_apps: Vec<AppleApp>,
    pub page: FallbackPage,
}

impl LinkSite {
    /// The routes of the fallback page, and of the association file of each platform that has an app.
    pub fn router(&self, link: &LinkUrl, public_url: Option<&PublicUrl>) -> Result<Router, String> {
        let mut router = Router::new();
        let page = resource("text/html; charset=utf-8", self.page.html());
        let paths = Vec::from_iter(page_paths(link, public_url)?.into_iter().map(str::to_owned));
        for path in &paths {
            router = router.route(path, page.clone());
        }
        if !self.android_apps.is_empty() {
            router = router.route(android::PATH, resource("application/json", android::file(&self.android_apps)?));
        }
        if !self.apple_apps.is_empty() {
            router = router.route(apple::PATH, resource("application/json", apple::file(&self.apple_apps, link)?));
        }
        // Unlike a fallback, a layer can be merged with any other router.
        Ok(router.layer(middleware::from_fn(move |request: Request, next: Next| {
            let page = paths.iter().any(|path| is_rewritten(request.uri().path(), path)).then(|| page.clone());
            async move {
                match page {
                    Some(page) => page.oneshot(request).await,
                    None => Ok(next.run(request).await),
                }
            }
        })))
    }
}

/// Whether `seen` is the link's path after a messenger or a proxy has escaped the `#`, changed the case or the slashes,
/// or added punctuation.
fn is_rewritten(seen: &str, path: &str) -> bool {
    let seen = ["%23", "%2523"].iter().fold(seen, |seen, mark| seen.split(mark).next().unwrap_or(seen));
    let [seen, path] = [seen, path].map(|text| text.trim_matches(|c: char| c.is_ascii_punctuation()));
    seen.eq_ignore_ascii_case(path)
}

/// The link's path, and what is left of it after a proxy removes the path prefix of a public URL.
fn page_paths<'a>(link: &'a LinkUrl, public_url: Option<&PublicUrl>) -> Result<BTreeSet<&'a str>, String> {
    let prefixes = public_url.into_iter().flat_map(PublicUrl::prefixes).chain([""]);
    let paths: BTreeSet<_> = prefixes
        .filter_map(|prefix| link.path().strip_prefix(prefix))
        .map(|rest| if rest.is_empty() { "/" } else { rest })
        .filter(|rest| rest.starts_with('/'))
        .collect();
    let is_taken =
        |path: &str| [status::PATH, android::PATH, apple::PATH].contains(&path) || methods::find(path, &[]).is_some();
    if let Some(path) = paths.iter().find(|path| is_taken(path)) {
        return Err(format!("the gateway already serves {path}; give the link URL another path, such as /link"));
    }
    Ok(paths)
}

fn resource(media_type: &str, body: String) -> MethodRouter {
    let headers = [
        (CONTENT_TYPE, media_type.to_owned()),
        (CONTENT_SECURITY_POLICY, content_security_policy(page::STYLE)),
        (REFERRER_POLICY, "no-referrer".to_owned()),
        (CACHE_CONTROL, "max-age=300".to_owned()),
    ];
    let response = (headers, Bytes::from(body));
    get(move || std::future::ready(response.clone()))
}

#[cfg(test)]
mod tests {
    use kindred_test_support::fuzz;

    use super::*;

    fn paths(link_path: &str, public_url: &str) -> Result<String, String> {
        let link: LinkUrl = format!("https://a.example{link_path}").parse().unwrap();
        page_paths(&link, Some(&public_url.parse().unwrap())).map(|paths| Vec::from_iter(paths).join(" "))
    }

    #[test]
    fn the_page_is_served_with_and_without_a_proxys_prefix() {
        assert_eq!(paths("", "https://a.example").unwrap(), "/");
        assert_eq!(paths("/api/link", "https://b.example,https://a.example/api/").unwrap(), "/api/link /link");
        assert_eq!(paths("/api", "https://a.example/api").unwrap(), "/ /api");
        assert_eq!(paths("/apiary", "https://a.example/api").unwrap(), "/apiary");
    }

    #[test]
    fn rewritten_links_get_the_page() {
        for seen in ["/link/", "//LINK", "/link).", "/link%23kindred://link/1", "/link/%2523kindred%253A"] {
            assert!(is_rewritten(seen, "/link"), "{seen}");
        }
        assert!(["/", "/links", "/link/more"].iter().all(|seen| !is_rewritten(seen, "/link")));
    }

    #[test]
    fn a_path_that_the_gateway_serves_is_refused() {
        for path in ["/status", "/api/status", android::PATH, apple::PATH, "/kindred.pairing.v1.Pairing/OpenTicket"] {
            assert!(paths(path, "https://a.example/api").unwrap_err().contains("another path"), "{path}");
        }
    }

    #[test]
    fn every_link_url_has_a_route() {
        fuzz::run_text(1, &["https://a.example/link/", "https://a.example/{id}/:name/*rest"], 1_000, |text| {
            if let Ok(link) = text.parse::<LinkUrl>() {
                assert!(LinkSite::default().router(&link, None).unwrap().has_routes());
            }
        });
    }
}
