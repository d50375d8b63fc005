//! Differential test of `apply` against the reference model. After every entry of a random history, they must agree on
//! all replies, sessions, tombstones and tickets, and the invariants must hold (`support/invariants.rs`).
//!
//! Seeds are fixed. Set `PROPTEST_RNG_SEED` and `PROPTEST_CASES` to explore further.

use crate::support::HOUR_MS;
use proptest::bool::weighted;
use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::support::bridge::Bridge;
use crate::support::model::{Approval, Caller, Model, Op, Phase, Tamper, ticket_key};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestRunner};

const TICKETS: u8 = 72;
/// Number of concurrent tickets. When one finishes, the next in its lane takes over.
const LANES: u8 = 9;
const ACCOUNTS: u8 = 3;

/// A random operation. Its targets are resolved when it runs. `Next` is the step that advances ticket `t`.
#[derive(Clone, Copy, Debug)]
enum Intent {
    Claim { a: u8, claim: u8 },
    Register { a: u8, own_key: bool, forged: bool },
    SetLimit { a: u8, caller: CallerSpec, limit: u32 },
    Unlink { a: u8, caller: CallerSpec, target: u8 },
    UnlinkOthers { a: u8, caller: CallerSpec, keep_self: bool, stale: bool },
    Open { t: u8, forged: bool },
    Scan { t: u8, a: u8, caller: CallerSpec },
    Approve { t: u8, caller: CallerSpec, victim: Option<u8>, tamper: Option<Tamper>, lifetime_ms: u64 },
    Deny { t: u8, a: u8, caller: CallerSpec },
    Cancel { t: u8, forged: bool },
    Expire { t: u8 },
    Settle { t: u8 },
    Link { t: u8 },
    Decide { t: u8, cancelled: bool },
    Lock { a: u8, caller: CallerSpec, locked: bool },
    Pin { a: u8, caller: CallerSpec, target: u8, pinned: bool },
    Rotate { a: u8, caller: CallerSpec, taken: bool },
    Replace { a: u8, caller: CallerSpec, keep: bool, stale: bool, taken: bool },
    Delete { a: u8, caller: CallerSpec, stale: bool },
    Revoke { a: u8, caller: CallerSpec, target: u8 },
    Next { t: u8, a: u8, caller: CallerSpec, victim: Option<u8> },
    Tick,
}

#[derive(Clone, Copy, Debug)]
struct CallerSpec {
    /// See [`Run::seq`].
    session: u8,
    forged: bool,
    stale: bool,
    operator: bool,
}

#[derive(Clone, Debug)]
struct Round {
    sleep_ms: u64,
    elapsed_ms: u64,
    /// The operations, each with its request id or `None` for a fresh one.
    intents: Vec<(Option<u64>, Intent)>,
}

fn caller_spec() -> impl Strategy<Value = CallerSpec> {
    let session = prop_oneof![10 => Just(1u8), 1 => Just(0), 12 => 1..12u8];
    (session, weighted(0.04), weighted(0.06), weighted(0.06))
        .prop_map(|(session, forged, stale, operator)| CallerSpec { session, forged, stale, operator })
}

