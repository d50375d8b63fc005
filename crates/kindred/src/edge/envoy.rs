//! Envoy's external authorization over gRPC.

use http::StatusCode;
use http::header::AUTHORIZATION;
use kindred_client::gateway::Gateway;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::{Code, Request, Response, Status};

pub(super) use self::pb::authorization_server::SERVICE_NAME;
use self::pb::authorization_server::{Authorization, AuthorizationServer};
use self::pb::check_response::HttpResponse;
use super::response::{AuthResponse, authorize};

#[allow(clippy::all)]
mod pb {
    tonic::include_proto!("envoy.service.auth.v3");
}

/// Maximum request size: room for the client's headers (Envoy's default limit is 60 KiB) and Envoy's attributes.
const REQUEST_BYTES_MAX: usize = 128 * 1024;

pub(super) struct AuthorizationService(Gateway);

pub(super) fn service(gateway: Gateway) -> AuthorizationServer<AuthorizationService> {
    AuthorizationServer::new(AuthorizationService(gateway))
        .accept_compressed(Gzip)
        .max_decoding_message_size(REQUEST_BYTES_MAX)
}

#[tonic::async_trait]
impl Authorization for AuthorizationService {
    async fn check(&self, request: Request<pb::CheckRequest>) -> Result<Response<pb::CheckResponse>, Status> {
        let authorization = authorization(request.into_inner());
        Ok(Response::new(to_check_response(authorize(&self.0, authorization.as_deref()))))
    }
}

/// Returns the client's `Authorization` header if there is exactly one.
fn authorization(request: pb::CheckRequest) -> Option<String> {
    let mut http = request.attributes?.request?.http?;
    if let Some(only) = http.headers.remove(AUTHORIZATION.as_str()) {
        return Some(only);
    }
    let headers = http.header_map?.headers.into_iter();
    let mut found = headers.filter(|header| header.key.eq_ignore_ascii_case(AUTHORIZATION.as_str()));
    // Reject duplicates: upstream services might use a different one.
    let only = found.next().filter(|_| found.next().is_none())?;
    String::from_utf8(only.raw_value.into()).ok()
}

fn to_check_response(auth: AuthResponse) -> pb::CheckResponse {
    let headers = auth.headers.into_iter().map(|(key, value)| pb::HeaderValueOption {
        header: Some(pb::HeaderValue { key: key.to_owned(), value, ..Default::default() }),
        // Overwrite any header of this name that the client sent.
        append: Some(false),
    });
    let headers = headers.collect();
    let (code, response) = match auth.code {
        StatusCode::OK => (Code::Ok, HttpResponse::OkResponse(pb::OkHttpResponse { headers })),
        http_status => {
            let code =
                if http_status == StatusCode::SERVICE_UNAVAILABLE { Code::Unavailable } else { Code::Unauthenticated };
            let status = Some(pb::HttpStatus { code: http_status.as_u16().into() });
            let denied = pb::DeniedHttpResponse { status, headers, body: auth.body };
            (code, HttpResponse::DeniedResponse(denied))
        }
    };
    let status = Some(pb::Status { code: code.into(), message: String::new() });
    pb::CheckResponse { status, http_response: Some(response) }
}

#[cfg(test)]
mod tests {
    use kindred_test_support::fuzz;
    use prost::Message as _;

    use super::*;

    fn request(headers: &[(&str, &str)], raw: &[(&str, &str)]) -> pb::CheckRequest {
        let headers = headers.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let value = |(key, value): &(&str, &str)| pb::HeaderValue {
            key: (*key).to_owned(),
            raw_value: value.as_bytes().to_vec().into(),
            ..Default::default()
        };
        let header_map = Some(pb::HeaderMap { headers: raw.iter().map(value).collect() });
        let http = Some(pb::attribute_context::HttpRequest { headers, header_map });
        let request = Some(pb::attribute_context::Request { http });
        pb::CheckRequest { attributes: Some(pb::AttributeContext { request }) }
    }

    #[test]
    fn only_single_authorization_header_is_accepted() {
        let found = |headers: &[_], raw: &[_]| authorization(request(headers, raw));
        assert_eq!(found(&[("authorization", "Bearer a")], &[]).as_deref(), Some("Bearer a"));
        assert_eq!(found(&[], &[("x", "y"), ("Authorization", "Bearer b")]).as_deref(), Some("Bearer b"));
        assert_eq!(found(&[], &[("authorization", "Bearer a"), ("authorization", "Bearer b")]), None);
        assert_eq!(found(&[("x", "y")], &[]), None);
    }

    #[test]
    fn fuzzed_request_yields_only_contained_header() {
        let samples = [request(&[("authorization", "Bearer a")], &[]), request(&[], &[("authorization", "Bearer b")])];
        let samples = samples.iter().map(pb::CheckRequest::encode_to_vec).collect();
        fuzz::run(8, samples, 3_000, |bytes| {
            let Some(found) = pb::CheckRequest::decode(bytes).ok().and_then(authorization) else { return };
            assert!(bytes.windows(found.len().max(1)).any(|part| part.starts_with(found.as_bytes())));
        });
    }
}
