//! Checks the version that each command requires against the storage schema of the last release (I25).

use std::collections::BTreeSet;

use kindred_core::account::account_recovery::AccountRecoveryStep;
use kindred_core::account::event_log::WebhookProgress;
use kindred_core::account::suspension::SignedUnlink;
use kindred_core::cluster::assignment::ReplicaPolicy;
use kindred_core::cluster::new_region;
use kindred_core::cluster::registry::{DesiredState, Node, Policy, RegistryStep, Site, Survival};
use kindred_core::cluster::shard_map::{ShardMap, Stage};
use kindred_core::cluster::slots::Slots;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::code::CodeLookup;
use kindred_core::crypto::device_key::SecretKey;
use kindred_core::crypto::region_keys::{KeyStep, Purpose};
use kindred_core::disaster_recovery::repair::{LostSession, Repair};
use kindred_core::handoff::{HandoffStep, Report};
use kindred_core::id::*;
use kindred_core::linking::{LinkingStep, RolloutAction};
use kindred_core::migration::account::MoveStep;
use kindred_core::migration::bundle::Bundle;
use kindred_core::migration::slots::{SlotBatch, SlotMigrationStep};
use kindred_core::model::*;
use kindred_core::state::{AccountPayload, Key, Record};
use kindred_core::state_machine::command::{Command, Entry};
use kindred_core::state_machine::properties::{Retry, Signer};
use kindred_core::state_machine::signed_request;
use kindred_schemas::is_read_by_last_release;
use kindred_store::codec::encode_entry;
use prost_reflect::{DynamicMessage, FieldDescriptor, MessageDescriptor};

use crate::samples::{self, account_id};
use crate::support::entry_of;

const TICKET: TicketId = TicketId([1; 16]);
const SESSION: SessionId = SessionId([2; 16]);
const REQUEST: RequestId = RequestId([3; 16]);
const CLAIM: ClaimId = ClaimId([4; 16]);
const REGION: RegionIndex = RegionIndex(1);
const SHARD: ShardId = ShardId(101);

#[test]
fn command_requires_the_latest_version_unless_the_last_release_reads_it() {
    for command in commands() {
        let is_read = is_read_by_last_release(&encode_entry(&entry_of(command.clone())));
        let expected = if is_read { ClusterVersion::PREVIOUS } else { ClusterVersion::LATEST };
        assert_eq!(command.required_version(), expected, "correct `required_version` for {command:?}");
    }
}

