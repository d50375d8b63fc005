mod compatibility;
mod data_loss;
mod divergence;
mod durability;
mod recovery;
