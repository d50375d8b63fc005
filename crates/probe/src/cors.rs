//! The checks that a browser makes on the responses from another origin (the Fetch standard's CORS protocol).

use http::header::{ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS};
use http::{HeaderMap, HeaderName, HeaderValue};

use super::problem::Problem;

/// The response headers that the SDK reads.
const NEEDED_HEADERS: [&str; 5] = [
    "grpc-status",
    "grpc-message",
    "grpc-status-details-bin",
    kindred_client::dpop::NONCE_HEADER,
    kindred_wire::nonce::METADATA,
];

pub(super) fn problem(cause: String) -> Problem {
    let advice = "Check that the server allows the probe's --origin (on a gateway, with --allow-origin), and that \
                  proxies pass OPTIONS requests and leave CORS headers alone.";
    Problem::new("CORS", cause, advice)
}

pub(super) fn check_preflight(origin: &HeaderValue, request: &HeaderMap, response: &HeaderMap) -> Result<(), Problem> {
    check_origin(origin, response)?;
    match request.keys().find(|name| !lists(response, ACCESS_CONTROL_ALLOW_HEADERS, name.as_str())) {
        Some(name) => Err(problem(format!("Access-Control-Allow-Headers lacks {name}"))),
        None => Ok(()),
    }
}

pub(super) fn check_response(origin: &HeaderValue, response: &HeaderMap) -> Result<(), Problem> {
    check_origin(origin, response)?;
    let is_hidden = |name: &&str| response.contains_key(*name) && !lists(response, ACCESS_CONTROL_EXPOSE_HEADERS, name);
    match NEEDED_HEADERS.into_iter().find(is_hidden) {
        Some(name) => Err(problem(format!("Access-Control-Expose-Headers lacks {name}, so a page cannot read it"))),
        None => Ok(()),
    }
}

fn check_origin(origin: &HeaderValue, response: &HeaderMap) -> Result<(), Problem> {
    let allowed: Vec<_> = response.get_all(ACCESS_CONTROL_ALLOW_ORIGIN).iter().collect();
    match allowed[..] {
        [only] if only == origin || only == "*" => Ok(()),
        [] => Err(problem("the response has no Access-Control-Allow-Origin".to_owned())),
        _ => Err(problem(format!("Access-Control-Allow-Origin is {allowed:?}, and a browser needs {origin:?} once"))),
    }
}

fn lists(response: &HeaderMap, list: HeaderName, name: &str) -> bool {
    let values = response.get_all(list).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim).any(|item| item == "*" || item.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_pass_only_if_a_browser_would_accept_them() {
        let origin = HeaderValue::from_static("https://a");
        let mut needed = HeaderMap::new();
        needed.insert("dpop-nonce", HeaderValue::from_static("1"));
        for (origins, list, is_accepted) in [
            ("https://a", "date, DPoP-Nonce", true),
            ("*", "*", true),
            ("https://a", "dpop", false),
            ("", "*", false),
            ("https://a/", "*", false),
            ("https://a *", "*", false),
            ("https://a,https://b", "*", false),
        ] {
            let mut response = needed.clone();
            for allowed in origins.split_whitespace() {
                response.append(ACCESS_CONTROL_ALLOW_ORIGIN, allowed.parse().unwrap());
            }
            response.insert(ACCESS_CONTROL_ALLOW_HEADERS, list.parse().unwrap());
            response.insert(ACCESS_CONTROL_EXPOSE_HEADERS, list.parse().unwrap());
            assert_eq!(check_preflight(&origin, &needed, &response).is_ok(), is_accepted, "{origins}; {list}");
            assert_eq!(check_response(&origin, &response).is_ok(), is_accepted, "{origins}; {list}");
        }
    }
}
