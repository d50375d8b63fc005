//! Admits new tickets. The refusals come first and need no signature check or shard call.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use kindred_admission::limits::{LINE_HOLD_MAX, SHEDDABLE_WAIT_MAX};
use kindred_admission::{
    AddressPrefix, Claim, ConnectionLoad, Credit, Delay, Flow, OpenKeys, Permit, Priority, Refusal, Scope,
};
use kindred_core::id::{PublicKey, TicketId};
use kindred_core::limits::CODE_TICKET_TTL_MS;
use kindred_core::mutant;
use kindred_core::state_machine::command::{Command, Submission};
use kindred_core::state_machine::signed_request;
use kindred_wire::caller::{CLIENT_ADDRESS_METADATA, Caller};
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use tokio::time::{Instant, timeout_at};
use tonic::Request;

use super::credit::claim_of;
use super::{Admission, Controls, count_refusal, failure, wait_deadline};
use crate::metrics;
use crate::request::reply::invalid;

/// Beyond this wait for a thread, an overloaded node refuses what a gateway has sent before it knew of the limit.
const BACKLOG_DELAY_MAX: Duration = Duration::from_millis(50);

/// Where a call came from.
pub(crate) struct Origin {
    address: Option<AddressPrefix>,
    /// The name in the caller's certificate; empty without TLS.
    gateway: Arc<str>,
    connection: Option<ConnectionLoad>,
    pub(crate) claim: Option<Claim>,
}

impl Origin {
    pub(crate) fn address(&self) -> Option<AddressPrefix> {
        self.address
    }

    pub(crate) fn of<T>(request: &Request<T>) -> Result<Self, Failure> {
        let address = request.metadata().get(CLIENT_ADDRESS_METADATA).map(|value| {
            let prefix = value.to_str().ok().and_then(AddressPrefix::parse);
            prefix.ok_or_else(|| invalid(CLIENT_ADDRESS_METADATA).expecting("one IPv4 or IPv6 address"))
        });
        Ok(Self {
            address: address.transpose()?,
            gateway: request.extensions().get::<Caller>().map(|caller| caller.name.clone()).unwrap_or_default(),
            connection: request.extensions().get::<ConnectionLoad>().cloned(),
            claim: claim_of(request.metadata()),
        })
    }
}

/// A request for a ticket. Its proof has not been verified.
pub(crate) struct Applicant {
    pub(crate) origin: Origin,
    pub(crate) ticket: TicketId,
    pub(crate) device_key: PublicKey,
}

impl Applicant {
    fn keys(&self, ttl_ms: u64) -> OpenKeys<'_> {
        OpenKeys {
            ticket: self.ticket.0,
            ttl_ms,
            device: self.device_key.as_bytes(),
            address: self.origin.address,
            gateway: &self.origin.gateway,
        }
    }

    /// Applies the credit, unless the gateway has done that. `backlog` is the wait for a thread.
    async fn await_credit(&self, controls: &Controls, backlog: Duration, deadline: Instant) -> Result<(), Refusal> {
        if let Some(claim) = self.origin.claim {
            // A refusal is also the quickest way to tell the gateway.
            let is_excess =
                !claim.is_limited && backlog > BACKLOG_DELAY_MAX && controls.credit.credit() != Credit::Unlimited;
            return if is_excess { Err(Refusal { scope: Scope::Node, retry_after: LINE_HOLD_MAX }) } else { Ok(()) };
        }
        let turn = controls.credit.admit_unclaimed(self.device_key.as_bytes(), self.origin.address);
        timeout_at(deadline, turn).await.unwrap_or(Err(Refusal { scope: Scope::Shard, retry_after: LINE_HOLD_MAX }))
    }

    /// The account of a typed code is no part of the flow, because any stranger can name it.
    fn flow(&self, app_version: &str) -> Flow {
        let address = self.origin.address.as_ref().map(AddressPrefix::as_bytes);
        Flow::new(app_version.as_bytes(), address.unwrap_or(self.device_key.as_bytes()))
    }
}

/// An applicant's place among the running calls.
pub(crate) struct Place<'a> {
    admission: &'a Admission,
    applicant: &'a Applicant,
    permit: Option<Permit<'a>>,
    /// Whether it had to compete with other new pairings.
    was_contested: bool,
    /// How long load has kept it in the gate.
    delay: Duration,
}

impl<'a> Place<'a> {
    /// A place that does not count against the limit on concurrent calls.
    pub(crate) fn without_permit(admission: &'a Admission, applicant: &'a Applicant) -> Self {
        Self { admission, applicant, permit: None, was_contested: false, delay: Duration::ZERO }
    }

