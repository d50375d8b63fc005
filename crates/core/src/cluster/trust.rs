//! The admitted machines and the refused certificates, which are part of the node registry.
//!
//! **Invariant:** no admitted machine has a refused key, and an operator's refusal stays until it is lifted (I55).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::id::Digest;
use crate::limits::{
    ADDRESS_BYTES_MAX, CERTIFICATE_ID_BYTES_MAX, MACHINE_CERTIFICATE_BYTES_MAX, MACHINES_MAX, NODE_NAME_BYTES_MAX,
    REFUSAL_NOTE_BYTES_MAX, REFUSED_CERTIFICATES_MAX, REMOVED_MACHINES_MAX,
};
use crate::linking::StepContext;

/// Selects certificates by a SPIFFE ID, a lowercase DNS name, or the fingerprint of a key in their chain.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CertificateId(String);

impl CertificateId {
    /// The start of a key's fingerprint. No name starts like this.
    pub const KEY_PREFIX: &str = "sha256:";

    /// Wraps text that is already in its canonical form.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The id of the key whose DER SubjectPublicKeyInfo has this SHA-256 digest.
    pub fn of_key(digest: Digest) -> Self {
        Self(format!("{}{digest}", Self::KEY_PREFIX))
    }

    /// The name, or `None` for a key.
    pub fn name(&self) -> Option<&str> {
        (!self.0.starts_with(Self::KEY_PREFIX)).then_some(self.0.as_str())
    }
}

impl fmt::Display for CertificateId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A machine that issues its own certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Machine {
    /// Its CA certificate, in DER.
    pub certificate: Vec<u8>,
    /// The fingerprint of that certificate's key. The proposer computes it, so that replicas parse no X.509.
    pub key: Digest,
    /// The `host:port` of its node's client API.
    pub address: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub id: CertificateId,
    /// The machine whose removal added this refusal; `None` if an operator asked for it.
    pub machine: Option<String>,
    pub note: String,
    pub operator: String,
    pub wall_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrustStep {
    /// Adds a machine, or updates its address.
    Admit {
        name: String,
        machine: Machine,
    },
    /// Refuses the key, and removes the machine if it still has that key.
    Remove {
        name: String,
        key: Digest,
    },
    Refuse {
        id: CertificateId,
        note: String,
    },
    Allow {
        id: CertificateId,
    },
}

/// Why a [`TrustStep`] is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrustError {
    /// A field is over its limit.
    TooLong,
    /// The name is admitted with another certificate.
    NameTaken,
    /// The key belongs to the admitted machine of this name.
    KeyInUse(String),
    KeyRefused,
    TooManyMachines,
    TooManyRefusals,
}

#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Trust {
    /// By name.
    pub machines: BTreeMap<String, Machine>,
    /// Oldest first, with at most one for each id.
    pub refusals: Vec<Refusal>,
}

impl Trust {
    pub fn refused_ids(&self) -> BTreeSet<CertificateId> {
        self.refusals.iter().map(|refusal| refusal.id.clone()).collect()
    }

    /// Applies `step`. A repeat or a rejected step changes nothing.
    pub fn apply(&mut self, step: &TrustStep, context: &StepContext<'_>) -> Result<(), TrustError> {
        if !step.is_within_limits() {
            return Err(TrustError::TooLong);
        }
        let operator = context.operator.unwrap_or_default().to_owned();
        let refusal = |id, machine, note| Refusal { id, machine, note, operator, wall_ms: context.wall_ms };
        match step {
            TrustStep::Admit { name, machine } => self.admit(name, machine),
            TrustStep::Remove { name, key } => {
                self.remove(refusal(CertificateId::of_key(*key), Some(name.clone()), String::new()))
            }
            TrustStep::Refuse { id, note } => self.refuse(refusal(id.clone(), None, note.clone())),
            TrustStep::Allow { id } => {
                self.refusals.retain(|refusal| refusal.id != *id);
                Ok(())
            }
        }
    }

    fn admit(&mut self, name: &str, machine: &Machine) -> Result<(), TrustError> {
        let key = CertificateId::of_key(machine.key);
        if self.is_refused(&key) {
            return Err(TrustError::KeyRefused);
        }
        self.require_unused(&key, Some(name))?;
        match self.machines.get(name) {
            Some(admitted) if admitted.certificate != machine.certificate => Err(TrustError::NameTaken),
            None if self.machines.len() >= MACHINES_MAX => Err(TrustError::TooManyMachines),
            _ => {
                self.machines.insert(name.to_owned(), machine.clone());
                Ok(())
            }
        }
    }

    /// Never fails for lack of room. It forgets the oldest removed machine, which has left the trust files anyway.
    fn remove(&mut self, refusal: Refusal) -> Result<(), TrustError> {
        self.require_unused(&refusal.id, refusal.machine.as_deref())?;
        self.machines.retain(|_, machine| CertificateId::of_key(machine.key) != refusal.id);
        if !self.is_refused(&refusal.id) {
            self.refusals.push(refusal);
        }
        if self.refusals.iter().filter(|it| it.machine.is_some()).count() > REMOVED_MACHINES_MAX
            && let Some(oldest) = self.refusals.iter().position(|it| it.machine.is_some())
        {
            self.refusals.remove(oldest);
        }
        Ok(())
    }

    fn refuse(&mut self, refusal: Refusal) -> Result<(), TrustError> {
        self.require_unused(&refusal.id, None)?;
        let by_operators = || self.refusals.iter().filter(|it| it.machine.is_none());
        if by_operators().any(|it| it.id == refusal.id) {
            return Ok(());
        }
        if by_operators().count() >= REFUSED_CERTIFICATES_MAX {
            return Err(TrustError::TooManyRefusals);
        }
        // It replaces the entry of a removed machine, which could be forgotten.
        self.refusals.retain(|it| it.id != refusal.id);
        self.refusals.push(refusal);
        Ok(())
    }

    fn is_refused(&self, id: &CertificateId) -> bool {
        self.refusals.iter().any(|refusal| refusal.id == *id)
    }

    /// Fails if `id` is the key of an admitted machine other than `except`.
    fn require_unused(&self, id: &CertificateId, except: Option<&str>) -> Result<(), TrustError> {
        match self.machines.iter().find(|(_, machine)| CertificateId::of_key(machine.key) == *id) {
            Some((name, _)) if Some(name.as_str()) != except => Err(TrustError::KeyInUse(name.clone())),
            _ => Ok(()),
        }
    }
}

impl TrustStep {
    fn is_within_limits(&self) -> bool {
        match self {
            Self::Admit { name, machine } => {
                name.len() <= NODE_NAME_BYTES_MAX
                    && machine.certificate.len() <= MACHINE_CERTIFICATE_BYTES_MAX
                    && machine.address.len() <= ADDRESS_BYTES_MAX
            }
            Self::Remove { name, .. } => name.len() <= NODE_NAME_BYTES_MAX,
            Self::Refuse { id, note } => id.0.len() <= CERTIFICATE_ID_BYTES_MAX && note.len() <= REFUSAL_NOTE_BYTES_MAX,
            Self::Allow { id } => id.0.len() <= CERTIFICATE_ID_BYTES_MAX,
        }
    }
}
