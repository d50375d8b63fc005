//! Operator calls for the admitted machines and the refused certificates. All are safe to retry.

use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::trust_client::TrustClient;

use crate::{Client, Error};

impl Client {
    /// Returns the admitted machines and the refused certificates. The read is linearizable.
    pub async fn trust(&self) -> Result<pb::GetTrustReply, Error> {
        self.call(pb::GetTrustRequest {}, async |c, r| TrustClient::new(c).get_trust(r).await).await
    }

    /// Returns the admitted machines, ordered by name. The read is linearizable.
    pub async fn machines(&self) -> Result<Vec<pb::Machine>, Error> {
        Ok(self.trust().await?.machines)
    }

    /// Admits a machine with its CA certificate in DER, or updates its address. It fails if the name has another
    /// certificate, or if the key is refused.
    pub async fn admit_machine(&self, name: &str, certificate: &[u8], address: &str) -> Result<(), Error> {
        let message = pb::AdmitMachineRequest {
            name: name.to_owned(),
            certificate: certificate.to_vec().into(),
            address: address.to_owned(),
        };
        self.call(message, async |c, r| TrustClient::new(c).admit_machine(r).await).await.map(drop)
    }

    /// Refuses the key of `certificate`, and removes the machine unless its name now has another key.
    pub async fn remove_machine(&self, name: &str, certificate: &[u8]) -> Result<(), Error> {
        let message = pb::RemoveMachineRequest { name: name.to_owned(), certificate: certificate.to_vec().into() };
        self.call(message, async |c, r| TrustClient::new(c).remove_machine(r).await).await.map(drop)
    }

    /// Makes every node refuse `id`: a SPIFFE ID, a DNS name, or `sha256:` and a key's fingerprint.
    pub async fn refuse_certificate(&self, id: &str, note: &str) -> Result<(), Error> {
        let message = pb::RefuseCertificateRequest { id: id.to_owned(), note: note.to_owned() };
        self.call(message, async |c, r| TrustClient::new(c).refuse_certificate(r).await).await.map(drop)
    }

    /// Lifts the refusal of `id`, if there is one.
    pub async fn allow_certificate(&self, id: &str) -> Result<(), Error> {
        let message = pb::AllowCertificateRequest { id: id.to_owned() };
        self.call(message, async |c, r| TrustClient::new(c).allow_certificate(r).await).await.map(drop)
    }
}
