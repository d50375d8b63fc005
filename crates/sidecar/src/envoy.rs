//! Envoy's external authorization over gRPC.

use http::StatusCode;
use http::header::AUTHORIZATION;
use kindred_client::dpop::{self, NONCE_HEADER, PROOF_HEADER};
use tonic::codec::CompressionEncoding::Gzip;
use tonic::{Code, Request, Response, Status};

use self::pb::attribute_context::HttpRequest;
pub(super) use self::pb::authorization_server::SERVICE_NAME;
use self::pb::authorization_server::{Authorization, AuthorizationServer};
use self::pb::check_response::HttpResponse;
use super::dpop::Checker;
use super::response::{AuthResponse, authorize};

#[allow(clippy::all)]
mod pb {
    tonic::include_proto!("envoy.service.auth.v3");
}

/// Maximum request size: room for the client's headers (Envoy's default limit is 60 KiB) and Envoy's attributes.
const REQUEST_BYTES_MAX: usize = 128 * 1024;

pub(super) struct AuthorizationService(Checker);

pub(super) fn service(checker: Checker) -> AuthorizationServer<AuthorizationService> {
    AuthorizationServer::new(AuthorizationService(checker))
        .accept_compressed(Gzip)
        .max_decoding_message_size(REQUEST_BYTES_MAX)
}

#[tonic::async_trait]
impl Authorization for AuthorizationService {
    async fn check(&self, request: Request<pb::CheckRequest>) -> Result<Response<pb::CheckResponse>, Status> {
        self.0.catch_up().await;
        let http = http_request(request.into_inner());
        let url = dpop::request_url(&http.scheme, &http.host, &http.path);
        let request = authorization(&http).and_then(dpop::parse_authorization).map(|(scheme, token)| dpop::Request {
            method: &http.method,
            url: &url,
            scheme,
            token,
            proofs: values(&http, PROOF_HEADER),
        });
        Ok(Response::new(to_check_response(authorize(&self.0, request.as_ref()))))
    }
}

fn http_request(request: pb::CheckRequest) -> HttpRequest {
    request.attributes.and_then(|attributes| attributes.request?.http).unwrap_or_default()
}

/// The values of the client's header `name`. One that is not UTF-8 is empty.
fn values<'a>(http: &'a HttpRequest, name: &str) -> Vec<&'a str> {
    if let Some(joined) = http.headers.get(name) {
        return vec![joined.as_str()];
    }
    let raw =
        http.header_map.iter().flat_map(|map| &map.headers).filter(|header| header.key.eq_ignore_ascii_case(name));
    raw.map(|header| str::from_utf8(&header.raw_value).unwrap_or_default()).collect()
}

/// Returns the client's `Authorization` header if there is exactly one. Of two, upstream services might use the other.
fn authorization(http: &HttpRequest) -> Option<&str> {
    <[&str; 1]>::try_from(values(http, AUTHORIZATION.as_str())).ok().map(|[only]| only)
}

fn to_header_options(headers: Vec<(&'static str, String)>) -> Vec<pb::HeaderValueOption> {
    let options = headers.into_iter().map(|(key, value)| pb::HeaderValueOption {
        header: Some(pb::HeaderValue { key: key.to_owned(), value, ..Default::default() }),
        // Overwrite any header of this name that the client sent.
        append: Some(false),
    });
    options.collect()
}

fn to_check_response(auth: AuthResponse) -> pb::CheckResponse {
    let (code, response) = match auth.code {
        StatusCode::OK => {
            let (to_client, to_upstream) = auth.headers.into_iter().partition(|(name, _)| *name == NONCE_HEADER);
            let headers = to_header_options(to_upstream);
            let response_headers_to_add = to_header_options(to_client);
            (Code::Ok, HttpResponse::OkResponse(pb::OkHttpResponse { headers, response_headers_to_add }))
        }
        http_status => {
            let code =
                if http_status == StatusCode::SERVICE_UNAVAILABLE { Code::Unavailable } else { Code::Unauthenticated };
            let status = Some(pb::HttpStatus { code: http_status.as_u16().into() });
            let denied = pb::DeniedHttpResponse { status, headers: to_header_options(auth.headers), body: auth.body };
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
        let http = Some(HttpRequest { headers, header_map, ..HttpRequest::default() });
        let request = Some(pb::attribute_context::Request { http });
        pb::CheckRequest { attributes: Some(pb::AttributeContext { request }) }
    }

    #[test]
    fn only_single_authorization_header_is_accepted() {
        let found = |headers: &[_], raw: &[_]| authorization(&http_request(request(headers, raw))).map(str::to_owned);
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
            let http = pb::CheckRequest::decode(bytes).map(http_request).unwrap_or_default();
            let Some(found) = authorization(&http) else { return };
            assert!(bytes.windows(found.len().max(1)).any(|part| part.starts_with(found.as_bytes())));
        });
    }
}
