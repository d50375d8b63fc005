//! Golden samples of the fields that no subject's own golden file covers, and of the messages between nodes.

use std::collections::BTreeMap;
use std::fmt::Debug;

use bytes::Bytes;
use kindred_core::cluster::assignment::ReplicaPolicy;
use kindred_core::cluster::registry::{Registry, RegistryStep};
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::slots::Slots;
use kindred_core::code::CodeState;
use kindred_core::crypto::region_keys::{KeyStage, Purpose, RegionKey, RegionKeys};
use kindred_core::handoff::{Handoff, Report};
use kindred_core::id::*;
use kindred_core::linking::{Event, EventKind, Incident, Linking, LinkingStep, Rollout, RolloutState};
use kindred_core::migration::bundle::Bundle;
use kindred_core::migration::export::ExportPage;
use kindred_core::model::*;
use kindred_core::outcome::*;
use kindred_core::reconcile::{Differences, StoredState, UnexpectedSession, Verdict};
use kindred_core::state::{AccountPayload, Key, Record, Shard};
use kindred_core::state_machine::command::{Command, Decision};
use kindred_core::state_machine::query::handoffs::HandoffsAnswer;
use kindred_core::state_machine::query::listing::{AccountPage, AccountSummary, Selection};
use kindred_core::state_machine::query::*;
use kindred_store::codec::{self, Malformed, QueryResult};

use crate::samples::{self, account_id};
use crate::support::{Golden, check_record, commit_result, entry_of};

const SESSION: SessionId = SessionId([1; 16]);
const SHARD: Option<ShardId> = Some(ShardId(101));

fn registry() -> Registry {
    let opened = Event { kind: EventKind::Opened, operator: None, request: None, wall_ms: 1, note: String::new() };
    let region = Some(RegionIndex(2));
    let incident = Incident {
        id: 3,
        region,
        message: "slow".into(),
        tickets_per_second: 4,
        opened,
        updates: Vec::new(),
        closed: None,
    };
    let rollouts = [RolloutState::Running, RolloutState::Halted, RolloutState::Completed].map(|state| Rollout {
        plan: Default::default(),
        previous: Default::default(),
        state,
        stage: 1,
        stage_started_ms: 2,
        events: vec![],
    });
    let mut registry = Registry {
        linking: Linking { rollouts: rollouts.into(), incidents: vec![incident], ..Linking::default() },
        replica_policies: BTreeMap::from([(RegionIndex(1), ReplicaPolicy { learners: Some(2), is_confined: false })]),
        ..crate::registry::registry()
    };
    registry.nodes.values_mut().for_each(|node| node.former = vec![7, 8]);
    registry
}

fn region_keys() -> RegionKeys {
    let id = RegionKeyId([1; 32]);
    let region = RegionIndex(2);
    let stage = KeyStage::Passive { since_ms: 3 };
    RegionKeys { version: 4, keys: vec![RegionKey { id, purpose: Purpose::Token, region, encrypted: vec![5], stage }] }
}

fn bundle() -> Bundle {
    Bundle {
        account: samples::account(),
        tombstones: vec![],
        stubs: vec![samples::stub()],
        key_hashes: vec![(Digest([2; 32]), SESSION)],
        linked: vec![],
        time_ms: 3,
        idle_ms: 4,
        pieces: None,
    }
}

