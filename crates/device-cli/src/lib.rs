//! Commands that act as a device, for tests, scripts and the tutorial.
//!
//! | Module | Holds |
//! |---|---|
//! | `phone`, `companion`, `token` | The commands of the same names |
//! | `session` | What they share, also with `kindred ctl account` |

pub mod companion;
#[cfg(test)]
mod fuzz;
pub mod phone;
pub mod session;
pub mod token;
