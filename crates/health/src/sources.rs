//! Tracks the accounts and addresses behind a count, so that no single one decides a verdict.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::limits::SOURCES_MAX;

/// A source with fewer events is an unlucky user.
const DOMINANT_MIN: u64 = 3;

/// Lower bounds on the events of the busiest sources, by their hashes. This is a Misra-Gries summary of the
/// [`account`] hashes and another of the [`address`] hashes, so that invented accounts cannot hide their address.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<String, u64>")]
pub struct Sources(pub BTreeMap<u32, u64>);

/// In a flattened struct, serde does not read the keys of a JSON object as numbers by itself.
impl TryFrom<BTreeMap<String, u64>> for Sources {
    type Error = std::num::ParseIntError;

    fn try_from(counts: BTreeMap<String, u64>) -> Result<Self, Self::Error> {
        counts.into_iter().map(|(hash, count)| Ok((hash.parse()?, count))).collect::<Result<_, _>>().map(Self)
    }
}

pub fn hash(parts: &[&[u8]]) -> u64 {
    let digest = parts.iter().fold(Sha256::new(), Sha256::chain_update).finalize();
    digest.as_slice().first_chunk().map_or(0, |head| u64::from_be_bytes(*head))
}

/// Nodes and gateways use the same hashes, so that a user whom both refuse counts once.
pub fn of_account(id: &[u8]) -> u32 {
    account(hash(&[b"account source", id]))
}

pub fn of_address(prefix: &[u8]) -> u32 {
    address(hash(&[b"address source", prefix]))
}

pub fn account(hash: u64) -> u32 {
    hash as u32 & !1
}

pub fn address(hash: u64) -> u32 {
    hash as u32 | 1
}

pub(crate) fn is_address(source: u32) -> bool {
    source % 2 == 1
}

impl Sources {
    /// One event that has all of `sources`.
    pub fn of(sources: &[u32]) -> Self {
        Self(sources.iter().map(|source| (*source, 1)).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn count(&self, source: Option<u32>) -> u64 {
        source.and_then(|source| self.0.get(&source)).copied().unwrap_or_default()
    }

    pub fn add(&mut self, other: &Self) {
        self.add_unbounded(other);
        if self.0.len() > SOURCES_MAX {
            self.bound(|source| !is_address(source));
            self.bound(is_address);
        }
    }

    fn bound(&mut self, is_of_kind: impl Fn(u32) -> bool) {
        let of_kind = self.0.iter().filter(|(source, _)| is_of_kind(**source));
        let mut counts: Vec<_> = of_kind.map(|(_, count)| *count).collect();
        if counts.len() > SOURCES_MAX {
            let cut = *counts.select_nth_unstable_by_key(SOURCES_MAX, |count| Reverse(*count)).1;
            self.0.retain(|source, count| {
                *count = count.saturating_sub(if is_of_kind(*source) { cut } else { 0 });
                *count > 0
            });
        }
    }

    fn add_unbounded(&mut self, other: &Self) {
        for (source, count) in &other.0 {
            crate::merge::add(self.0.entry(*source).or_default(), *count);
        }
    }
}

/// Half of a few links says nothing.
const EXEMPT_LINKS_MIN: u64 = 5;

/// The source whose events are left out of a verdict: the busiest one in `events`. A source that also has half of the
/// `links` is exempt, because it is a shared proxy or the cluster's only user.
pub fn to_set_aside<'a>(events: impl Iterator<Item = &'a Sources>, links: u64, link_sources: &Sources) -> Option<u32> {
    let mut all = Sources::default();
    events.for_each(|sources| all.add_unbounded(sources));
    let is_exempt = |source: u32| is_shared(source, links, link_sources);
    let suspects = all.0.into_iter().filter(|(source, count)| *count >= DOMINANT_MIN && !is_exempt(*source));
    suspects.max_by_key(|(_, count)| *count).map(|(source, _)| source)
}

/// The address that stands for most users, if there is one.
pub(crate) fn proxy(links: u64, link_sources: &Sources) -> Option<u32> {
    link_sources.0.keys().copied().find(|source| is_address(*source) && is_shared(*source, links, link_sources))
}

/// Whether a source has so many of the `links` that it stands for many users.
pub(crate) fn is_shared(source: u32, links: u64, link_sources: &Sources) -> bool {
    link_sources.count(Some(source)) >= links.div_ceil(2).max(EXEMPT_LINKS_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invented_accounts_hide_no_event_of_their_address() {
        let mut sources = Sources::default();
        (0..1_000).for_each(|number| sources.add(&Sources::of(&[account(2 * number), address(7)])));
        assert_eq!(sources.count(Some(address(7))), 1_000);
    }

    #[test]
    fn a_busy_source_is_found_among_many_unless_it_has_most_links() {
        let mut sources = Sources::default();
        for other in 100..1_100 {
            sources.add(&Sources::of(&[other, other + 5_000]));
            sources.add(&Sources::of(&[7]));
            assert!(sources.0.len() <= 2 * SOURCES_MAX);
        }
        assert!((850..=1_000).contains(&sources.count(Some(7))), "{sources:?}");
        let own_links = Sources([(7, 5)].into());
        assert_eq!(to_set_aside([&sources].into_iter(), 11, &own_links), Some(7));
        assert_eq!(to_set_aside([&sources].into_iter(), 10, &own_links), None);
    }
}
