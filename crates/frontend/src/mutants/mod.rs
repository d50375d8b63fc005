//! Deliberate bugs that the simulator must catch. Product code reaches each one through a `mutant!` hook.

mod admission;
mod feed;
mod operations;
mod verdicts;
mod watches;

pub(crate) use self::admission::*;
pub(crate) use self::feed::*;
pub(crate) use self::operations::*;
pub(crate) use self::verdicts::*;
pub(crate) use self::watches::*;
