//! The flags for HTTPS links in QR codes.

use kindred_gateway::PublicUrl;
use kindred_gateway::links::{AndroidApps, AppName, AppleApp, FallbackPage, LinkSite, LinkUrl, StoreUrl};

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "HTTPS links")]
pub(super) struct LinkFlags {
    /// Make QR codes links to this URL, and serve a page at its path for phones without the app.
    #[arg(long, value_name = "URL", env = "KINDRED_GATEWAY_LINK_URL")]
    pub(super) link_url: Option<LinkUrl>,
    /// Android apps that open the link, with the fingerprints of their signing certificates, comma-separated.
    #[arg(long, value_name = "PACKAGE=SHA256", env = "KINDRED_GATEWAY_ANDROID_APP", requires = "link_url")]
    android_app: Vec<AndroidApps>,
    /// Apple apps that open the link, comma-separated.
    #[arg(
        long,
        value_name = "TEAMID.BUNDLE",
        env = "KINDRED_GATEWAY_APPLE_APP",
        value_delimiter = ',',
        requires = "link_url"
    )]
    apple_app: Vec<AppleApp>,
    /// The app's name on the link's page.
    #[arg(long, value_name = "NAME", env = "KINDRED_GATEWAY_APP_NAME", requires = "link_url")]
    app_name: Option<AppName>,
    /// Where the link's page sends people for the Android app.
    #[arg(long, value_name = "URL", env = "KINDRED_GATEWAY_ANDROID_STORE_URL", requires = "link_url")]
    android_store_url: Option<StoreUrl>,
    /// Where the link's page sends people for the iPhone app.
    #[arg(long, value_name = "URL", env = "KINDRED_GATEWAY_APPLE_STORE_URL", requires = "link_url")]
    apple_store_url: Option<StoreUrl>,
}

impl LinkFlags {
    /// The link's page and association files; no routes without `--link-url`.
    pub(super) fn into_routes(self, public_url: Option<&PublicUrl>) -> Result<axum::Router, String> {
        let Some(link) = self.link_url else { return Ok(axum::Router::new()) };
        let page = FallbackPage {
            app_name: self.app_name,
            android_store: self.android_store_url,
            apple_store: self.apple_store_url,
        };
        let site = LinkSite { android_apps: self.android_app, apple_apps: self.apple_app, page };
        site.router(&link, public_url).map_err(|why| format!("cannot serve --link-url {link}: {why}"))
    }
}
