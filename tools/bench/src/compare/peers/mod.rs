//! The systems that Kindred is compared with, and their workload.

pub(super) mod etcd;
pub(super) mod postgres;
pub(super) mod process;
pub(super) mod redis;
pub(super) mod store;
