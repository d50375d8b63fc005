//! The `kindred.admin.v1.Trust` service. The rules are in [`kindred_core::cluster::trust`].

use std::sync::Arc;

use http::uri::Authority;
use kindred_core::cluster::registry::RegistryStep;
use kindred_core::cluster::trust::{CertificateId, Machine, Refusal, Trust, TrustError, TrustStep};
use kindred_core::id::Digest;
use kindred_core::limits::{
    ADDRESS_BYTES_MAX, MACHINE_CERTIFICATE_BYTES_MAX, MACHINES_MAX, NODE_NAME_BYTES_MAX, REFUSAL_NOTE_BYTES_MAX,
    REFUSED_CERTIFICATES_MAX,
};
use kindred_core::linking::StepContext;
use kindred_core::state_machine::command::Command;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::trust_server;
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, WHY};
use kindred_wire::tls::{ConnectionCertificates, key_fingerprint, parse_certificate_id};
use tonic::{Request, Response, Status};

use crate::request::principal::require_operator;
use crate::request::reply::invalid;
use crate::routing::ShardRouter;
use crate::routing::metadata::Metadata;
use crate::subsystems::Subsystems;

/// Turns the cause of a rejection into the failure of a field.
type Blame = fn(String) -> Failure;

pub(crate) struct TrustService {
    router: Arc<ShardRouter>,
    metadata: Arc<Metadata>,
}

impl TrustService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone(), metadata: shared.metadata.clone() }
    }

    /// Fails if refusing `id` could not be undone, for which the caller needs a node and the metadata shard's quorum.
    async fn check_refusable(
        &self,
        certificates: Option<&Arc<ConnectionCertificates>>,
        id: &CertificateId,
        blame: Blame,
    ) -> Result<(), Failure> {
        let Some(certificates) = certificates else { return Ok(()) };
        certificates.check_refusable(id).map_err(blame)?;
        let cut_off = certificates.nodes_with(id);
        if cut_off.is_empty() {
            return Ok(());
        }
        let refused = self.metadata.registry().await?.trust.refused_ids();
        if refused.contains(id) {
            return Ok(());
        }
        // A node that was refused a moment ago still counts as reachable.
        let lost: Vec<_> = refused.iter().chain([id]).flat_map(|id| certificates.nodes_with(id)).collect();
        let status = self.router.shards().shard_status(self.metadata.shard()?).await;
        let members = status.ok_or_else(|| Failure::new(Reason::ShardUnavailable))?.members;
        let voters = || members.iter().filter(|member| member.is_voter);
        let left = voters().filter(|voter| voter.is_reachable && !lost.contains(&voter.node)).count();
        match voters().find(|voter| cut_off.contains(&voter.node)) {
            Some(voter) if left <= voters().count() / 2 => Err(blame(format!(
                "refusing {id} would cut off the node `{}`, and leave the cluster without a quorum; check \
                 the name, and bring back or replace the other voters first",
                voter.node
            ))),
            _ => Ok(()),
        }
    }

    async fn submit(&self, operator: &str, step: TrustStep, blame: Blame) -> Result<(), Failure> {
        match self.metadata.submit(operator, Command::Registry(RegistryStep::Trust(step.clone()))).await {
            Err(failure) if failure.is_invalid("command") => {}
            result => return result,
        }
        // A rejection has no details, so the step is applied again to a copy. If it now succeeds, so may a retry.
        let error = self.metadata.registry().await?.trust.apply(&step, &StepContext::default()).err();
        Err(error.map_or_else(|| Failure::new(Reason::ShardUnavailable), |error| blame(explain(error))))
    }
}

#[tonic::async_trait]
impl trust_server::Trust for TrustService {
    async fn get_trust(&self, request: Request<pb::GetTrustRequest>) -> Result<Response<pb::GetTrustReply>, Status> {
        require_operator(request.extensions())?;
        let Trust { machines, refusals } = self.metadata.registry().await?.trust;
        let machine = |(name, Machine { certificate, address, .. })| pb::Machine {
            name,
            certificate: certificate.into(),
            address,
        };
        let refused = |Refusal { id, machine, note, operator, wall_ms }| pb::RefusedCertificate {
            id: id.to_string(),
            machine: machine.unwrap_or_default(),
            note,
            operator,
            wall_ms,
        };
        Ok(Response::new(pb::GetTrustReply {
            machines: machines.into_iter().map(machine).collect(),
            refused: refusals.into_iter().map(refused).collect(),
            is_enforced: certificates(&request).is_some(),
        }))
    }

    async fn admit_machine(
        &self,
        request: Request<pb::AdmitMachineRequest>,
    ) -> Result<Response<pb::AdmitMachineReply>, Status> {
        let operator = require_operator(request.extensions())?;
        let pb::AdmitMachineRequest { name, certificate, address } = request.into_inner();
        let key = machine_key(&name, &certificate)?;
        check_address(&address)?;
        let machine = Machine { certificate: certificate.into(), key, address };
        self.submit(&operator, TrustStep::Admit { name, machine }, bad_certificate).await?;
        Ok(Response::new(pb::AdmitMachineReply {}))
    }

