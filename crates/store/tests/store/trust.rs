//! The formats of cluster version 4 for admitted machines and refused certificates.

use kindred_core::cluster::registry::{Registry, RegistryStep};
use kindred_core::cluster::trust::{CertificateId, Machine, TrustStep};
use kindred_core::id::Digest;
use kindred_core::linking::StepContext;
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::command::Command;
use kindred_store::codec;

use crate::support::{Golden, check_entry, check_record, entry_of};

fn steps() -> [RegistryStep; 4] {
    let machine = Machine { certificate: vec![1, 2, 3], key: Digest([1; 32]), address: "a:7400".into() };
    [
        TrustStep::Admit { name: "a".into(), machine },
        TrustStep::Remove { name: "b".into(), key: Digest([2; 32]) },
        TrustStep::Refuse { id: CertificateId::new("c.example"), note: "stolen".into() },
        TrustStep::Allow { id: CertificateId::new("d.example") },
    ]
    .map(RegistryStep::Trust)
}

pub fn commands() -> Vec<Command> {
    steps().map(Command::Registry).into()
}

#[test]
fn round_trips_and_matches_golden_file() {
    let context = StepContext { operator: Some("ops"), now_ms: 1, wall_ms: 2 };
    let registry = steps().iter().try_fold(Registry::default(), |registry, step| registry.after_in(step, &context));
    let record = Record::Registry(registry.unwrap());
    let mut golden = Golden::default();
    golden.add_all("entry", commands().into_iter().map(entry_of), codec::encode_entry);
    golden.add("record", &codec::encode_record(&record));
    check_record(&Key::Registry, record);
    commands().into_iter().map(entry_of).for_each(check_entry);
    golden.check(include_str!("golden_trust.txt"));
}
