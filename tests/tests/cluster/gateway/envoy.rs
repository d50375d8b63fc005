//! The sidecar behind a proxy that keeps connections open, as Envoy does.
