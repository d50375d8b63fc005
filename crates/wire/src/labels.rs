//! What a device says about itself beyond its [app](crate::app). It is not signed, and only health reads it.

use std::collections::BTreeMap;

use kindred_core::limits::LABEL_BYTES_MAX;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use tonic::metadata::MetadataMap;

/// Request metadata key for [`ClientLabels`]: pairs of `name=value`, joined by `&`, with percent-encoded values.
pub const LABELS_METADATA: &str = "kindred-labels";
/// Request metadata key for the name of the gateway that forwards a call.
pub const GATEWAY_METADATA: &str = "kindred-gateway";
/// The platform of the probe's devices, which health does not count.
pub const PROBE_PLATFORM: &str = "kindred-probe";
/// The labels that client libraries fill in. Any other is the app's own.
pub const STANDARD_LABELS: [&str; 4] = ["browser", "browser_version", "os", "os_version"];
/// Labels of the app's own in one call.
pub const APP_LABELS_MAX: usize = 4;
/// Length of a label's name.
pub const LABEL_NAME_BYTES_MAX: usize = 24;

/// The labels that a device sends with its calls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientLabels(BTreeMap<String, String>);

impl ClientLabels {
    /// Sets a label. The error says which limit it exceeds.
    pub fn insert(&mut self, name: &str, value: &str) -> Result<(), String> {
        let is_plain = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
        if !is_plain || !(1..=LABEL_NAME_BYTES_MAX).contains(&name.len()) {
            return Err(format!(
                "a label's name must have 1 to {LABEL_NAME_BYTES_MAX} of the characters a-z, 0-9 and _"
            ));
        }
        if !(1..=LABEL_BYTES_MAX).contains(&value.len()) {
            return Err(format!("the value of the label {name} must have 1 to {LABEL_BYTES_MAX} bytes"));
        }
        let is_own = |name: &str| !STANDARD_LABELS.contains(&name);
        if is_own(name) && self.0.keys().filter(|known| is_own(known) && *known != name).count() >= APP_LABELS_MAX {
            return Err(format!("an app may have at most {APP_LABELS_MAX} labels of its own"));
        }
        self.0.insert(name.to_owned(), value.to_owned());
        Ok(())
    }

    /// Skips malformed and surplus labels. A call is never refused because of one.
    pub fn parse(text: &str) -> Self {
        let mut labels = Self::default();
        let pairs = text.split('&').take(2 * (STANDARD_LABELS.len() + APP_LABELS_MAX));
        for (name, value) in pairs.filter_map(|pair| pair.split_once('=')) {
            if let Ok(value) = percent_decode_str(value).decode_utf8() {
                _ = labels.insert(name, &value);
            }
        }
        labels
    }

    /// The value of one label.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// The names and values, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Sets [`LABELS_METADATA`], unless there are no labels.
    pub fn add_to(&self, metadata: &mut MetadataMap) {
        let pair = |(name, value)| format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC));
        let pairs: Vec<_> = self.iter().map(pair).collect();
        if let (false, Ok(value)) = (pairs.is_empty(), pairs.join("&").parse()) {
            metadata.insert(LABELS_METADATA, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_is_parsed_within_the_limits_and_survives_its_metadata() {
        let long = "é".repeat(LABEL_BYTES_MAX / 2);
        let pieces = ["", "os=", "&a=1&b=2&c=3", "&d=4&e=", "%", "%26", "%ff", "\r\n", "&OS=", &long];
        for number in 0..10_000 {
            let text = [1, 10, 100, 1_000].map(|place| pieces[number / place % 10]).concat();
            let labels = ClientLabels::parse(&text);
            assert!(labels.iter().filter(|(name, _)| *name != "os").count() <= APP_LABELS_MAX, "{text}");
            assert!(labels.iter().all(|(name, value)| name != "OS" && value.len() <= LABEL_BYTES_MAX), "{text}");
            let mut metadata = MetadataMap::new();
            labels.add_to(&mut metadata);
            assert_eq!(
                ClientLabels::parse(metadata.get(LABELS_METADATA).map_or("", |it| it.to_str().unwrap())),
                labels
            );
        }
        assert_eq!(ClientLabels::parse("x&os=Mac%20OS&=1").iter().collect::<Vec<_>>(), [("os", "Mac OS")]);
    }
}
