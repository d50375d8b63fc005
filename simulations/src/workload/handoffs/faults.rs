//! The plan's handoff faults. Each disturbs a handoff on a new account, whose sessions last long enough to stall.

use std::time::Duration;

use futures::future::join_all;
use kindred_check::Note;
use kindred_client::request_id;
use kindred_recorder::driver::{Route, TestAccount};
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::new_pair;
use super::transfer::{Absence, Side, Transfer};
use crate::clock;
use crate::faults::Fault;
use crate::workload::clients::Clients;
use crate::workload::plan::{ClientFault, Event};
use crate::workload::spec::WorkloadSpec;

/// Added to a fault's index in the plan.
const RNG_STREAM: u64 = 1 << 20;

/// Injects each fault at its time.
pub async fn run(clients: &Clients, spec: &WorkloadSpec) {
    let due = spec.plan.iter().filter_map(|planned| match planned.event {
        Event::Clients(fault) if fault.fault.is_handoff_fault() => Some((planned.index, planned.at_ms, fault)),
        _ => None,
    });
    let inject_when_due = async |(index, at_ms, fault): (usize, u64, ClientFault)| {
        sleep(Duration::from_millis(at_ms).saturating_sub(clock::now())).await;
        Box::pin(inject(clients, index, fault, spec.rng(RNG_STREAM + index as u64))).await
    };
    join_all(due.map(inject_when_due)).await;
}

async fn inject(clients: &Clients, index: usize, planned: ClientFault, mut rng: StdRng) -> Option<()> {
    let (account, companion) = new_pair(clients, &format!("handoff{index}"), &mut rng).await?;
    let mut transfer = Transfer::draw(clients, &account, (account.primary(), companion), &mut rng);
    let amount = Duration::from_millis(planned.amount);
    let absent = match planned.fault {
        Fault::SourceGone => Some(Side::Source),
        Fault::CompanionGone => Some(Side::Companion),
        _ => None,
    };
    // A side that leaves at once never sends its first heartbeat.
    transfer.absence = absent.map(|side| Absence { side, after_calls: rng.random_range(0..3), lasts: amount });
    let status = transfer.begin(&mut rng).await?;
    let fault = planned.fault.as_str().to_owned();
    let detail = Some(format!("#{index}, {}", planned.amount));
    clients.run_state.recorder.note(&account.name, Note::Fault { fault, node: None, peer: None, detail });
    let node = rng.random_range(0..clients.node_count());
    let side = Side::BOTH[rng.random_range(0..2_usize)];
    let disturb = async {
        if absent.is_none() {
            sleep(amount).await;
            interrupt(clients, &account, &transfer, planned.fault, side, status.attempt, node).await?;
        }
        clients.run_state.count_fault(planned.fault);
        Some(())
    };
    tokio::join!(disturb, transfer.continue_from(&status, &mut rng));
    // A source begins again after a failure, and also when it has not noticed that the handoff has ended for good.
    if rng.random_bool(0.5) {
        transfer.absence = None;
        transfer.run(&mut rng).await;
    }
    Some(())
}

/// Makes the call that a one-off fault consists of. Returns `None` unless it succeeded.
async fn interrupt(
    clients: &Clients,
    account: &TestAccount,
    transfer: &Transfer<'_>,
    fault: Fault,
    side: Side,
    attempt: u64,
    node: usize,
) -> Option<()> {
    let actor = account.actor("user");
    let route = Route::write(node);
    let request = request_id(&clients.env);
    let companion = transfer.device(Side::Companion);
    let device = transfer.device(side);
    match fault {
        Fault::HandoffSkipped => {
            let skip = clients.retry(&actor, route, async |caller| caller.skip_handoff(&companion, request).await);
            skip.await.ok().map(drop)
        }
        Fault::HandoffFailed => {
            let target = (&companion.session, attempt);
            let fail = clients.retry(&actor, route, async |caller| caller.fail_handoff(&device, target, request).await);
            fail.await.ok().map(drop)
        }
        Fault::HandoffUnlinked => account.unlink(&actor, &device, companion.session, route).await.map(drop),
        _ => {
            let id = &account.account;
            let to = &clients.regions[(account.home + 1) % clients.regions.len()];
            clients.retry(&actor, route, async |caller| caller.move_home(id, to, request).await).await.ok().map(drop)
        }
    }
}
