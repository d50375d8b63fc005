mod data_loss;
mod durability;
mod recovery;
