//! QR tickets in a leader's memory (I57). The client's node is a follower at first.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use kindred_client::{Client, Device, Error, request_id};
use kindred_core::id::{RequestId, TicketId};
use kindred_core::model::Requester;
use kindred_core::state_machine::command::{Command, Invocation, Principal};
use kindred_simulations::world::applied::Applied;
use kindred_simulations::world::{Network, Setup};
use kindred_store::codec::decode_entry;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::reason::Reason;
use tokio::time::{Instant, sleep, timeout};

use crate::resharding::{FIRST, Run, is_idle, map};

/// In simulated time. A watch that misses a notification takes ten seconds.
const PROMPTLY: Duration = Duration::from_secs(4);

#[derive(Clone)]
struct Page {
    device: Device,
    request: RequestId,
    ticket: TicketId,
    payload: String,
}

impl Page {
    /// Watches until a refusal or a second account's scan, and names each event.
    async fn events(&self, client: &Client) -> Result<Vec<&'static str>, Error> {
        let mut watch = client.watch_ticket_as(&self.device, &self.ticket, self.request).after_open();
        let mut events = Vec::new();
        while events.last() != Some(&"contested")
            && let Some(reply) = watch.next().await?
        {
            events.push(match reply.event.unwrap() {
                Event::Offered(_) => "offered",
                Event::Scanned(_) => "scanned",
                Event::Contested(_) => "contested",
                Event::Refused(refusal) => refusal.reason().as_str_name(),
                other => panic!("{other:?}"),
            });
        }
        Ok(events)
    }
}

fn lead_from(run: &mut Run, node: usize) {
    let name = run.world.setup().name(node);
    run.step(async move |client, _, _| Ok(client.transfer_leader(FIRST.0, &name).await?));
    run.world.run_for(Duration::from_secs(2)).unwrap();
    assert_eq!(run.world.leader(FIRST).unwrap().0, node);
}

fn start(count: usize) -> (Run, Vec<Page>) {
    let mut setup = Setup::new(7, Network::Messages);
    setup.admission.enabled = false;
    let mut run = Run::start(setup, 2);
    lead_from(&mut run, 1);
    run.world.record_applied();
    let pages: Rc<RefCell<Vec<Page>>> = Rc::default();
    let opened = pages.clone();
    run.step(async move |client, env, owners| {
        let pages = (0..count).map(async |_| {
            let device = Device::new(&env.random(), owners[0].phone.device.cluster());
            let request = request_id(env);
            let reply = client.open(&device, &Requester::default(), request).await.unwrap();
            Page { device, request, ticket: TicketId::from_slice(&reply.ticket).unwrap(), payload: reply.qr_payload }
        });
        opened.replace(futures::future::join_all(pages).await);
        Ok(())
    });
    (run, pages.take())
}

fn assert_scannable(mut run: Run, pages: Vec<Page>) {
    run.step(async move |client, env, owners| {
        for page in pages {
            client.scan_payload(&mut owners[0].phone, &page.payload, request_id(env)).await?;
        }
        Ok(())
    });
    assert_eq!(run.world.violations(), []);
}

#[test]
fn page_that_nobody_scans_writes_nothing() {
    let (mut run, pages) = start(2);
    run.step(async move |client, env, _| {
        let [closed, left] = &pages[..] else { unreachable!() };
        let cancel = async {
            sleep(Duration::from_secs(1)).await;
            client.cancel(&closed.device, &closed.ticket, request_id(env)).await.unwrap();
        };
        assert_eq!(tokio::join!(timeout(PROMPTLY, closed.events(client)), cancel).0??, ["offered", "TICKET_CANCELLED"]);
        client.open(&closed.device, &Requester::default(), closed.request).await?;
        assert_eq!(client.ticket_status(&closed.ticket).await?.state, "CANCELLED");
        assert_eq!(client.ticket_status(&left.ticket).await?.state, "OPEN");
        let events = left.events(client).await?;
        assert!(events.starts_with(&["offered"; 6]) && events.ends_with(&["TICKET_EXPIRED"]), "{events:?}");
        sleep(Duration::from_secs(65)).await;
        assert_eq!(left.events(client).await.unwrap_err().reason(), Some(Reason::TicketNotFound));
        Ok(())
    });
    for applied in run.world.take_applied() {
        if let Applied::Entry { shard: FIRST, data: Some(data), .. } = applied {
            decode_entry(&data).unwrap().commands.iter().for_each(|it| assert_eq!(it.command, Command::Tick));
        }
    }
}

