//! What gateways and nodes agree on about gateways' reports.

/// Time between a gateway's reports.
pub const REPORT_INTERVAL_MS: u64 = 3_000;
/// Time without a report after which a gateway is missing.
pub const MISSING_AFTER_MS: u64 = 10_000;
/// Time without a report after which a gateway is forgotten.
pub const FORGOTTEN_AFTER_MS: u64 = 3_600_000;
/// Gateway processes that the nodes remember. Beyond that, the one that has been silent longest is forgotten.
pub const GATEWAYS_MAX: usize = 256;
/// Size of a gateway's report, without its counts of users.
pub const REPORT_BYTES_MAX: usize = 12 << 10;
/// Entries in each list of a gateway's report.
pub const REPORT_ENTRIES_MAX: usize = 32;
/// Length of a setting or a refused value in a gateway's report.
pub const REPORT_TEXT_BYTES_MAX: usize = 256;

const _: () = assert!(GATEWAYS_MAX * (REPORT_BYTES_MAX + 1_024) < crate::routing::health::HEALTH_BYTES_MAX);

/// The start of `text` in printable ASCII, for a report.
pub fn report_text(text: &str) -> String {
    text.chars().take(REPORT_TEXT_BYTES_MAX).map(|c| if matches!(c, ' '..='~') { c } else { '?' }).collect()
}

/// How far another clock is ahead, at least, if it showed `other_ms` during a round trip that began at `sent_ms`.
/// A slow reply therefore never looks like a wrong clock.
pub fn clock_offset_ms(other_ms: u64, sent_ms: u64, received_ms: u64) -> i64 {
    other_ms.wrapping_sub(other_ms.max(sent_ms).min(received_ms)) as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_time_outside_the_round_trip_is_an_offset() {
        assert_eq!([40, 100, 900, 950].map(|other_ms| clock_offset_ms(other_ms, 100, 900)), [-60, 0, 0, 50]);
    }
}
