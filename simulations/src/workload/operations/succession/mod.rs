//! An account changes phones: its primary signs out or approves a successor, and its id is deleted and registered
//! again. No companion ends unless that was asked for (P1), each sign-out has its reason (P2), and nothing of a deleted
//! account applies to the next one (I43).
//!
//! An account is given up at the first step that has no reply or is refused, for example during an incident.

mod removals;
mod revocation;

use std::time::Duration;

use kindred_client::{AccountRecoveryProgress, Device, LinkedDevice};
use kindred_core::code::Code;
use kindred_core::id::AccountRecoveryId;
use kindred_core::model::Requester;
use kindred_recorder::driver::{Reply, TestAccount, device_info, ended_sessions};
use kindred_wire::pb::session::v1::EndReason;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::reason::Reason;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

pub use self::removals::VERIFIER_RULE;
use super::side_account::{OLD_LOGIN_AGE, SideAccount, operator, side_driver};
use crate::workload::clients::Clients;
use crate::workload::run_state::Phase;
use crate::workload::spec::WorkloadSpec;

/// The rule about signing out and approving.
pub const RULE: &str = "succession";
/// The rule about registering a deleted id.
pub const REUSE_RULE: &str = "deleted_account_applies";
/// The rule about revoked logins.
pub const ACCESS_RULE: &str = "revoked_access_returns";

/// Begins the id of each of these accounts.
pub const PREFIX: &str = "heir";

const RNG_STREAM: u64 = 1_295;
/// Enough for a typed code to reach its account.
const CODE_DELAY: Duration = Duration::from_millis(500);

/// Takes one account after another through its phones, until the fault phase ends.
pub async fn run(clients: &Clients, spec: &WorkloadSpec) {
    let driver = side_driver(clients);
    let mut rng = spec.rng(RNG_STREAM);
    let accounts = async {
        for number in 0_u32.. {
            sleep(Duration::from_millis(rng.random_range(500..5_000))).await;
            let home = rng.random_range(0..driver.regions.len());
            if let Some(account) = TestAccount::register(&driver, &format!("{PREFIX}{number}"), home).await {
                let account = SideAccount { clients, driver: &driver, account, rng: StdRng::from_rng(&mut rng) };
                Box::pin(account.change_phones(spec.reuses_deleted_ids)).await;
            }
        }
    };
    tokio::select! {
        biased;
        () = clients.run_state.wait(Phase::Heal) => {}
        () = accounts => {}
        () = Box::pin(removals::run(clients, spec, &driver)) => {}
    }
}

