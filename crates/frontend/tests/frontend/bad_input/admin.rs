//! Requests to kindred.admin.v1.Admin.

use kindred_core::account::set_digest;
use kindred_core::id::{AccountId, ClaimId, PublicKey, RegionIndex, SessionId};
use kindred_core::migration::bundle::Bundle;
use kindred_core::model::{Account, Device, Role, Session};
use kindred_wire::convert::bundle::bundle;
use kindred_wire::convert::raw;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::session::v1::{EndReason, Tombstone};
use prost::Message;

use super::fixture::Fixture;
use super::table::Case;
use crate::support::NODES;

pub fn request(fixture: &Fixture, name: &str, case: Case) -> Vec<u8> {
    match name {
        "ExportAccounts" => export(fixture, case).encode_to_vec(),
        "ImportAccounts" => import(fixture, case).encode_to_vec(),
        "ImportDeletedAccounts" => import_deleted(fixture, case).encode_to_vec(),
        "ListRegionKeys" => pb::ListRegionKeysRequest {}.encode_to_vec(),
        "RotateRegionKey" => pb::RotateRegionKeyRequest { name: key(fixture, case), at_once: true }.encode_to_vec(),
        "RetireRegionKey" => pb::RetireRegionKeyRequest { name: key(fixture, case) }.encode_to_vec(),
        "SweepSessions" => sweep(fixture, case).encode_to_vec(),
        "GetTopology" => pb::GetTopologyRequest {}.encode_to_vec(),
        "GetClusterStatus" => pb::GetClusterStatusRequest {}.encode_to_vec(),
        "FinalizeUpgrade" => pb::FinalizeUpgradeRequest {}.encode_to_vec(),
        "SetClusterSetting" => {
            let value = format!("https://{}", "a".repeat(if case == Case::Oversized { 121 } else { 120 }));
            pb::SetClusterSettingRequest { key: "tokens.issuer".into(), value }.encode_to_vec()
        }
        "MoveAccount" => move_account(fixture, case).encode_to_vec(),
        "MoveShard" => {
            let voters = vec![NODES[1].into(); if case == Case::Oversized { 6 } else { 1 }];
            pb::MoveShardRequest { shard: 100, voters }.encode_to_vec()
        }
        "MoveSlots" => {
            let into = match case {
                Case::WrongRegion => 200,
                Case::UnknownRegion => 900,
                _ => 0,
            };
            let shard = if case == Case::Oversized { u32::MAX } else { 101 };
            pb::MoveSlotsRequest { shard, into, map_epoch: u64::from(case != Case::Expired) }.encode_to_vec()
        }
        "SetNodeState" => {
            let state = if case == Case::UnknownEnum { 99 } else { pb::NodeState::Draining.into() };
            pb::SetNodeStateRequest { node: node(case), state }.encode_to_vec()
        }
        "SetRegionPolicy" => policy(case).encode_to_vec(),
        "AddRegion" => {
            let region = if case == Case::Oversized { "r".repeat(65) } else { policy(case).region };
            pb::AddRegionRequest { region }.encode_to_vec()
        }
        "SetReplicaPolicy" => {
            let learners = Some(if case == Case::Oversized { 257 } else { 1 });
            pb::SetReplicaPolicyRequest { region: policy(case).region, learners, is_confined: false }.encode_to_vec()
        }
        "AbortSlotTransfer" => {
            let map_epoch = match case {
                Case::Oversized => u64::MAX,
                Case::Expired => 1,
                _ => 2,
            };
            pb::AbortSlotTransferRequest { map_epoch }.encode_to_vec()
        }
        "TransferLeader" => pb::TransferLeaderRequest { shard: 100, node: node(case) }.encode_to_vec(),
        _ => panic!("no request builder for {name}"),
    }
}

fn move_account(fixture: &Fixture, case: Case) -> pb::MoveAccountRequest {
    pb::MoveAccountRequest {
        account: match case {
            Case::ForeignAccount => raw(b"nobody"),
            Case::Oversized => raw(&[b'a'; 65]),
            _ => raw(fixture.phone.account.as_bytes()),
        },
        request_id: raw(&[3; 16][usize::from(case == Case::WrongLength)..]),
        region: match case {
            Case::UnknownRegion => "atlantis".into(),
            Case::WrongRegion => "east".into(),
            _ => "west".into(),
        },
    }
}

fn node(case: Case) -> String {
    if case == Case::Oversized { "n".repeat(65) } else { NODES[1].into() }
}

