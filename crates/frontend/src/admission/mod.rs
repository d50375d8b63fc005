//! Connects the services to admission control (docs/design/overload-and-rollouts.md). `open` and `scan` apply the link
//! budgets.
//!
//! **Invariant:** `Validate`, `WhySignedOut` and unlinks never wait here, and no budget applies to `RenewToken` (I17).

pub(crate) mod credit;
pub(crate) mod open;
pub(crate) mod scan;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ::metrics::{Gauge, Histogram};
use kindred_admission::limits::{DIAGNOSES_BURST, DIAGNOSES_PER_SECOND};
use kindred_admission::{
    Budgets, Call, Clock, CodeGuesses, Config, CreditIssuer, Delay, Flow, Gate, GuessCharge, LowPriorityQueue, Permit,
    Priority, RateLimit, Refusal, RefusalDelays, Scope,
};
use kindred_core::code::Code;
use kindred_core::crypto::canonical::{DeviceProof, proof_bytes};
use kindred_core::crypto::signatures::SignedMessage;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, Digest, PublicKey, SessionId, ShardId};
use kindred_core::model::{Ticket, TicketState};
use kindred_core::mutant;
use kindred_core::outcome::CommitResult;
use kindred_core::state_machine::command::{Command, Submission};
use kindred_core::state_machine::properties::Urgency;
use kindred_wire::reason::Reason;
use kindred_wire::shards::{ShardError, Shards, may_linger};
use kindred_wire::status::{Failure, SCOPE, WHY};
use tokio::time::Instant;

use crate::deadline;
use crate::metrics;

/// The queue and the limits of a node that has admission control turned on.
struct Controls {
    gate: Gate,
    credit: CreditIssuer,
    budgets: Budgets,
    guesses: CodeGuesses,
    refusal_delays: RefusalDelays,
    diagnoses: RateLimit,
    /// Metric handles, registered at first use: the wait of each priority, and the gauges for the limit and the queue.
    waits: [OnceLock<Histogram>; Priority::ALL.len()],
    gauges: OnceLock<(Gauge, Gauge)>,
}

impl Controls {
    fn new(config: &Config, env: &Env) -> Self {
        let clock = env.clock.clone();
        let clock = Clock::new(move || clock.monotonic_ms());
        Self {
            gate: Gate::new(config, clock.clone()),
            diagnoses: RateLimit::with_burst(Scope::Node, DIAGNOSES_PER_SECOND, DIAGNOSES_BURST, &clock),
            credit: CreditIssuer::default(),
            guesses: CodeGuesses::new(&clock),
            budgets: Budgets::new(config, clock),
            refusal_delays: RefusalDelays::default(),
            waits: Default::default(),
            gauges: OnceLock::new(),
        }
    }

    async fn enter(&self, shard: ShardId, priority: Priority, flow: Flow) -> Result<Permit<'_>, Refusal> {
        let arrived = Instant::now();
        let _gauges = GaugeUpdate(self);
        let permit = self.gate.enter(Call { shard: shard.0, priority, flow, deadline: wait_deadline() }).await?;
        let register = || ::metrics::histogram!(metrics::ADMISSION_WAIT_SECONDS, "priority" => priority.name());
        self.waits[priority as usize].get_or_init(register).record(arrived.elapsed());
        Ok(permit)
    }
}

/// Sets the gauges when a call leaves the queue, even if it is cancelled.
struct GaugeUpdate<'a>(&'a Controls);

impl Drop for GaugeUpdate<'_> {
    fn drop(&mut self) {
        let status = self.0.gate.status();
        let register = || (::metrics::gauge!(metrics::ADMISSION_LIMIT), ::metrics::gauge!(metrics::ADMISSION_QUEUED));
        let (limit, queued) = self.0.gauges.get_or_init(register);
        limit.set(status.limit as f64);
        queued.set(status.queued as f64);
    }
}

/// When a call must stop waiting, so that its caller gets a refusal instead of a timeout.
fn wait_deadline() -> Instant {
    Instant::now() + deadline::remaining().map_or(kindred_admission::limits::REFUSAL_DELAY_MAX, |left| left * 3 / 4)
}