fn intent() -> impl Strategy<Value = Intent> {
    // Values from LANES up select an old ticket in any state.
    let (a, t) = (0..ACCOUNTS, 0..LANES + 3);
    let rarely = || weighted(0.1);
    let tamper = || {
        let any = prop::sample::select(vec![
            Tamper::Envelope,
            Tamper::Key,
            Tamper::Ticket,
            Tamper::Account,
            Tamper::Approver,
        ]);
        prop::option::weighted(0.4, any)
    };
    let victim = || prop::option::weighted(0.25, 0..12u8);
    prop_oneof![
        1 => (a.clone(), 1..3u8).prop_map(|(a, claim)| Intent::Claim { a, claim }),
        2 => (a.clone(), any::<bool>(), rarely())
            .prop_map(|(a, own_key, forged)| Intent::Register { a, own_key, forged }),
        1 => (a.clone(), caller_spec(), 0..7u32).prop_map(|(a, caller, limit)| Intent::SetLimit { a, caller, limit }),
        6 => (a.clone(), caller_spec(), 0..12u8).prop_map(|(a, caller, target)| Intent::Unlink { a, caller, target }),
        1 => (a.clone(), caller_spec(), weighted(0.9), weighted(0.3))
            .prop_map(|(a, caller, keep_self, stale)| Intent::UnlinkOthers { a, caller, keep_self, stale }),
        1 => (t.clone(), rarely()).prop_map(|(t, forged)| Intent::Open { t, forged }),
        2 => (t.clone(), a.clone(), caller_spec()).prop_map(|(t, a, caller)| Intent::Scan { t, a, caller }),
        3 => (t.clone(), caller_spec(), victim(), tamper(), prop::sample::select(vec![0u64, 7_000, 160_000]))
            .prop_map(|(t, caller, victim, tamper, lifetime_ms)| {
                Intent::Approve { t, caller, victim, tamper, lifetime_ms }
            }),
        1 => (t.clone(), a.clone(), caller_spec()).prop_map(|(t, a, caller)| Intent::Deny { t, a, caller }),
        1 => (t.clone(), rarely()).prop_map(|(t, forged)| Intent::Cancel { t, forged }),
        1 => t.clone().prop_map(|t| Intent::Expire { t }),
        1 => t.clone().prop_map(|t| Intent::Settle { t }),
        3 => t.clone().prop_map(|t| Intent::Link { t }),
        1 => (t.clone(), any::<bool>()).prop_map(|(t, cancelled)| Intent::Decide { t, cancelled }),
        1 => (a.clone(), caller_spec(), weighted(0.2)).prop_map(|(a, caller, locked)| {
            Intent::Lock { a, caller: CallerSpec { operator: caller.session < 9, ..caller }, locked }
        }),
        3 => (a.clone(), caller_spec(), 0..12u8, weighted(0.8))
            .prop_map(|(a, caller, target, pinned)| {
                let operator = caller.operator || caller.session > 4;
                Intent::Pin { a, caller: CallerSpec { operator, ..caller }, target, pinned }
            }),
        2 => (a.clone(), caller_spec(), rarely()).prop_map(|(a, caller, taken)| Intent::Rotate { a, caller, taken }),
        1 => (a.clone(), caller_spec(), weighted(0.9), rarely(), rarely())
            .prop_map(|(a, caller, keep, stale, taken)| Intent::Replace { a, caller, keep, stale, taken }),
        1 => (a.clone(), caller_spec(), weighted(0.85))
            .prop_map(|(a, caller, stale)| Intent::Delete { a, caller, stale }),
        1 => (a.clone(), caller_spec(), 0..12u8).prop_map(|(a, caller, target)| Intent::Revoke { a, caller, target }),
        40 => (t, a, caller_spec(), victim()).prop_map(|(t, a, caller, victim)| Intent::Next { t, a, caller, victim }),
        2 => Just(Intent::Tick),
    ]
}

fn rounds() -> impl Strategy<Value = Vec<Round>> {
    let sleep = prop_oneof![
        40 => Just(0u64), 3 => 1_000..40_000u64, 1 => Just(161_000), 1 => Just(25 * HOUR_MS),
    ];
    let elapsed = prop_oneof![8 => 0..200u64, 1 => 0..9_000u64];
    let request = prop::option::weighted(0.25, 1..5u64);
    let round = (sleep, elapsed, prop::collection::vec((request, intent()), 1..5))
        .prop_map(|(sleep_ms, elapsed_ms, intents)| Round { sleep_ms, elapsed_ms, intents });
    prop::collection::vec(round, 1..120)
}

/// The model, and the state needed to turn an intent into a command.
#[derive(Clone, Default)]
struct Run {
    model: Model,
    approved: BTreeMap<u8, Approval>,
    counter: u64,
}

