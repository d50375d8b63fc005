//! What is said on the wire: generated messages and services, their conversion from and to the domain, why a call is
//! refused, and the two seams through which a node reaches shards and sockets.
//!
//! ```text
//!   proto/ ──build.rs──► pb ◄──convert──► kindred_core
//!                         ▲
//!   Rejection, ShardError ┴─► Failure (Reason, metadata, retry) ─► tonic::Status ─► Reason::of
//! ```
//!
//! Owns: the public protobuf packages, the [`reason::Reason`] table, the encoding of status details, what a token is. Must not know: how a
//! shard keeps its state, who serves a call.
//!
//! Reading order: [`reason`], [`status`], [`nonce`], [`convert`], [`approvals`], [`past`], [`bundle`], [`shards`], [`homes`], [`gateways`], [`net`], [`calls`], [`codec`], [`tls`], [`signing`], [`token`], [`status_list`].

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