fn policy(case: Case) -> pb::SetRegionPolicyRequest {
    pb::SetRegionPolicyRequest {
        region: if case == Case::UnknownRegion { "atlantis".into() } else { "west".into() },
        survives: if case == Case::UnknownEnum { 99 } else { pb::Survival::Zone.into() },
        voters: if case == Case::Oversized { 259 } else { 3 },
    }
}

fn sweep(fixture: &Fixture, case: Case) -> pb::SweepSessionsRequest {
    let session = fixture.phone.session.as_bytes();
    let named = pb::NamedSession {
        account: if case == Case::ForeignAccount { raw(b"nobody") } else { raw(fixture.phone.account.as_bytes()) },
        session: raw(&session[usize::from(case == Case::WrongLength)..]),
    };
    pb::SweepSessionsRequest { sessions: vec![named; if case == Case::Oversized { 65 } else { 1 }] }
}

fn key(fixture: &Fixture, case: Case) -> String {
    if case == Case::Oversized { "k".repeat(129) } else { fixture.key_name("west") }
}

fn export(fixture: &Fixture, case: Case) -> pb::ExportAccountsRequest {
    let shard = match case {
        Case::WrongRegion => fixture.cluster.groups.account_shard("east", &fixture.phone.account).0,
        Case::UnknownRegion => u32::MAX,
        _ => 0,
    };
    let account = match case {
        Case::Oversized => raw(&[b'a'; 65]),
        Case::ForeignAccount => raw(b"nobody"),
        _ => raw(b"a"),
    };
    pb::ExportAccountsRequest {
        after: Some(pb::Cursor { map_epoch: 0, shard, account }),
        accepts_pieces: true,
        filter: None,
    }
}

fn import_deleted(fixture: &Fixture, case: Case) -> pb::ImportDeletedAccountsRequest {
    let mut items = import(fixture, case).items;
    for account in items.iter_mut().filter_map(|item| item.account.as_mut()) {
        let reason = if case == Case::UnknownEnum { 99 } else { EndReason::AccountDeleted.into() };
        let stub = |session| Tombstone { session: Some(session), reason, stub: true, ..Tombstone::default() };
        account.tombstones = account.sessions.drain(..).map(stub).collect();
    }
    pb::ImportDeletedAccountsRequest { items }
}

fn import(fixture: &Fixture, case: Case) -> pb::ImportAccountsRequest {
    let id = match case {
        Case::ForeignAccount => fixture.phone.account.clone(),
        _ => AccountId::new(b"dora").unwrap(),
    };
    let mut account = bundle(&sample_bundle(id), "west".into());
    if case == Case::UnknownEnum {
        account.sessions[0].role = 99;
    }
    let item = pb::ImportItem {
        request_id: raw(&[3; 16][usize::from(case == Case::WrongLength)..]),
        account: Some(account),
        home_region: match case {
            Case::WrongRegion => "east".into(),
            Case::UnknownRegion => "atlantis".into(),
            _ => "west".into(),
        },
        ..pb::ImportItem::default()
    };
    pb::ImportAccountsRequest { items: vec![item; if case == Case::Oversized { 257 } else { 1 }] }
}

/// An exported account with only a primary.
fn sample_bundle(id: AccountId) -> Bundle {
    let phone = Session {
        id: SessionId([1; 16]),
        seq: 1,
        device_key: PublicKey::ed25519([2; 32]),
        role: Role::Primary,
        device: Device::default(),
        linked_at_ms: 1,
        linked_wall_ms: 2,
        linked_by: None,
        ticket: None,
        policy_version: 0,
        key_generation: 1,
        record_version: 1,
        quarantine_until_ms: 0,
        pinned: false,
        activity: Default::default(),
        status_index: 0,
        connection: None,
        joined: false,
        lifetime_ms: 0,
        expires_at_ms: 0,
    };
    let account = Account {
        set_digest: set_digest::empty(&id),
        id,
        home: RegionIndex(2),
        home_epoch: 1,
        auth_epoch: 1,
        set_version: 1,
        next_session_seq: 2,
        companion_limit: 4,
        claim: ClaimId([4; 16]),
        registered_at_ms: 1,
        sessions: vec![phone.into()],
        locked_at_ms: None,
        record_version: 1,
        migration: Default::default(),
        audit_trail: Vec::new(),
        account_recovery: None,
        awaits_primary: false,
        logins_revoked_wall_ms: 0,
        name: String::new(),
        signed_out_wall_ms: 0,
        never_had_primary: false,
    };
    Bundle {
        account,
        tombstones: Vec::new(),
        stubs: Vec::new(),
        key_hashes: Vec::new(),
        linked: Vec::new(),
        time_ms: 5,
        idle_ms: 0,
        pieces: None,
    }
}