impl Run {
    fn caller(&self, a: u8, by: CallerSpec) -> Caller {
        let epoch = self.model.accounts.get(&a).map_or(1, |account| account.epoch);
        let epoch = epoch.saturating_sub(u64::from(by.stale));
        let seq = self.seq(a, by.session);
        Caller { seq, key: self.key(a, seq), forged: by.forged, epoch, operator: by.operator }
    }

    /// Selects a session: 0 is none, 1 to 8 are live ones in seq order, and higher values are any ever issued.
    fn seq(&self, a: u8, wanted: u8) -> u64 {
        let Some(account) = self.model.accounts.get(&a) else { return 0 };
        let live = account.live.keys().cycle().nth(usize::from(wanted.max(1)) - 1);
        match (wanted, live) {
            (0, _) => 0,
            (1..=8, Some(seq)) => *seq,
            _ => 1 + u64::from(wanted) % account.last_seq,
        }
    }

    /// The key that the session has now, or had when it ended.
    fn key(&self, a: u8, seq: u64) -> u8 {
        let account = self.model.accounts.get(&a);
        let live = account.and_then(|account| account.live.get(&seq)).map(|m| m.key);
        let ended = || account.and_then(|account| account.ended.get(&seq)).map(|(_, key)| *key);
        live.or_else(ended).unwrap_or(200 + a)
    }

    /// An unused key or, if `taken`, one that may be in use.
    fn new_key(&self, a: u8, taken: bool) -> u8 {
        let given = self.model.accounts.get(&a).map_or(0, |account| account.last_seq + account.epoch);
        if taken { ticket_key(0) } else { 20 + u8::try_from((given + self.counter) % 60).unwrap() }
    }

    fn ticket(&self, t: u8) -> u8 {
        let over = |t: &u8| self.model.tickets.get(t).is_some_and(|ticket| matches!(ticket.phase, Phase::Closed(_)));
        if t >= LANES { t - LANES } else { (t..TICKETS).step_by(LANES.into()).find(|t| !over(t)).unwrap_or(t) }
    }

    /// Resolves the intent against the current state; `None` if it cannot be issued now.
    fn op(&self, intent: &Intent) -> Option<Op> {
        Some(match *intent {
            Intent::Claim { a, claim } => match self.model.accounts.get(&a) {
                None if self.model.deleted.contains_key(&a) && claim == 1 => Op::Mark { a, claim: 1 },
                None => Op::Claim { a, claim },
                Some(_) => Op::Confirm { a, claim },
            },
            Intent::Register { a, own_key, forged } => {
                let key = if own_key { 10 + a } else { ticket_key(0) };
                Op::Register { a, claim: 1, key, forged }
            }
            Intent::SetLimit { a, caller, limit } => Op::SetLimit { a, caller: self.caller(a, caller), limit },
            Intent::Unlink { a, caller, target } => {
                Op::Unlink { a, caller: self.caller(a, caller), target: self.seq(a, target) }
            }
            Intent::UnlinkOthers { a, caller, keep_self, stale } => {
                let caller = self.caller(a, caller);
                let version = self.model.accounts.get(&a)?.version.saturating_sub(u64::from(stale));
                Op::UnlinkOthers { a, caller, keep: if keep_self { caller.seq } else { 1 }, version }
            }
            Intent::Open { t, forged } => Op::Open { t: self.ticket(t), forged },
            Intent::Scan { t, a, caller } => {
                self.model.accounts.get(&a)?;
                Op::Scan { t: self.ticket(t), a, caller: self.caller(a, caller) }
            }
            Intent::Approve { t, caller, victim, tamper, lifetime_ms } => {
                let t = self.ticket(t);
                let Phase::Scanned(a, scan, _) = self.model.tickets.get(&t)?.phase else { return None };
                // Usually approve as the scanner, or nearly every approval would fail on its proof.
                let by = if caller.session < 9 { scan } else { self.caller(a, caller) };
                let victim = victim.map(|v| self.seq(a, v));
                let epoch = if caller.stale { by.epoch.wrapping_sub(1) } else { by.epoch };
                let (seq, key) = (by.seq, by.key);
                let approval = Approval { a, seq, key, epoch, victim, lifetime_ms, tamper };
                Op::Approve { t, caller: by, approval }
            }
            Intent::Deny { t, a, caller } => Op::Deny { t: self.ticket(t), a, caller: self.caller(a, caller) },
            Intent::Cancel { t, forged } => Op::Cancel { t: self.ticket(t), forged },
            Intent::Expire { t } => Op::Expire { t: self.ticket(t) },
            Intent::Settle { t } => {
                let t = self.ticket(t);
                let a = self.approved.get(&t)?.a;
                Op::Settle { t, a, outcome: self.model.outcomes.get(&(a, t))?.clone() }
            }
            Intent::Link { t } => {
                let t = self.ticket(t);
                Op::Link { t, approval: *self.approved.get(&t)? }
            }
            Intent::Decide { t, cancelled } => {
                let t = self.ticket(t);
                Op::Decide { t, a: self.approved.get(&t)?.a, cancelled }
            }
            Intent::Next { t, a, caller, victim } => {
                return self.next(self.ticket(t % LANES), a, caller, victim);
            }
            Intent::Tick => Op::Tick,
            _ => return self.manage_op(intent),
        })
    }

