//! Gives random commands to a small cluster of in-memory shards, whose clocks differ, and checks every entry against
//! the specification. Unlike a simulation, it covers months of shard time, and commands that no frontend would send.
//!
//! The seeds are fixed. Set `MODEL_SEEDS` to run more of them.
#![allow(clippy::unwrap_used)]

mod cluster;
mod commands;

use std::collections::BTreeSet;

use self::cluster::Cluster;

const SEEDS: u64 = 200;
const COMMANDS: usize = 900;

/// Results that show that the random commands get far enough.
const REQUIRED: &str = "
    Claim:AccountExists Register:Registered Register:AccountExists MarkDeleted:Done Install:Installed
    Scan:TicketAlreadyUsed Scan:TicketExpired ScanCode:CodeMismatch ScanCode:TicketLocked Deny:Ticket
    Approve:Linked Approve:Approved Approve:ApprovalInvalid Approve:StepUpRequired Approve:RequestIdReused
    Link:Linked Link:Cancelled Link:Expired Link:CompanionLimitReached Link:PolicyLimitReached Link:EpochChanged
    Link:DeviceKeyAlreadyLinked Link:ApprovalInvalid Link:QuarantinedActor Link:CallerNotAllowed Link:AccountLocked
    Link:AccountNotFound DecideTicket:Linked Settle:Ticket
    Unlink:Ended Unlink:EndedBefore Unlink:QuarantinedActor Unlink:SessionPinned Unlink:SessionEnded Unlink:EpochChanged
    Unlink:ProofInvalid Unlink:AccountLocked Unlink:RequestIdReused Revoke:Ended UnlinkOthers:EndedOthers
    UnlinkOthers:SetVersionConflict ReplacePrimary:Replaced ReplacePrimary:SetVersionConflict Delete:Deleted
    Delete:SetVersionConflict Sweep:Warned Sweep:Ended SetLimit:Done Lock:Locked Lock:CallerNotAllowed Pin:Changed
    RotateDeviceKey:Changed RotateDeviceKey:DeviceKeyAlreadyLinked Connect:Session Connect:ConnectionReplaced
    AccountRecovery::Start:AccountRecovery AccountRecovery::Cancel:AccountRecovery AccountRecovery::Complete:Replaced
    Handoff::Begin:Done Handoff::Skip:Done Handoff::Fail:Done ReportHandoffs:Done
    Move::Activate:Done Move::Release:Done Move::Abort:Done";

#[test]
fn the_state_machine_follows_the_specification() {
    let seeds = std::env::var("MODEL_SEEDS").map_or(SEEDS, |seeds| seeds.parse().unwrap());
    let mut results = BTreeSet::new();
    for seed in 0..seeds {
        let mut cluster = Cluster::new(seed);
        if let Err(error) = (0..COMMANDS).try_for_each(|_| cluster.step()) {
            panic!("seed {seed}: {error}");
        }
        results.append(&mut cluster.results);
    }
    let missing: Vec<_> = REQUIRED.split_whitespace().filter(|result| !results.contains(*result)).collect();
    assert!(missing.is_empty(), "these results never occurred: {missing:?}");
}
