//! What gateways observed about a link request. It helps the owner to notice a request from someone else.

use kindred_process::text::escaped;
use kindred_wire::pb::pairing::v1::{NetworkMatch, RequestContext, ScanTicketReply};
use serde_json::{Value, json};

const INCIDENT_WARNING: &str = "WARNING: The service has a problem, and scammers use such times to send fake codes. \
    Support never asks you to scan or type a code. Approve only a device that is in front of you.";

pub(super) fn to_json(context: &RequestContext) -> Value {
    let network = match context.network() {
        NetworkMatch::Same => "same",
        NetworkMatch::Different => "different",
        NetworkMatch::Unspecified => "unknown",
    };
    json!({
        "network": network, "place": context.place, "approver_place": context.approver_place,
        "origin": context.origin, "mismatch": warning(context).is_some(),
    })
}

/// Rows for the description of a request. An unknown place or origin has none.
pub(super) fn rows(context: &RequestContext) -> impl Iterator<Item = (&'static str, String)> {
    let network = match context.network() {
        NetworkMatch::Same => "the same as this phone's",
        NetworkMatch::Different => "not this phone's",
        NetworkMatch::Unspecified => "not compared, because no gateway reported comparable addresses for both devices",
    };
    let rows = [("  network", network), ("  place", context.place.as_str()), ("  web origin", context.origin.as_str())];
    rows.into_iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| (name, escaped(value)))
}

/// All warnings about a request, one on each line.
pub(super) fn warning_lines(reply: &ScanTicketReply) -> String {
    let incident = reply.is_during_incident.then(|| INCIDENT_WARNING.to_owned());
    incident.into_iter().chain(reply.context.as_ref().and_then(warning)).map(|text| text + "\n").collect()
}

/// A warning if the two devices do not seem to be together.
fn warning(context: &RequestContext) -> Option<String> {
    let place = escaped(&context.place);
    let own = escaped(&context.approver_place);
    let mismatch = match context.network() {
        // One network can span the border of two places in a database.
        NetworkMatch::Same => return None,
        _ if !place.is_empty() && !own.is_empty() && place != own => {
            format!("The device is in {place}, but this phone is in {own}.")
        }
        NetworkMatch::Different => "The device is on a different network than this phone.".to_owned(),
        NetworkMatch::Unspecified => return None,
    };
    Some(format!(
        "WARNING: {mismatch} Approve it only if it is in front of you, and never if someone sent you the code."
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn context(network: NetworkMatch, place: &str, approver_place: &str) -> RequestContext {
        let place = place.to_owned();
        let approver_place = approver_place.to_owned();
        RequestContext { network: network.into(), place, approver_place, origin: String::new() }
    }

    #[test]
    fn only_a_known_difference_is_a_mismatch() {
        for (network, place, own, expected) in [
            (NetworkMatch::Same, "Paris", "Lyon", None),
            (NetworkMatch::Unspecified, "Paris", "", None),
            (NetworkMatch::Unspecified, "Paris", "Paris", None),
            (NetworkMatch::Unspecified, "Paris", "Lyon", Some("is in Paris, but this phone is in Lyon")),
            (NetworkMatch::Different, "Paris", "Lyon", Some("is in Paris, but this phone is in Lyon")),
            (NetworkMatch::Different, "", "Lyon", Some("different network")),
        ] {
            let context = context(network, place, own);
            assert_eq!(to_json(&context)["mismatch"], expected.is_some(), "{context:?}");
            assert!(warning(&context).unwrap_or_default().contains(expected.unwrap_or_default()), "{context:?}");
        }
    }

    #[test]
    fn an_incident_adds_a_warning_with_or_without_a_context() {
        let mut reply = ScanTicketReply::default();
        assert_eq!(warning_lines(&reply), "");
        reply.is_during_incident = true;
        assert!(warning_lines(&reply).contains("fake codes"));
        reply.context = Some(context(NetworkMatch::Different, "", ""));
        assert_eq!(warning_lines(&reply).lines().count(), 2);
    }

    #[test]
    fn reported_text_cannot_control_the_terminal() {
        let text = "São\u{1b}[2J\n\u{202e}";
        let context = RequestContext { origin: text.into(), ..context(NetworkMatch::Different, text, "\r") };
        let shown: String = rows(&context).map(|(_, value)| value).chain(warning(&context)).collect();
        assert_eq!(shown.matches(r"São\u{1b}[2J\n\u{202e}").count(), 3, "{shown}");
        assert!(!shown.contains(char::is_control), "{shown}");
        assert_eq!(to_json(&context)["place"], text);
    }
}