    fn manage_op(&self, intent: &Intent) -> Option<Op> {
        Some(match *intent {
            Intent::Lock { a, caller, locked } => Op::Lock { a, caller: self.caller(a, caller), locked },
            Intent::Pin { a, caller, target, pinned } => {
                let target = self.seq(a, target);
                Op::Pin { a, caller: self.caller(a, caller), target, pinned }
            }
            Intent::Rotate { a, caller, taken } => {
                Op::Rotate { a, caller: self.caller(a, caller), key: self.new_key(a, taken) }
            }
            Intent::Replace { a, caller, keep, stale, taken } => {
                let mut ends = self.model.replaced(a, keep);
                if stale {
                    ends.pop();
                }
                Op::Replace { a, caller: self.caller(a, caller), key: self.new_key(a, taken), keep, ends }
            }
            Intent::Delete { a, caller, stale } => {
                let version = self.model.accounts.get(&a)?.version.saturating_sub(u64::from(stale));
                Op::Delete { a, caller: self.caller(a, caller), version }
            }
            Intent::Revoke { a, caller, target } => {
                Op::Revoke { a, caller: self.caller(a, caller), target: self.seq(a, target) }
            }
            _ => return None,
        })
    }

    fn next(&self, t: u8, a: u8, caller: CallerSpec, victim: Option<u8>) -> Option<Op> {
        let Some(ticket) = self.model.tickets.get(&t) else { return Some(Op::Open { t, forged: false }) };
        Some(match &ticket.phase {
            Phase::Open | Phase::Scanned(..) if self.model.now >= ticket.deadline => Op::Expire { t },
            Phase::Open => {
                let valid = CallerSpec { forged: false, operator: false, session: caller.session.max(1), ..caller };
                self.model.accounts.get(&a)?;
                Op::Scan { t, a, caller: self.caller(a, valid) }
            }
            Phase::Scanned(a, scan, _) => {
                let victim = victim.map(|v| self.seq(*a, v));
                let (seq, key, epoch) = (scan.seq, scan.key, scan.epoch);
                let approval = Approval { a: *a, seq, key, epoch, victim, lifetime_ms: 160_000, tamper: None };
                Op::Approve { t, caller: *scan, approval }
            }
            Phase::Approved(a, approval) => match self.model.outcomes.get(&(*a, t)) {
                Some(outcome) => Op::Settle { t, a: *a, outcome: outcome.clone() },
                None => Op::Link { t, approval: *approval },
            },
            Phase::Closed(_) => Op::Open { t, forged: false },
        })
    }

