//! Tests of durability, data loss and disaster recovery.

mod data_loss;
mod durability;
mod recovery;
