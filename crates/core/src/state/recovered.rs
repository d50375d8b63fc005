//! A shard's records after a disaster recovery, whose counters move to the next
//! [incarnation](crate::disaster_recovery::incarnation).

use std::sync::Arc;

use crate::cluster::registry::{NodeState, Registry};
use crate::crypto::region_keys::RegionKeys;
use crate::disaster_recovery::incarnation::next_incarnation;
use crate::limits::{INCARNATION_NUMBERS, REVOCATION_TTL_MS, STATUS_INDEXES_SKIPPED};
use crate::linking::limits::IDS_SKIPPED_BY_DISASTER_RECOVERY;
use crate::model::{Account, MigrationState};
use crate::mutant;
use crate::state::{AccountPayload, Key, Record, Shard};

/// Whether the last disaster recovery is so recent that tokens and revocations from before it may still be in use.
pub const fn is_in_repair_window(shard: &Shard) -> bool {
    shard.recovered_ms > 0 && shard.time_ms < shard.recovered_ms.saturating_add(REVOCATION_TTL_MS)
}

/// The account after a disaster recovery: same sessions, all counters in the next incarnation, and any outbound
/// migration cancelled. Pass `is_again` if the shard [`is_in_repair_window`] of an earlier disaster recovery, so that
/// sessions locked out since then stay locked out.
#[must_use]
pub fn account(account: Account, is_again: bool) -> Account {
    let next_session_seq = next_incarnation(account.next_session_seq);
    mutant!(let next_session_seq = crate::mutants::disaster_recovery_reuses_seq(&account, next_session_seq));
    Account {
        next_session_seq,
        set_version: next_incarnation(account.set_version),
        home_epoch: next_incarnation(account.home_epoch),
        auth_epoch: next_incarnation(account.auth_epoch)
            - if is_again { 0 } else { account.auth_epoch % INCARNATION_NUMBERS },
        record_version: next_incarnation(account.record_version),
        migration: MigrationState { outbound: None, ..account.migration },
        // The lost writes may include an objection, or a new primary (I27).
        account_recovery: None,
        awaits_primary: false,
        ..account
    }
}

/// Applies [`account`] to a staged migration payload.
#[must_use]
pub fn payload(staged: AccountPayload, is_again: bool) -> AccountPayload {
    let mut records = staged.records;
    records.retain(|(key, _)| !matches!(key, Key::Change(..)));
    for (_, record) in &mut records {
        if let Record::Account(packed) = record {
            let outbound = packed.migration.outbound.clone();
            *packed = account(packed.as_ref().clone(), is_again).into();
            Arc::make_mut(packed).migration.outbound = outbound;
        }
    }
    AccountPayload { home_epoch: next_incarnation(staged.home_epoch), records, ..staged }
}

/// The shard record after a disaster recovery. Time resumes 1 ms after its last known value, so that new records are
/// strictly younger than old ones.
#[must_use]
pub fn shard(shard: Shard) -> Shard {
    let time_ms = shard.time_ms + 1;
    let last_status_index = shard.last_status_index.saturating_add(STATUS_INDEXES_SKIPPED);
    Shard { time_ms, recovered_ms: time_ms, last_status_index, ..shard }
}

/// The region keys after a disaster recovery. The version rises so that gateways that saw a lost version accept this
/// one.
#[must_use]
pub fn region_keys(keys: RegionKeys) -> RegionKeys {
    RegionKeys { version: next_incarnation(keys.version), ..keys }
}

/// The registry after a disaster recovery: the survivor and the decommissioned nodes. Other nodes are removed so that
/// they can rejoin with an empty data directory; the incarnation fences their old ones.
#[must_use]
pub fn registry(mut registry: Registry, survivor: &str) -> Registry {
    registry.nodes.retain(|name, node| name == survivor || node.state == NodeState::Gone);
    if let Some(node) = registry.nodes.get_mut(survivor) {
        node.state = NodeState::Active;
    }
    registry.placed.values_mut().for_each(|voters| voters.retain(|voter| voter == survivor));
    registry.placed.retain(|_, voters| !voters.is_empty());
    // The survivor has every shard.
    registry.assignments.clear();
    // No log leads from a backup to the recovered state.
    if let Some(archive) = &mut registry.archive {
        archive.backup.clear();
    }
    registry.linking.last_policy_version += IDS_SKIPPED_BY_DISASTER_RECOVERY;
    registry.linking.last_incident_id += IDS_SKIPPED_BY_DISASTER_RECOVERY;
    registry.version = next_incarnation(registry.version);
    registry
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::registry::{DesiredState, Node, RegistryStep, Site};
    use crate::id::{RegionIndex, ShardId};

    #[test]
    fn registry_keeps_survivor_and_decommissioned_nodes() {
        let name = |id: u64| format!("n{id}");
        let site = Site { region: RegionIndex(0), zone: String::new() };
        let node = |id| Node { id, address: "host:1".into(), site: site.clone() };
        let announcements = (1..=4).map(|id| RegistryStep::Announce { name: name(id), node: node(id) });
        let steps = announcements.chain([
            RegistryStep::Place { shard: ShardId(1), voters: vec![name(1), name(2)] },
            RegistryStep::Place { shard: ShardId(2), voters: vec![name(2), name(3)] },
            RegistryStep::SetState { name: name(4), desired: DesiredState::Decommission },
            RegistryStep::FinishDecommission { name: name(4), id: 4 },
        ]);
        let after = registry(steps.fold(Registry::default(), |all, step| all.after(&step).unwrap()), "n1");
        assert_eq!([1, 2, 4].map(|id| after.state(&name(id))), [Some(NodeState::Active), None, Some(NodeState::Gone)]);
        assert_eq!(after.placed, [(ShardId(1), vec![name(1)])].into());
    }
}
