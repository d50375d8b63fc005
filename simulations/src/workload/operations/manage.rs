//! Validation, making room for a companion, key rotation, primary replacement and account locks.

use std::time::Duration;

use kindred_check::Level;
use kindred_client::{LinkedDevice, request_id};
use kindred_core::id::SessionId;
use kindred_core::limits::COMPANION_LIMIT_DEFAULT;
use kindred_recorder::RecordingClient;
use kindred_recorder::driver::{Actor, Reply, Route, device_info, ended_sessions};

use crate::workload::clients::account::{PendingChange, SimAccount};

impl SimAccount {
    /// Validates a session once, on one node.
    pub async fn validate(&self, actor: &Actor, target: SessionId, (level, node): (Level, usize)) {
        let name = actor.name();
        let _ = self.clients.recording(node, &name).validate((&self.account, target), level).await;
    }

    /// Unlinks the oldest companions until one more fits. Returns true if the account was full.
    pub async fn make_room(&self) -> bool {
        let actor = self.actor("phone makes room");
        let result =
            self.clients.retry(&actor, Route::read(self.home), async |caller| caller.list(&self.account).await).await;
        let Reply::Ok(reply) = result else { return false };
        self.observe_epoch(reply.auth_epoch);
        let primary = self.primary();
        let others = reply.sessions.iter().filter_map(|s| SessionId::from_slice(&s.session));
        let others: Vec<_> = others.filter(|session| *session != primary.session).collect();
        let surplus = (others.len() + 1).saturating_sub(COMPANION_LIMIT_DEFAULT as usize);
        for target in others.into_iter().take(surplus) {
            self.unlink(&actor, &primary, target, Route::write(self.home)).await;
        }
        surplus > 0
    }

    /// Rotates a companion's key. If the outcome is unknown, the workload stops using that companion.
    pub async fn rotate_companion(&self, actor: &Actor, companion: &LinkedDevice, route: Route) {
        let signer = self.with_epoch(companion);
        let device = self.clients.device();
        let request = request_id(&self.clients.env);
        match self.clients.retry(actor, route, async |caller| caller.rotate_key(&signer, &device, request).await).await
        {
            Reply::Ok((member, _)) => self.rekey(&member),
            Reply::Refused(refused) => self.observe_refusal(&refused),
            Reply::Unknown => self.forget(&companion.session),
        }
    }

    /// Rotates the primary's key or replaces the primary. If the outcome is unknown, a later `resolve_pending`
    /// completes it.
    pub async fn change_primary(&self, actor: &Actor, pending: PendingChange, route: Route) {
        self.set_pending(Some(pending));
        self.resolve_pending(actor, route).await;
    }

    /// Resolves a pending change of the primary by retrying it with the same request id. Returns true if none is
    /// pending any more.
    pub async fn resolve_pending(&self, actor: &Actor, route: Route) -> bool {
        let Some(pending) = self.pending() else { return true };
        let primary = self.primary();
        let result = match &pending {
            PendingChange::Replace { device, keep, request } => {
                let info = device_info("phone", &self.name);
                let result = self.clients.retry(actor, route, async |caller| {
                    caller.replace_primary(&primary, device, (&info, *keep), *request).await
                });
                map_reply(result.await, |(member, reply)| {
                    self.remove(&ended_sessions(&reply.tombstones));
                    member
                })
            }
            PendingChange::Rotate { device, request } => {
                let call = async |caller: RecordingClient<'_>| caller.rotate_key(&primary, device, *request).await;
                map_reply(self.clients.retry(actor, route, call).await, |(member, _)| member)
            }
        };
        // Another task of this account may have resolved the change in the meantime.
        let is_still_pending = self.pending().is_some_and(|current| current.request() == pending.request());
        match result {
            Reply::Ok(member) if is_still_pending => self.adopt_primary(member),
            Reply::Refused(refused) => {
                self.observe_refusal(&refused);
                if is_still_pending {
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
    pub async fn lock_for(&self, actor: &Actor, for_ms: u64, first_node: usize) {
        let request = request_id(&self.clients.env);
        let route = Route::write(first_node);
        self.set_locked(true);
        let result = self.clients.retry(actor, route, async |caller| caller.lock(&self.account, request).await);
        if let Reply::Ok(reply) = result.await {
            self.observe_epoch(reply.auth_epoch);
            tokio::time::sleep(Duration::from_millis(for_ms)).await;
        }
        self.unlock(actor, first_node).await;
    }

    /// Unlocks the account as an operator. Returns false if the outcome is unknown.
    pub async fn unlock(&self, actor: &Actor, first_node: usize) -> bool {
        let request = request_id(&self.clients.env);
        let route = Route::write(first_node);
        let result = self.clients.retry(actor, route, async |caller| caller.unlock(&self.account, request).await);
        match result.await {
            Reply::Ok(reply) => self.observe_epoch(reply.auth_epoch),
            Reply::Refused(_) => {}
            Reply::Unknown => return false,
        }
        self.set_locked(false);
        true
    }
}

fn map_reply<T, U>(reply: Reply<T>, map: impl FnOnce(T) -> U) -> Reply<U> {
    match reply {
        Reply::Ok(value) => Reply::Ok(map(value)),
        Reply::Refused(refused) => Reply::Refused(refused),
        Reply::Unknown => Reply::Unknown,
    }
}
