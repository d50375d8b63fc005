//! What clients do in a simulated world, and when something goes wrong.
//!
//! ```text
//!   seed ─► design: accounts, mix, pace ─┐            ┌─► stage: phases, errands, what was found
//!        └► plan: timed faults ──────────┴─► main ────┤
//!                                            people ──┴─► witness ─► history
//! ```
//!
//! Owns: households and what they ask for; the plan and its filter. Must not know: how a fault is done to the world, which
//! network it has, or what the checkers look for.
//!
//! **Invariant:** everything adverse is an event of the plan, with an index; leaving some out changes no other draw.
//!
//! Reading order: [`design`], [`plan`], [`stage`], [`people`], [`household`], [`life`], [`settle`], [`watches`],
//! [`revocations`], [`gateways`].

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

/// How clients reach the nodes: one by one, and whichever answers.
pub struct Doors {
    /// By index of the node.
    pub nodes: Vec<Entrance>,
    /// Tries one after the other.
    pub anybody: Entrance,
}

/// Everybody, from the first registration to the last question. To be run on a host of the simulation.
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

/// Whoever only watches, for ever.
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
    // One after the other, so that some do it in the storm; but upheavals are to find everybody at work.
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
