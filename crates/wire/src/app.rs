//! The app that a device runs now. A session's record has only the one that it was linked with.

use kindred_core::limits::LABEL_BYTES_MAX;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// Request metadata key for an [`App`]: its platform, a slash and its version, each percent-encoded. It is not signed,
/// and only pairing health reads it.
pub const APP_METADATA: &str = "kindred-app";
/// Both parts with every byte encoded, and the slash.
const VALUE_BYTES_MAX: usize = 6 * LABEL_BYTES_MAX + 1;

/// The platform and app version that a device reports with a call.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct App {
    #[prost(string, tag = "1")]
    pub platform: String,
    #[prost(string, tag = "2")]
    pub version: String,
}

impl App {
    /// Returns `None` for a malformed value. A call is never refused because of one.
    pub fn parse(value: &str) -> Option<Self> {
        let part = |text: &str| {
            let text = percent_decode_str(text).decode_utf8().ok()?;
            (text.len() <= LABEL_BYTES_MAX).then(|| text.into_owned())
        };
        let (platform, version) = value.split_once('/').filter(|_| value.len() <= VALUE_BYTES_MAX)?;
        Some(Self { platform: part(platform)?, version: part(version)? })
    }

    pub fn of_request(metadata: &tonic::metadata::MetadataMap) -> Option<Self> {
        Self::parse(metadata.get(APP_METADATA)?.to_str().ok()?)
    }

    /// Sets [`APP_METADATA`].
    pub fn add_to(&self, metadata: &mut tonic::metadata::MetadataMap) {
        let [platform, version] =
            [&self.platform, &self.version].map(|part| utf8_percent_encode(part, NON_ALPHANUMERIC));
        if let Ok(value) = format!("{platform}/{version}").parse() {
            metadata.insert(APP_METADATA, value);
        }
    }
}

impl From<&kindred_core::model::Device> for App {
    fn from(device: &kindred_core::model::Device) -> Self {
        Self { platform: device.platform.clone(), version: device.app_version.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_app_survives_its_metadata_and_any_text_is_parsed_within_the_limits() {
        let long = "é".repeat(LABEL_BYTES_MAX / 2);
        let pieces = ["", "/", "%", "%2F", "%ff", " ", "\r\n", "8.1.0", "\u{202e}", &long];
        let texts: Vec<_> = pieces.iter().flat_map(|a| pieces.iter().map(move |b| format!("{a}{b}"))).collect();
        for (platform, version) in texts.iter().flat_map(|a| texts.iter().map(move |b| (a.clone(), b.clone()))) {
            let fits = |app: &App| app.platform.len().max(app.version.len()) <= LABEL_BYTES_MAX;
            assert!(App::parse(&format!("{platform}{version}")).is_none_or(|app| fits(&app)));
            let app = App { platform, version };
            let mut metadata = tonic::metadata::MetadataMap::new();
            app.add_to(&mut metadata);
            assert_eq!(App::of_request(&metadata), fits(&app).then_some(app));
        }
        assert_eq!(App::parse("ios/8.1.0"), Some(App { platform: "ios".into(), version: "8.1.0".into() }));
    }
}