fn records() -> Vec<(Key, Record)> {
    let home = RegionIndex(1);
    let former = FormerStatusIndex { home, shard: SHARD, session: SESSION, status_index: 2, until_ms: 3 };
    let migration = MigrationState { former_indexes: vec![former], ..MigrationState::default() };
    let account = Account { locked_at_ms: Some(12), migration, ..samples::account() };
    let payload = AccountPayload {
        account: account_id(),
        from: home,
        shard: SHARD,
        home_epoch: 2,
        time_ms: 3,
        idle_ms: 4,
        records: vec![],
        pieces: None,
    };
    let reply =
        IdempotencyRecord { command_hash: Digest([1; 32]), log_index: 2, shard: SHARD, reply: Ok(Outcome::Done) };
    let effect = Effect::RevokeStatusIndexes { account: account_id(), home, shard: SHARD, status_indexes: vec![2] };
    let entry = samples::directory_entry(DirectoryState::Home { home_epoch: 3 });
    vec![
        (Key::Shard, Record::Shard(Shard { suspended_accounts: 1, ..Shard::default() })),
        (Key::Directory(account_id()), Record::Directory(entry)),
        (Key::Account(account_id()), Record::Account(account.into())),
        (Key::StagedPayload(account_id()), Record::StagedPayload(payload.into())),
        (Key::AccountReply(account_id(), RequestId([1; 16])), Record::Reply(reply)),
        (Key::Outbox(3), Record::Outbox(OutboxItem { id: 3, due_ms: 4, effect })),
        (Key::RegionKeys, Record::RegionKeys(region_keys())),
        (Key::Registry, Record::Registry(registry())),
    ]
}

fn commands() -> Vec<Command> {
    let claim = ClaimId([2; 16]);
    let home = RegionIndex(3);
    let report = Report {
        account: account_id(),
        companion: SESSION,
        attempt: 2,
        chunks_sent: 4,
        chunks_acked: 3,
        source_seen_ms: Some(5),
        companion_seen_ms: Some(6),
    };
    let request = RequestId([1; 16]);
    let open = LinkingStep::OpenIncident { request, region: Some(home), message: "slow".into(), tickets_per_second: 4 };
    vec![
        Command::Claim { account: account_id(), claim, home },
        Command::DecideTicket { account: account_id(), ticket: TicketId([1; 16]), decision: Decision::Expired },
        Command::Install { bundle: bundle().into(), claim, home },
        Command::ReportHandoffs(vec![report]),
        Command::Registry(RegistryStep::Linking(open)),
    ]
}

fn commit_results() -> Vec<CommitResult> {
    let connection = Connection { number: 2, continues: 1, gateway: "eu".into(), since_wall_ms: 3 };
    let ended = SweepResult::Ended(samples::tombstone(2).into());
    let replies = [
        Err(Rejection::ConnectionReplaced(connection.into())),
        Err(Rejection::TooFewNodes { left: 2, needed: 3 }),
        Err(Rejection::WrongShard),
        Ok(Outcome::Locked { locked: true, auth_epoch: 2, set_version: 3 }),
        Ok(Outcome::Changed { session: samples::session(1).into(), set_version: 2 }),
        Ok(Outcome::Swept(vec![SweepResult::Nothing, SweepResult::Warned { ends_in_ms: 1 }, ended])),
        Ok(Outcome::Suspended { since_ms: 1 }),
    ];
    replies.map(|reply| CommitResult { nonce: vec![3; 24], shard: SHARD, ..commit_result(reply) }).into()
}

fn queries() -> Vec<Query> {
    let mut all = samples::queries();
    all.extend([
        Query::Code(account_id()),
        Query::CodeIndex(account_id(), Digest([1; 32])),
        Query::ListAccounts(Selection { prefix: AccountId::new(b"a"), after: Some(account_id()), limit: 1 }),
        Query::ListAccounts(Selection { prefix: None, after: None, limit: 1 }),
        Query::RegionKeys,
        Query::Registry,
        Query::Map,
        Query::Suspensions(account_id()),
        Query::HasReply(account_id(), RequestId([1; 16])),
        Query::FindSessions(Some(account_id()), vec![SESSION]),
    ]);
    all
}

