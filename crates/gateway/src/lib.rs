//! The public gateway, which serves the device-facing RPCs to browsers and phones.

pub mod demo;