impl SideAccount<'_> {
    async fn change_phones(mut self, reuses_deleted_ids: bool) -> Option<()> {
        Box::pin(self.revoke_unknown_id()).await;
        for _ in 0..4 {
            for _ in self.account.companions().len()..self.rng.random_range(0..3) {
                let options = self.link_options();
                self.account.link(&self.account.actor("phone"), &options).await;
            }
            if self.rng.random_bool(0.3) {
                Box::pin(self.change_password()).await?;
            }
            match self.rng.random_range(0..if reuses_deleted_ids { 4 } else { 3 }) {
                0 | 1 => self.sign_out_and_log_in().await?,
                2 => self.approve_new_phone().await?,
                _ => self.delete_and_register().await?,
            }
        }
        Some(())
    }

    async fn sign_out_and_log_in(&mut self) -> Option<()> {
        let old = self.account.primary();
        let companions = self.account.companions();
        let recoveries = self.recoveries();
        let end_companions = self.rng.random_bool(0.4);
        let is_operator = self.rng.random_bool(0.3);
        let sign_out = self.call(async |caller, request| match is_operator {
            true => operator(caller, &old.account, request).sign_out_primary_without_wait(end_companions).await,
            false => caller.client.sign_out_primary(&old, end_companions, request).await,
        });
        let reply = sign_out.await;
        let ended = ended_sessions(&reply.ok()?.tombstones);
        self.expect(RULE, end_companions || ended == [old.session], "the sign-out did not end exactly the primary");
        self.account.remove(&ended);
        self.maybe_migrate().await;

        let (own, others) = match is_operator {
            true => (EndReason::AdminRevoked, EndReason::AdminRevoked),
            false => (EndReason::SelfLogout, EndReason::LogoutOthers),
        };
        self.expect_end(RULE, &old, Some(own)).await;
        for companion in &companions {
            self.expect_end(RULE, companion, end_companions.then_some(others)).await;
        }
        let is_refused = self.start_recovery(&self.driver.device(), OLD_LOGIN_AGE).await.is_none();
        self.expect(RULE, is_refused || self.recoveries() != recoveries, "a login has outlived the sign-out");
        self.log_in_without_wait(recoveries).await
    }

    /// Gives a primary to an account that has awaited one since this count of disaster recoveries.
    pub(super) async fn log_in_without_wait(&mut self, recoveries: u64) -> Option<()> {
        let phone = self.driver.device();
        let (_, ready_in_ms) = self.start_recovery(&phone, Duration::ZERO).await?;
        // A disaster recovery restores the wait, because it may have lost a new primary.
        self.expect(
            RULE,
            ready_in_ms == 0 || self.recoveries() != recoveries,
            "a login has to wait although the account awaits a primary",
        );
        self.complete_recovery(&phone, recoveries).await
    }

    async fn approve_new_phone(&mut self) -> Option<()> {
        let old = self.account.primary();
        let phone = self.driver.device();
        let recoveries = self.recoveries();
        let (recovery, _) = self.start_recovery(&phone, Duration::ZERO).await?;
        if let Some(companion) = self.account.companions().first().map(|it| self.account.with_epoch(it)) {
            let reply = self.call(async |it, request| it.client.approve_recovery(&companion, &recovery, request).await);
            let is_refused = reply.await.ok().is_none();
            self.expect(RULE, is_refused, "a companion has approved a new phone");
        }
        let is_operator = self.rng.random_bool(0.3);
        let approve = self.call(async |caller, request| match is_operator {
            true => operator(caller, &old.account, request).approve_recovery(&recovery).await,
            false => caller.client.approve_recovery(&old, &recovery, request).await,
        });
        let reply = approve.await;
        let is_approved = reply.ok()?;
        self.expect(RULE, is_approved || self.recoveries() != recoveries, "a pending recovery cannot be approved");
        is_approved.then_some(())?;
        self.maybe_migrate().await;
        self.complete_recovery(&phone, recoveries).await?;
        self.expect_end(RULE, &old, Some(EndReason::PrimaryReplaced)).await;
        Some(())
    }

    /// Returns the recovery's id and the time until it is ready.
    async fn start_recovery(&mut self, phone: &Device, login_age: Duration) -> Option<(AccountRecoveryId, u64)> {
        let id = self.account.account.clone();
        let info = device_info("phone", "next");
        let start = self.call(async |it, request| {
            it.client.clone().with_login_age(login_age).start_recovery(phone, &id, &info, false, request).await
        });
        let pending = start.await.ok()?;
        Some((AccountRecoveryId::from_slice(&pending.id)?, pending.ready_in_ms))
    }

    /// The recovery must be ready, unless a disaster recovery since the count of `recoveries` has dropped it.
    async fn complete_recovery(&mut self, phone: &Device, recoveries: u64) -> Option<()> {
        let id = self.account.account.clone();
        let progress = self.call(async |it, request| it.client.complete_recovery(phone, &id, request).await).await;
        let AccountRecoveryProgress::Recovered(primary) = progress.ok()? else {
            self.expect(RULE, self.recoveries() != recoveries, "a recovery without a wait does not complete");
            return None;
        };
        self.account.set_primary(*primary);
        for device in self.account.companions().iter().chain([&self.account.primary()]) {
            self.expect_end(RULE, device, None).await;
        }
        Some(())
    }

    /// Leaves a token, an unsent approval and a typed code behind, and tries them on the next account.
    async fn delete_and_register(&mut self) -> Option<()> {
        let actor = self.account.actor("phone");
        let id = self.account.account.clone();
        let options = self.link_options();
        let displayed = self.account.open(options.companion_at).await?;
        let signed = self.account.sign(&actor, displayed, &options).await?;
        let old = self.account.primary();
        let code = self.open_code().await?;
        self.call(async |caller, request| caller.scan_code(&old, (&code, false), request).await).await.ok()?;
        let token = self.call(async |caller, request| caller.renew(&old, request).await).await.ok()??;
        let before = self.call(async |caller, _| caller.list(&id).await).await.ok()?;
        self.maybe_migrate().await;
        let link_requests = self.link_requests();
        let recoveries = self.recoveries();
        let is_revoked = self.rng.random_bool(0.5) && self.revoke(&id, false).await.is_some();
        self.call(async |caller, request| caller.delete(&id, Some(&old), request).await).await.ok()?;

        if is_revoked || (self.rng.random_bool(0.5) && self.revoke(&id, false).await.is_some()) {
            self.expect_no_registration(&id, recoveries).await?;
        }
        let companions = self.account.companions();
        let new = self.register_again().await?;
        self.maybe_migrate().await;
        let reply = self.call(async |caller, _| caller.approve_as(&signed.approver, &signed.approval).await).await;
        self.expect(REUSE_RULE, reply.ok().is_none(), "an approval of the deleted account has linked a device");
        let reply = self.call(async |caller, request| caller.scan_code(&new, (&code, false), request).await).await;
        // A notice of the code that comes after the registration makes it a request to the new account.
        let is_void = reply.ok().is_none() || self.link_requests() > link_requests;
        self.expect(REUSE_RULE, is_void, "a code of the deleted account can be typed");
        let reply = self.call(async |caller, _| caller.validate_token((&id, old.session), &token).await).await;
        let is_valid = matches!(reply.ok().and_then(|reply| reply.verdict), Some(Verdict::Valid(_)));
        self.expect(REUSE_RULE, !is_valid, "a token of the deleted account is valid");
        let impostor = self.account.with_epoch(&old);
        let reply = self.call(async |it, request| it.client.sign_out_primary(&impostor, true, request).await).await;
        self.expect(REUSE_RULE, reply.ok().is_none(), "the deleted primary has signed the new one out");
        for device in companions.iter().chain([&old]) {
            self.expect_end(REUSE_RULE, device, Some(EndReason::AccountDeleted)).await;
        }
        let after = self.call(async |caller, _| caller.list(&id).await).await.ok()?;
        let is_new = matches!(&after.sessions[..], [only] if only.session[..] == new.session.0[..]
            && before.sessions.iter().all(|it| it.seq < only.seq));
        let has_risen = before.set_version < after.set_version && before.auth_epoch < after.auth_epoch;
        self.expect(REUSE_RULE, is_new && has_risen, "the new account has a session or a number of the deleted one");
        Some(())
    }

    async fn open_code(&mut self) -> Option<Code> {
        let id = self.account.account.clone();
        let device = self.driver.device();
        let requester = Requester::default();
        let opened = self.call(async |caller, request| caller.open_code(&device, &id, &requester, request).await).await;
        sleep(CODE_DELAY).await;
        Code::parse(&opened.ok()?.code)
    }

    /// The phone asks for any home region.
    async fn register_again(&mut self) -> Option<LinkedDevice> {
        let driver = self.driver;
        let id = self.account.account.clone();
        let phone = driver.device();
        let info = device_info("phone", "next");
        let home = driver.regions.choose(&mut self.rng)?;
        let reply = self.call(async |caller, request| caller.register(&phone, &id, (&info, home), request).await).await;
        let is_taken = matches!(&reply, Reply::Refused(error) if error.reason() == Some(Reason::AccountExists));
        self.expect(REUSE_RULE, !is_taken, "the deleted id cannot be registered");
        let (primary, _) = reply.ok()?;
        self.account = TestAccount::new(driver, &self.account.name, self.account.home, primary.clone());
        Some(primary)
    }

    fn link_requests(&self) -> usize {
        self.clients.run_state.events.ledger.lock().link_requests(&self.account.account)
    }
}
