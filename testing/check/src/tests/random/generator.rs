//! Generates valid histories by running random clients against the model. Each operation takes effect at one instant
//! between its call and its reply. Replies get lost, lost requests take effect late or never, and clients retry.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use super::model::Model;
use crate::history::{Answer, Body, Event, Level, Note, Operation, Outcome, TicketState, Tombstone, Verdict};

struct InFlight {
    id: u64,
    client: String,
    op: Operation,
    outcome: Option<Outcome>,
}

struct Generator {
    rng: StdRng,
    model: Model,
    events: Vec<Event>,
    pending: Vec<InFlight>,
    /// Requests that timed out before being applied and may still arrive.
    delayed: Vec<Operation>,
    retries: Vec<(String, Operation)>,
    watched: BTreeMap<String, u64>,
    last_id: u64,
}

/// A valid history of `actions` random steps on `accounts`.
pub(super) fn history(seed: u64, actions: usize, accounts: &[&str]) -> Vec<Event> {
    let mut generator = Generator {
        rng: StdRng::seed_from_u64(seed),
        model: Model::default(),
        events: Vec::new(),
        pending: Vec::new(),
        delayed: Vec::new(),
        retries: Vec::new(),
        watched: BTreeMap::new(),
        last_id: 0,
    };
    for account in accounts {
        let op = Operation::Register { account: (*account).into(), device_key: format!("{account}-phone") };
        generator.call(&format!("{account}/phone"), op);
    }
    for _ in 0..actions {
        match generator.rng.random_range(0..100) {
            0..38 => generator.start_request(accounts),
            38..68 => generator.serve(),
            68..97 => generator.answer(),
            97..99 => generator.apply_delayed(),
            _ => generator.elect(),
        }
    }
    generator.finish(accounts);
    generator.events
}

impl Generator {
    fn push(&mut self, id: u64, client: &str, body: Body) {
        let at_us = self.events.len() as u64 * 10;
        self.events.push(Event { id, client: client.into(), at_us, body });
    }

    fn call(&mut self, client: &str, op: Operation) {
        if self.pending.iter().any(|pending| pending.client == client) {
            return;
        }
        self.last_id += 1;
        let id = self.last_id;
        self.push(id, client, Body::Call(op.clone()));
        self.pending.push(InFlight { id, client: client.into(), op, outcome: None });
    }

    fn note(&mut self, note: Note) {
        self.last_id += 1;
        self.push(self.last_id, "world", Body::Note(note));
    }

    fn elect(&mut self) {
        let term = 1 + self.events.len() as u64;
        let node = format!("n{}", 1 + term % 3);
        self.note(Note::Leader { shard: 200, node, term });
    }

    fn start_request(&mut self, accounts: &[&str]) {
        if self.rng.random_bool(0.6)
            && let Some(index) = (0..self.retries.len()).choose(&mut self.rng)
        {
            let (client, op) = self.retries.swap_remove(index);
            self.call(&client, op);
            return;
        }
        let account = (*accounts.choose(&mut self.rng).unwrap()).to_owned();
        let part = self.rng.random_range(0..10);
        let client = match part {
            0 | 7 => format!("{account}/phone"),
            1 | 8 => format!("{account}/phone b"),
            2 | 9 => format!("{account}/web"),
            3 => format!("{account}/watch"),
            _ => format!("gateway {part}"),
        };
        let op = match part {
            0 | 1 | 7 | 8 => self.primary_op(account),
            2 | 9 => self.companion_op(account),
            3 => {
                let from = self.watched.get(&client).copied().unwrap_or_default();
                Some(Operation::Watch { account, from })
            }
            _ => self.gateway_op(account),
        };
        if let Some(op) = op {
            self.call(&client, op);
        }
    }

    fn request(&mut self) -> String {
        format!("r{}", self.rng.random::<u32>())
    }

    /// Usually picks a ticket in one of `states`, and sometimes any recent ticket.
    fn ticket(&mut self, account: &str, states: &[TicketState]) -> Option<(String, String)> {
        let recent: Vec<String> =
            self.model.stored_tickets().into_iter().rev().take(4).map(|recent| recent.ticket).collect();
        let fits = self.model.tickets_of(account, states);
        let from = if fits.is_empty() || self.rng.random_bool(0.15) { recent } else { fits };
        let ticket = from.choose(&mut self.rng)?.clone();
        let key = ticket.trim_start_matches("t-").to_owned();
        Some((ticket, key))
    }

