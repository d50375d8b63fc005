//! What a household does beside linking and unlinking: validations, new keys, a new phone, a lock.

use std::time::Duration;

use kindred_check::Level;
use kindred_client::{Member, request_id};
use kindred_core::id::SessionId;
use kindred_recorder::driver::{Actor, Reply, Route, device_info, ended_sessions};

use super::household::{Household, Pending};

impl Household {
    /// One question about a session, put to one node.
    pub async fn validate(&self, who: &Actor, target: SessionId, (level, node): (Level, usize)) {
        let name = who.name();
        let _ = self.people.ask(node, &name).validate((&self.account, target), level).await;
    }

    /// A companion takes another key. Where nobody says whether it has it, nobody signs for it any more.
    pub async fn rotate_companion(&self, who: &Actor, companion: &Member, route: Route) {
        let (by, device, request) = (self.with_epoch(companion), self.people.device(), request_id(&self.people.env));
        match self.people.retry(who, route, async |ask| ask.rotate_key(&by, &device, request).await).await {
            Reply::Ok((member, _)) => self.rekey(&member),
            Reply::Refused(refused) => self.observe_refusal(&refused),
            Reply::Unknown => self.forget(&companion.session),
        }
    }

    /// The phone takes another key, or another phone takes its place; whoever begins it sees it through, or the next does.
    pub async fn change_phone(&self, who: &Actor, pending: Pending, route: Route) {
        self.set_pending(Some(pending));
        self.resolve(who, route).await;
    }

    /// Learns what became of a change of the phone itself, by asking for it again under its request id. True if there is none
    /// any more.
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
        // Somebody else of this household may have heard of it before, and gone on from there.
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
        // They may even have begun the next one; whoever began another now would forget the key that it brings.
        self.pending().is_none()
    }

    /// An operator locks the account, and unlocks it after a while.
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

    /// An operator unlocks it. False if nobody says that it is.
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
