//! A page and its sections.

use askama::Template;
use axum::response::{Html, IntoResponse, Response};
use http::{StatusCode, Uri};
use kindred_process::output::timestamp;
use kindred_reports::moment::now_ms;

use super::Tone;
use super::blocks::{Link, Notice};
use super::text::reveal;
use crate::query::Query;

const REFRESH_SECONDS: u32 = 10;

const NAVIGATION: [(&str, &str); 6] = [
    ("/", "Overview"),
    ("/health", "Pairing health"),
    ("/rollouts", "Rollouts"),
    ("/incidents", "Incidents"),
    ("/account", "Accounts"),
    ("/ticket", "Tickets"),
];

#[derive(Default, Template)]
#[template(path = "page.html")]
pub(crate) struct Page {
    title: String,
    /// When the data was read; empty on a page that has none.
    as_of: String,
    navigation: Vec<Link>,
    /// Turns the automatic refresh on or off.
    refresh: Option<Link>,
    /// 0 if the page does not refresh itself.
    refresh_seconds: u32,
    /// HTML from other templates.
    blocks: Vec<String>,
    /// The style sheet of a page that is a file of its own.
    inline_style: &'static str,
    pub(crate) status: StatusCode,
}

impl Page {
    pub(crate) fn new(title: &str, uri: &Uri) -> Self {
        let navigation = NAVIGATION.map(|(path, name)| Link::new(name, path, path == uri.path())).into();
        Self { title: title.to_owned(), as_of: timestamp(now_ms()), navigation, ..Self::default() }
    }

    /// A page whose data keeps changing, so that it offers to refresh itself.
    pub(crate) fn live(title: &str, uri: &Uri) -> Self {
        let query = Query::of(uri);
        let (text, toggled, refresh_seconds) = match query.get("refresh") {
            Some(_) => ("Stop refreshing".to_owned(), query.without("refresh"), REFRESH_SECONDS),
            None => (format!("Refresh every {REFRESH_SECONDS} s"), query.with("refresh", "on"), 0),
        };
        let refresh = Some(Link::new(&text, &toggled.href(uri.path()), false));
        Self { refresh, refresh_seconds, ..Self::new(title, uri) }
    }

    /// A page that refers to nothing outside itself.
    pub(crate) fn standalone(title: &str, inline_style: &'static str) -> Self {
        Self { title: title.to_owned(), inline_style, ..Self::default() }
    }

    pub(crate) fn is_standalone(&self) -> bool {
        !self.inline_style.is_empty()
    }

    pub(crate) fn push(&mut self, block: impl Template) {
        self.blocks.push(html(&block));
    }

    pub(crate) fn to_html(&self) -> String {
        reveal(&html(self))
    }
}

impl IntoResponse for Page {
    fn into_response(self) -> Response {
        (self.status, Html(self.to_html())).into_response()
    }
}

#[derive(Default, Template)]
#[template(path = "section.html")]
pub(crate) struct Section {
    title: String,
    badge: String,
    tone: Tone,
    hint: String,
    /// Its tables keep their columns on a phone.
    has_narrow_tables: bool,
    anchor: &'static str,
    /// HTML from other templates.
    blocks: Vec<String>,
}

impl Section {
    pub(crate) fn new(title: &str) -> Self {
        Self { title: title.to_owned(), ..Self::default() }
    }

    pub(crate) fn badge(self, tone: Tone, badge: &str) -> Self {
        Self { tone, badge: badge.to_owned(), ..self }
    }

    pub(crate) fn hint(self, hint: &str) -> Self {
        Self { hint: hint.to_owned(), ..self }
    }

    pub(crate) fn narrow_tables(self) -> Self {
        Self { has_narrow_tables: true, ..self }
    }

    pub(crate) fn anchor(self, anchor: &'static str) -> Self {
        Self { anchor, ..self }
    }

    pub(crate) fn with(mut self, block: impl Template) -> Self {
        self.blocks.push(html(&block));
        self
    }
}

/// A page without navigation, for a request that was refused.
pub(crate) fn error_page(status: StatusCode, problem: &str, help: &str) -> Response {
    let mut page = Page { title: status.canonical_reason().unwrap_or_default().to_owned(), status, ..Page::default() };
    page.push(Notice::new(Tone::Warning, problem, help));
    page.into_response()
}

fn html(block: &impl Template) -> String {
    block.render().unwrap_or_else(|_| "<p>This part of the page could not be rendered.</p>".to_owned())
}