    fn primary_op(&mut self, account: String) -> Option<Operation> {
        let request = self.request();
        let companions = self.model.accounts.get(&account)?.companions();
        let one = companions.choose(&mut self.rng).cloned();
        Some(match self.rng.random_range(0..100) {
            0..30 => Operation::Scan { ticket: self.ticket(&account, &[TicketState::Open])?.0, account },
            30..62 => {
                let (ticket, device_key) = self.ticket(&account, &[TicketState::Scanned])?;
                let replaces = one.filter(|_| self.rng.random_bool(0.2));
                // The request id is derived from the ticket, so that retries share it.
                Operation::Approve { account, request: format!("a-{ticket}"), ticket, device_key, replaces }
            }
            62..65 => Operation::Deny { ticket: self.ticket(&account, &[TicketState::Scanned])?.0, account },
            65..80 => Operation::Unlink { account, session: one?, request },
            80..86 => {
                let known = self.model.accounts.get(&account)?;
                let set_version = self.rng.random_bool(0.5).then_some(known.version);
                Operation::UnlinkOthers { keep: known.primary()?, account, request, set_version }
            }
            86..89 => {
                let device_key = format!("k-{request}");
                let keep_companions = self.rng.random_bool(0.7);
                Operation::ReplacePrimary { account, device_key, keep_companions, request, ends: None }
            }
            89..93 => Operation::RotateKey { account, session: one?, device_key: format!("k-{request}"), request },
            93..95 => Operation::Lock { account, request },
            95..99 => Operation::Unlock { account, request },
            // Only one account is ever deleted, and only late in the run.
            _ if account == "b" && self.events.len() > 150 => Operation::Delete { account, request },
            _ => Operation::List { account, level: Level::Linearizable },
        })
    }

    fn companion_op(&mut self, account: String) -> Option<Operation> {
        let number = self.rng.random_range(0..1_000_000);
        Some(match self.rng.random_range(0..100) {
            0..50 => {
                Operation::Open { device_key: format!("{:06}", self.events.len() as u64 * 1_000 + number % 1_000) }
            }
            50..85 => {
                let (ticket, device_key) = self.ticket(&account, &[TicketState::Scanned, TicketState::Linked])?;
                Operation::WatchLinked { ticket, device_key }
            }
            85..90 => Operation::Cancel { ticket: self.ticket(&account, &[TicketState::Open])?.0 },
            _ => {
                let session = self.model.accounts.get(&account)?.companions().choose(&mut self.rng).cloned()?;
                Operation::Unlink { account, session, request: self.request() }
            }
        })
    }

    fn gateway_op(&mut self, account: String) -> Option<Operation> {
        let known = self.model.accounts.get(&account)?;
        let ended = known.ended.keys().cloned().choose(&mut self.rng);
        let live = known.ids().choose(&mut self.rng).cloned();
        let level = if self.rng.random_bool(0.3) { Level::Local } else { Level::Linearizable };
        Some(match self.rng.random_range(0..100) {
            0..40 => Operation::List { account, level },
            40..70 => Operation::Validate { account, session: live?, level, token: None },
            70..90 => Operation::Validate { account, session: ended?, level, token: None },
            _ => Operation::Why { account, session: ended.or(live)? },
        })
    }

    fn serve(&mut self) {
        let age = self.rng.random_range(0..3);
        let waiting: Vec<usize> = (0..self.pending.len()).filter(|i| self.pending[*i].outcome.is_none()).collect();
        let Some(index) = waiting.choose(&mut self.rng) else { return };
        let pending = &mut self.pending[*index];
        pending.outcome = self.model.apply(&pending.op, age);
    }

    /// Delivers one reply, or lets a request time out.
    fn answer(&mut self) {
        let Some(index) = (0..self.pending.len()).choose(&mut self.rng) else { return };
        let is_lost = self.rng.random_bool(0.08);
        if self.pending[index].outcome.is_none() && !is_lost {
            return;
        }
        let pending = self.pending.swap_remove(index);
        match pending.outcome.clone().filter(|_| !is_lost) {
            Some(outcome) => self.record_return(&pending, outcome),
            None => {
                if self.rng.random_bool(0.7) {
                    self.record_return(&pending, Outcome::Unknown);
                }
                if pending.outcome.is_none() {
                    self.delayed.push(pending.op.clone());
                }
                self.retries.push((pending.client, pending.op));
            }
        }
    }

    fn record_return(&mut self, pending: &InFlight, outcome: Outcome) {
        if let (Operation::Watch { .. }, Outcome::Ok(answer)) = (&pending.op, &outcome)
            && let Some(last) = answer.told.last()
        {
            self.watched.insert(pending.client.clone(), last.set_version());
        }
        let op = pending.op.name().to_owned();
        self.push(pending.id, &pending.client, Body::Return { op, outcome });
    }

