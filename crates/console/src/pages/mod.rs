//! The pages. Each reads its sources concurrently, and shows an error in place of any that fails.

mod account;
mod account_search;
mod gateways;
mod health;
mod incidents;
mod overview;
mod pairings;
pub(crate) mod report;
mod rollouts;
mod ticket;
mod timeline;

use std::sync::Arc;

use axum::Router;
use axum::routing::get;
use http::header::CONTENT_TYPE;
use http::{StatusCode, Uri};
use kindred_wire::pb::admin::v1::LinkingEvent;

use crate::nodes::Nodes;
use crate::view::Tone;
use crate::view::blocks::Notice;
use crate::view::page::Page;

pub(crate) const STYLE_PATH: &str = "/console.css";
pub(crate) const ICON_PATH: &str = "/icon.svg";

const STYLE: &str = include_str!("../../assets/console.css");
const ICON: &str = include_str!("../../assets/icon.svg");

pub(crate) fn router(nodes: Nodes) -> Router {
    Router::new()
        .route("/", get(overview::page))
        .route("/health", get(health::page))
        .route("/rollouts", get(rollouts::page))
        .route("/incidents", get(incidents::page))
        .route("/account", get(account::page))
        .route("/ticket", get(ticket::page))
        .route(STYLE_PATH, get(|| async { ([(CONTENT_TYPE, "text/css; charset=utf-8")], STYLE) }))
        .route(ICON_PATH, get(|| async { ([(CONTENT_TYPE, "image/svg+xml")], ICON) }))
        .fallback(not_found)
        .with_state(Arc::new(nodes))
}

async fn not_found(uri: Uri) -> Page {
    let page = Page::new("Not found", &uri);
    refuse(page, StatusCode::NOT_FOUND, "There is no such page", "Choose one of the pages above.")
}

/// Ends a page whose input is invalid or names nothing.
fn refuse(mut page: Page, status: StatusCode, problem: &str, help: &str) -> Page {
    page.status = status;
    page.push(Notice::new(Tone::Warning, problem, help));
    page
}

/// Who changed a rollout or an incident.
fn author(event: &LinkingEvent) -> String {
    match event.operator.as_str() {
        _ if event.is_automatic => "the cluster".to_owned(),
        "" => "an unnamed operator".to_owned(),
        name => name.to_owned(),
    }
}
