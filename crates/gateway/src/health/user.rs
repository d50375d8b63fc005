//! What a request says about its user, and about the step at which the user is.

use std::net::IpAddr;

use http::HeaderMap;
use http::header::{ORIGIN, USER_AGENT};
use kindred_admission::AddressPrefix;
use kindred_health::sources;
use kindred_health::steps::labels::{APP_VERSION, APPROVER_PREFIX, GATEWAY, PLATFORM, is_phone};
use kindred_health::steps::{Attempt, Labels, Step};
use kindred_wire::app::{APP_METADATA, App};
use kindred_wire::labels::{ClientLabels, LABELS_METADATA, PROBE_PLATFORM};

use crate::rpc::methods;

#[derive(Clone, Copy)]
pub(crate) struct User<'a> {
    pub(crate) headers: &'a HeaderMap,
    pub(crate) address: IpAddr,
    /// Only a verified one, because a stranger could otherwise pose as many users.
    pub(crate) account: Option<&'a [u8]>,
}

impl User<'_> {
    /// `None` for the probe.
    pub(super) fn labels(&self, gateway: &str, step: Step) -> Option<Labels> {
        let prefix = if matches!(step, Step::Scan | Step::Approve) { APPROVER_PREFIX } else { "" };
        let mut labels = Labels::default();
        match client_app(self.headers) {
            Some(app) if app.platform == PROBE_PLATFORM => return None,
            Some(app) => {
                labels.push_as(prefix, PLATFORM, &app.platform);
                labels.push_as(prefix, APP_VERSION, &app.version);
            }
            // A preflight has none of the app's headers.
            None if self.headers.get(USER_AGENT).is_some_and(|agent| agent == PROBE_PLATFORM) => return None,
            None if self.headers.contains_key(ORIGIN) => labels.push_as(prefix, PLATFORM, "web"),
            None => {}
        }
        labels.push_as(prefix, GATEWAY, gateway);
        labels.push_client(prefix, &client_labels(self.headers));
        Some(labels)
    }

    pub(super) fn attempt(&self) -> Attempt {
        let address = sources::of_address(AddressPrefix::of(self.address).as_bytes());
        Attempt::new(&Vec::from_iter(self.account.map(sources::of_account).into_iter().chain([address])), &[])
    }
}

pub(crate) fn client_app(headers: &HeaderMap) -> Option<App> {
    App::parse(headers.get(APP_METADATA)?.to_str().ok()?)
}

pub(crate) fn client_labels(headers: &HeaderMap) -> ClientLabels {
    headers.get(LABELS_METADATA).and_then(|value| value.to_str().ok()).map(ClientLabels::parse).unwrap_or_default()
}

/// The step that fails if a request is refused. A prefix and the allow list are ignored, because they may be the fault.
pub(crate) fn step_of(path: &str, headers: &HeaderMap) -> Option<Step> {
    let method = methods::find(&path[path.rfind("/kindred.")?..], &[])?;
    Some(match method.name().split_once('/')? {
        // A client that gets no nonce still makes its call, which says more about the step.
        ("Status" | "Keys" | "Nonces", _) => return None,
        ("AccountRecovery", _) | (_, "Register" | "Join") => Step::SignIn,
        (_, "ScanTicket") => Step::Scan,
        (_, "ApproveTicket" | "DenyTicket") => Step::Approve,
        (_, "GetCluster") if client_app(headers).is_some_and(|app| is_phone(&app.platform)) => Step::SignIn,
        ("Pairing", _) | (_, "GetCluster") => Step::Open,
        ("Handoff", _) => Step::History,
        _ => Step::Connect,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_join_and_the_first_call_of_a_phone_are_part_of_signing_in() {
        let step = |path, app| {
            let name = http::HeaderName::from_static(APP_METADATA);
            step_of(path, &HeaderMap::from_iter([(name, http::HeaderValue::from_static(app))])).unwrap()
        };
        assert_eq!(step("/kindred.account.v1.Logins/Join", "web/1"), Step::SignIn);
        let first = ["android/1", "web/1"].map(|app| step("/kindred.account.v1.Account/GetCluster", app));
        assert_eq!(first, [Step::SignIn, Step::Open]);
        assert_eq!(step_of("/kindred.session.v1.Nonces/GetNonce", &HeaderMap::new()), None);
    }

    #[test]
    fn the_preflight_of_the_probe_is_no_user() {
        let headers = HeaderMap::from_iter([(USER_AGENT, http::HeaderValue::from_static(PROBE_PLATFORM))]);
        let user = User { headers: &headers, address: [127, 0, 0, 1].into(), account: None };
        assert_eq!(user.labels("gw", Step::Open), None);
    }
}