fn count_refusal(refusal: &Refusal, priority: Priority) {
    ::metrics::counter!(metrics::ADMISSION_REFUSALS, "scope" => refusal.scope.name(), "priority" => priority.name())
        .increment(1);
}

fn refuse(refusal: Refusal, priority: Priority) -> Failure {
    count_refusal(&refusal, priority);
    failure(refusal)
}

pub(crate) fn failure(Refusal { scope, retry_after }: Refusal) -> Failure {
    let reason = if scope.is_overload() { Reason::Overloaded } else { Reason::RateLimited };
    let failure = Failure::new(reason).with(SCOPE, scope.name()).after(millis(retry_after));
    let why = match scope {
        Scope::Account => "this account has scanned too many codes; try again later",
        Scope::Device => "this device has opened too many tickets; try again later",
        Scope::Address => "too many tickets were opened from this network; try again later",
        Scope::Gateway => "too many tickets were opened through this gateway; try again later",
        Scope::Tickets => "too many tickets are open; try again later",
        Scope::Incident => "new pairings are throttled during an incident; try again later",
        Scope::Shard | Scope::Node => return failure,
    };
    failure.with(WHY, why)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn session_flow(account: &AccountId, session: Option<&SessionId>) -> Flow {
    Flow::new(account.as_bytes(), session.map_or(&[][..], SessionId::as_bytes))
}

pub(crate) struct Admission {
    shards: Arc<dyn Shards>,
    /// `None` if admission control is turned off.
    controls: Option<Controls>,
    /// The listener runs low-priority calls in it until their response starts.
    pub(crate) low_priority: LowPriorityQueue,
}

impl Admission {
    pub(crate) fn new(shards: &Arc<dyn Shards>, config: &Config, env: &Env) -> Self {
        let controls = config.enabled.then(|| Controls::new(config, env));
        Self { shards: shards.clone(), controls, low_priority: LowPriorityQueue::new(config) }
    }

    /// `None` if no rate limit applies.
    fn budgets(&self) -> Option<&Budgets> {
        self.controls.as_ref().map(|controls| &controls.budgets)
    }

    /// Submits a command to a shard and measures its latency. No leader proposes it once the caller has given up.
    pub(crate) async fn submit_measured(
        &self,
        shard: ShardId,
        mut submission: Submission,
    ) -> Result<CommitResult, ShardError> {
        if let Some(left) = deadline::remaining() {
            submission.propose_within_ms = submission.propose_within_ms.min(millis(left));
        }
        let Some(controls) = &self.controls else { return self.shards.submit(shard, submission).await };
        let _permit = match submission.envelope.command.properties().urgency {
            Urgency::SignOut => controls.enter(shard, Priority::Unlink, Flow::default()).await.ok(),
            Urgency::Routine | Urgency::Urgent | Urgency::Heartbeat => None,
        };
        let log_index = |result: &Result<CommitResult, ShardError>| result.as_ref().map_or(0, |done| done.log_index);
        let may_linger = may_linger(&submission.envelope.command);
        let started = Instant::now();
        let write = self.shards.submit(shard, submission);
        let result = controls.gate.measure_lingering(shard.0, may_linger, write, log_index).await;
        if log_index(&result) > 0
            && self.is_in_own_region(shard)
            && let Some(delay) = controls.gate.commit_delay(shard.0, started.elapsed())
        {
            controls.credit.observe_delay(Delay::Commit, delay);
        }
        result
    }

    /// Only such shards affect the credit, so that another region's trouble refuses nobody here (P5).
    fn is_in_own_region(&self, shard: ShardId) -> bool {
        self.shards.map().home(shard) == Some(self.shards.region())
    }

    /// Verifies a proof before its budget is charged. A leader on this node reuses the result.
    async fn is_chargeable(&self, key: &PublicKey, proof: &DeviceProof, method: &str, arguments: &Digest) -> bool {
        let Some(cluster) = self.shards.cluster() else { return false };
        let message = proof_bytes(&cluster, method, proof, arguments);
        self.shards.verify_proof(SignedMessage { key: *key, message, signature: proof.signature }).await
    }

    /// Admits a command for a ticket that was issued. A new ticket already has its place.
    pub(crate) async fn admit_step(
        &self,
        shard: ShardId,
        submission: &Submission,
    ) -> Result<Option<Permit<'_>>, Failure> {
        let is_new = matches!(submission.envelope.command, Command::Open { .. });
        let Some(controls) = self.controls.as_ref().filter(|_| !is_new) else { return Ok(None) };
        mutant!(crate::mutants::block_approval(&controls.budgets, submission)?);
        let proof = submission.proof.as_ref();
        let account = proof.and_then(|proof| Some(session_flow(proof.account.as_ref()?, proof.session.as_ref())));
        let priority = Priority::InProgress;
        mutant!(let priority = crate::mutants::demote_step(priority));
        let arrived = Instant::now();
        let permit = controls.enter(shard, priority, account.unwrap_or_default()).await;
        if self.is_in_own_region(shard) && !controls.gate.is_stalled(shard.0) {
            controls.credit.observe_delay(Delay::Step, arrived.elapsed());
        }
        permit.map(Some).map_err(|refusal| refuse(refusal, priority))
    }

    /// Admits a search for a code without an account. Such codes have no other protection against guessing, so unlike
    /// the budgets this needs no opt-in after an upgrade.
    pub(crate) fn admit_guess<'a>(
        &'a self,
        account: &'a AccountId,
        code: &Code,
    ) -> Result<Option<GuessCharge<'a>>, Failure> {
        let Some(controls) = &self.controls else { return Ok(None) };
        let why = "this account has typed too many wrong codes; try again later, or scan a QR code";
        let charge = controls.guesses.charge(account.as_bytes(), code.lookup_digest(account).0);
        charge.map_err(|refusal| refuse(refusal, Priority::InProgress).with(WHY, why))
    }

    /// Admits the analysis of one snapshot, which takes processor time from validations.
    pub(crate) fn admit_diagnosis(&self) -> Result<(), Failure> {
        self.controls.as_ref().map_or(Ok(()), |controls| controls.diagnoses.charge(&[]).map_err(failure))
    }

    /// Updates the known app versions, the credit and the open tickets from a ticket that a shard returned.
    pub(crate) fn note_ticket(&self, ticket: &Ticket) {
        let Some(controls) = &self.controls else { return };
        match &ticket.state {
            TicketState::Scanned(scan) => {
                controls.gate.observe_version(ticket.requester.device.app_version.as_bytes());
                let age_ms = scan.scanned_at_ms.saturating_sub(ticket.opened_at_ms);
                controls.credit.observe_scan(Duration::from_millis(age_ms));
            }
            // Not a cancelled ticket: a stranger could open and cancel without bound, and each takes disk space.
            TicketState::Approved { .. } | TicketState::Linked { .. } => controls.budgets.close_ticket(&ticket.id.0),
            _ => {}
        }
    }

    /// `likely` is the account's shard, if its home region is known.
    pub(crate) async fn admit_renewal(
        &self,
        account: &AccountId,
        session: &SessionId,
        likely: Option<ShardId>,
    ) -> Result<Option<Permit<'_>>, Failure> {
        mutant!(crate::mutants::block_renewal(self.controls.as_ref().map(|controls| &controls.budgets), account)?);
        self.admit_read(Priority::Renew, account, Some(session), likely).await
    }

    /// `likely` is the account's shard, if its home region is known.
    pub(crate) async fn admit_listing(
        &self,
        account: &AccountId,
        likely: Option<ShardId>,
    ) -> Result<Option<Permit<'_>>, Failure> {
        let priority = Priority::Listing;
        mutant!(let priority = crate::mutants::promote_listing(priority));
        self.admit_read(priority, account, None, likely).await
    }

    async fn admit_read(
        &self,
        priority: Priority,
        account: &AccountId,
        session: Option<&SessionId>,
        likely: Option<ShardId>,
    ) -> Result<Option<Permit<'_>>, Failure> {
        let Some(controls) = &self.controls else { return Ok(None) };
        // Finding the home region would cost a shard call, and most accounts are at home here.
        let local = || self.shards.map().account(self.shards.region(), account);
        let Some(shard) = likely.or_else(local) else { return Ok(None) };
        let permit = controls.enter(shard, priority, session_flow(account, session)).await;
        permit.map(Some).map_err(|refusal| refuse(refusal, priority))
    }
}
