//! Writes the generated parts of the pages in docs/reference. The crate that owns a subject has a test with
//! `references` in its name, which renders the subject and passes the text to [`check`].
//!
//! This crate must not depend on another crate of the workspace.
#![allow(clippy::unwrap_used, clippy::panic, reason = "only tests call this crate")]

pub mod commands;
mod markdown;
pub mod openapi;
mod page;

pub use self::markdown::{one_line, prose, table, wrap};
pub use self::page::{check, read, root};
