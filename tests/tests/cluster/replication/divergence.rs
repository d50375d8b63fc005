//! Replicas whose log or state differs from the rest of their shard.
