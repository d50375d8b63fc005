//! Tests of the device and operator commands.

mod accounts;
mod quickstart;
mod tutorial;
mod typed_code;
