//! The client workload and fault plan of a simulated run.
//!
//! ```text
//!   seed ─► spec: accounts, mix, pace ─► clients ─► recorder ─► history
//!        │                                  ▲
//!        │                              run state: phase, client faults, commands, violations
//!        │                                  ▼
//!        └► plan: timed faults ─────────► runner ─► world
//! ```
//!
//! This module decides what clients request and when faults happen. It must not know how the world injects a fault,
//! which network it uses, or what the history checkers look for.
//!
//! Every fault is an indexed event of the plan. Omitting events changes no other random draw.
//!
//! Start with [`spec`], [`plan`] and [`run_state`], then read [`clients`], [`script`] and [`checks`].

mod abuse;
pub mod acts;
pub mod codes;
pub mod design;
pub mod drive;
pub mod gateways;
pub mod household;
pub mod kinds;
pub mod life;
pub mod looking;
pub mod mix;
pub mod moving;
pub mod people;
pub mod plan;
pub mod revocations;
pub mod rivals;
pub mod settle;
pub mod stage;
pub mod steps;
pub mod story;
pub mod tokens;
pub mod trouble;
pub mod upheavals;
pub mod watches;

use std::rc::Rc;
use std::sync::Arc;

use futures::StreamExt as _;
use kindred_check::Note;
use kindred_check::checkers::liveness::SERVE;
use kindred_core::env::Env;

use self::design::Design;
use self::household::Household;
use self::people::People;
use self::stage::{Phase, Stage};
use crate::summary::Violation;
use crate::world::{Entrance, Failed};

/// The clients' connectors to the nodes.
pub struct Doors {
    /// One per node, by index.
    pub nodes: Vec<Entrance>,
    /// Tries each node in turn.
    pub anybody: Entrance,
}

/// Runs all clients, from the first registration to the final checks. Must run on a simulated host.
pub async fn main(stage: Arc<Stage>, env: Env, doors: Doors, design: Rc<Design>) -> Result<(), Failed> {
    let people = People::meet(stage.clone(), env, doors).await?;
    tokio::select! {
        biased;
        () = live(&stage, &people, &design) => {}
        () = look_on(&people, &design) => {}
    }
    stage.reach(Phase::Done);
    Ok(())
}

/// Runs the revocation feeds, watches and gateways. Never returns.
async fn look_on(people: &People, design: &Design) {
    tokio::join!(
        revocations::follow(people, design),
        watches::follow(people, design),
        gateways::follow(people, design)
    );
}

async fn live(stage: &Stage, people: &Arc<People>, design: &Rc<Design>) {
    let register = async |index| {
        let name = format!("a{index}");
        (Household::register(people, &name, index % people.regions.len(), index).await, name)
    };
    // Register sequentially, so that some registrations meet faults. Topology events need all accounts active, so with
    // those register concurrently.
    let at_once = if design.upheavals.is_empty() { 1 } else { design.accounts.max(1) };
    let mut registering = futures::stream::iter(0..design.accounts).map(register).buffered(at_once);
    while let Some((household, name)) = registering.next().await {
        match household {
            Some(household) => people.moves_in(&household),
            None => stage.violates(Violation::new("liveness", format!("account {name} could not be registered"))),
        }
    }
    life::run(people, design).await;
    stage.wait(Phase::Heal).await;
    settle::find_out(people).await;
    stage.reach(Phase::Quiet);
    stage.wait(Phase::Serve).await;
    stage.recorder.note("world", Note::Step { name: SERVE.into(), ms: 0 });
    settle::serve(people).await;
    settle::scan(people).await;
    if design.is_patient {
        settle::wait_for_tickets(people).await;
    }
}
