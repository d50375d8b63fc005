//! Steps the world through a run: injects the planned faults, heals, and waits for the replicas to converge.

use std::collections::BTreeMap;
use std::time::Duration;

use kindred_check::Note;

use super::design::Design;
use super::plan::Event;
use super::stage::{Order, Phase, Stage};
use crate::summary::Violation;
use crate::world::Failed;
use crate::world::{What, World};

/// Simulated time after healing in which clients must resolve their pending requests.
const FINDS_OUT_WITHIN: Duration = Duration::from_secs(240);
/// Time after that in which the replicas of each shard must become equal.
const CONVERGES_WITHIN: Duration = Duration::from_secs(60);
/// Time after that in which the final checks must finish.
const SERVES_WITHIN: Duration = Duration::from_secs(600);
/// How often replicas are compared while they converge.
const LOOKS_EVERY: Duration = Duration::from_millis(100);

/// Observes the entries that the world applies.
pub trait Witness {
    /// Called after each step.
    fn look(&mut self, world: &mut World, stage: &Stage);

    /// Called before a disaster recovery, which may lose the most recently applied entries.
    fn forgets(&mut self) {}
}

/// Executes a [`Design`] in a world.
pub struct Play<'a> {
    pub world: &'a mut World,
    pub stage: &'a Stage,
    pub witness: &'a mut dyn Witness,
}

impl Play<'_> {
    /// Runs all phases. An error means that the simulation itself failed; violations are reported to the [`Stage`].
    pub fn play(&mut self, design: &Design) -> Result<(), Failed> {
        let mut plan = design.plan.iter().peekable();
        let storm = Duration::from_millis(design.storm_ms);
        while self.world.elapsed() < storm && !(design.ends_with_story && self.stage.is_story_over()) {
            while let Some(planned) = plan.next_if(|next| Duration::from_millis(next.at_ms) <= self.world.elapsed()) {
                let mut event = planned.event.clone();
                if let (Event::World(injection), false) = (&mut event, design.upheavals.is_empty()) {
                    injection.among(&self.world.serving());
                }
                self.strike(planned.index, &event);
            }
            self.step()?;
        }
        self.world.heal()?;
        self.stage.reach(Phase::Heal);
        self.until(Phase::Quiet, FINDS_OUT_WITHIN)?;
        self.converge()?;
        self.stage.reach(Phase::Serve);
        self.until(Phase::Done, SERVES_WITHIN)
    }

    /// Returns false if the world refuses the fault, for example because the node is already down or the network does
    /// not support it.
    fn strike(&mut self, index: usize, event: &Event) -> bool {
        match event {
            Event::Clients(trouble) => self.stage.errand(index, *trouble),
            Event::World(injection) => match self.world.inject(injection) {
                Ok(()) => crate::trace::line(format_args!("#{index}: {injection:?}")),
                Err(refused) => {
                    crate::trace::line(format_args!("#{index}: {refused}"));
                    return false;
                }
            },
        }
        true
    }

    /// Returns false if the command cannot be executed. After the fault phase, nodes can only be added or removed.
    fn obey(&mut self, order: Order) -> Result<bool, Failed> {
        match order {
            Order::Enter(node) => self.world.enter(node)?,
            Order::Retire(node) => self.world.retire(node)?,
            _ if self.stage.phase() != Phase::Storm => return Ok(false),
            Order::Inject(injection) => return Ok(self.strike(usize::MAX, &Event::World(injection))),
            Order::Heal => self.world.heal()?,
            Order::Recover(node) => {
                self.witness.look(self.world, self.stage);
                self.witness.forgets();
                self.world.recover(node)?;
            }
            Order::RecoverWhole => {
                return self.world.whole_node().map_or(Ok(false), |node| self.obey(Order::Recover(node)));
            }
        }
        self.stage.set_serving(self.world.serving());
        Ok(true)
    }

    /// Steps the world once and records its events in the history.
    fn step(&mut self) -> Result<(), Failed> {
        for (order, done) in self.stage.take_orders() {
            _ = done.send(self.obey(order)?);
        }
        self.world.step()?;
        self.stage.set_now_us(u64::try_from(self.world.elapsed().as_micros()).unwrap_or(u64::MAX));
        for event in self.world.events() {
            let names = self.world.setup();
            if let What::SecondCluster { node, cluster } = &event.what {
                let text = format!("{} belongs to a second cluster, {cluster}", names.name(*node));
                self.stage.violates(Violation::new("one_cluster", text));
            }
            if let Some(note) = event.what.note(|node| names.name(node)) {
                self.stage.recorder.note("world", note);
            }
        }
        self.witness.look(self.world, self.stage);
        Ok(())
    }

    fn until(&mut self, phase: Phase, within: Duration) -> Result<(), Failed> {
        let deadline = self.world.elapsed() + within;
        while self.stage.phase() < phase {
            if self.world.elapsed() > deadline {
                return Err(format!("phase {phase:?} was not reached within {} simulated s", within.as_secs()).into());
            }
            self.step()?;
        }
        Ok(())
    }

    /// Waits until every node is ready and has every shard, and all replicas of each shard are equal.
    fn converge(&mut self) -> Result<(), Failed> {
        let began = self.world.elapsed();
        let mut next = began;
        loop {
            if self.world.elapsed() >= next {
                next = self.world.elapsed() + LOOKS_EVERY;
                if self.is_equal() && self.unready().is_none() {
                    break;
                }
            }
            if self.world.elapsed() > began + CONVERGES_WITHIN {
                let what = self.unready().unwrap_or_else(|| "replicas still differ".into());
                let text = format!("{what} {} s after healing", CONVERGES_WITHIN.as_secs());
                self.stage.violates(Violation::new("convergence", text));
                break;
            }
            self.step()?;
        }
        let ms = u64::try_from((self.world.elapsed() - began).as_millis()).unwrap_or(u64::MAX);
        self.stage.recorder.note("world", Note::Step { name: "converged".into(), ms });
        Ok(())
    }

    /// Describes the first node that is not ready.
    fn unready(&self) -> Option<String> {
        let node = self.world.serving().into_iter().find(|node| !self.world.is_ready(*node))?;
        let why = self.world.replicas(node).map(|replicas| replicas.unready().join(", "));
        let why = why.unwrap_or_else(|| "process is not running".into());
        Some(format!("{} is still not ready ({why})", self.world.setup().name(node)))
    }

    /// Skips replicas with undetected corruption: their disks differ from their peers' until they read the corrupt
    /// record.
    fn is_equal(&self) -> bool {
        let (nodes, mut shards) = (self.world.serving().len(), BTreeMap::<_, Vec<_>>::new());
        for rest in self.world.rests() {
            let digest = Some(rest.digest).filter(|_| !self.world.is_rotten(rest.node, rest.shard));
            shards.entry(rest.shard).or_default().push(digest);
        }
        let is_one = |all: &Vec<Option<_>>| {
            let mut sound = all.iter().flatten();
            let first = sound.next();
            all.len() == nodes && sound.all(|digest| Some(digest) == first)
        };
        !shards.is_empty() && shards.values().all(is_one)
    }
}
