//! Role-based authorization: the check of the method table's roles that the router makes before any handler runs.
//!
//! **Invariant:** access is denied by default. A method that is missing from the table returns UNIMPLEMENTED.

use kindred_core::env::Env;
use kindred_wire::caller::Caller;
use kindred_wire::methods::Method;
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, with_reason};
use tonic::{Code, Status};

use crate::log_limiter::LogLimiter;
use crate::metrics;

pub(super) struct Authorizer(LogLimiter);

impl Authorizer {
    pub(super) fn new(env: &Env) -> Self {
        Self(LogLimiter::new(env.clone()))
    }

    /// Refuses a call unless its method has a row that allows the caller's role.
    pub(super) fn authorize(&self, method: Option<&Method>, caller: Option<&Caller>) -> Result<(), Box<Status>> {
        let forbidden = |role: &str| refuse(Failure::new(Reason::CallerNotAllowed).with("role", role).into());
        let caller = caller.ok_or_else(|| forbidden("none"))?;
        let method = method.ok_or_else(unknown_method)?;
        if method.roles.contains(&caller.role) {
            return Ok(());
        }
        if self.0.allow() {
            tracing::warn!(
                method = method.name(),
                role = caller.role.name(),
                name = &*caller.name,
                "denied a call that the caller's role does not allow"
            );
        }
        Err(forbidden(caller.role.name()))
    }
}

/// Tools that probe for methods expect UNIMPLEMENTED.
pub(super) fn unknown_method() -> Box<Status> {
    refuse(with_reason(&Status::unimplemented("no such method"), Code::Unimplemented, Reason::InvalidRequest))
}

fn refuse(status: Status) -> Box<Status> {
    let reason = Reason::of(&status).map_or("none", Reason::name);
    ::metrics::counter!(metrics::REFUSALS, "reason" => reason).increment(1);
    Box::new(status)
}
