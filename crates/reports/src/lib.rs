//! What operators are told about the cluster, as types that `kindred ctl`, the console and `kindred setup` share.
//!
//! Reports are built from the nodes' replies. Start with [`topology::status::Report`].

pub mod backup;
pub mod health;
pub mod idle;

pub mod moment;
pub mod records;
pub mod sessions;
pub mod timeline;
pub mod topology;
