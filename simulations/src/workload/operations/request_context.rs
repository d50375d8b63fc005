//! Scans of a ticket from two networks, which must report the context that the ticket was opened with (I44).

use std::net::Ipv4Addr;

use kindred_client::{Client, Error, request_id};
use kindred_core::model::Requester;
use kindred_recorder::driver::{Actor, Route, device_info};
use kindred_recorder::{DisplayedTicket, RecordingClient};
use kindred_wire::pb::pairing::v1::{NetworkMatch, RequestContext};
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::net::via_gateway::{origin_of, place_of};
use crate::summary::Violation;
use crate::workload::clients::account::SimAccount;

const RULE: &str = "request_context";

impl SimAccount {
    /// Opens a ticket and scans it from the same network. Then repeats the opening from another network, as a thief of
    /// the request could, and scans from there.
    pub async fn compare_networks(&self, actor: &Actor, route: Route, rng: &mut StdRng) -> Option<()> {
        let clients = &self.clients;
        let network = rng.random::<u8>();
        let [laptop, phone] = [1, 2].map(|host| Ipv4Addr::new(10, 1, network, host));
        let elsewhere = Ipv4Addr::new(10, 2, network, 1);
        let name = self.next_companion();
        let device = clients.device();
        let request = request_id(&clients.env);
        let requester = Requester { device: device_info("web", &name), location: "somewhere".into() };
        let companion = Actor::new(&name);
        let open = async |caller: RecordingClient<'_>| caller.open(&device, &requester, request).await;

        let reply = self.call_from(laptop, &companion, route, open).await?;
        let displayed = DisplayedTicket::of(name, device.clone(), reply)?;
        for (address, network) in [(phone, NetworkMatch::Same), (elsewhere, NetworkMatch::Different)] {
            if address == elsewhere {
                self.call_from(elsewhere, &companion, route, open).await?;
            }
            let primary = self.primary();
            let request = request_id(&clients.env);
            let scan = async |caller: RecordingClient<'_>| {
                caller.scan(&primary, (&displayed.ticket, &displayed.qr.reference), request).await
            };
            let found = self.call_from(address, actor, route, scan).await?.1.context;
            let expected = Some(RequestContext {
                network: network.into(),
                place: place_of(laptop),
                approver_place: place_of(address),
                origin: origin_of(laptop),
            });
            if clients.run_state.judges(RULE, false) && found != expected {
                let text = format!("a scan of {} reported {found:?} instead of {expected:?}", displayed.ticket);
                clients.run_state.report_violation(Violation::new(RULE, text));
            }
        }
        Some(())
    }

    /// Retries a call that gateways relay from `address`.
    async fn call_from<T>(
        &self,
        address: Ipv4Addr,
        actor: &Actor,
        route: Route,
        call: impl AsyncFn(RecordingClient<'_>) -> Result<T, Error>,
    ) -> Option<T> {
        let clients = &self.clients;
        let nodes: Vec<Client> = clients.connect_from(address).ok().filter(|_| clients.relays_addresses())?;
        let attempt = async |caller: RecordingClient<'_>| {
            let node = (0..nodes.len()).find(|node| clients.run_state.node_name(*node) == caller.node);
            call(RecordingClient { client: &nodes[node.unwrap_or_default()], ..caller }).await
        };
        clients.retry(actor, route, attempt).await.ok()
    }
}