fn answers() -> Vec<Answer> {
    let ticket = TicketId([1; 16]);
    let requester = samples::ticket(TicketState::Open).requester;
    let code = CodeAnswer { ticket, requester, age_ms: 2, ttl_ms: 3, state: CodeState::Held };
    let accounts = [(true, false), (false, true)].map(|(is_locked, is_moving)| AccountSummary {
        id: account_id(),
        name: String::new(),
        sessions: 3,
        companions: 2,
        is_locked,
        is_moving,
    });
    let named = AccountSummary { name: "Ann".into(), ..accounts[0].clone() };
    let page = AccountPage { accounts: accounts.into(), next: Some(account_id()), owned: Some(Slots::range(3..700)) };
    let compared = |verdict| Answer::Reconcile(Some(Comparison { account: samples::account().into(), verdict }.into()));
    let states = [StoredState::OtherSeq(3), StoredState::EndedBefore(samples::stub())];
    let unexpected = states.map(|state| UnexpectedSession { session: SESSION, seq: 2, state }).into();
    let handoffs = vec![Handoff::begin((None, SESSION), 1, Default::default(), 2)];
    let handoffs = HandoffsAnswer { account: samples::account().into(), handoffs, is_read_only: true, committed_ms: 3 };
    let suspended = SessionStatus::Suspended { session: samples::session(1).into(), since_ms: 2 };
    let mut all = samples::answers();
    all.extend([
        Answer::Session { status: suspended, set_version: Some(3) },
        Answer::Sessions(vec![(SessionStatusSummary::Suspended { since_ms: 1 }, Some(2))]),
        Answer::Code(Some(code.into())),
        Answer::Code(None),
        Answer::CodeIndex(Some(ticket)),
        Answer::Export(ExportPage { deleted: Some(vec![bundle()]), ..ExportPage::default() }.into()),
        Answer::ListAccounts(page.into()),
        Answer::ListAccounts(AccountPage { accounts: vec![], next: None, owned: None }.into()),
        compared(Verdict::Behind { changes: vec![], ended: vec![], stubs: vec![samples::stub()] }),
        compared(Verdict::Diverged(Differences { unexpected, ..Differences::default() })),
        Answer::RegionKeys(region_keys()),
        Answer::Revoked { last: 1, last_status_index: 2, entries: vec![] },
        Answer::Registry(crate::registry::registry()),
        Answer::FindSessions { found: vec![(account_id(), SESSION)], last: AccountId::new(b"bert") },
        Answer::Suspensions(vec![]),
        Answer::Handoffs(handoffs.into()),
        Answer::HasReply(true),
        Answer::Map(Some(ShardMap::initial(&["eu".to_owned()], 2).into())),
        Answer::Map(None),
        Answer::WrongShard,
        Answer::ListAccounts(AccountPage { accounts: vec![named], next: None, owned: None }.into()),
    ]);
    all
}

/// Adds a line for each value, which must also round-trip.
fn add<T: PartialEq + Debug>(
    golden: &mut Golden,
    name: &str,
    values: impl IntoIterator<Item = T>,
    encode: fn(&T) -> Bytes,
    decode: fn(&Bytes) -> Result<T, Malformed>,
) {
    let values = values.into_iter().inspect(|value| assert_eq!(decode(&encode(value)).as_ref(), Ok(value)));
    golden.add_all(name, values, encode);
}

#[test]
fn round_trips_and_matches_golden_file() {
    let mut golden = Golden::default();
    golden.add_all("record", records().into_iter().map(|(_, record)| record), codec::encode_record);
    records().into_iter().for_each(|(key, record)| check_record(&key, record));
    add(&mut golden, "entry", commands().into_iter().map(entry_of), codec::encode_entry, codec::decode_entry);
    let with_proofs = samples::submissions().into_iter().filter(|all| all.proof.is_some() || all.possession.is_some());
    add(&mut golden, "submission", with_proofs, codec::encode_submission, codec::decode_submission);
    add(&mut golden, "committed", commit_results(), codec::encode_committed, codec::decode_committed);
    add(&mut golden, "query", queries(), codec::encode_query, codec::decode_query);
    add(&mut golden, "answer", answers(), codec::encode_answer, codec::decode_answer);
    let result = QueryResult { answer: Answer::WrongShard, age_ms: 1, shard_time_ms: 2, applied_index: 3 };
    add(&mut golden, "query_result", [result], codec::encode_query_result, codec::decode_query_result);
    golden.check(include_str!("golden_remaining_fields.txt"));
}
