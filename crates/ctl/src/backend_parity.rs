//! `kindred ctl` can do all that the backend API can.

use prost_reflect::DescriptorPool;

/// Each call of the backend API, the fields of its request, and the arguments of `kindred ctl` that cover those fields.
const COMMANDS: [(&str, &str, &str); 14] = [
    ("ListSessions", "account", "account ann sessions"),
    ("SignOut", "account session compromised", "account ann unlink ID --compromised"),
    ("SignOut", "reason show_reason", "account ann unlink ID --reason left --show-reason"),
    ("SignOut", "skip_recovery_wait", "account ann sign-out-primary --skip-recovery-wait"),
    (
        "SignOutAll",
        "account reason show_reason skip_recovery_wait",
        "account ann sign-out-primary --companions end --reason left --show-reason --skip-recovery-wait",
    ),
    ("SignOutAll", "keep_primary", "account ann revoke-access"),
    ("RevokeAccess", "account reason show_reason", "account ann revoke-access --reason left --show-reason"),
    ("CancelRecovery", "account recovery reason", "account ann cancel-recovery ID --reason left"),
    ("Lock", "account reason", "account ann lock --reason left"),
    ("Unlock", "account reason", "account ann unlock --reason left"),
    ("DeleteAccount", "account reason", "account ann delete --yes --reason left"),
    ("SetName", "account name", "account ann set-name Ann"),
    ("WatchEvents", "cursor", "events --cursor CURSOR"),
    ("WatchEvents", "since_ms", "events --since 2h"),
];

#[test]
fn every_field_of_every_backend_call_has_a_command() {
    for (_, _, arguments) in COMMANDS {
        let parsed = crate::parse(["ctl"].into_iter().chain(arguments.split(' ')));
        assert_eq!(parsed.err().map(|error| error.to_string()), None, "{arguments}");
    }
    let mut pool = DescriptorPool::decode(kindred_wire::pb::FILE_DESCRIPTOR_SET).unwrap();
    pool.decode_file_descriptor_set(kindred_backend::pb::DESCRIPTOR).unwrap();
    for method in pool.get_service_by_name("kindred.backend.v1.Accounts").unwrap().methods() {
        let rows = COMMANDS.iter().filter(|(call, ..)| *call == method.name());
        let covered: Vec<_> = rows.flat_map(|(_, fields, _)| fields.split(' ')).collect();
        assert!(!covered.is_empty(), "kindred ctl has no command for {}", method.name());
        for field in method.input().fields() {
            assert!(covered.contains(&field.name()), "kindred ctl cannot set {}", field.full_name());
        }
    }
}
