//! The method table is consistent, and treats released methods as their release did.

use kindred_wire::caller::Role;
use kindred_wire::methods::{Access, Kind, METHODS, Method, PublicRule, position, row_of};
use prost::Message as _;

/// The roles, the public gateway's rule and the logging of each released method.
const RELEASED: &str = include_str!("methods-0.4.0.txt");

#[test]
fn released_methods_keep_their_rules() {
    for line in RELEASED.lines() {
        let method = row_of(&format!("/{}", line.split(' ').next().unwrap()));
        let released_roles = method.roles.iter().filter(|role| **role != Role::Probe);
        let roles: Vec<_> = released_roles.map(|role| format!("{role:?}")).collect();
        let public = method.public.map_or("private".to_owned(), |rule| format!("{:?},{:?}", rule.kind, rule.access));
        let logged = if method.is_logged { "logged" } else { "unlogged" };
        assert_eq!(format!("{} {} {public} {logged}", method.name(), roles.join(",")), line);
    }
}

#[test]
fn a_probe_can_only_report_and_check_health() {
    let allowed = METHODS.iter().filter(|it| it.roles.contains(&Role::Probe) && !it.path.starts_with("/grpc.health."));
    assert_eq!(allowed.map(Method::name).collect::<Vec<_>>(), ["kindred.status.v1.Gateways/ReportGateway"]);
}

#[test]
fn each_row_is_found_by_exactly_its_path() {
    assert!(METHODS.is_sorted_by(|a, b| a.path < b.path), "keep METHODS sorted by path");
    for (index, method) in METHODS.iter().enumerate() {
        assert_eq!((position(method.path), row_of(method.path).path), (Some(index), method.path));
        assert_eq!((position(method.name()), position(&method.path.to_lowercase())), (None, None));
    }
}

#[test]
fn only_calls_of_devices_have_low_priority() {
    let is_urgent_for_devices = |method: &&Method| method.public.is_some() && !method.is_low_priority();
    let urgent: Vec<_> =
        METHODS.iter().filter(is_urgent_for_devices).flat_map(|it| it.path.split('/').nth(2)).collect();
    assert_eq!(urgent, ["SignOutPrimary", "Unlink", "UnlinkOthers", "Validate", "WhySignedOut"]);
    for path in ["/kindred.raft.v1.Peer/Exchange", "/kindred.edge.v1.Revocations/Watch", "/grpc.health.v1.Health/Check"]
    {
        assert!(!row_of(path).is_low_priority(), "{path}");
    }
}

#[test]
fn columns_agree_with_the_roles() {
    for method in METHODS {
        assert!(!method.roles.is_empty(), "{}", method.path);
        assert!(method.public.is_none() || method.roles.contains(&Role::Gateway), "{}", method.path);
        assert!(!method.is_logged || method.roles.contains(&Role::Operator), "{}", method.path);
        if ["kindred.raft.", "kindred.shard."].iter().any(|prefix| method.name().starts_with(prefix)) {
            assert_eq!(method.roles, [Role::Node], "{}", method.path);
        } else if method.name().starts_with("kindred.") {
            assert!(!method.roles.contains(&Role::Node), "{}", method.path);
        }
    }
}

#[test]
fn public_rules_agree_with_the_protos() {
    let files = prost_types::FileDescriptorSet::decode(kindred_wire::pb::FILE_DESCRIPTOR_SET).unwrap().file;
    let mut found = 0;
    for (file, service) in files.iter().flat_map(|file| file.service.iter().map(move |service| (file, service))) {
        for rpc in &service.method {
            let path = format!("/{}.{}/{}", file.package(), service.name(), rpc.name());
            let Some(PublicRule { kind, access }) = row_of(&path).public else { continue };
            assert_eq!((rpc.client_streaming(), rpc.server_streaming()), (false, kind == Kind::Watch), "{path}");
            let name = rpc.input_type().rsplit('.').next().unwrap();
            let request = file.message_type.iter().find(|message| message.name() == name).unwrap();
            let has_proof = request.field.iter().any(|field| (field.name(), field.number()) == ("proof", 1));
            let needs_proof = !matches!(access, Access::Unchecked | Access::GetNonce | Access::Session(_));
            assert_eq!(has_proof, needs_proof, "{path}");
            found += 1;
        }
    }
    assert_eq!(found, METHODS.iter().filter(|method| method.public.is_some()).count());
}

#[test]
fn primary_signs_out_with_the_priority_of_an_unlink_and_events_are_for_operators() {
    let priority = |path| row_of(path).priority.label();
    assert_eq!(
        priority("/kindred.account.v1.Lifecycle/SignOutPrimary"),
        priority("/kindred.session.v1.Session/Unlink")
    );
    let events: Vec<_> = METHODS.iter().filter(|method| method.name().starts_with("kindred.events.")).collect();
    assert_eq!(events.len(), 5);
    assert!(events.iter().all(|method| method.roles == [Role::Operator] && method.public.is_none()));
}
