//! Kindred's wire protocol: generated gRPC messages and services, conversions to and from domain types, error reasons,
//! tokens, and the interfaces through which a node reaches shards and sockets.
//!
//! ```text
//!   proto/ ──build.rs──► pb ◄──convert──► kindred_core
//!                         ▲
//!   Rejection, ShardError ┴─► Failure (Reason, metadata, retry) ─► tonic::Status ─► Reason::of
//! ```
//!
//! This crate owns the public protobuf packages, the tables of [`methods`] and error reasons, status details and the
//! token format. It must not know how a shard stores its state or which component serves a call.
//!
//! Start with [`reason`] and [`status`] for errors, [`convert`] for messages, [`shards`] and `routing` for shard
//! access, [`net`], [`accept`] and [`tls`] for transport, and [`token`] for tokens.

pub mod accept;
pub mod app;
pub mod caller;
pub mod calls;
pub mod coalesce;
pub mod codec;
pub mod convert;
mod cutoff;
pub mod expected;
pub mod gateways;
pub mod heartbeats;
pub mod labels;
pub mod methods;
pub mod metrics;
#[cfg(kindred_mutants)]
mod mutants;
pub mod net;
pub mod nonce;
pub mod pasted;
pub mod pb;
pub mod reason;
pub mod resend;
pub mod routing;
pub mod shards;
pub mod status;
pub mod tasks;
pub mod text;
pub mod tls;
pub mod token;
pub mod trace;
