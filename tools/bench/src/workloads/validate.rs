//! Unary validation and the mixed workload.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bytes::Bytes;
use kindred_core::id::{AccountId, SessionId};
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1 as session;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use prost::Message as _;
use tokio::time::Instant;
use tonic::transport::Channel;

use super::link::{EncodedApproval, encode_approval};

use crate::harness::fixtures::{LiveSession, TicketOrigin};
use crate::harness::raw_rpc::unary;
use crate::harness::{Harness, Measurement, spinner};
use crate::loadgen::driver::{CallResult, Pace, RunLength, drive};
use crate::loadgen::schedule::KeyPicker;
use crate::loadgen::stats::status_label;

pub(crate) const VALIDATE: &str = "/kindred.session.v1.Session/Validate";
const LIST: &str = "/kindred.session.v1.Session/ListSessions";

/// Composition of the mixed workload, in percent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mix {
    pub(crate) validate: u32,
    pub(crate) link: u32,
    pub(crate) list: u32,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyDistribution {
    /// Zipf exponent; 0 is uniform.
    pub(crate) zipf: f64,
    pub(crate) seed: u64,
}

struct SessionRequests {
    home: usize,
    validate: Bytes,
    list: Bytes,
}

enum Call<'a> {
    Validate(&'a SessionRequests),
    List(&'a SessionRequests),
    Link(&'a EncodedApproval),
}

impl Harness<'_> {
    /// Measures validations of live sessions on the node in each account's home region.
    pub(crate) async fn validations(
        &self,
        level: session::Level,
        duration: Duration,
        pace: &Pace,
        popularity: KeyDistribution,
    ) -> anyhow::Result<Measurement> {
        let requests = self.session_requests(level);
        let keys = RefCell::new(KeyPicker::new(requests.len(), popularity.zipf, popularity.seed)?);
        let bar = spinner(&format!("validations, {}", level.as_str_name()));
        let next = || requests.get(keys.borrow_mut().pick());
        let call = async |worker: usize, item: &SessionRequests| self.validate(worker, item).await;
        self.measure(&bar, drive(pace, RunLength::Time(duration), next, call)).await
    }

    /// Validates a session whose account is at home in the first region.
    pub(crate) async fn validate_at(
        &self,
        channel: &Channel,
        account: &AccountId,
        id: SessionId,
        level: session::Level,
    ) -> CallResult {
        let request = session::ValidateRequest {
            account: raw(account.as_bytes()),
            session: raw(id.as_bytes()),
            level: level.into(),
            home_region: self.fixtures.regions[0].clone(),
            ..session::ValidateRequest::default()
        };
        let reply = unary::<session::ValidateReply>(channel, VALIDATE, request.encode_to_vec().into()).await;
        expect_valid(reply.map_err(|status| status_label(&status))?.verdict.as_ref())
    }

    /// Measures a random mix of validations, links and listings. Pauses to prepare more approvals when they run out.
    pub(crate) async fn mixed(
        &self,
        mix: Mix,
        duration: Duration,
        pace: &Pace,
        popularity: KeyDistribution,
    ) -> anyhow::Result<Measurement> {
        let requests = self.session_requests(session::Level::Linearizable);
        let keys = RefCell::new(KeyPicker::new(requests.len(), popularity.zipf, popularity.seed)?);
        let mut measurement = Measurement::new()?;
        let mut remaining = duration;
        while !remaining.is_zero() {
            let signed = match mix.link {
                0 => Vec::new(),
                _ => self.prepare_approvals(TicketOrigin::HomeRegion, self.batch_size).await?,
            };
            let approvals: Vec<_> = signed.into_iter().map(encode_approval).collect();
            let started = Instant::now();
            measurement.add(&self.mixed_batch(mix, remaining, pace, &requests, &keys, &approvals).await?)?;
            remaining = remaining.saturating_sub(started.elapsed());
        }
        Ok(measurement)
    }

    /// Runs the mix until the time is up or the approvals run out.
    async fn mixed_batch(
        &self,
        mix: Mix,
        duration: Duration,
        pace: &Pace,
        requests: &[SessionRequests],
        keys: &RefCell<KeyPicker>,
        approvals: &[EncodedApproval],
    ) -> anyhow::Result<Measurement> {
        let bar = spinner("mixed calls");
        let cursor = Cell::new(0);
        let next = || {
            let mut keys = keys.borrow_mut();
            let roll = keys.percent();
            if (mix.validate..mix.validate + mix.link).contains(&roll) {
                return approvals.get(cursor.replace(cursor.get() + 1)).map(Call::Link);
            }
            let request = requests.get(keys.pick())?;
            Some(if roll < mix.validate { Call::Validate(request) } else { Call::List(request) })
        };
        let call = async |worker: usize, item: Call<'_>| match item {
            Call::Validate(request) => self.validate(worker, request).await.map(|_| Some("validate")),
            Call::List(request) => self.list(worker, request).await.map(|_| Some("list")),
            Call::Link(approval) => self.approve(worker, approval).await.map(|_| Some("link")),
        };
        self.measure(&bar, drive(pace, RunLength::Time(duration), next, call)).await
    }

    async fn validate(&self, worker: usize, request: &SessionRequests) -> CallResult {
        let channel = self.channel(worker, request.home);
        let reply: session::ValidateReply =
            unary(channel, VALIDATE, request.validate.clone()).await.map_err(|status| status_label(&status))?;
        expect_valid(reply.verdict.as_ref())
    }

    async fn list(&self, worker: usize, request: &SessionRequests) -> CallResult {
        let channel = self.channel(worker, request.home);
        let reply: session::ListSessionsReply =
            unary(channel, LIST, request.list.clone()).await.map_err(|status| status_label(&status))?;
        if reply.sessions.is_empty() { Err("empty list".to_owned()) } else { Ok(None) }
    }

    fn session_requests(&self, level: session::Level) -> Vec<SessionRequests> {
        let request = |live: &LiveSession| {
            let account = raw(live.account.as_bytes());
            let home_region = self.fixtures.regions[live.home].clone();
            let validate = session::ValidateRequest {
                account: account.clone(),
                session: raw(live.session.as_bytes()),
                level: level.into(),
                home_region: home_region.clone(),
                ..session::ValidateRequest::default()
            };
            let list = session::ListSessionsRequest { account, home_region };
            let validate = validate.encode_to_vec().into();
            let list = list.encode_to_vec().into();
            SessionRequests { home: live.home, validate, list }
        };
        self.live_sessions.borrow().iter().map(request).collect()
    }
}

pub(crate) fn expect_valid(verdict: Option<&Verdict>) -> CallResult {
    match verdict {
        Some(Verdict::Valid(_)) => Ok(None),
        Some(Verdict::Undetermined(verdict)) => Err(format!("UNDETERMINED {}", verdict.reason().as_str_name())),
        _ => Err("wrong verdict".to_owned()),
    }
}