    fn number(&mut self, wanted: Option<u64>) -> u64 {
        self.counter += 1;
        wanted.unwrap_or(1_000_000 + self.counter)
    }

    /// The round's operations and request ids, all resolved before any is applied.
    fn resolve(&mut self, round: &Round) -> Vec<(u64, Op)> {
        let intents = round.intents.iter();
        let ops: Vec<_> = intents.filter_map(|(request, intent)| Some((*request, self.op(intent)?))).collect();
        ops.into_iter().map(|(request, op)| (self.number(request), op)).collect()
    }

    fn sleep(&mut self, round: &Round, bridge: &mut Bridge) {
        bridge.shard.sleep(round.sleep_ms);
        self.model.now += round.sleep_ms;
        self.run_ticks(round, bridge);
        if round.sleep_ms > 0 {
            self.model.step(0, &Op::Tick, "done").unwrap();
        }
    }

    /// Applies enough Ticks for the shard to catch up with the model, whose Tick is unbounded.
    fn run_ticks(&self, round: &Round, bridge: &mut Bridge) {
        let ticks = match round.sleep_ms {
            0 => 0,
            ms if ms < HOUR_MS => 1,
            _ => 8,
        };
        for _ in 0..ticks {
            bridge.entry(0, vec![bridge.command(0, &Op::Tick).unwrap()]);
        }
    }

    /// Checks each reply against the model and advances the model.
    fn check(&mut self, round: &Round, ops: &[(u64, Op)], reply: &[String]) -> Result<(), String> {
        self.model.now += round.elapsed_ms.min(5_000);
        for ((number, op), reply) in ops.iter().zip(reply) {
            // The ticket id is derived from the request id, so Open always uses the same one.
            let number = if let Op::Open { t, .. } = op { 5_000 + u64::from(*t) } else { *number };
            self.model.step(number, op, reply).map_err(|cause| format!("{op:?}\nreply: {reply}\n{cause}"))?;
            if let Op::Approve { t, .. } = op
                && let Some(Phase::Approved(_, approval)) = self.model.tickets.get(t).map(|ticket| &ticket.phase)
            {
                self.approved.insert(*t, *approval);
            }
        }
        Ok(())
    }
}

fn prelude() -> Vec<Round> {
    let claim = |a| (None, Intent::Claim { a, claim: 1 });
    let register = |a| (None, Intent::Register { a, own_key: true, forged: false });
    vec![
        Round { sleep_ms: 0, elapsed_ms: 0, intents: vec![claim(0), claim(1)] },
        Round { sleep_ms: 0, elapsed_ms: 10, intents: vec![register(0), register(1)] },
    ]
}

fn runner(cases: u32) -> TestRunner {
    let config = Config::default();
    let rng_seed = match config.rng_seed {
        RngSeed::Random => RngSeed::Fixed(0x6b69_6e64),
        fixed => fixed,
    };
    let cases = if std::env::var_os("PROPTEST_CASES").is_some() { config.cases } else { cases };
    TestRunner::new(Config { cases, rng_seed, failure_persistence: None, max_shrink_iters: 2_000, ..config })
}

/// Runs the rounds, counting each kind of reply in `seen`.
fn run(rounds: &[Round], seen: &mut BTreeMap<String, u64>) -> Result<(), String> {
    let (mut run, mut bridge) = (Run::default(), Bridge::default());
    for round in prelude().iter().chain(rounds) {
        let ops = run.resolve(round);
        let commands: Vec<_> = ops.iter().map(|(number, op)| bridge.command(*number, op).unwrap()).collect();
        run.sleep(round, &mut bridge);
        let reply = bridge.entry(round.elapsed_ms, commands);
        run.check(round, &ops, &reply)?;
        for ((_, op), reply) in ops.iter().zip(&reply) {
            let op = format!("{op:?}");
            let op = op.split(' ').next().unwrap();
            let reply = reply.trim_start_matches("decided ");
            let words = if reply.starts_with("no ") || reply.starts_with("refused ") { 2 } else { 1 };
            let reply: Vec<_> = reply.split(' ').take(words).collect();
            *seen.entry(format!("{op} {}", reply.join(" "))).or_default() += 1;
        }
        let (expected, found) = (run.model.describe(), bridge.describe(TICKETS));
        if expected != found {
            return Err(format!("after {ops:?}\nmodel: {expected:#?}\napply: {found:#?}"));
        }
    }
    Ok(())
}

