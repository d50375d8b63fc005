//! A queue that is max-min fair on two levels: between groups, and within a group between its members.

use std::collections::{BTreeMap, VecDeque};

use crate::Key;

/// Whose share of a queue a call uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Flow {
    pub(super) group: Key,
    pub(super) member: Key,
}

impl Flow {
    /// For a new pairing, the app version and the address prefix or device. Otherwise the account and the session.
    pub fn new(group: &[u8], member: &[u8]) -> Self {
        Self { group: group.into(), member: member.into() }
    }
}

/// A map whose entries take turns. A new entry has the last turn.
pub(super) struct RoundRobin<K, V> {
    entries: BTreeMap<K, (u64, V)>,
    turns: BTreeMap<u64, K>,
    next_turn: u64,
}

impl<K, V> Default for RoundRobin<K, V> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), turns: BTreeMap::new(), next_turn: 0 }
    }
}

impl<K: Ord + Clone, V: Default> RoundRobin<K, V> {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.entries.get(key).map(|(_, value)| value)
    }

    pub(super) fn get_or_insert(&mut self, key: &K) -> &mut V {
        let entry = self.entries.entry(key.clone()).or_insert_with(|| {
            self.next_turn += 1;
            self.turns.insert(self.next_turn, key.clone());
            (self.next_turn, V::default())
        });
        &mut entry.1
    }

    pub(super) fn remove(&mut self, key: &K) {
        if let Some((turn, _)) = self.entries.remove(key) {
            self.turns.remove(&turn);
        }
    }

    /// Gives `key` the last turn.
    pub(super) fn rotate(&mut self, key: &K) {
        let Some((turn, _)) = self.entries.get_mut(key) else { return };
        self.turns.remove(turn);
        self.next_turn += 1;
        *turn = self.next_turn;
        self.turns.insert(*turn, key.clone());
    }

    pub(super) fn keys_in_turn(&self) -> impl Iterator<Item = &K> {
        self.turns.values()
    }

    /// The largest value by `size`. Of equals, the one with the last turn.
    pub(super) fn largest(&self, size: impl Fn(&V) -> usize) -> Option<&V> {
        self.entries.values().max_by_key(|(turn, value)| (size(value), *turn)).map(|(_, value)| value)
    }

    fn first(&self) -> Option<&V> {
        self.get(self.keys_in_turn().next()?)
    }
}

#[derive(Default)]
struct Group {
    members: RoundRobin<Key, VecDeque<u64>>,
    len: usize,
}

/// Holds the ids of waiting calls. Empty flows are removed, so its size depends only on the number of calls.
#[derive(Default)]
pub(super) struct FairQueue {
    groups: RoundRobin<Key, Group>,
    len: usize,
}

impl FairQueue {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Whether adding `flow` would raise the number of groups above `max`.
    pub(super) fn would_exceed_groups(&self, flow: &Flow, max: usize) -> bool {
        self.groups.len() >= max && self.groups.get(&flow.group).is_none()
    }

    pub(super) fn push(&mut self, flow: &Flow, id: u64) {
        let group = self.groups.get_or_insert(&flow.group);
        group.members.get_or_insert(&flow.member).push_back(id);
        group.len += 1;
        self.len += 1;
    }

    /// The call whose turn it is.
    pub(super) fn front(&self) -> Option<u64> {
        self.groups.first()?.members.first()?.front().copied()
    }

    /// The call that a full queue drops: the newest of the longest member of the longest group.
    pub(super) fn victim(&self) -> Option<u64> {
        self.groups.largest(|group| group.len)?.members.largest(VecDeque::len)?.back().copied()
    }

    /// Removes a call that is in the queue. If it `is_served`, its flow has had its turn.
    pub(super) fn remove(&mut self, flow: &Flow, id: u64, is_served: bool) {
        let group = self.groups.get_or_insert(&flow.group);
        let calls = group.members.get_or_insert(&flow.member);
        // Ids increase, so each member's calls are sorted.
        if let Ok(at) = calls.binary_search(&id) {
            calls.remove(at);
            group.len -= 1;
            self.len -= 1;
        }
        if calls.is_empty() {
            group.members.remove(&flow.member);
        } else if is_served {
            group.members.rotate(&flow.member);
        }
        if group.len == 0 {
            self.groups.remove(&flow.group);
        } else if is_served {
            self.groups.rotate(&flow.group);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_and_members_take_turns_and_the_longest_is_dropped() {
        let flows = ["ax", "ax", "ax", "ay", "bx", "bx"].map(|name| Flow::new(&name.as_bytes()[..1], name.as_bytes()));
        let mut queue = FairQueue::default();
        (0..).zip(&flows).for_each(|(id, flow)| queue.push(flow, id));
        assert_eq!(queue.victim(), Some(2));
        let served = std::iter::from_fn(|| {
            let id = queue.front()?;
            queue.remove(&flows[id as usize], id, true);
            Some(id)
        });
        assert_eq!(served.collect::<Vec<_>>(), [0, 4, 3, 5, 1, 2]);
        assert_eq!((queue.len(), queue.groups.len(), queue.victim()), (0, 0, None));
    }
}
