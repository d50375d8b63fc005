//! Steps that unlink sessions, lock the account or change a device.

use std::time::Duration;

use kindred_client::request_id;
use kindred_recorder::Ask;
use kindred_recorder::driver::{Reply, Route, device_info};
use kindred_wire::convert::raw;
use kindred_wire::pb::admin::v1::NamedSession;
use kindred_wire::pb::admin::v1::swept_session::What;
use kindred_wire::pb::session::v1::UnlinkReply;

use super::{DOUBTS, Story, came};
use crate::workload::household::Household;
use crate::workload::steps::{Step, Verb};

impl Story<'_> {
    pub(super) async fn change(&mut self, home: &Household, step: &Step) -> String {
        let (who, by, key) = (Self::who(step), self.by(home, step), Self::key(step));
        let route = Route { is_pinned: step.stays, ..Route::write(step.through) };
        let (request, people) = (request_id(&self.people.env), self.people);
        match step.verb {
            Verb::Unlink => {
                let target = self.session(home, step);
                self.unlinked.insert(key, (by.clone(), target, request));
                let told = people.retry(&who, route, async |ask| ask.unlink(&by, &target, request).await).await;
                if let Reply::Ok(reply) = &told {
                    home.remove(&[target]);
                    reply.suspension.iter().for_each(|_| people.mark_suspended(target));
                }
                came(told, unlinked)
            }
            Verb::UnlinkAgain => {
                let Some((by, target, request)) = self.unlinked.get(&key).cloned() else { return "NOTHING".into() };
                came(people.retry(&who, route, async |ask| ask.unlink(&by, &target, request).await).await, unlinked)
            }
            Verb::UnlinkOthers => {
                let told = people.retry(&who, route, async |ask| ask.unlink_others(&by, request).await).await;
                if let Reply::Ok(reply) = &told {
                    home.observe_epoch(reply.auth_epoch);
                }
                came(told, |_| "ok".into())
            }
            Verb::Lock => {
                home.set_locked(true);
                let told = people.retry(&who, route, async |ask| ask.lock(&home.account, request).await).await;
                came(told, |reply| {
                    home.observe_epoch(reply.auth_epoch);
                    "ok".into()
                })
            }
            Verb::Sweep => self.sweep(home, step).await,
            Verb::Unlock => {
                if home.unlock(&who, step.through).await {
                    "ok".into()
                } else {
                    "NO_ANSWER".into()
                }
            }
            _ => self.change_device(home, step).await,
        }
    }

    /// Sweeps a session, retrying while its shard does not respond. No run lasts the 45 days after which a session is
    /// idle, so the sweep is not recorded, and the checkers treat any session that it ends as wrongly signed out.
    async fn sweep(&self, home: &Household, step: &Step) -> String {
        let (who, route) = (Self::who(step), Route::write(step.through));
        let (account, session) = (raw(home.account.as_bytes()), raw(self.session(home, step).as_bytes()));
        let named = NamedSession { account, session };
        for _ in 0..DOUBTS {
            let sweeping = async |ask: Ask<'_>| ask.client.sweep_sessions(vec![named.clone()]).await;
            let told = self.people.retry(&who, route, sweeping).await;
            let swept = came(told, |reply| {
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

    async fn change_device(&mut self, home: &Household, step: &Step) -> String {
        let (who, by, key) = (Self::who(step), self.by(home, step), Self::key(step));
        let (route, request, people) = (Route::write(step.through), request_id(&self.people.env), self.people);
        let device = people.device();
        if step.verb == Verb::RotateKey {
            let member = self.members.get(&key).map_or_else(|| home.primary(), |member| home.with_epoch(member));
            let told = people.retry(&who, route, async |ask| ask.rotate_key(&member, &device, request).await).await;
            if let Reply::Ok((member, _)) = &told {
                match self.members.get_mut(&key) {
                    Some(known) => known.device = member.device.clone(),
                    None => home.take_phone(member.clone()),
                }
            }
            return came(told, |_| "ok".into());
        }
        let about = device_info("phone", &home.name);
        let told = people
            .retry(&who, route, async |ask| ask.replace_primary(&by, &device, (&about, step.keep), request).await);
        let told = told.await;
        if let Reply::Ok((member, _)) = &told {
            home.take_phone(member.clone());
            self.sessions.insert((step.account.clone(), "phone".into()), member.session);
        }
        came(told, |_| "ok".into())
    }
}

fn unlinked(reply: &UnlinkReply) -> String {
    if reply.suspension.is_some() { "SUSPENDED".into() } else { "ok".into() }
}
