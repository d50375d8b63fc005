//! Kindred's wire protocol: generated gRPC messages and services, conversions to and from domain types, error reasons,
//! tokens, and the interfaces through which a node reaches shards and sockets.
//!
//! ```text
//!   proto/ ──build.rs──► pb ◄──convert──► kindred_core
//!                         ▲
//!   Rejection, ShardError ┴─► Failure (Reason, metadata, retry) ─► tonic::Status ─► Reason::of
//! ```
//!
//! This crate owns the public protobuf packages, the [`reason::Reason`] table, the encoding of status details and the
//! token format. It must not know how a shard stores its state or which component serves a call.
//!
//! Start with [`reason`] and [`status`] for errors, [`convert`] for messages, [`shards`] and `routing` for shard
//! access, [`net`] and [`tls`] for transport, and [`token`] for tokens.

pub mod approvals;
pub mod bundle;
pub mod caller;
pub mod calls;
pub mod codec;
pub mod convert;
pub mod gateways;
pub mod homes;
pub mod metrics;
pub mod net;
pub mod nonce;
pub mod past;
pub mod pb;
pub mod reason;
pub mod reconcile;
pub mod shards;
pub mod signing;
pub mod status;
pub mod status_list;
pub mod tls;
pub mod token;
pub mod turnstile;