#[test]
fn apply_agrees_with_the_reference_model() {
    let seen = RefCell::new(BTreeMap::new());
    let result = runner(300).run(&rounds(), |rounds| run(&rounds, &mut seen.borrow_mut()).map_err(TestCaseError::fail));
    if let Err(failure) = result {
        panic!("{failure}");
    }
    // Check coverage: every interesting reply must have occurred.
    let seen = seen.into_inner();
    for wanted in REQUIRED_REPLIES {
        assert!(seen.get(*wanted).is_some_and(|n| *n >= 3), "{wanted}: too rare\n{seen:#?}");
    }
}

const REQUIRED_REPLIES: &[&str] = &[
    "Link linked",
    "Link refused CompanionLimitReached",
    "Link refused DeviceKeyAlreadyLinked",
    "Link refused EpochChanged",
    "Link refused ApprovalInvalid",
    "Link refused QuarantinedActor",
    "Link refused CallerNotAllowed",
    "Link cancelled",
    "Link expired",
    "Decide linked",
    "Approve no ApprovalInvalid",
    "Approve no RequestIdReused",
    "Approve ticket",
    "Scan no TicketAlreadyUsed",
    "Scan no TicketExpired",
    "Unlink ended",
    "Unlink no QuarantinedActor",
    "Unlink no RequestIdReused",
    "Unlink no SessionEnded",
    "Unlink no EpochChanged",
    "Unlink no ProofInvalid",
    "UnlinkOthers ended",
    "UnlinkOthers no SetVersionConflict",
    "SetLimit done",
    "Settle ticket",
    "Link refused AccountLocked",
    "Link refused AccountNotFound",
    "Unlink no AccountLocked",
    "Lock locked",
    "Lock no CallerNotAllowed",
    "Pin session",
    "Rotate session",
    "Rotate no DeviceKeyAlreadyLinked",
    "Replace replaced",
    "Replace no SetVersionConflict",
    "Delete deleted",
    "Delete no SetVersionConflict",
    "Revoke ended",
    "Mark done",
    "Register no AccountExists",
];

#[test]
fn batching_does_not_change_results() {
    let result = runner(48).run(&rounds(), |rounds| {
        let (mut run, mut batched, mut single) = (Run::default(), Bridge::default(), Bridge::default());
        for round in prelude().iter().chain(&rounds) {
            let ops = run.resolve(round);
            let build = |bridge: &Bridge| -> Vec<_> {
                ops.iter().map(|(number, op)| bridge.command(*number, op).unwrap()).collect()
            };
            let (batch, singles) = (build(&batched), build(&single));
            run.sleep(round, &mut batched);
            single.shard.sleep(round.sleep_ms);
            run.run_ticks(round, &mut single);
            let reply = batched.entry(round.elapsed_ms, batch);
            single.entry(round.elapsed_ms, Vec::new());
            let single_replies: Vec<_> =
                singles.into_iter().flat_map(|command| single.entry(0, vec![command])).collect();
            prop_assert_eq!(&reply, &single_replies);
            prop_assert_eq!(batched.describe(TICKETS), single.describe(TICKETS));
            run.check(round, &ops, &reply).map_err(TestCaseError::fail)?;
        }
        Ok(())
    });
    if let Err(failure) = result {
        panic!("{failure}");
    }
}
