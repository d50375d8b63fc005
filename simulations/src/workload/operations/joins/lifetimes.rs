//! A temporary session approves another, and both expire, often during a migration or under a lock (I51, I52).
//!
//! Faults part shard time from the clients' time, so the reference model judges when a session ends: `model` reports
//! one that ends early, and `timeout_overdue` one that stays.

use std::ops::Range;
use std::time::Duration;

use kindred_check::Level;
use kindred_client::LinkedDevice;
use kindred_wire::pb::session::v1::EndReason;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use tokio::time::sleep;

use super::{SideAccount, record};

pub(super) const RULE: &str = "session_lifetime";

const LIFETIME_MS: Range<u64> = 1_000..6_000;
const LONGER_MS: u64 = 3_600_000;
const POLLS: usize = 10;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl SideAccount<'_> {
    pub(super) async fn use_shared_computer(&mut self, may_join: bool) -> Option<()> {
        let lifetime_ms = self.rng.random_range(LIFETIME_MS);
        let first = match may_join && self.rng.random_bool(0.5) {
            true => self.join(lifetime_ms).await?,
            false => self.link_for(lifetime_ms).await?,
        };
        let second = self.link_through(&first, lifetime_ms).await;
        self.maybe_migrate().await;
        let id = self.account.account.clone();
        let is_locked = self.rng.random_bool(0.3);
        if is_locked {
            self.call(async |caller, request| caller.lock(&id, request).await).await;
        }
        for device in second.iter().chain([&first]) {
            self.await_expiry(device).await;
        }
        if is_locked {
            self.call(async |caller, request| caller.unlock(&id, request).await).await;
        }
        self.expect_end(RULE, &self.account.primary(), None).await;
        Some(())
    }

    /// One side asks for this lifetime, and the other for a longer one or none.
    async fn link_for(&mut self, lifetime_ms: u64) -> Option<LinkedDevice> {
        let other_ms = *[0, LONGER_MS].choose(&mut self.rng)?;
        let (asked_ms, approved_ms) = *[(lifetime_ms, other_ms), (other_ms, lifetime_ms)].choose(&mut self.rng)?;
        let typed = self.open_and_type(&self.account.primary(), asked_ms).await?;
        let linked = self.approve_code(typed, approved_ms).await?;
        let is_shorter = record(&self.listing().await?, &linked).is_none_or(|it| it.lifetime_ms == lifetime_ms);
        self.expect(RULE, is_shorter, "a link has not got the shorter of its two lifetimes");
        Some(linked)
    }

    /// A session with this lifetime approves one without a limit.
    async fn link_through(&mut self, approver: &LinkedDevice, lifetime_ms: u64) -> Option<LinkedDevice> {
        let typed = self.open_and_type(approver, 0).await?;
        let linked = self.approve_code(typed, 0).await?;
        let listing = self.listing().await?;
        let is_bounded = record(&listing, &linked).is_none_or(|it| (1..=lifetime_ms).contains(&it.lifetime_ms));
        self.expect(RULE, is_bounded, "a session outlives the temporary one that approved it");
        Some(linked)
    }

    async fn await_expiry(&mut self, device: &LinkedDevice) {
        let subject = (&device.account, device.session);
        for _ in 0..POLLS {
            let reply = self.call(async |caller, _| caller.validate(subject, Level::Linearizable).await).await;
            if let Some(Verdict::SignedOut(ended)) = reply.ok().and_then(|reply| reply.verdict) {
                let has_expired = ended.tombstone.is_some_and(|it| it.expired && it.reason() == EndReason::SelfLogout);
                return self.expect(RULE, has_expired, "a temporary session has ended for another reason");
            }
            sleep(POLL_INTERVAL).await;
        }
        self.clients.run_state.judges(RULE, true);
    }
}
