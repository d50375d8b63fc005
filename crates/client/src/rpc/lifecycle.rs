//! Leaving a phone, and moving to a new one.

use kindred_core::account::account_recovery::{METHOD_APPROVE, cancel_hash};
use kindred_core::id::{AccountRecoveryId, RequestId};
use kindred_core::request_hash::{self, METHOD_SIGN_OUT_PRIMARY};
use kindred_wire::convert::raw;
use kindred_wire::pb::account::v1 as pb;
use kindred_wire::pb::account::v1::lifecycle_client::LifecycleClient;

use crate::{Client, Error, LinkedDevice};

/// The six digits that both phones show for a recovery, so that the owner approves the right device.
pub fn recovery_check_code(recovery: &AccountRecoveryId) -> String {
    let [a, b, c, d, ..] = recovery.0;
    format!("{:06}", u32::from_be_bytes([a, b, c, d]) % 1_000_000)
}

impl Client {
    /// Ends the session of `linked`, which must be the primary, and with `end_companions` all others. The account's
    /// next recovery has no waiting period.
    ///
    /// After SET_VERSION_CONFLICT, call again with a new request id. After EPOCH_CHANGED, also update `linked`.
    pub async fn sign_out_primary(
        &self,
        linked: &LinkedDevice,
        end_companions: bool,
        request: RequestId,
    ) -> Result<pb::SignOutPrimaryReply, Error> {
        let hash = request_hash::sign_out_primary(&linked.account, end_companions);
        let message = || pb::SignOutPrimaryRequest {
            proof: Some(linked.sign(METHOD_SIGN_OUT_PRIMARY, request, &hash)),
            end_companions,
            home_region: linked.home_region.clone(),
            ..Default::default()
        };
        let call = self.with_metadata(async |c, r| LifecycleClient::new(c).sign_out_primary(r).await);
        self.signed(&[linked.signing()], message, call).await
    }

    /// Ends the waiting period of a recovery, so that the new device can complete it. `linked` must be the primary,
    /// whose owner has compared the [`recovery_check_code`]. Returns false if that recovery is not pending.
    pub async fn approve_recovery(
        &self,
        linked: &LinkedDevice,
        recovery: &AccountRecoveryId,
        request: RequestId,
    ) -> Result<bool, Error> {
        let hash = cancel_hash(&linked.account, recovery);
        let message = || pb::ApproveRecoveryRequest {
            proof: Some(linked.sign(METHOD_APPROVE, request, &hash)),
            recovery: raw(recovery.as_bytes()),
            home_region: linked.home_region.clone(),
            ..Default::default()
        };
        let call = async |c, r| LifecycleClient::new(c).approve_recovery(r).await;
        Ok(self.signed(&[linked.signing()], message, call).await?.approved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_code_is_six_digits_of_the_first_four_bytes() {
        for (first, code) in [(0, "000000"), (0x0102_0304, "909060"), (1_000_042, "000042"), (u32::MAX, "967295")] {
            let mut id = AccountRecoveryId([0xaa; 16]);
            id.0[..4].copy_from_slice(&first.to_be_bytes());
            assert_eq!(recovery_check_code(&id), code);
        }
    }
}
