//! The admitted machines and the refused certificates.

use std::collections::BTreeMap;

use kindred_core::cluster::trust::{CertificateId, Machine, Refusal, Trust, TrustStep};

oneof_codec! {
    TrustStep = trust_step::Step in TrustStep(step), "variant of a trust step" {
        Admit { name, machine: Machine { certificate, key, address } } = AdmittedMachine,
        Remove { name, key } = RemoveMachine,
        Refuse { id, note } = RefuseCertificate,
        Allow { id },
    }
}

struct_codec! {
    Trust = Trust { machines, refusals }
    Refusal = RefusedCertificate { id, machine, note, operator, wall_ms }
}

map_codec! { BTreeMap<String, Machine> = AdmittedMachine(name, Machine { certificate, key, address }) }

value_codec!(CertificateId = String, |id| id.to_string(), |text, _| Ok(Self::new(text)));
