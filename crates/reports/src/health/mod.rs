//! What `kindred ctl health`, the console and the incident report say about a snapshot. They differ only in layout.
//!
//! The strings have text that clients chose, so the caller must escape them.

pub mod answer;
pub mod breakdown;
pub mod dimension;
pub mod series;
pub mod success;
#[cfg(test)]
mod tests;
pub mod timeline;

use kindred_process::output::thousands;

/// Fewer users say too little about a rate.
const USERS_MIN: u64 = 10;

/// Formats a share from 0 to 1. Only none is 0% and only all is 100%.
pub fn percent(share: Option<f64>) -> String {
    match share {
        None => "-".to_owned(),
        Some(..=0.0) => "0%".to_owned(),
        Some(1.0..) => "100%".to_owned(),
        Some(share) => format!("{:.1}%", (share * 100.0).clamp(0.1, 99.9)),
    }
}

/// Formats `1 attempt` or `1,200 attempts`.
pub fn count(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", thousands(number), if number == 1 { "" } else { "s" })
}

pub fn capitalized(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map(|first| format!("{}{}", first.to_uppercase(), chars.as_str())).unwrap_or_default()
}
