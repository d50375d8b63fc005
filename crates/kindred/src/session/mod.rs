//! Session commands shared by `phone` and `ctl account`.

pub mod check_code;
pub mod lifetime;
pub mod manage;
pub mod wait;
pub mod why;
