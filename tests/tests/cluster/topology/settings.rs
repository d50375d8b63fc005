//! Settings that nodes must share, and the cluster version.