    /// Checks the budgets and waits for the applicant's turn.
    pub(crate) async fn admit(
        admission: &'a Admission,
        applicant: &'a Applicant,
        app_version: &str,
    ) -> Result<Self, Failure> {
        let Admission { shards, controls: Some(controls), .. } = admission else {
            return Ok(Self::without_permit(admission, applicant));
        };
        let times = (Instant::now(), wait_deadline());
        let shard = shards.map().ticket(&applicant.ticket).ok_or_else(|| Failure::new(Reason::ShardUnavailable))?;
        let registry = shards.registry();
        let incident = registry.linking.incident(shards.region());
        let throttle = incident.and_then(|incident| NonZeroU32::new(incident.tickets_per_second));
        controls.gate.set_incident_rate(throttle);
        drop(registry);

        let is_returning =
            controls.gate.take_pass(applicant.device_key.as_bytes()) || controls.budgets.is_issued(&applicant.ticket.0);
        let priority = if is_returning { Priority::InProgress } else { Priority::NewPairing };
        let backlog = admission.low_priority.delay();
        controls.credit.observe_delay(Delay::Thread, backlog);
        let mut delay = Duration::ZERO;
        let enter = async {
            admission.budgets().map_or(Ok(()), |budgets| budgets.check_open(&applicant.keys(0)))?;
            let _queued = applicant.origin.connection.as_ref().map(ConnectionLoad::enter);
            if !is_returning {
                applicant.await_credit(controls, backlog, times.1).await?;
            }
            let queued = Instant::now();
            let entered = controls.enter(shard, priority, applicant.flow(app_version)).await;
            // A wait for an incident's throttle is not caused by load.
            if throttle.is_none() {
                delay = if entered.is_ok() { queued.elapsed() } else { SHEDDABLE_WAIT_MAX };
            }
            if entered.is_err() && !controls.gate.is_stalled(shard.0) {
                controls.credit.observe_delay(Delay::Open, delay);
            }
            entered
        };
        let entered = enter.await;
        mutant!(crate::mutants::refuse_open_at_once(&entered)?);
        match entered {
            Ok(permit) => Ok(Self { admission, applicant, permit: Some(permit), was_contested: !is_returning, delay }),
            Err(refusal) => Err(refuse_open(controls, refusal, &applicant.origin, times).await),
        }
    }

    /// Charges the budgets and passes the `Open` command to `submit`. Only a ticket that is issued stays paid for.
    pub(crate) async fn run<T, F>(
        self,
        submission: Submission,
        submit: impl FnOnce(Submission) -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let applicant = self.applicant;
        let Some(controls) = &self.admission.controls else { return submit(submission).await };
        mutant!(crate::mutants::charge_named_account(&controls.budgets, &submission));
        let is_limited = self.admission.budgets().is_some_and(kindred_admission::Budgets::limits_tickets);
        let is_chargeable = is_limited && self.could_open(&submission).await;
        let charge = match is_chargeable.then(|| controls.budgets.charge_open(applicant.keys(ttl_ms(&submission)))) {
            Some(Ok(charge)) => charge,
            None => None,
            Some(Err(refusal)) => {
                drop(self.permit);
                return Err(refuse_open(controls, refusal, &applicant.origin, (Instant::now(), wait_deadline())).await);
            }
        };
        let result = submit(submission).await;
        if result.is_ok() {
            controls.credit.observe_ticket(self.delay);
        }
        let reason = result.as_ref().err().map(|failure| failure.reason);
        if let Some((charge, reason)) = charge.zip(reason) {
            charge.refund(reason == Reason::OutcomeUnknown);
        }
        if self.was_contested && reason == Some(Reason::NonceStale) {
            controls.gate.give_pass(applicant.device_key.as_bytes());
        }
        ::metrics::gauge!(metrics::OPEN_TICKETS).set(controls.budgets.open_tickets() as f64);
        result
    }

    /// False if the leader will open no ticket for this submission, because it lacks a nonce or a valid proof.
    async fn could_open(&self, submission: &Submission) -> bool {
        let Some(proof) = submission.proof.as_ref().filter(|proof| !proof.nonce.is_empty()) else { return false };
        let signed = signed_request::of_command(&submission.envelope.command, submission.reference.as_deref());
        let Some((method, arguments)) = signed else { return false };
        self.admission.is_chargeable(&self.applicant.device_key, proof, method, &arguments).await
    }
}

/// `times` are the call's arrival and the latest time for its answer.
async fn refuse_open(controls: &Controls, refusal: Refusal, origin: &Origin, times: (Instant, Instant)) -> Failure {
    count_refusal(&refusal, Priority::NewPairing);
    // Such a gateway holds back the retries itself, once the reply has brought it the credit.
    if origin.claim.is_some() && controls.credit.credit() != Credit::Unlimited {
        return failure(refusal);
    }
    failure(controls.refusal_delays.delay(refusal, times, origin.connection.as_ref()).await)
}

fn ttl_ms(submission: &Submission) -> u64 {
    match &submission.envelope.command {
        Command::Open { terms: Some(terms), .. } => terms.ttl_ms,
        _ => CODE_TICKET_TTL_MS,
    }
}
