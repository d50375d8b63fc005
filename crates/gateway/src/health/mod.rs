//! The gateway's part of health: it counts what no node sees, and reports that with its own state.

mod counts;
mod facts;
mod refused;
pub(crate) mod reporter;
mod settings;
mod user;

pub(crate) use self::counts::Counts;
pub(crate) use self::facts::Sightings;
pub(crate) use self::refused::Refused;
pub(crate) use self::user::{User, client_app, client_labels, step_of};
