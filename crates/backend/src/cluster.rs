//! Calls to the frontend of the node in this process.

use std::sync::Arc;

use bytes::Bytes;
use kindred_core::env::Env;
use kindred_frontend::middleware::router::{Router, Services};
use kindred_wire::caller::{BACKEND_PREFIX, Caller, Role, SHOWN_SUFFIX};
use kindred_wire::reason::Reason;
use kindred_wire::shards::Shards;
use kindred_wire::status::{self, Failure, INCIDENT, INCIDENT_MESSAGE, WHY};
use tonic::{Request, Response, Status};

#[derive(Clone)]
pub(crate) struct Cluster {
    router: Router,
    pub(crate) shards: Arc<dyn Shards>,
    pub(crate) env: Env,
}

/// The name under which the cluster records a call.
pub(crate) struct Actor(Arc<str>);

impl Actor {
    pub(crate) fn reading(backend: &str) -> Self {
        Self(format!("{BACKEND_PREFIX}{backend}").into())
    }

    pub(crate) fn changing(backend: &str, reason: &str) -> Self {
        Self(format!("{BACKEND_PREFIX}{backend}:{reason}").into())
    }

    /// Lets devices read the reason in the tombstones that this actor leaves.
    pub(crate) fn showing_reason(&self) -> Self {
        Self(format!("{}{SHOWN_SUFFIX}", self.0).into())
    }

    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(Caller { role: Role::Operator, name: self.0.clone() });
        request
    }
}

impl Cluster {
    pub(crate) fn new(services: &Services, shards: Arc<dyn Shards>, env: &Env) -> Self {
        Self { router: Router::new(services, env), shards, env: env.clone() }
    }

    /// The transport for a generated gRPC client.
    pub(crate) fn channel(&self) -> Router {
        self.router.clone()
    }

    pub(crate) fn request_id(&self) -> Bytes {
        Bytes::copy_from_slice(&self.env.random::<16>())
    }

    /// Differs between any two clusters, even if one has taken over the other's id.
    pub(crate) fn identity(&self) -> Result<Vec<u8>, Failure> {
        let id = self.shards.cluster().ok_or_else(|| Failure::new(Reason::ShardUnavailable))?;
        Ok([&id.0[..], &self.shards.instance().0.to_be_bytes()].concat())
    }

    /// Fails if an incident affects the region.
    pub(crate) fn check_no_incident(&self, region: &str) -> Result<(), Failure> {
        let registry = self.shards.registry();
        match self.shards.map().region(region).and_then(|region| registry.linking.incident(region)) {
            None => Ok(()),
            Some(incident) => Err(with_advice(
                Failure::new(Reason::IncidentFrozen)
                    .with(INCIDENT, incident.id)
                    .with(INCIDENT_MESSAGE, &incident.message),
            )),
        }
    }
}

/// The message of a reply, or the frontend's failure with advice that a backend can follow.
pub(crate) fn reply<T>(result: Result<Response<T>, Status>) -> Result<T, Failure> {
    result.map(Response::into_inner).map_err(|status| failure(&status))
}

pub(crate) fn failure(status: &Status) -> Failure {
    let reason = Reason::of(status).unwrap_or(Reason::OutcomeUnknown);
    let failure = Failure { metadata: status::metadata(status), ..Failure::new(reason) };
    with_advice(match status::retry_after(status) {
        Some(delay) => failure.after(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)),
        None => failure,
    })
}

/// Replaces advice about request ids and confirmations, which a backend cannot send.
fn with_advice(failure: Failure) -> Failure {
    let detail = |key| failure.metadata.get(key).map_or("", String::as_str);
    let why = match failure.reason {
        Reason::OutcomeUnknown => "the call may or may not have taken effect; repeat it, which is safe".to_owned(),
        Reason::IncidentFrozen => format!(
            "incident {} is open ({}); repeat the call once it is closed, end single sessions, or ask an operator",
            detail(INCIDENT),
            detail(INCIDENT_MESSAGE)
        ),
        Reason::AccountNotFound if detail(WHY).is_empty() => {
            "no such account; pass the id as it was registered, without percent-encoding".to_owned()
        }
        Reason::SessionUnknown => "the account never had this session; list its sessions to find the id".to_owned(),
        _ => return failure,
    };
    failure.with(WHY, why)
}
