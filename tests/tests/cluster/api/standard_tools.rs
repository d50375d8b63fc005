//! Standard gRPC tools work against a node: reflection, health and gzip.
