//! The method table is complete, and its roles are enforced.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::support::{Cluster, FailpointLog, Groups, MemoryShards};
use kindred_core::id::RegionIndex;
use kindred_frontend::middleware::router::Router;
use kindred_wire::caller::{Caller, Role};
use kindred_wire::methods::{METHODS, Method};
use kindred_wire::reason::Reason;
use kindred_wire::status::metadata;
use tonic::{Code, Status};
use tower::ServiceExt as _;

/// Third-party services that a node also serves.
const THIRD_PARTY: [&str; 2] = ["grpc.health.v1.", "grpc.reflection."];

/// Every method that is declared in proto/, as `package.Service/Method`.
fn declared() -> BTreeSet<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto");
    let mut files = Vec::new();
    let mut open = vec![root.clone()];
    while let Some(dir) = open.pop() {
        for entry in std::fs::read_dir(&dir).unwrap() {
            let path: PathBuf = entry.unwrap().path();
            if path.is_dir() {
                open.push(path);
            } else if path.extension().is_some_and(|extension| extension == "proto") {
                files.push(path);
            }
        }
    }
    let set = protox::compile(&files, [root]).unwrap();
    let mut methods = BTreeSet::new();
    for file in set.file {
        for service in &file.service {
            for method in &service.method {
                methods.insert(format!("{}.{}/{}", file.package(), service.name(), method.name()));
            }
        }
    }
    assert!(methods.len() >= 18, "proto/ was not found");
    methods
}

#[test]
fn table_matches_declared_methods() {
    let ours =
        METHODS.iter().map(Method::name).filter(|name| !THIRD_PARTY.iter().any(|prefix| name.starts_with(prefix)));
    let listed: BTreeSet<_> = ours.map(str::to_owned).collect();
    let declared = declared();
    let missing: Vec<_> = declared.difference(&listed).collect();
    let unknown: Vec<_> = listed.difference(&declared).collect();
    assert!(missing.is_empty() && unknown.is_empty(), "missing {missing:?}, unknown {unknown:?}");
}

/// Sends an empty request to `path` and returns its status, which is OK unless the call is refused immediately.
async fn status(path: &str, caller: Option<Caller>) -> Status {
    let cluster = Cluster::start().await;
    let shards = Arc::new(MemoryShards::at(Groups::new(), RegionIndex(0)));
    let routes = kindred_frontend::services(shards, Arc::new(FailpointLog::default()), cluster.env.clone());
    let routes = Router::new(&routes, &cluster.env);
    let mut request =
        http::Request::post(path).header("content-type", "application/grpc").body("\0\0\0\0\0".to_owned()).unwrap();
    if let Some(caller) = caller {
        request.extensions_mut().insert(caller);
    }
    let response = routes.oneshot(request).await.unwrap();
    Status::from_header_map(response.headers()).unwrap_or_else(|| Status::new(Code::Ok, ""))
}

#[tokio::test]
async fn table_is_enforced_for_every_method_and_role() {
    for listed in METHODS {
        for role in Role::ALL {
            let status = status(listed.path, Some(Caller::anonymous(role))).await;
            // A service also returns CALLER_NOT_ALLOWED for a missing proof. Only the table's refusal includes the
            // role.
            let is_forbidden =
                Reason::of(&status) == Some(Reason::CallerNotAllowed) && metadata(&status).contains_key("role");
            assert_eq!(is_forbidden, !listed.roles.contains(&role), "{} by {role:?}: {status:?}", listed.path);
            if is_forbidden {
                assert_eq!(status.code(), Code::PermissionDenied);
                assert_eq!(metadata(&status).get("role").map(String::as_str), Some(role.name()));
            }
        }
    }
}

#[tokio::test]
async fn request_without_caller_is_denied() {
    for path in ["/grpc.health.v1.Health/Check", "/kindred.session.v1.Session/Validate", "/no.such.Service/Method"] {
        let status = status(path, None).await;
        assert_eq!((status.code(), Reason::of(&status)), (Code::PermissionDenied, Some(Reason::CallerNotAllowed)));
    }
}

#[tokio::test]
async fn unlisted_method_is_unimplemented() {
    for path in
        ["/kindred.session.v1.Session/Steal", "/no.such.Service/Method", "/", "//", "/kindred.session.v1.Session/"]
    {
        let status = status(path, Some(Caller::anonymous(Role::Operator))).await;
        assert_eq!((status.code(), Reason::of(&status)), (Code::Unimplemented, Some(Reason::InvalidRequest)), "{path}");
    }
}