#[test]
fn every_command_and_step_has_a_sample() {
    let mut compiler = protox::Compiler::new([concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto")]).unwrap();
    let schema = compiler.open_file("kindred/storage/v1/storage.proto").unwrap().descriptor_pool();
    let entry = schema.get_message_by_name("kindred.storage.v1.Entry").unwrap();
    let mut missing = variants(&schema.get_message_by_name("kindred.storage.v1.Command").unwrap());
    assert!(missing.contains("kindred.storage.v1.LinkingStep.open_incident"), "nested steps were not found");
    for command in commands() {
        remove_used(&DynamicMessage::decode(entry.clone(), encode_entry(&entry_of(command))).unwrap(), &mut missing);
    }
    assert!(missing.is_empty(), "add a sample of each of these to `commands`: {missing:?}");
}

#[test]
fn table_agrees_with_the_encodings() {
    for command in commands() {
        let properties = command.properties();
        let has_proof = !matches!(properties.signer, Signer::None | Signer::Token(_));
        assert_eq!(signed_request::of_command(&command, Some(b"BCDFGHJK")).is_some(), has_proof, "{command:?}");
        assert_eq!(command.aggregate().is_some(), properties.retry == Retry::StoredReply, "{command:?}");
        assert!(encode_entry(&entry_of(command.clone())).len() <= properties.weight, "{command:?}");
    }
}

#[test]
fn schemas_cover_the_whole_entry() {
    let is_read = |entry: &Entry| is_read_by_last_release(&encode_entry(entry));
    let tick = entry_of(Command::Tick);
    assert!(is_read(&tick) && !is_read(&Entry { has_removal_rules: true, ..tick.clone() }));

    // A field of the latest version, inside a migrated record.
    let stage = |approved_by| {
        let recovery = AccountRecovery {
            id: AccountRecoveryId([1; 16]),
            device_key: key(KeyType::P256),
            device: Device::default(),
            end_companions: false,
            started_wall_ms: 1,
            ready_at_ms: 2,
            expires_at_ms: 3,
            has_objection: false,
            approved_by,
        };
        let account = Account { account_recovery: Some(recovery.into()), ..samples::account() };
        entry_of(stage_slots((Key::Account(account_id()), Record::Account(account.into()))))
    };
    assert!(is_read(&stage(None)) && !is_read(&stage(Some(SESSION))));

    // Field 15 of an entry, which no release has.
    assert!(!is_read_by_last_release(&[&encode_entry(&tick)[..], &[15 << 3, 1]].concat()));
}

/// The full names of the message's oneof fields, and of those nested directly in them.
fn variants(message: &MessageDescriptor) -> BTreeSet<String> {
    let is_variant = |field: &FieldDescriptor| field.containing_oneof().is_some_and(|oneof| !oneof.is_synthetic());
    let mut all = BTreeSet::new();
    for field in message.fields().filter(is_variant) {
        all.insert(field.full_name().to_owned());
        all.extend(field.kind().as_message().into_iter().flat_map(variants));
    }
    all
}

fn remove_used(message: &DynamicMessage, names: &mut BTreeSet<String>) {
    for (field, value) in message.fields() {
        names.remove(field.full_name());
        let values = value.as_list().unwrap_or(std::slice::from_ref(value));
        values.iter().filter_map(|value| value.as_message()).for_each(|nested| remove_used(nested, names));
    }
}

/// Every command and nested step. A command whose version depends on its fields has a sample for each case.
fn commands() -> Vec<Command> {
    let with_keys = [KeyType::Ed25519, KeyType::P256].map(|key_type| with_device_key(key(key_type))).concat();
    let steps = [account_steps(), registry_steps(), migration_steps()].concat();
    [
        samples::commands(),
        with_keys,
        ticket_commands(),
        account_commands(),
        version_3_commands(),
        crate::access::commands(),
        crate::removals::commands(),
        crate::incidents::commands(),
        crate::history::commands(),
        crate::logins::commands(),
        samples::ticket_states().into_iter().map(|state| Command::StoreTicket(samples::ticket(state).into())).collect(),
        vec![Command::StoreTicket(samples::ticket(TicketState::Locked).into())],
        crate::trust::commands(),
        crate::archive::commands(),
        version_4_imports(),
        steps,
    ]
    .concat()
}

fn version_3_commands() -> Vec<Command> {
    let account = account_id;
    let claim = ClaimId::after_deletion(2);
    let device_key = key(KeyType::Ed25519);
    let device = || samples::session(1).device;
    let recovery = |step| Command::AccountRecovery { account: account(), step };
    let progress =
        WebhookProgress { cursor: vec![b'A'; 64 * 1_024], error: "\u{10FFFF}".repeat(200), ..Default::default() };
    vec![
        Command::Claim { account: account(), claim, home: REGION },
        Command::ConfirmClaim { account: account(), claim, home_epoch: 1 },
        Command::Register {
            account: account(),
            claim,
            home: REGION,
            device_key,
            device: device(),
            login: Default::default(),
        },
        Command::SignOutPrimary { account: account(), end_companions: true, set_version: 1, keeps_wait: false },
        recovery(AccountRecoveryStep::Start { device_key, device: device(), end_companions: false, wait_ms: 0 }),
        recovery(AccountRecoveryStep::Approve { recovery: AccountRecoveryId([1; 16]) }),
        recovery(AccountRecoveryStep::StartAfterLogin {
            device_key,
            device: device(),
            end_companions: true,
            wait_ms: 1,
            login_age_ms: 1,
            is_undated: false,
        }),
        Command::SaveWebhook { name: "n".repeat(32), progress },
    ]
}

fn version_4_imports() -> Vec<Command> {
    let with = |session: Session| install(Account { sessions: vec![session.into()], ..samples::account() }, Vec::new());
    vec![
        with(Session { joined: true, ..samples::session(2) }),
        with(Session { lifetime_ms: 1, expires_at_ms: 2, ..samples::session(2) }),
        install(Account { name: "Ann".into(), ..samples::account() }, Vec::new()),
        install(samples::account(), vec![Tombstone { reason: EndReason::SessionExpired, ..samples::tombstone(2) }]),
    ]
}

fn key(key_type: KeyType) -> PublicKey {
    SecretKey::new(key_type, &[1; 32]).public_key()
}

/// One command for each place where a command of cluster version 1 can carry a device key.
fn with_device_key(device_key: PublicKey) -> Vec<Command> {
    let device = || samples::session(1).device;
    let requester = samples::ticket(TicketState::Open).requester;
    let scan = || Scan { approver_key: device_key, ..samples::scan() };
    let session = || Session { device_key, ..samples::session(2) };
    let account = || Account { sessions: vec![session().into()], ..samples::account() };
    let tombstone = || Tombstone { session: session(), ..samples::tombstone(2) };
    let signer = SESSION;
    let nonce = vec![4; 24];
    let signature = Signature([5; 64]);
    let unlink = SignedUnlink { signer, request: REQUEST, auth_epoch: 3, nonce, signature };
    let id = account_id;
    let platform = "web".into();
    let lost = LostSession { account: id(), session: SESSION, device_key, key_generation: 5, platform, set_version: 6 };
    let ticket = |ticket: Ticket| stage_slots((Key::Ticket(TICKET), Record::Ticket(ticket.into())));
    let change = |change| stage_account((Key::Change(id(), 5), Record::Change(change)));
    let method = Method::Qr;
    vec![
        Command::Register {
            account: id(),
            claim: CLAIM,
            home: REGION,
            device_key,
            device: device(),
            login: Default::default(),
        },
        Command::Open {
            ticket: TICKET,
            device_key,
            method,
            requester,
            key: None,
            terms: None,
            code_digest: None,
            context: None,
            session_lifetime_ms: 0,
        },
        Command::Scan { ticket: TICKET, scan: scan() },
        Command::ScanCode { ticket: TICKET, scan: scan(), attempt_digest: Digest([2; 32]), is_correct: true },
        link(device_key, None, None),
        link(key(KeyType::Ed25519), Some(device_key), None),
        Command::RotateDeviceKey { account: id(), session: SESSION, device_key },
        Command::ReplacePrimary { account: id(), device_key, device: device(), keep_companions: true, ends: vec![] },
        Command::Suspend { account: id(), session: SESSION, key: device_key, unlink },
        Command::Repair(Repair::Readmit(Box::new(lost))),
        install(account(), Vec::new()),
        install(samples::account(), vec![tombstone()]),
        stage_account((Key::Account(id()), Record::Account(account().into()))),
        stage_account((Key::Tombstone(id(), session().id), Record::Tombstone(tombstone()))),
        change(SetChange { added: vec![session()], ..samples::change() }),
        change(SetChange { ended: vec![tombstone()], ..samples::change() }),
        ticket(Ticket { device_key, ..samples::ticket(TicketState::Open) }),
        ticket(samples::ticket(TicketState::Scanned(scan()))),
    ]
}

fn link(device_key: PublicKey, approver_key: Option<PublicKey>, companions_max: Option<u32>) -> Command {
    let device = samples::session(1).device;
    let approval = samples::approval(ApprovalKind::Link);
    Command::Link { ticket: TICKET, device_key, device, approval, approver_key, companions_max, session_lifetime_ms: 0 }
}

fn install(account: Account, tombstones: Vec<Tombstone>) -> Command {
    let linked = vec![(TICKET, samples::receipt())];
    let bundle =
        Bundle { account, tombstones, stubs: vec![], key_hashes: vec![], linked, time_ms: 1, idle_ms: 2, pieces: None };
    Command::Install { bundle: Box::new(bundle), claim: CLAIM, home: REGION }
}

fn stage_account(record: (Key, Record)) -> Command {
    let account = account_id();
    let records = vec![record];
    let payload = AccountPayload {
        account,
        from: REGION,
        shard: None,
        home_epoch: 1,
        time_ms: 2,
        idle_ms: 3,
        records,
        pieces: None,
    };
    Command::Move(MoveStep::Stage(Box::new(payload)))
}

fn stage_slots(record: (Key, Record)) -> Command {
    let batch = SlotBatch { epoch: 1, time_ms: 2, idle_ms: 3, records: vec![record] };
    Command::Transfer(SlotMigrationStep::Stage(Box::new(batch)))
}

fn ticket_commands() -> Vec<Command> {
    let account = account_id;
    let ticket = TICKET;
    let device_key = key(KeyType::Ed25519);
    let requester = || samples::ticket(TicketState::Open).requester;
    let attach = |lookup| Command::AttachCode { account: account(), ticket, requester: requester(), lookup };
    let terms = TicketTerms {
        policy_version: 1,
        trial: None,
        ttl_ms: 2,
        step_up: StepUp::Always,
        companions_max: None,
        code_tries_max: 3,
    };
    let method = Method::Qr;
    let terms = Some(terms);
    let code_digest = None;
    vec![
        Command::Open {
            ticket,
            device_key,
            method,
            requester: requester(),
            key: None,
            terms,
            code_digest,
            context: None,
            session_lifetime_ms: 0,
        },
        crate::requester_context::open(),
        Command::Scan { ticket, scan: Scan { location: Some("Ghent".into()), ..samples::scan() } },
        link(device_key, None, Some(3)),
        attach(None),
        attach(Some(CodeLookup { digest: Digest([1; 32]), ttl_ms: 2 })),
        Command::HoldCode { account: account(), ticket },
        Command::DetachCode { account: account(), ticket },
    ]
}

fn account_commands() -> Vec<Command> {
    let account = account_id;
    let session = SESSION;
    let report = |account| Report {
        account,
        companion: session,
        attempt: 1,
        chunks_sent: 2,
        chunks_acked: 1,
        source_seen_ms: Some(3),
        companion_seen_ms: None,
    };
    vec![
        Command::Touch { seen: vec![(account(), session)] },
        Command::Sweep { sessions: vec![(account(), session)] },
        Command::Connect { account: account(), session, gateway: "gateway".into(), continues: 1 },
        Command::MoveHome { account: account(), to: REGION },
        Command::Lift { account: account(), session, request: REQUEST, has_ended: true },
        Command::ReportHandoffs(Vec::new()),
        Command::ReportHandoffs(vec![report(account()), report(account())]),
        Command::ReportHandoffs(vec![report(account()), report(AccountId::new(b"ben").unwrap())]),
        Command::Repair(Repair::Record(vec![samples::stub()])),
        Command::Repair(Repair::Revoke { gateway: "gateway".into(), sessions: vec![(account(), session)] }),
        Command::Repair(Repair::Publish(vec![session])),
    ]
}

fn account_steps() -> Vec<Command> {
    let device_key = key(KeyType::Ed25519);
    let device = samples::session(1).device;
    let recoveries = [
        AccountRecoveryStep::Start { device_key, device, end_companions: true, wait_ms: 1 },
        AccountRecoveryStep::Complete { device_key, ends: vec![SESSION] },
        AccountRecoveryStep::Cancel { recovery: AccountRecoveryId([1; 16]) },
    ];
    let handoffs = [
        HandoffStep::Begin { manifest: Default::default(), timeouts: Default::default() },
        HandoffStep::Skip,
        HandoffStep::Fail { attempt: 1, failure: "no space".into() },
    ];
    let recoveries = recoveries.map(|step| Command::AccountRecovery { account: account_id(), step });
    [recoveries, handoffs.map(|step| Command::Handoff { account: account_id(), companion: SESSION, step })].concat()
}

fn registry_steps() -> Vec<Command> {
    let text = || "text".to_owned();
    let id = RegionKeyId([1; 32]);
    let request = REQUEST;
    let node = Node { id: 1, address: text(), site: Site { region: REGION, zone: text() } };
    let registry = [
        RegistryStep::Announce { name: text(), node },
        RegistryStep::SetState { name: text(), desired: DesiredState::Drain },
        RegistryStep::FinishDecommission { name: text(), id: 1 },
        RegistryStep::Policy { region: REGION, policy: Policy { survives: Survival::Zone, voters: 5 } },
        RegistryStep::Place { shard: SHARD, voters: vec![text()] },
        RegistryStep::Finalize { version: ClusterVersion(2), settings: Default::default() },
        RegistryStep::SetSetting { key: text(), value: text() },
        RegistryStep::Assign { version: 1, changes: vec![(SHARD, None)] },
        RegistryStep::ReplicaPolicy { region: REGION, policy: ReplicaPolicy::default() },
        RegistryStep::PinLeader { shard: SHARD, node: text() },
    ];
    let linking = [
        LinkingStep::Start { request, plan: Box::default() },
        LinkingStep::Change { request, rollout: 1, action: RolloutAction::Halt, note: text() },
        LinkingStep::Advance { rollout: 1, stage: 2, note: text() },
        LinkingStep::Abort { rollout: 1, stage: 2, note: text() },
        LinkingStep::OpenIncident { request, region: None, message: text(), tickets_per_second: 1 },
        LinkingStep::CloseIncident { request, id: 1, note: text() },
    ];
    let publish = Purpose::ALL.map(|purpose| KeyStep::Publish { purpose, region: REGION, id, encrypted: vec![2; 60] });
    let keys = [KeyStep::Advance, KeyStep::Rotate { from: id, at_once: true }, KeyStep::Retire(id)];
    let registry = registry.into_iter().chain(linking.map(RegistryStep::Linking)).map(Command::Registry);
    registry.chain(publish.into_iter().chain(keys).map(Command::RegionKeys)).collect()
}

fn migration_steps() -> Vec<Command> {
    let account = account_id;
    let home_epoch = 1;
    let epoch = 2;
    let moves = [
        MoveStep::Fence { account: account(), home_epoch },
        MoveStep::Abort { account: account(), home_epoch },
        MoveStep::Commit { account: account(), from: RegionIndex(0), to: REGION, home_epoch },
        MoveStep::Activate { account: account(), home_epoch },
        MoveStep::Release { account: account(), home_epoch },
        MoveStep::DiscardStaged { account: account(), home_epoch },
        MoveStep::RevokeStatusIndexes { account: account(), status_indexes: vec![1] },
    ];
    let initial = ShardMap::initial(&["eu".to_owned()], 2);
    let split = |shard, stage| Box::new(initial.split(shard).unwrap().with_stage(stage));
    let moving = split(SHARD, Stage::Moving);
    let slots = [
        SlotMigrationStep::Decide(Box::new(initial.clone())),
        SlotMigrationStep::Decide(split(SHARD, Stage::Requested)),
        SlotMigrationStep::Decide(split(ShardId(1), Stage::Requested)),
        SlotMigrationStep::Decide(split(ShardId(1), Stage::Moving)),
        SlotMigrationStep::Learn { shard: SHARD, map: moving.clone() },
        SlotMigrationStep::Learn { shard: moving.transfer.unwrap().to, map: moving },
        SlotMigrationStep::Freeze { epoch, slots: Slots::range(0..3) },
        SlotMigrationStep::Fence { epoch },
        SlotMigrationStep::Clear { epoch, keys: vec![Key::Moved(account())] },
        SlotMigrationStep::Finish { epoch },
        SlotMigrationStep::Abort { start_epoch: epoch },
        SlotMigrationStep::Decide(Box::new(new_region::start(&initial, "us"))),
        SlotMigrationStep::Decide(Box::new(new_region::complete(&new_region::start(&initial, "us")))),
        SlotMigrationStep::InheritClock { time_ms: 2, recovered_ms: 1 },
    ];
    moves.map(Command::Move).into_iter().chain(slots.map(Command::Transfer)).collect()
}
