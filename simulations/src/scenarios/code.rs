//! Pairing by typed code while the shard that counts failed attempts loses its leader.

use kindred_client::watch::AccountWatch;
use kindred_client::{Approve, Client, Device, Error, request_id};
use kindred_core::code::{Code, MatchNumber};
use kindred_core::env::Env;
use kindred_core::id::{AccountId, DeviceKey, RequestId, SessionId, TicketId};
use kindred_core::model::Requester;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::pb::session::v1::watch_account_reply::Event as AccountEvent;
use kindred_wire::reason::Reason;

use super::owner::Owner;
use super::{CLIENT, Stage, check, client, play, setup, stop};
use crate::trace::line;
use crate::workload::codes;
use crate::world::{Entrance, Failed, World, env};

/// The node in the tickets' region. It leads the shard that counts attempts.
const TICKETS: usize = 0;

/// The leader crashes after two wrong codes. Three more lock the ticket, so the correct code is refused. A second
/// ticket links, but only with its match number. An unknown account also gets a code.
pub(super) fn code(seed: u64) -> Result<(), Failed> {
    let devices = async move |owner: &mut Owner, nodes: &Entrance, stage: &Stage| {
        // A separate random stream, so that no request id repeats.
        let env = env(seed, CLIENT + 1);
        let phone = client(nodes, 1)?;
        let mut notices = phone.watch_account(&owner.phone.account, 1, "");

        let locked = Companion::open(&env, nodes, owner, &owner.phone.account).await?;
        let told = announced(&mut notices).await?;
        same(&told, &locked.ticket, "announced ticket")?;
        let first = request_id(&env);
        wrong(&phone, owner, &codes::wrong(&locked.code, 0), first, 4).await?;
        wrong(&phone, owner, &codes::wrong(&locked.code, 1), request_id(&env), 3).await?;
        stage.reach(1);
        stage.wait(2).await;
        // A retry returns the stored reply and costs no attempt.
        wrong(&phone, owner, &codes::wrong(&locked.code, 0), first, 4).await?;
        for left in [2, 1, 0] {
            wrong(&phone, owner, &codes::wrong(&locked.code, 2), request_id(&env), left).await?;
        }
        let late = phone.scan_code(&mut owner.phone, &locked.code, request_id(&env)).await;
        refused(late, Reason::TicketLocked)?;
        locked.ends_with(&env, nodes, "TICKET_LOCKED").await?;
        line("locked after five wrong codes");
        stage.reach(3);
        stage.wait(4).await;

        let linked = Companion::open(&env, nodes, owner, &owner.phone.account).await?;
        while announced(&mut notices).await? != linked.ticket {}
        let scanned = phone.scan_code(&mut owner.phone, &linked.code, request_id(&env)).await?;
        let key = DeviceKey::from_slice(&scanned.device_key).ok_or("the scan reply has no device key")?;
        let what = Approve { ticket: linked.ticket, device_key: key, replaces: None, envelope: b"for you".to_vec() };
        refused(phone.approve(&owner.phone, &what, request_id(&env)).await, Reason::StepUpRequired)?;
        let number = MatchNumber::of(&key, &linked.ticket);
        let receipt = phone.approve_with_number(&owner.phone, &what, number, request_id(&env)).await?;
        linked.ends_with(&env, nodes, &receipt.session.to_string()).await?;
        line(format_args!("linked {} at index {}", receipt.session, receipt.log_index));
        owner.sessions.push(receipt.session);

        let nobody = AccountId::new(b"nobody").ok_or("account id")?;
        Companion::open(&env, nodes, owner, &nobody).await?;
        check(owner, nodes).await
    };
    let faults = |world: &mut World, stage: &Stage| {
        match stage.at() {
            1 => stop(world, TICKETS)?,
            3 => world.start(TICKETS)?,
            _ => return Ok(()),
        }
        stage.reach(stage.at() + 1);
        Ok(())
    };
    play(setup(seed), devices, faults).map(drop)
}

struct Companion {
    device: Device,
    ticket: TicketId,
    code: Code,
}

impl Companion {
    /// Opens a ticket in the tickets' region. The client retries, because that node may still be starting.
    async fn open(env: &Env, nodes: &Entrance, owner: &Owner, account: &AccountId) -> Result<Self, Failed> {
        let device = Device::new(&env.random(), owner.phone.device.cluster());
        let client = nodes.connect_via(&[TICKETS])?;
        let opened = client.open_code(&device, &Requester::default(), account, request_id(env)).await?;
        let ticket = TicketId::from_slice(&opened.ticket).ok_or("ticket")?;
        let code = Code::parse(&opened.code).filter(|code| code.shown() == opened.code).ok_or("code")?;
        same(&opened.ticket_ttl_ms.div_ceil(1_000), &180, "ticket lifetime in seconds")?;
        line(format_args!("ticket {ticket} for {account}"));
        Ok(Self { device, ticket, code })
    }

    /// Checks the outcome on the companion's watch: a session id or a refusal reason.
    async fn ends_with(&self, env: &Env, nodes: &Entrance, expected: &str) -> Result<(), Failed> {
        let client = nodes.connect_via(&[2, 1, TICKETS])?;
        let mut watch = client.watch_ticket_as(&self.device, &self.ticket, request_id(env));
        while let Some(reply) = watch.next().await? {
            let end = match reply.event {
                Some(Event::Linked(linked)) => {
                    SessionId::from_slice(&linked.session).map(|id| id.to_string()).unwrap_or_default()
                }
                Some(Event::Refused(refusal)) => refusal.reason().as_str_name().to_owned(),
                _ => continue,
            };
            return same(&end.as_str(), &expected, "ticket outcome");
        }
        Err("the ticket watch ended without an outcome".into())
    }
}

async fn wrong(phone: &Client, owner: &mut Owner, code: &Code, request: RequestId, left: u64) -> Result<(), Failed> {
    let error = phone.scan_code(&mut owner.phone, code, request).await.err().ok_or("a wrong code was accepted")?;
    same(&error.reason(), &Some(Reason::CodeMismatch), "refusal")?;
    same(&error.number("left"), &Some(left), "attempts left")?;
    line(format_args!("wrong code refused, {left} attempts left"));
    Ok(())
}

async fn announced(notices: &mut AccountWatch) -> Result<TicketId, Failed> {
    loop {
        if let AccountEvent::LinkRequested(request) = notices.next().await? {
            return TicketId::from_slice(&request.ticket).ok_or_else(|| "announced ticket".into());
        }
    }
}

fn refused<T>(answer: Result<T, Error>, expected: Reason) -> Result<(), Failed> {
    let error = answer.err().ok_or("expected a refusal, but the call succeeded")?;
    same(&error.reason(), &Some(expected), "refusal")
}

fn same<T: PartialEq + std::fmt::Debug>(found: &T, expected: &T, what: &str) -> Result<(), Failed> {
    if found == expected { Ok(()) } else { Err(format!("{what}: found {found:?}, expected {expected:?}").into()) }
}