    async fn remove_machine(
        &self,
        request: Request<pb::RemoveMachineRequest>,
    ) -> Result<Response<pb::RemoveMachineReply>, Status> {
        let operator = require_operator(request.extensions())?;
        let pb::RemoveMachineRequest { name, certificate } = request.get_ref();
        let key = machine_key(name, certificate)?;
        self.check_refusable(certificates(&request), &CertificateId::of_key(key), bad_certificate).await?;
        self.submit(&operator, TrustStep::Remove { name: name.clone(), key }, bad_certificate).await?;
        Ok(Response::new(pb::RemoveMachineReply {}))
    }

    async fn refuse_certificate(
        &self,
        request: Request<pb::RefuseCertificateRequest>,
    ) -> Result<Response<pb::RefuseCertificateReply>, Status> {
        let operator = require_operator(request.extensions())?;
        let pb::RefuseCertificateRequest { id, note } = request.get_ref();
        let id = parse_certificate_id(id).map_err(bad_id)?;
        if note.len() > REFUSAL_NOTE_BYTES_MAX {
            return Err(expected("note", format!("at most {REFUSAL_NOTE_BYTES_MAX} bytes")).into());
        }
        self.check_refusable(certificates(&request), &id, bad_id).await?;
        self.submit(&operator, TrustStep::Refuse { id, note: note.clone() }, bad_id).await?;
        Ok(Response::new(pb::RefuseCertificateReply {}))
    }

    async fn allow_certificate(
        &self,
        request: Request<pb::AllowCertificateRequest>,
    ) -> Result<Response<pb::AllowCertificateReply>, Status> {
        let operator = require_operator(request.extensions())?;
        let id = parse_certificate_id(&request.get_ref().id).map_err(bad_id)?;
        self.submit(&operator, TrustStep::Allow { id }, bad_id).await?;
        Ok(Response::new(pb::AllowCertificateReply {}))
    }
}

/// `None` on a plaintext listener.
fn certificates<T>(request: &Request<T>) -> Option<&Arc<ConnectionCertificates>> {
    request.extensions().get()
}

/// Validates a machine's name and certificate, which every machine copies into its files.
fn machine_key(name: &str, certificate: &[u8]) -> Result<Digest, Failure> {
    let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if !is_word || !(1..=NODE_NAME_BYTES_MAX).contains(&name.len()) {
        return Err(expected("name", format!("1 to {NODE_NAME_BYTES_MAX} characters of A-Z a-z 0-9 . _ -")));
    }
    if certificate.len() > MACHINE_CERTIFICATE_BYTES_MAX {
        return Err(bad_certificate(format!("the certificate is larger than {MACHINE_CERTIFICATE_BYTES_MAX} bytes")));
    }
    key_fingerprint(certificate).map_err(|why| bad_certificate(format!("{why}; send one certificate in DER")))
}

fn check_address(address: &str) -> Result<(), Failure> {
    let is_dialable = |parsed: Authority| !parsed.host().is_empty() && parsed.port_u16().is_some_and(|port| port > 0);
    if address.len() <= ADDRESS_BYTES_MAX && !address.contains(['@', ',']) && address.parse().is_ok_and(is_dialable) {
        return Ok(());
    }
    Err(expected("address", format!("host:port, in at most {ADDRESS_BYTES_MAX} bytes")))
}

fn explain(error: TrustError) -> String {
    match error {
        TrustError::TooLong => "a field of the request is over its limit".to_owned(),
        TrustError::NameTaken => "a machine of this name is admitted with another certificate; choose another name, \
             or remove that machine with `kindred setup remove`"
            .to_owned(),
        TrustError::KeyInUse(name) => {
            format!("this key belongs to the machine `{name}`; to refuse it, run `kindred setup remove {name}`")
        }
        TrustError::KeyRefused => "the cluster refuses this machine's key; join again with a new key".to_owned(),
        TrustError::TooManyMachines => {
            format!("{MACHINES_MAX} machines are admitted, which is the limit; remove one with `kindred setup remove`")
        }
        TrustError::TooManyRefusals => format!(
            "{REFUSED_CERTIFICATES_MAX} certificates are refused, which is the limit; run `kindred ctl certificate \
             allow` for those that have expired"
        ),
    }
}

fn bad_id(why: String) -> Failure {
    expected("id", "a SPIFFE ID, a DNS name, or sha256: and a key's fingerprint").with(WHY, why)
}

fn bad_certificate(why: String) -> Failure {
    expected("certificate", "the machine's own CA certificate, in DER").with(WHY, why)
}

fn expected(field: &'static str, valid: impl ToString) -> Failure {
    invalid(field).expecting(valid)
}
