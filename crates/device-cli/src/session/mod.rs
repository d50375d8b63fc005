//! Session commands shared by `phone`, `companion` and `ctl account`.

pub mod check_code;
pub mod lifetime;
pub mod manage;
pub mod stored;
pub mod wait;
pub mod why;
