//! The part of etcd 3.4's gRPC API that the benchmark calls, with the field numbers of `etcdserverpb`.

use prost::Message;

pub(super) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(super) const TXN: &str = "/etcdserverpb.KV/Txn";
/// Its request is empty.
pub(super) const STATUS: &str = "/etcdserverpb.Maintenance/Status";

/// A linearizable read of one key.
#[derive(Message)]
pub(super) struct RangeRequest {
    #[prost(string, tag = "1")]
    pub(super) key: String,
}

#[derive(Message)]
pub(super) struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    pub(super) kvs: Vec<KeyValue>,
}

#[derive(Message)]
pub(super) struct KeyValue {
    #[prost(int64, tag = "4")]
    pub(super) version: i64,
}

/// Applies the operations if all comparisons hold.
#[derive(Message)]
pub(super) struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    pub(super) compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    pub(super) success: Vec<RequestOp>,
}

/// The defaults of the omitted fields make this a test for an equal version.
#[derive(Message)]
pub(super) struct Compare {
    #[prost(string, tag = "3")]
    pub(super) key: String,
    #[prost(int64, optional, tag = "4")]
    pub(super) version: Option<i64>,
}

#[derive(Message)]
pub(super) struct RequestOp {
    #[prost(message, optional, tag = "2")]
    pub(super) request_put: Option<PutRequest>,
}

#[derive(Message)]
pub(super) struct PutRequest {
    #[prost(string, tag = "1")]
    pub(super) key: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) value: bytes::Bytes,
}

#[derive(Message)]
pub(super) struct TxnResponse {
    #[prost(bool, tag = "2")]
    pub(super) succeeded: bool,
}

#[derive(Message)]
pub(super) struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    /// The member id of the leader, or 0 if there is none.
    #[prost(uint64, tag = "4")]
    pub(super) leader: u64,
    #[prost(uint64, tag = "7")]
    pub(super) raft_applied_index: u64,
}

#[derive(Message)]
pub(super) struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    pub(super) member_id: u64,
}
