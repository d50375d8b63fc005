//! The demo web app and its relay, which only `kindred dev` serves. The app's source is in `web/`.

mod relay;

use std::path::{Path, PathBuf};

use axum::Router;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use http::StatusCode;
use http::header::{self, HeaderName, HeaderValue};
use kindred_core::env::Env;

const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self' data: blob:; media-src 'self' blob:; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'";

const RESPONSE_HEADERS: [(HeaderName, &str); 4] = [
    (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::CACHE_CONTROL, "no-store"),
];

/// One file of the app's bundle.
struct Asset {
    file: &'static str,
    paths: &'static [&'static str],
    media_type: &'static str,
    embedded: &'static [u8],
}

macro_rules! asset {
    ($file:literal, $paths:expr, $media_type:literal) => {
        Asset {
            file: $file,
            paths: &$paths,
            media_type: $media_type,
            embedded: include_bytes!(concat!("../../assets/", $file)),
        }
    };
}

static ASSETS: [Asset; 4] = [
    asset!("index.html", ["/", "/phone"], "text/html; charset=utf-8"),
    asset!("app.js", ["/app.js"], "text/javascript; charset=utf-8"),
    asset!("app.css", ["/app.css"], "text/css; charset=utf-8"),
    asset!("icon.svg", ["/icon.svg", "/favicon.ico"], "image/svg+xml"),
];

/// The routes of the app and its relay. With `assets_dir`, each request reads the bundle from that directory.
pub fn router(env: &Env, assets_dir: Option<&Path>) -> Router {
    let mut router = relay::router(env);
    for asset in &ASSETS {
        let file = assets_dir.map(|dir| dir.join(asset.file));
        for path in asset.paths {
            let file = file.clone();
            router = router.route(path, get(move || serve(asset, file.clone())));
        }
    }
    router.layer(axum::middleware::map_response(add_headers))
}

async fn serve(asset: &'static Asset, file: Option<PathBuf>) -> Response {
    let content_type = [(header::CONTENT_TYPE, asset.media_type)];
    let Some(file) = file else { return (content_type, asset.embedded).into_response() };
    match tokio::fs::read(&file).await {
        Ok(bytes) => (content_type, bytes).into_response(),
        Err(error) => (StatusCode::NOT_FOUND, format!("cannot read {}: {error}", file.display())).into_response(),
    }
}

async fn add_headers(mut response: Response) -> Response {
    response.headers_mut().extend(RESPONSE_HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}
