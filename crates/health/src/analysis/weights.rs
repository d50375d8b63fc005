//! Turns attempts into users, so that neither retries nor one script can decide a verdict.

use std::collections::BTreeMap;

use crate::merge::add;
use crate::sources::{Sources, is_shared};
use crate::steps::Loss;

/// An address with fewer users is an unlucky household.
const SET_ASIDE_USERS_MIN: f64 = 3.0;

/// The weights of a set of losses. The default counts each loss's users as they are.
#[derive(Default)]
pub(crate) struct Weights {
    /// In how many of the losses each user appears. A retry may have another reason, gateway or node.
    appearances: BTreeMap<u32, u64>,
    /// The source with the most users, which is left out of the verdict.
    pub set_aside: Option<u32>,
}

impl Weights {
    pub(crate) fn new<'a>(losses: impl Iterator<Item = &'a Loss> + Clone, links: u64, link_sources: &Sources) -> Self {
        let is_shared = |source: u32| is_shared(source, links, link_sources);
        let mut weights = Self::default();
        for user in losses.clone().flat_map(|loss| &loss.user_hashes.0) {
            add(weights.appearances.entry(*user).or_default(), 1);
        }
        let mut sources = BTreeMap::<u32, f64>::new();
        for loss in losses.filter(|loss| !loss.sources.is_empty()) {
            let users = weights.users(loss);
            for source in loss.sources.0.keys().filter(|source| !is_shared(**source)) {
                *sources.entry(*source).or_default() += users_at(loss, users, *source);
            }
        }
        let busiest = sources.into_iter().max_by(|a, b| a.1.total_cmp(&b.1));
        Self {
            set_aside: busiest.filter(|(_, users)| *users >= SET_ASIDE_USERS_MIN).map(|(source, _)| source),
            ..weights
        }
    }

    /// The users of a loss who count, and those who are set aside.
    pub(crate) fn split(&self, loss: &Loss) -> (f64, f64) {
        let users = self.users(loss);
        let set_aside = self.set_aside.map_or(0.0, |source| users_at(loss, users, source));
        (users - set_aside, set_aside)
    }

    fn users(&self, loss: &Loss) -> f64 {
        let hashes = &loss.user_hashes.0;
        let weight = |user: &u32| 1.0 / self.appearances.get(user).copied().unwrap_or(1) as f64;
        let scale = loss.user_hashes.count() as f64 / hashes.len().max(1) as f64;
        (loss.other_users as f64 + scale * hashes.iter().map(weight).sum::<f64>()).min(loss.count as f64)
    }
}

/// A lower bound on those of the loss's `users` who are behind `source`: each other attempt may be another user.
fn users_at(loss: &Loss, users: f64, source: u32) -> f64 {
    (users - loss.count.saturating_sub(loss.sources.count(Some(source))) as f64).max(0.0)
}