#[test]
fn one_of_two_simultaneous_scans_wins_and_the_page_is_warned() {
    let (mut run, pages) = start(1);
    run.step(async move |client, env, owners| {
        let page = &pages[0];
        let scans = owners.iter_mut().map(|it| client.scan_payload(&mut it.phone, &page.payload, request_id(env)));
        let refused: Vec<_> = futures::future::join_all(scans).await.into_iter().filter_map(Result::err).collect();
        assert_eq!(Vec::from_iter(refused.iter().map(Error::reason)), [Some(Reason::TicketAlreadyUsed)]);
        client.open(&page.device, &Requester::default(), page.request).await?;
        assert_eq!(page.events(client).await?, ["scanned", "contested"]);
        Ok(())
    });
}

#[test]
fn crash_ends_the_watch_and_the_phone_gets_advice() {
    let (mut run, pages) = start(1);
    run.spawn(async move |client, env, owners| {
        let lost = timeout(PROMPTLY, pages[0].events(client)).await?.unwrap_err();
        assert_eq!(lost.reason(), Some(Reason::TicketNotFound));
        let refused = client.scan_payload(&mut owners[0].phone, &pages[0].payload, request_id(env)).await.unwrap_err();
        assert!(refused.to_string().contains("scan the code that the other device shows now"), "{refused}");
        Ok(())
    });
    run.world.run_for(Duration::from_millis(1_500)).unwrap();
    run.world.crash(1).unwrap();
    while !run.world.step().unwrap() {}
}

#[test]
fn cancelled_code_stays_invalid_if_a_copy_of_its_request_reaches_the_next_leader() {
    let (mut run, pages) = start(1);
    let page = pages[0].clone();
    run.step(async move |client, env, _| {
        client.cancel(&page.device, &page.ticket, request_id(env)).await?;
        Ok(())
    });
    run.world.crash(1).unwrap();
    run.until(|world| world.leader(FIRST).is_some_and(|(leader, _)| leader != 1));
    run.step(async move |client, env, owners| {
        let page = &pages[0];
        let reopened = client.open(&page.device, &Requester::default(), page.request).await?;
        let refused = client.scan_payload(&mut owners[0].phone, &page.payload, request_id(env)).await.unwrap_err();
        assert_eq!(refused.reason(), Some(Reason::TicketNotFound));
        client.scan_payload(&mut owners[0].phone, &reopened.qr_payload, request_id(env)).await?;
        Ok(())
    });
}

/// The call that logs a ticket may be dropped, or time out, before its entry commits.
#[test]
fn ticket_leaves_memory_when_the_log_stores_it() {
    let (mut run, _) = start(1);
    let leader = run.world.replicas(1).unwrap().replica(FIRST).unwrap();
    run.step(async move |_, env, _| {
        let command = Command::StoreTicket(leader.state.tickets_in_memory().remove(0));
        let store = Invocation { request: request_id(env), policy_version: 0, principal: Principal::Cluster, command };
        assert!(leader.propose(store, Instant::now() + Duration::from_secs(60)).await.is_ok());
        assert!(leader.state.tickets_in_memory().is_empty());
        Ok(())
    });
}

#[test]
fn transfer_keeps_more_tickets_than_one_entry_holds() {
    let (mut run, pages) = start(300);
    lead_from(&mut run, 2);
    assert_scannable(run, pages);
}

#[test]
fn split_keeps_the_tickets() {
    let (mut run, pages) = start(16);
    run.step(async |client, _, _| Ok(client.move_slots(FIRST.0, None, client.topology().await?.map_epoch).await?));
    run.until(|world| is_idle(world) && map(world).slots(FIRST).count() <= 512);
    assert_scannable(run, pages);
}
