//! Phones and browsers that call the public gateway over gRPC-Web. They all run on the calling thread's `LocalSet`.

mod network;
mod population;
mod sdk;
mod transport;

pub(crate) use self::network::{LOAD_BALANCER, Network, Sharing};
pub(crate) use self::population::{Population, SESSIONS_DIFFER, link};
pub(crate) use self::sdk::{Failure, Session};
pub(crate) use self::transport::Endpoint;
