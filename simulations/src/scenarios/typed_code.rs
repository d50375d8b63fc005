//! Pairing by typed code while the shard that counts failed attempts loses its leader.

use kindred_client::watch::AccountWatch;
use kindred_client::{Approve, Client, Device, Error, request_id};
use kindred_core::code::{Code, MatchNumber};
use kindred_core::env::Env;
use kindred_core::id::{AccountId, PublicKey, RequestId, SessionId, TicketId};
use kindred_core::model::Requester;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::pb::session::v1::watch_account_reply::Event as AccountEvent;
use kindred_wire::reason::Reason;

use super::owner::Owner;
use super::{CLIENT_RNG_STREAM, Progress, check, client, cut_power, run_script, setup};
use crate::trace::line;
use crate::workload::operations::codes;
use crate::world::{ClientConnector, World};
use crate::{SimError, clock};

/// The node in the tickets' region. It leads the shard that counts attempts.
const TICKET_NODE: usize = 0;

/// Tests pairing by typed code. The leader crashes after two wrong codes; three more lock the ticket, so the correct
/// code is refused. A second ticket links, but only with its match number. An unknown account also gets a code.
pub(super) fn code(seed: u64) -> Result<(), SimError> {
    let devices = async move |owner: &mut Owner, nodes: &ClientConnector, progress: &Progress| {
        // A separate random stream, so that no request id repeats.
        let env = clock::env(seed, CLIENT_RNG_STREAM + 1);
        let phone = client(nodes, 1)?;
        let mut notices = phone.watch_account(&owner.phone.account, 1, "");

        let locked = Companion::open(&env, nodes, owner, &owner.phone.account).await?;
        let announced_ticket = next_link_request(&mut notices).await?;
        expect_eq(&announced_ticket, &locked.ticket, "announced ticket")?;
        let first = request_id(&env);
        scan_wrong_code(&phone, owner, &codes::wrong_code(&locked.code, 0), first, 4).await?;
        scan_wrong_code(&phone, owner, &codes::wrong_code(&locked.code, 1), request_id(&env), 3).await?;
        progress.reach(1);
        progress.wait(2).await;
        // A retry returns the stored reply and costs no attempt.
        scan_wrong_code(&phone, owner, &codes::wrong_code(&locked.code, 0), first, 4).await?;
        for left in [2, 1, 0] {
            scan_wrong_code(&phone, owner, &codes::wrong_code(&locked.code, 2), request_id(&env), left).await?;
        }
        let late = phone.scan_code(&mut owner.phone, &locked.code, request_id(&env)).await;
        expect_refusal(late, Reason::TicketLocked)?;
        locked.expect_outcome(&env, nodes, "TICKET_LOCKED").await?;
        line("locked after five wrong codes");
        progress.reach(3);
        progress.wait(4).await;

        let linked = Companion::open(&env, nodes, owner, &owner.phone.account).await?;
        while next_link_request(&mut notices).await? != linked.ticket {}
        let scanned = phone.scan_code(&mut owner.phone, &linked.code, request_id(&env)).await?;
        let key = PublicKey::from_slice(&scanned.device_key).ok_or("the scan reply has no device key")?;
        let approval =
            Approve { ticket: linked.ticket, device_key: key, replaces: None, envelope: b"for you".to_vec() };
        expect_refusal(phone.approve(&owner.phone, &approval, request_id(&env)).await, Reason::StepUpRequired)?;
        let number = MatchNumber::of(&key, &linked.ticket);
        let receipt = phone.approve_with_number(&owner.phone, &approval, number, request_id(&env)).await?;
        linked.expect_outcome(&env, nodes, &receipt.session.to_string()).await?;
        line(format_args!("linked {} at index {}", receipt.session, receipt.log_index));
        owner.sessions.push(receipt.session);

        let unknown_account = AccountId::new(b"nobody").ok_or("account id")?;
        Companion::open(&env, nodes, owner, &unknown_account).await?;
        check(owner, nodes).await
    };
    let faults = |world: &mut World, progress: &Progress| {
        match progress.current() {
            1 => cut_power(world, TICKET_NODE)?,
            3 => world.start(TICKET_NODE)?,
            _ => return Ok(()),
        }
        progress.reach(progress.current() + 1);
        Ok(())
    };
    run_script(setup(seed), devices, faults).map(drop)
}

struct Companion {
    device: Device,
    ticket: TicketId,
    code: Code,
}

impl Companion {
    /// Opens a ticket in the tickets' region. The client retries, because that node may still be starting.
    async fn open(env: &Env, nodes: &ClientConnector, owner: &Owner, account: &AccountId) -> Result<Self, SimError> {
        let device = Device::new(&env.random(), owner.phone.device.cluster());
        let client = nodes.connect_via(&[TICKET_NODE])?;
        let opened = client.open_code(&device, &Requester::default(), account, request_id(env)).await?;
        let ticket = TicketId::from_slice(&opened.ticket).ok_or("ticket")?;
        let code = Code::parse(&opened.code).filter(|code| code.formatted() == opened.code).ok_or("code")?;
        expect_eq(&opened.ticket_ttl_ms.div_ceil(1_000), &180, "ticket lifetime in seconds")?;
        line(format_args!("ticket {ticket} for {account}"));
        Ok(Self { device, ticket, code })
    }

    /// Checks the outcome on the companion's watch: a session id or a refusal reason.
    async fn expect_outcome(&self, env: &Env, nodes: &ClientConnector, expected: &str) -> Result<(), SimError> {
        let client = nodes.connect_via(&[2, 1, TICKET_NODE])?;
        let mut watch = client.watch_ticket_as(&self.device, &self.ticket, request_id(env));
        while let Some(reply) = watch.next().await? {
            let end = match reply.event {
                Some(Event::Linked(linked)) => {
                    SessionId::from_slice(&linked.session).map(|id| id.to_string()).unwrap_or_default()
                }
                Some(Event::Refused(refusal)) => refusal.reason().as_str_name().to_owned(),
                _ => continue,
            };
            return expect_eq(&end.as_str(), &expected, "ticket outcome");
        }
        Err("the ticket watch ended without an outcome".into())
    }
}

async fn scan_wrong_code(
    phone: &Client,
    owner: &mut Owner,
    code: &Code,
    request: RequestId,
    left: u64,
) -> Result<(), SimError> {
    let error = phone.scan_code(&mut owner.phone, code, request).await.err().ok_or("a wrong code was accepted")?;
    expect_eq(&error.reason(), &Some(Reason::CodeMismatch), "refusal")?;
    expect_eq(&error.number("left"), &Some(left), "attempts left")?;
    line(format_args!("wrong code refused, {left} attempts left"));
    Ok(())
}

async fn next_link_request(notices: &mut AccountWatch) -> Result<TicketId, SimError> {
    loop {
        if let AccountEvent::LinkRequested(request) = notices.next().await? {
            return TicketId::from_slice(&request.ticket).ok_or_else(|| "announced ticket".into());
        }
    }
}

fn expect_refusal<T>(result: Result<T, Error>, expected: Reason) -> Result<(), SimError> {
    let error = result.err().ok_or("expected a refusal, but the call succeeded")?;
    expect_eq(&error.reason(), &Some(expected), "refusal")
}

fn expect_eq<T: PartialEq + std::fmt::Debug>(found: &T, expected: &T, what: &str) -> Result<(), SimError> {
    if found == expected { Ok(()) } else { Err(format!("{what}: found {found:?}, expected {expected:?}").into()) }
}
