//! Validation, key rotation, primary replacement and account locks.

use std::time::Duration;

use kindred_check::Level;
use kindred_client::{Member, request_id};
use kindred_core::id::SessionId;
use kindred_recorder::driver::{Actor, Reply, Route, device_info, ended_sessions};

use super::household::{Household, Pending};

impl Household {
    /// Validates a session once, on one node.
    pub async fn validate(&self, who: &Actor, target: SessionId, (level, node): (Level, usize)) {
        let name = who.name();
        let _ = self.people.ask(node, &name).validate((&self.account, target), level).await;
    }

    /// Rotates a companion's key. If the outcome is unknown, the workload stops using that companion.
    pub async fn rotate_companion(&self, who: &Actor, companion: &Member, route: Route) {
        let (by, device, request) = (self.with_epoch(companion), self.people.device(), request_id(&self.people.env));
        match self.people.retry(who, route, async |ask| ask.rotate_key(&by, &device, request).await).await {
            Reply::Ok((member, _)) => self.rekey(&member),
            Reply::Refused(refused) => self.observe_refusal(&refused),
            Reply::Unknown => self.forget(&companion.session),
        }
    }

    /// Rotates the primary's key or replaces the primary. If the outcome is unknown, a later `resolve_pending`
    /// completes it.
    pub async fn change_phone(&self, who: &Actor, pending: Pending, route: Route) {
        self.set_pending(Some(pending));
        self.resolve(who, route).await;
    }

    /// Resolves a pending change of the primary by retrying it with the same request id. Returns true if none is
    /// pending any more.
    pub async fn resolve(&self, who: &Actor, route: Route) -> bool {
        let Some(pending) = self.pending() else { return true };
        let phone = self.primary();
        let told = match &pending {
            Pending::Replace { device, keep, request } => {
                let about = device_info("phone", &self.name);
                let told = self.people.retry(who, route, async |ask| {
                    ask.replace_primary(&phone, device, (&about, *keep), *request).await
                });
                match told.await {
                    Reply::Ok((member, reply)) => {
                        self.remove(&ended_sessions(&reply.tombstones));
                        Reply::Ok(member)
                    }
                    Reply::Refused(refused) => Reply::Refused(refused),
                    Reply::Unknown => Reply::Unknown,
                }
            }
            Pending::Rotate { device, request } => {
                match self.people.retry(who, route, async |ask| ask.rotate_key(&phone, device, *request).await).await {
                    Reply::Ok((member, _)) => Reply::Ok(member),
                    Reply::Refused(refused) => Reply::Refused(refused),
                    Reply::Unknown => Reply::Unknown,
                }
            }
        };
        // Another task of this account may have resolved the change in the meantime.
        let is_news = self.pending().is_some_and(|still| still.request() == pending.request());
        match told {
            Reply::Ok(member) if is_news => self.take_phone(member),
            Reply::Refused(refused) => {
                self.observe_refusal(&refused);
                if is_news {
                    self.set_pending(None);
                }
            }
            Reply::Ok(_) => {}
            Reply::Unknown => return false,
        }
        // That task may even have begun the next change. Starting another now would lose its key.
        self.pending().is_none()
    }

    /// Locks the account as an operator and unlocks it after `for_ms`.
    pub async fn lock_for(&self, who: &Actor, for_ms: u64, first: usize) {
        let request = request_id(&self.people.env);
        self.set_locked(true);
        let told = self.people.retry(who, Route::write(first), async |ask| ask.lock(&self.account, request).await);
        if let Reply::Ok(reply) = told.await {
            self.observe_epoch(reply.auth_epoch);
            tokio::time::sleep(Duration::from_millis(for_ms)).await;
        }
        self.unlock(who, first).await;
    }

    /// Unlocks the account as an operator. Returns false if the outcome is unknown.
    pub async fn unlock(&self, who: &Actor, first: usize) -> bool {
        let request = request_id(&self.people.env);
        let told = self.people.retry(who, Route::write(first), async |ask| ask.unlock(&self.account, request).await);
        match told.await {
            Reply::Ok(reply) => {
                self.observe_epoch(reply.auth_epoch);
                self.set_locked(false);
                true
            }
            Reply::Refused(_) => {
                self.set_locked(false);
                true
            }
            Reply::Unknown => false,
        }
    }
}
