//! Steps that unlink sessions, lock the account or change a device.

use std::time::Duration;

use kindred_client::request_id;
use kindred_recorder::RecordingClient;
use kindred_recorder::driver::{Reply, Route, device_info};
use kindred_wire::convert::raw;
use kindred_wire::pb::admin::v1::NamedSession;
use kindred_wire::pb::admin::v1::swept_session::What;
use kindred_wire::pb::session::v1::UnlinkReply;

use super::steps::{PRIMARY, Step, Verb};
use super::{MAX_ATTEMPTS, ScriptRunner, outcome, status};
use crate::workload::clients::account::SimAccount;

impl ScriptRunner<'_> {
    pub(super) async fn manage_step(&mut self, sim_account: &SimAccount, step: &Step) -> String {
        let actor = Self::actor(step);
        let signer = self.signer(sim_account, step);
        let key = Self::key(step);
        let route = Route { is_pinned: step.is_pinned, ..Route::write(step.through) };
        let request = request_id(&self.clients.env);
        let clients = self.clients;
        match step.verb {
            Verb::Unlink => {
                let target = self.session(sim_account, step);
                self.unlinks.insert(key, (signer.clone(), target, request));
                let result =
                    clients.retry(&actor, route, async |caller| caller.unlink(&signer, &target, request).await).await;
                if let Reply::Ok(reply) = &result {
                    sim_account.remove(&[target]);
                    reply.suspension.iter().for_each(|_| clients.mark_suspended(target));
                }
                outcome(result, unlink_outcome)
            }
            Verb::UnlinkAgain => {
                let Some((signer, target, request)) = self.unlinks.get(&key).cloned() else { return "NOTHING".into() };
                outcome(
                    clients.retry(&actor, route, async |caller| caller.unlink(&signer, &target, request).await).await,
                    unlink_outcome,
                )
            }
            Verb::UnlinkOthers => {
                let result =
                    clients.retry(&actor, route, async |caller| caller.unlink_others(&signer, request).await).await;
                if let Reply::Ok(reply) = &result {
                    sim_account.observe_epoch(reply.auth_epoch);
                }
                status(result)
            }
            Verb::Lock => {
                sim_account.set_locked(true);
                let result =
                    clients.retry(&actor, route, async |caller| caller.lock(&sim_account.account, request).await).await;
                outcome(result, |reply| {
                    sim_account.observe_epoch(reply.auth_epoch);
                    "ok".into()
                })
            }
            Verb::Sweep => self.sweep(sim_account, step).await,
            Verb::Unlock => {
                if sim_account.unlock(&actor, step.through).await {
                    "ok".into()
                } else {
                    "NO_ANSWER".into()
                }
            }
            _ => self.change_device(sim_account, step).await,
        }
    }

    /// Runs the idle sweep on a session, retrying while its shard does not respond. No session reaches the 45-day idle
    /// limit in a run, so the sweep is not recorded, and any session that it ends counts as wrongly signed out.
    async fn sweep(&self, sim_account: &SimAccount, step: &Step) -> String {
        let actor = Self::actor(step);
        let route = Route::write(step.through);
        let account = raw(sim_account.account.as_bytes());
        let session = raw(self.session(sim_account, step).as_bytes());
        let named = NamedSession { account, session };
        for _ in 0..MAX_ATTEMPTS {
            let sweeping = async |caller: RecordingClient<'_>| caller.client.sweep_sessions(vec![named.clone()]).await;
            let result = self.clients.retry(&actor, route, sweeping).await;
            let swept = outcome(result, |reply| {
                let word = match reply.sessions.first().and_then(|swept| swept.what.as_ref()) {
                    Some(What::Nothing(_)) => "NOTHING",
                    Some(What::WarnedEndsInMs(_)) => "WARNED",
                    Some(What::Ended(_)) => "ENDED",
                    Some(What::Refused(_)) | None => "REFUSED",
                };
                word.to_owned()
            });
            if swept != "REFUSED" {
                return swept;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        "REFUSED".into()
    }

    async fn change_device(&mut self, sim_account: &SimAccount, step: &Step) -> String {
        let actor = Self::actor(step);
        let signer = self.signer(sim_account, step);
        let key = Self::key(step);
        let route = Route::write(step.through);
        let request = request_id(&self.clients.env);
        let clients = self.clients;
        let device = clients.device();
        if step.verb == Verb::RotateKey {
            let member = self.device(sim_account, step);
            let result =
                clients.retry(&actor, route, async |caller| caller.rotate_key(&member, &device, request).await).await;
            if let Reply::Ok((member, _)) = &result {
                match self.devices.get_mut(&key) {
                    Some(known) => known.device = member.device.clone(),
                    None => sim_account.adopt_primary(member.clone()),
                }
            }
            return status(result);
        }
        let info = device_info("phone", &sim_account.name);
        let result = clients.retry(&actor, route, async |caller| {
            caller.replace_primary(&signer, &device, (&info, step.keep), request).await
        });
        let result = result.await;
        if let Reply::Ok((member, _)) = &result {
            sim_account.adopt_primary(member.clone());
            self.sessions.insert((step.account.clone(), PRIMARY.into()), member.session);
        }
        status(result)
    }
}

fn unlink_outcome(reply: &UnlinkReply) -> String {
    if reply.suspension.is_some() { "SUSPENDED".into() } else { "ok".into() }
}
