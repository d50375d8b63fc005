//! Ordering of the version strings that apps report.

use std::cmp::Ordering;

/// A version such as `2.10`, `2.3000.1017` or `v1.2.3-beta.2+45`.
///
/// The order is that of Semantic Versioning, for any number of components: numbers compare numerically, missing ones
/// count as 0, a pre-release precedes its release, and build metadata (after `+`, a space or `(`) is ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppVersion {
    /// Without trailing zeros.
    numbers: Vec<u64>,
    pre_release: Vec<Identifier>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Identifier {
    Number(u64),
    Word(String),
}

impl AppVersion {
    /// `None` unless the text starts with dot-separated numbers, after an optional `v`.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let text = text.strip_prefix(['v', 'V']).unwrap_or(text).split(['+', ' ', '(']).next()?;
        let (release, suffix) =
            text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
        // "1.2.beta" separates its suffix with a dot.
        let release = if suffix.is_empty() { release } else { release.strip_suffix('.').unwrap_or(release) };
        let mut numbers = release.split('.').map(|number| number.parse().ok()).collect::<Option<Vec<u64>>>()?;
        while numbers.last() == Some(&0) {
            numbers.pop();
        }
        let pre_release = identifiers(suffix)?;
        (suffix.is_empty() == pre_release.is_empty()).then_some(Self { numbers, pre_release })
    }
}

/// Splits a suffix into runs of digits and runs of letters, so that `rc9` precedes `rc10`.
fn identifiers(suffix: &str) -> Option<Vec<Identifier>> {
    let mut all = Vec::new();
    for part in suffix.split(['-', '.', '_']) {
        for run in part.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
            let run = std::str::from_utf8(run).ok().filter(|run| run.bytes().all(|b| b.is_ascii_alphanumeric()))?;
            all.push(run.parse().map_or_else(|_| Identifier::Word(run.to_ascii_lowercase()), Identifier::Number));
        }
    }
    Some(all)
}

impl Ord for AppVersion {
    fn cmp(&self, other: &Self) -> Ordering {
        let is_release = |version: &Self| version.pre_release.is_empty();
        (&self.numbers, is_release(self), &self.pre_release).cmp(&(
            &other.numbers,
            is_release(other),
            &other.pre_release,
        ))
    }
}

impl PartialOrd for AppVersion {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Whether both versions parse and `low` is not above `high`.
pub(super) fn is_ordered(low: &str, high: &str) -> bool {
    AppVersion::parse(low).zip(AppVersion::parse(high)).is_some_and(|(low, high)| low <= high)
}
