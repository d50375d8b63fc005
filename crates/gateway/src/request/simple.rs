//! Calls that a page on another origin can make without a CORS preflight. They are gRPC-Web with the content type
//! `text/plain`, and have their labels in the query. The origin rule applies to them as to any request.

use http::HeaderValue;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use kindred_wire::app::APP_METADATA;
use kindred_wire::labels::LABELS_METADATA;

use super::Protocol;

/// The calls before a QR code. Neither takes a credential in a header.
const METHODS: [&str; 2] = [".Nonces/GetNonce", ".Pairing/OpenTicket"];

/// Gives such a call the headers of an ordinary one.
pub(super) fn normalize(Parts { uri, headers, .. }: &mut Parts) {
    let is_plain = headers.get(CONTENT_TYPE).is_some_and(|it| it == "text/plain");
    if !is_plain || !METHODS.iter().any(|method| uri.path().ends_with(method)) {
        return;
    }
    headers.insert(CONTENT_TYPE, Protocol::GrpcWeb.content_type());
    for (name, value) in form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()) {
        let name = [APP_METADATA, LABELS_METADATA].into_iter().find(|known| *known == name);
        if let (Some(name), Ok(value)) = (name, HeaderValue::from_str(&value)) {
            headers.insert(name, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(target: &str) -> Vec<String> {
        let request = http::Request::post(target).header(CONTENT_TYPE, "text/plain").body(());
        let mut parts = request.unwrap().into_parts().0;
        normalize(&mut parts);
        parts.headers.iter().map(|(name, value)| format!("{name}: {}", value.to_str().unwrap())).collect()
    }

    #[test]
    fn only_the_labels_of_two_methods_become_headers() {
        let query = "?kindred-app=web%2F1%2520b&kindred-labels=a%0D%0Ab&x-forwarded-for=192.0.2.1&kindred-gateway=b";
        assert_eq!(
            headers(&format!("/kindred.pairing.v1.Pairing/OpenTicket{query}")),
            ["content-type: application/grpc-web+proto", "kindred-app: web/1%20b"]
        );
        assert_eq!(headers(&format!("/kindred.pairing.v1.Pairing/ScanTicket{query}")), ["content-type: text/plain"]);
    }
}
