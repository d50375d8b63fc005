//! The systems that Kindred is compared with, and their workload.

pub(crate) mod etcd;
pub(super) mod postgres;
pub(crate) mod process;
pub(crate) mod redis;
pub(crate) mod store;