    fn apply_delayed(&mut self) {
        if let Some(index) = (0..self.delayed.len()).choose(&mut self.rng) {
            let op = self.delayed.swap_remove(index);
            self.model.apply(&op, 0);
        }
    }

    /// Completes all pending operations, then validates every session in a fault-free period.
    fn finish(&mut self, accounts: &[&str]) {
        for mut pending in std::mem::take(&mut self.pending) {
            if pending.outcome.is_none() {
                pending.outcome = self.model.apply(&pending.op, 0);
            }
            if let Some(outcome) = pending.outcome.clone() {
                self.record_return(&pending, outcome);
            }
        }
        self.elect();
        self.note(Note::Step { name: "serve".into(), ms: 1 });
        for account in accounts {
            let name = (*account).to_owned();
            let known = &self.model.accounts[&name];
            let sessions: Vec<String> = known.ids().into_iter().chain(known.ended.keys().cloned()).collect();
            let validate = |session| {
                let account = name.clone();
                let level = Level::Linearizable;
                Operation::Validate { account, session, level, token: None }
            };
            let mut ops: Vec<Operation> = sessions.into_iter().map(validate).collect();
            ops.push(Operation::List { account: name.clone(), level: Level::Linearizable });
            for op in ops {
                // The first attempt at the list is lost, which the liveness checker allows.
                if matches!(op, Operation::List { .. }) {
                    self.call("scan", op.clone());
                    let lost = self.pending.remove(0);
                    self.record_return(&lost, Outcome::Unknown);
                }
                self.call("scan", op);
                let mut pending = self.pending.remove(0);
                pending.outcome = self.model.apply(&pending.op, 0);
                self.record_return(&pending, pending.outcome.clone().unwrap());
            }
        }
        self.run_gateways(accounts);
        let tickets = self.model.stored_tickets();
        self.note(Note::Tickets { shard: 200, node: "n1".into(), tickets });
    }
    /// One gateway receives all revocations. Another checks a token of every session twice.
    fn run_gateways(&mut self, accounts: &[&str]) {
        let mut ended = Vec::new();
        for account in accounts {
            let stub = |ended: &Tombstone| Tombstone { command: String::new(), set_version: 0, ..ended.clone() };
            ended.extend(self.model.accounts[*account].ended.values().map(|known| (*account, stub(known))));
        }
        ended.sort_by_key(|(_, stub)| stub.log_index);
        for (_, stub) in &ended {
            let reply = Answer { shard: Some(200), tombstones: vec![stub.clone()], ..Answer::default() };
            self.record_ok("feed", Operation::Revocations, reply);
        }
        self.call("feed", Operation::Revocations);
        for account in accounts {
            for session in self.model.accounts[*account].ids() {
                let renew = Operation::Renew { account: (*account).into(), session: session.clone() };
                let token = Some(format!("token of {session}"));
                let key = Some("k".to_owned());
                self.record_ok(&session, renew, Answer { token, key, ..Answer::default() });
                let valid = Answer { verdict: Some(Verdict::Valid), ..Answer::default() };
                (0..2).for_each(|_| self.record_ok("edge", check_op(account, &session), valid.clone()));
            }
        }
        for (account, stub) in ended {
            let check = check_op(account, &stub.session);
            let out = Answer { verdict: Some(Verdict::SignedOut), tombstones: vec![stub], ..Answer::default() };
            (0..2).for_each(|_| self.record_ok("edge", check.clone(), out.clone()));
        }
    }

    fn record_ok(&mut self, client: &str, op: Operation, answer: Answer) {
        self.call(client, op);
        if let Some(pending) = self.pending.pop() {
            self.record_return(&pending, Outcome::Ok(Box::new(answer)));
        }
    }
}

fn check_op(account: &str, session: &str) -> Operation {
    Operation::Check { account: account.into(), session: session.into(), token: format!("token of {session}") }
}

/// The same history without versions, as a system that has none would produce it.
pub(super) fn without_versions(events: &[Event]) -> Vec<Event> {
    let mut events = events.to_vec();
    for event in &mut events {
        if let Body::Return { outcome: Outcome::Ok(answer), .. } = &mut event.body {
            let Answer { set_version, told, tombstones, .. } = answer.as_mut();
            (*set_version, *told) = (None, Vec::new());
            tombstones.iter_mut().for_each(|tombstone| tombstone.set_version = 0);
        }
    }
    events
}
