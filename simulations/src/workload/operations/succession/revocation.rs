//! An app's backend revokes an id, and someone who has an earlier login tries to use it (P10, I47). A disaster recovery
//! excuses a check, because it may have lost the revocation.

use std::time::Duration;

use kindred_client::AccountRecoveryProgress;
use kindred_core::id::{AccountId, SessionId};
use kindred_recorder::driver::{device_info, ended_sessions};
use kindred_wire::pb::session::v1::EndReason;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::{ACCESS_RULE, OLD_LOGIN_AGE, SideAccount, operator};

impl SideAccount<'_> {
    /// A thief's recovery is pending when the owner changes the password.
    pub(super) async fn change_password(&mut self) -> Option<()> {
        let id = self.account.account.clone();
        let recoveries = self.recoveries();
        let companions = self.account.companions();
        let thief = self.driver.device();
        let (recovery, _) = self.start_recovery(&thief, Duration::ZERO).await?;
        if self.rng.random_bool(0.3) {
            self.call(async |it, request| operator(it, &id, request).reject_recovery(&recovery).await).await.ok()?;
        }
        let ended = self.revoke(&id, true).await?;
        self.account.remove(&ended);
        self.maybe_migrate().await;

        let progress = self.call(async |it, request| it.client.complete_recovery(&thief, &id, request).await).await;
        let goes_on =
            matches!(progress.ok()?, AccountRecoveryProgress::Waiting(_) | AccountRecoveryProgress::Recovered(_));
        self.expect_unless_lost(recoveries, !goes_on, "a recovery has outlived the revocation")?;
        let is_refused = self.start_recovery(&thief, OLD_LOGIN_AGE).await.is_none();
        self.expect_unless_lost(recoveries, is_refused, "an earlier login has started a recovery")?;
        self.expect_end(ACCESS_RULE, &self.account.primary(), None).await;
        for companion in &companions {
            self.expect_end(ACCESS_RULE, companion, Some(EndReason::AdminRevoked)).await;
        }
        let auth_epoch = self.call(async |caller, _| caller.list(&id).await).await.ok()?.auth_epoch;
        self.account.set_primary(kindred_client::LinkedDevice { auth_epoch, ..self.account.primary() });
        Some(())
    }

    /// The first attempt leaves a claim, so the second revocation goes to the home region instead of the directory.
    pub(super) async fn revoke_unknown_id(&mut self) -> Option<()> {
        let id = AccountId::new(format!("{}.unknown", self.account.name).as_bytes())?;
        let recoveries = self.recoveries();
        for _ in 0..self.rng.random_range(0..3) {
            self.revoke(&id, true).await?;
            self.expect_no_registration(&id, recoveries).await?;
        }
        Some(())
    }

    /// Returns the sessions that have ended.
    pub(super) async fn revoke(&mut self, id: &AccountId, end_companions: bool) -> Option<Vec<SessionId>> {
        let reply = self.call(async |it, request| operator(it, id, request).revoke_access(end_companions).await).await;
        Some(ended_sessions(&reply.ok()?.tombstones))
    }

    pub(super) async fn expect_no_registration(&mut self, id: &AccountId, recoveries: u64) -> Option<()> {
        let driver = self.driver;
        let thief = driver.device();
        let info = device_info("phone", "thief");
        let home = driver.regions.choose(&mut self.rng)?;
        let register = self.call(async |it, request| {
            it.client.clone().with_login_age(OLD_LOGIN_AGE).register(&thief, id, &info, home, request).await
        });
        let is_refused = register.await.ok().is_none();
        self.expect_unless_lost(recoveries, is_refused, &format!("an earlier login has registered {id}"))
    }

    pub(super) fn expect_unless_lost(&self, recoveries: u64, holds: bool, otherwise: &str) -> Option<()> {
        (self.recoveries() == recoveries).then(|| self.expect(ACCESS_RULE, holds, otherwise))
    }
}
