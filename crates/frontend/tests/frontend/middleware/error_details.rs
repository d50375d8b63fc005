//! Every error status has details, including those that tonic generates.

use std::sync::Arc;

use crate::support::{Cluster, FailpointLog, Groups, MemoryShards};
use kindred_core::id::RegionIndex;
use kindred_frontend::middleware::router::Router;
use kindred_wire::reason::Reason;
use tonic::{Code, Status};
use tower::ServiceExt as _;

async fn status_of(path: &str, body: &str) -> Status {
    let cluster = Cluster::start().await;
    let shards = Arc::new(MemoryShards::at(Groups::new(), RegionIndex(0)));
    let routes = kindred_frontend::services(shards, Arc::new(FailpointLog::default()), cluster.env.clone());
    let request = http::Request::post(path).header("content-type", "application/grpc").body(body.to_owned()).unwrap();
    let response = Router::without_authz(&routes, &cluster.env).oneshot(request).await.unwrap();
    Status::from_header_map(response.headers()).expect("trailers-only")
}

#[tokio::test]
async fn tonic_errors_have_details() {
    let validate = "/kindred.session.v1.Session/Validate";
    for (path, body, code) in [
        ("/kindred.session.v1.Session/NoSuchMethod", "", Code::Unimplemented),
        ("/no.such.Service/Method", "", Code::Unimplemented),
        // Invalid protobuf; truncated; declares a megabyte; unsupported compression; empty body.
        (validate, "\0\0\0\0\x03\x0f\x0f\x0f", Code::InvalidArgument),
        (validate, "\0\0\0\0\x7fabc", Code::InvalidArgument),
        (validate, "\0\0\x10\0\0", Code::InvalidArgument),
        (validate, "\x01\0\0\0\x03abc", Code::InvalidArgument),
        (validate, "", Code::InvalidArgument),
        // Well-formed, but refused by the service.
        (validate, "\0\0\0\0\0", Code::InvalidArgument),
    ] {
        let status = status_of(path, body).await;
        assert_eq!((status.code(), Reason::of(&status)), (code, Some(Reason::InvalidRequest)), "{path} {body:?}");
    }
}
