//! Exchanges claims and credit with the gateways, in the metadata of `OpenTicket`.

use kindred_admission::{CREDIT_METADATA, Claim, Credit, Priority, Scope};
use kindred_core::mutant;
use kindred_wire::reason::Reason;
use tonic::metadata::MetadataMap;
use tonic::{Response, Status};

use super::Admission;
use crate::metrics;

/// `None` for a caller that knows no credit.
pub(crate) fn claim_of(metadata: &MetadataMap) -> Option<Claim> {
    let text = metadata.get(CREDIT_METADATA)?.to_str().ok()?;
    mutant!(let text = &crate::mutants::inflate_claim(text));
    Claim::parse(text)
}

impl Admission {
    /// Runs `open`, and adds the caller's credit to its reply or error.
    pub(crate) async fn with_credit<T>(
        &self,
        claim: Option<Claim>,
        open: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<Response<T>, Status> {
        let Some((claim, controls)) = claim.zip(self.controls.as_ref()) else { return open.await };
        controls.credit.observe_claim(claim);
        if claim.refusals > 0 {
            count_delegated_refusals(claim.refusals.into());
        }
        let mut result = open.await;
        let credit = controls.credit.credit();
        let per_second = if let Credit::PerSecond(rate) = credit { rate.get() } else { 0 };
        ::metrics::gauge!(metrics::ADMISSION_CREDIT).set(per_second);
        if let Ok(value) = credit.to_string().parse() {
            result.as_mut().map_or_else(Status::metadata_mut, Response::metadata_mut).insert(CREDIT_METADATA, value);
        }
        result
    }
}

/// A gateway has refused these calls for this node, so alerts and dashboards must see them as its overload.
fn count_delegated_refusals(count: u64) {
    let priority = Priority::NewPairing.name();
    ::metrics::counter!(metrics::REFUSALS, "reason" => Reason::Overloaded.name()).increment(count);
    ::metrics::counter!(metrics::ADMISSION_REFUSALS, "scope" => Scope::Node.name(), "priority" => priority)
        .increment(count);
}
