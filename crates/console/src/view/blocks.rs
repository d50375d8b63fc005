//! Notices, key figures, lists of facts, links and forms.

use std::cmp::Ordering;

use askama::Template;
use kindred_client::Error;
use kindred_connect::rpc_error;
use kindred_wire::reason::Reason;

use super::Tone;
use super::table::{Cell, Table};

pub(crate) struct Link {
    pub(crate) text: String,
    /// A path that starts with a slash. Templates make it relative, because the pages are under a random path.
    pub(crate) href: String,
    pub(crate) is_current: bool,
}

impl Link {
    pub(crate) fn new(text: &str, href: &str, is_current: bool) -> Self {
        Self { text: text.to_owned(), href: href.to_owned(), is_current }
    }
}

#[derive(Template)]
#[template(path = "notice.html")]
pub(crate) struct Notice {
    tone: Tone,
    title: String,
    text: String,
    link: Option<Link>,
}

impl Notice {
    pub(crate) fn new(tone: Tone, title: &str, text: &str) -> Self {
        Self { tone, title: title.to_owned(), text: text.to_owned(), link: None }
    }

    pub(crate) fn link(self, text: &str, href: &str) -> Self {
        Self { link: Some(Link::new(text, href, false)), ..self }
    }

    /// Stands in for data that could not be read.
    pub(crate) fn failed(what: &str, error: &Error) -> Self {
        let text = if error.reason() == Some(Reason::CallerNotAllowed) {
            "The cluster does not accept the console's certificate as an operator's. Start the console with an \
             operator certificate."
                .to_owned()
        } else {
            rpc_error("The read failed", error).to_string()
        };
        Self::new(Tone::Bad, &format!("Could not load {what}"), &text)
    }

    pub(crate) fn stale(shard: &str) -> Self {
        let text = format!("The leader of {shard} did not answer. This is the last state known to the node that did.");
        Self::new(Tone::Warning, "This may be out of date", &text)
    }

    pub(crate) fn nodes_missing(nodes: &[String]) -> Self {
        let text = format!("No answer from {}. The calls served there are not counted.", nodes.join(", "));
        Self::new(Tone::Warning, "The figures are incomplete", &text)
    }
}

/// The answer with which a page begins.
#[derive(Template)]
#[template(path = "lead.html")]
pub(crate) struct Lead {
    pub(crate) tone: Tone,
    pub(crate) standing: String,
    pub(crate) headline: String,
    pub(crate) detail: String,
    /// Text between backticks is shown as code.
    pub(crate) next_step: String,
}

/// A table that the reader can unfold.
#[derive(Template)]
#[template(path = "details.html")]
pub(crate) struct Details {
    pub(crate) summary: String,
    pub(crate) is_open: bool,
    pub(crate) table: Table,
}

/// A subheading within a section.
#[derive(Template)]
#[template(source = "<h3>{{ text }}</h3>", ext = "html")]
pub(crate) struct Heading {
    pub(crate) text: &'static str,
}

/// Says why there is nothing to show, and how to get something.
#[derive(Template)]
#[template(path = "empty.html")]
pub(crate) struct Empty {
    pub(crate) text: &'static str,
    pub(crate) command: &'static str,
}

pub(crate) struct Figure {
    label: &'static str,
    value: String,
    note: String,
    tone: Tone,
}

impl Figure {
    pub(crate) fn new(label: &'static str, value: &str, note: &str, tone: Tone) -> Self {
        Self { label, value: value.to_owned(), note: note.to_owned(), tone }
    }

    pub(crate) fn unknown(label: &'static str) -> Self {
        Self::new(label, "–", "could not be loaded", Tone::Neutral)
    }
}

#[derive(Template)]
#[template(path = "figures.html")]
pub(crate) struct Figures {
    pub(crate) figures: Vec<Figure>,
}

#[derive(Default, Template)]
#[template(path = "facts.html")]
pub(crate) struct Facts {
    facts: Vec<Cell>,
}

impl Facts {
    pub(crate) fn with(mut self, label: &'static str, cell: Cell) -> Self {
        self.facts.push(cell.labelled(label));
        self
    }
}

/// A row of links, of which one is the current choice.
#[derive(Template)]
#[template(path = "choices.html")]
pub(crate) struct Choices {
    pub(crate) label: &'static str,
    pub(crate) links: Vec<Link>,
}

pub(crate) struct Field {
    pub(crate) name: &'static str,
    pub(crate) label: &'static str,
    pub(crate) value: String,
    pub(crate) is_required: bool,
}

#[derive(Template)]
#[template(path = "lookup.html")]
pub(crate) struct Lookup {
    pub(crate) action: &'static str,
    pub(crate) fields: Vec<Field>,
}

struct Step {
    name: &'static str,
    state: &'static str,
}

/// The steps of a process, and how far it has got.
#[derive(Template)]
#[template(path = "steps.html")]
pub(crate) struct Steps {
    steps: Vec<Step>,
}

impl Steps {
    pub(crate) fn new(names: &[&'static str], done: usize) -> Self {
        let state = |index: usize| match index.cmp(&done) {
            Ordering::Less => "done",
            Ordering::Equal => "waiting",
            Ordering::Greater => "later",
        };
        Self { steps: names.iter().enumerate().map(|(index, &name)| Step { name, state: state(index) }).collect() }
    }
}
