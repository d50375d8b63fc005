//! Admitted machines and refused certificates (I55).

use kindred_core::cluster::registry::Registry;
use kindred_core::cluster::trust::{CertificateId, Machine, Trust, TrustError, TrustStep};
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::Digest;
use kindred_core::limits::{MACHINES_MAX, REFUSED_CERTIFICATES_MAX, REMOVED_MACHINES_MAX};
use kindred_core::linking::StepContext;
use kindred_core::state::recovered;

fn key(number: usize) -> Digest {
    sha256(&[&number.to_be_bytes()])
}

fn id(number: usize) -> CertificateId {
    CertificateId::of_key(key(number))
}

fn admit(name: &str, number: usize, address: &str) -> TrustStep {
    let machine = Machine { certificate: number.to_be_bytes().into(), key: key(number), address: address.into() };
    TrustStep::Admit { name: name.into(), machine }
}

fn remove(name: &str, number: usize) -> TrustStep {
    TrustStep::Remove { name: name.into(), key: key(number) }
}

fn refuse(number: usize) -> TrustStep {
    TrustStep::Refuse { id: id(number), note: String::new() }
}

/// Also checks that neither a rejection nor a later repeat changes anything.
fn apply(trust: &mut Trust, step: TrustStep) -> Result<(), TrustError> {
    let before = trust.clone();
    let result = trust.apply(&step, &StepContext::default());
    let expected = if result.is_ok() { trust.clone() } else { before };
    assert_eq!(trust.apply(&step, &StepContext { wall_ms: 1, ..StepContext::default() }), result);
    assert_eq!(*trust, expected);
    result
}

#[test]
fn a_removed_machine_stays_out_and_its_successor_stays_in() {
    let mut trust = Trust::default();
    let in_use = || Err(TrustError::KeyInUse("a".into()));
    for (step, expected) in [
        (admit("a", 1, "a:1"), Ok(())),
        (admit("a", 2, "a:1"), Err(TrustError::NameTaken)),
        (admit("b", 1, "b:1"), in_use()),
        (remove("b", 1), in_use()),
        (refuse(1), in_use()),
        (remove("a", 1), Ok(())),
        (admit("a", 1, "a:1"), Err(TrustError::KeyRefused)),
        (admit("a", 2, "a:1"), Ok(())),
        (admit("a", 2, "moved:1"), Ok(())),
        (admit("a", 2, &"a".repeat(256)), Err(TrustError::TooLong)),
        (remove("a", 1), Ok(())),
        (refuse(3), Ok(())),
        (TrustStep::Allow { id: id(3) }, Ok(())),
    ] {
        assert_eq!(apply(&mut trust, step.clone()), expected, "{step:?}");
    }
    let recovered = recovered::registry(Registry { trust, ..Registry::default() }, "b").trust;
    assert_eq!(recovered.machines["a"].address, "moved:1");
    assert_eq!(recovered.refused_ids(), [id(1)].into());
}

#[test]
fn full_lists_neither_block_a_removal_nor_lose_an_operators_refusal() {
    let mut trust = Trust::default();
    apply(&mut trust, remove("also-refused", 0)).unwrap();
    (0..REFUSED_CERTIFICATES_MAX).for_each(|number| apply(&mut trust, refuse(number)).unwrap());
    (0..REMOVED_MACHINES_MAX).for_each(|number| apply(&mut trust, remove("old", 1_000 + number)).unwrap());
    (0..MACHINES_MAX).for_each(|number| apply(&mut trust, admit(&number.to_string(), 2_000 + number, "a:1")).unwrap());
    assert_eq!(apply(&mut trust, refuse(3_000)), Err(TrustError::TooManyRefusals));
    assert_eq!(apply(&mut trust, admit("more", 3_000, "a:1")), Err(TrustError::TooManyMachines));
    apply(&mut trust, remove("0", 2_000)).unwrap();
    let refused = trust.refused_ids();
    assert_eq!([0, 1_000, 1_001, 2_000].map(|number| refused.contains(&id(number))), [true, false, true, true]);
    assert!(!trust.machines.contains_key("0"));
}
