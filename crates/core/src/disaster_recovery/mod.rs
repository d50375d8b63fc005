//! State changes made by disaster recovery, and repairs after it.

pub mod incarnation;
pub mod repair;
