//! Gives each new device an address and a way to the gateway.

use std::cell::{Cell, RefCell};
use std::net::Ipv4Addr;
use std::rc::Rc;

use kindred_client::{Device, KeyType};
use kindred_core::env::Env;
use kindred_core::id::ClusterId;

use super::sdk::{Client, Context};
use super::transport::{Connection, Endpoint, Route};
use crate::harness::accounts;

/// The address of the load balancer, if devices share connections. No device has it.
pub(crate) const LOAD_BALANCER: Ipv4Addr = Ipv4Addr::LOCALHOST;

#[derive(Clone, Copy)]
pub(crate) enum Sharing {
    /// This many devices use each connection. More than one are behind a load balancer.
    Fixed(u32),
    /// A load balancer picks the connection for each call.
    Pooled,
}

pub(crate) struct Network {
    pub(crate) context: Rc<Context>,
    cluster: ClusterId,
    sharing: Sharing,
    devices: Cell<u32>,
    /// The route of the latest device behind the load balancer.
    shared: RefCell<Option<Route>>,
}

impl Network {
    pub(crate) fn new(env: &Env, endpoint: Rc<Endpoint>, cluster: ClusterId, sharing: Sharing) -> Self {
        let context = Rc::new(Context::new(env.clone(), endpoint));
        Self { context, cluster, sharing, devices: Cell::new(0), shared: RefCell::default() }
    }

    pub(crate) fn client(&self, device: Device) -> Client {
        let number = self.devices.replace(self.devices.get() + 1);
        let context = self.context.clone();
        let connect = |source| Rc::new(Connection::new(self.context.endpoint.clone(), source));
        let mut shared = self.shared.borrow_mut();
        let route = match self.sharing {
            Sharing::Fixed(1) => return Client::new(context, Route::Fixed(connect(address(number))), None, device),
            Sharing::Fixed(devices) => {
                shared.take_if(|_| number.is_multiple_of(devices));
                shared.get_or_insert_with(|| Route::Fixed(connect(LOAD_BALANCER)))
            }
            Sharing::Pooled => {
                shared.get_or_insert_with(|| Route::Pooled(Rc::new(vec![connect(LOAD_BALANCER)].into())))
            }
        };
        Client::new(context, route.clone(), Some(address(number).to_string()), device)
    }

    pub(crate) fn new_key(&self, key_type: KeyType) -> Device {
        accounts::device(key_type, &self.context.env.random(), self.cluster)
    }

    pub(crate) fn new_browser(&self) -> Client {
        self.client(self.new_key(KeyType::P256))
    }
}

/// A loopback address outside 127.0.0.0/16. Successive numbers are in different /24 networks, which admission control
/// limits as one client.
fn address(number: u32) -> Ipv4Addr {
    const NETWORKS: u32 = 254 * 256;
    Ipv4Addr::from_bits(Ipv4Addr::new(127, 1, 0, 1).to_bits() + ((number % NETWORKS) << 8) + number / NETWORKS)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn addresses_are_distinct_and_on_loopback() {
        let addresses: BTreeSet<_> = (0..200_000).map(address).collect();
        assert_eq!(addresses.len(), 200_000);
        assert!(addresses.iter().all(|address| address.is_loopback() && *address != LOAD_BALANCER));
        assert_eq!([address(0), address(1)], [Ipv4Addr::new(127, 1, 0, 1), Ipv4Addr::new(127, 1, 1, 1)]);
    }
}
