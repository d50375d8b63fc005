//! Signed calls from someone who knows a session's id but not its private key. Every one must be refused.

use std::sync::Arc;

use kindred_check::Recorder;
use kindred_client::{Device, Error, LinkedDevice, request_id};
use kindred_core::id::{AccountId, ClusterId, SessionId};
use kindred_core::reconcile::{ClientView, Set};
use kindred_recorder::RecordingClient;
use kindred_recorder::driver::{Actor, Driver, LinkOptions, Reply, Route, TestAccount, device_info};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use crate::summary::Violation;
use crate::workload::clients::Clients;

pub const RULE: &str = "forgery_accepted";
const CALLS_PER_ACCOUNT: usize = 5;

#[derive(Clone, Copy, Debug)]
enum Call {
    Unlink,
    UnlinkOthers,
    RotateKey,
    ReplacePrimary,
    Pin,
    SetLimit,
    Delete,
    Renew,
    Reconcile,
    ResumeHandoffs,
    Scan,
}

const CALLS: [Call; 11] = {
    use Call::*;
    [Unlink, UnlinkOthers, RotateKey, ReplacePrimary, Pin, SetLimit, Delete, Renew, Reconcile, ResumeHandoffs, Scan]
};

/// What a forger knows besides the primary's session id.
struct Targets {
    companion: SessionId,
    ticket_reference: Vec<u8>,
}

/// Registers an account, and makes calls in the name of its primary.
pub async fn forge(clients: &Clients, driver: &Arc<Driver>, name: &str, rng: &mut StdRng) -> Option<()> {
    let seed = rng.random();
    let cluster = driver.device().cluster();
    let node = rng.random_range(0..clients.node_count());
    let device = Device::new(&seed, cluster);
    let id = AccountId::new(name.as_bytes())?;
    let request = request_id(&driver.env);
    let actor = Actor::new(format!("{name}/phone"));
    let info = device_info("phone", name);
    let home = &driver.regions[0];
    let register = async |caller: RecordingClient<'_>| caller.register(&device, &id, (&info, home), request).await;
    let account = TestAccount::new(driver, name, 0, driver.retry(&actor, Route::write(node), register).await.ok()?.0);
    let companion = account.link(&actor, &LinkOptions::via(node, node)).await?.session;
    let targets = Targets { companion, ticket_reference: account.open(node).await?.qr.reference };

    // In the history, a call would count as the owner's wish.
    let unrecorded = driver.with_recorder(Arc::new(Recorder::in_memory(|| 0)));
    // The second key is the right one, but its signatures are for another cluster.
    let keys = [Device::new(&rng.random(), cluster), Device::new(&seed, ClusterId(rng.random()))];
    for call in CALLS.sample(rng, CALLS_PER_ACCOUNT) {
        let forger = LinkedDevice { device: keys.choose(rng)?.clone(), ..account.primary() };
        let route = Route::read(rng.random_range(0..clients.node_count()));
        let reply =
            unrecorded.retry(&actor, route, async |caller| send(caller, driver, *call, &forger, &targets).await);
        let reply = reply.await;
        if clients.run_state.judges(RULE, matches!(reply, Reply::Unknown)) && reply.ok().is_some() {
            let violation = Violation::new(RULE, format!("{call:?} succeeded without the session's private key"));
            clients.run_state.report_violation(Violation { account: Some(name.to_owned()), ..violation });
        }
    }
    Some(())
}

async fn send(
    caller: RecordingClient<'_>,
    driver: &Driver,
    call: Call,
    forger: &LinkedDevice,
    targets: &Targets,
) -> Result<(), Error> {
    let request = request_id(&driver.env);
    let key = driver.device();
    let info = device_info("phone", "forger");
    match call {
        Call::Unlink => caller.unlink(forger, &targets.companion, request).await.map(drop),
        Call::UnlinkOthers => caller.unlink_others(forger, request).await.map(drop),
        Call::RotateKey => caller.rotate_key(forger, &key, request).await.map(drop),
        Call::ReplacePrimary => caller.replace_primary(forger, &key, (&info, true), request).await.map(drop),
        Call::Pin => caller.pin(forger, (&targets.companion, true), request).await.map(drop),
        Call::SetLimit => caller.client.set_limit(forger, 2, request).await.map(drop),
        Call::Delete => caller.delete(&forger.account, Some(forger), request).await.map(drop),
        Call::Renew => caller.renew(forger, request).await.map(drop),
        Call::Reconcile => {
            let view = ClientView { set_version: 1, set: Set::Digest(kindred_core::id::Digest([0; 32])) };
            caller.client.reconcile_signed(forger, &view, request).await.map(drop)
        }
        Call::ResumeHandoffs => caller.client.resume_handoffs(forger, request).await.map(drop),
        Call::Scan => caller.client.scan(&mut forger.clone(), &targets.ticket_reference, request).await.map(drop),
    }
}
