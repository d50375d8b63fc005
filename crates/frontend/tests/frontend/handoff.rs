//! History handoff through the public service: coalescing, stalls, outages and migrations.

use std::time::Duration;

use kindred_client::{Client, Error, HandoffWatch, LinkedDevice, Operator};
use kindred_core::handoff::request_hash::{self, METHOD_BEGIN};
use kindred_core::handoff::{Manifest, Timeouts};
use kindred_core::id::{SessionId, ShardId};
use kindred_core::limits::{HANDOFF_FIRST_HEARTBEAT_MS, HANDOFF_STALL_MS, HANDOFF_TOTAL_MS, NONCE_TTL_MS};
use kindred_core::state_machine::command::Command;
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::handoff::v1::handoff_client::HandoffClient;
use kindred_wire::pb::handoff::v1::{BeginHandoffRequest, HandoffStatus, NextStep, Party, State};
use kindred_wire::reason::Reason;
use kindred_wire::shards::ShardError;

use crate::support::{Cluster, FailAt, OPS, refusal_reason};

const CHUNKS: u32 = 500;

/// An account in the west region. Both devices call the north node.
struct Fixture {
    cluster: Cluster,
    client: Client,
    phone: LinkedDevice,
    laptop: LinkedDevice,
    shard: ShardId,
}

fn manifest() -> Manifest {
    Manifest { chunks: CHUNKS, total_bytes: 5_000, references: vec![b"relay/1".to_vec()] }
}

fn owner(status: &HandoffStatus) -> Option<(Party, NextStep)> {
    status.stall.as_ref().map(|stall| (stall.owner(), stall.next_step()))
}

const SOURCE: Option<(Party, NextStep)> = Some((Party::Source, NextStep::OpenSourceDevice));
const COMPANION: Option<(Party, NextStep)> = Some((Party::Companion, NextStep::OpenCompanionDevice));
const SERVER: Option<(Party, NextStep)> = Some((Party::Server, NextStep::WaitForServer));

async fn next(watch: &mut HandoffWatch) -> HandoffStatus {
    tokio::time::timeout(Duration::from_secs(60), watch.next()).await.unwrap().unwrap().unwrap()
}

impl Fixture {
    async fn new() -> Self {
        let (cluster, mut phone) = Cluster::with_account("west").await;
        let (laptop, _) = cluster.link("north", &mut phone).await;
        let client = cluster.no_retry("north");
        let shard = cluster.groups.account_shard("west", &phone.account);
        Self { cluster, client, phone, laptop, shard }
    }

    /// A handoff in which both sides have sent their first heartbeat.
    async fn started() -> Self {
        let fixture = Self::new().await;
        fixture.begin().await;
        fixture.send(1).await.unwrap();
        fixture.ack(0).await.unwrap();
        fixture
    }

    async fn begin(&self) -> HandoffStatus {
        let manifest = manifest();
        let request = self.cluster.request();
        self.client
            .begin_handoff(&self.phone, &self.laptop.session, &manifest, Timeouts::default(), request)
            .await
            .unwrap()
    }

    async fn send(&self, chunks: u32) -> Result<HandoffStatus, Error> {
        self.client.handoff_heartbeat(&self.phone, &self.laptop.session, 1, chunks, self.cluster.request()).await
    }

    async fn ack(&self, chunks: u32) -> Result<HandoffStatus, Error> {
        self.client.ack_chunks(&self.laptop, 1, chunks, self.cluster.request()).await
    }

    fn watch(&self, node: &str) -> HandoffWatch {
        self.cluster.client(&[node]).watch_handoff(&self.laptop, &self.laptop.session, self.cluster.request())
    }

    /// The status at a node that has buffered nothing.
    async fn elsewhere(&self) -> HandoffStatus {
        next(&mut self.watch("east")).await
    }

    /// Advances all clocks, and lets the flush task run.
    async fn pass(&self, ms: u64) {
        self.cluster.advance(ms);
        tokio::time::sleep(Duration::from_millis(300)).await;
    }

    /// Commits an entry and returns its index.
    fn log_index(&self) -> u64 {
        self.cluster.groups.propose_as_leader(self.shard, Command::Tick).log_index
    }

    async fn move_to(&self, region: &str) {
        let client = self.cluster.client(&[OPS]);
        let operator = Operator { client: &client, account: &self.phone.account, request: self.cluster.request() };
        operator.move_to(region).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn progress_is_coalesced_and_visible_at_once_on_the_same_node() {
    let fixture = Fixture::started().await;
    let mut watch = fixture.watch("north");
    let before = fixture.log_index();
    assert_eq!(next(&mut watch).await.manifest, Some(convert::handoff::manifest(&manifest())));
    for chunks in 2..200 {
        assert_eq!(fixture.send(chunks).await.unwrap().chunks_sent, chunks);
        assert_eq!(next(&mut watch).await.chunks_sent, chunks);
        let status = fixture.ack(chunks).await.unwrap();
        assert_eq!((status.chunks_acked, status.manifest.unwrap().references), (chunks, vec![]));
        assert_eq!(next(&mut watch).await.chunks_acked, chunks);
    }
    assert_eq!((fixture.log_index(), fixture.elsewhere().await.chunks_acked), (before + 1, 0));
    fixture.pass(5_000).await;
    assert_eq!(fixture.elsewhere().await.chunks_acked, 199);

    // The end of either side's work is committed before the reply.
    fixture.send(CHUNKS).await.unwrap();
    assert_eq!(fixture.elsewhere().await.chunks_sent, CHUNKS);
    assert_eq!(fixture.ack(CHUNKS).await.unwrap().state(), State::Completed);
    assert_eq!(fixture.elsewhere().await.state(), State::Completed);
    while next(&mut watch).await.state() != State::Completed {}
    assert!(watch.next().await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn slow_heartbeats_never_look_stalled_elsewhere() {
    let fixture = Fixture::started().await;
    for gap_ms in [1_000, 29_000, 119_000, 59_000, 119_000, 2_000, 119_000] {
        fixture.pass(gap_ms).await;
        assert_eq!(owner(&fixture.elsewhere().await), None, "after {gap_ms} ms");
        fixture.send(1).await.unwrap();
        fixture.ack(0).await.unwrap();
        // Heartbeats that are due are written within the flush interval.
        fixture.pass(0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn stall_names_its_owner_until_that_side_resumes() {
    let fixture = Fixture::new().await;
    let mut watch = fixture.watch("east");
    let status = next(&mut watch).await;
    assert_eq!((status.state(), owner(&status)), (State::NotStarted, None));
    assert_eq!(status.source, raw(fixture.phone.session.as_bytes()));
    fixture.pass(HANDOFF_FIRST_HEARTBEAT_MS).await;
    assert_eq!(owner(&next(&mut watch).await), SOURCE);
    assert_eq!(owner(&fixture.begin().await), None);
    fixture.send(7).await.unwrap();
    fixture.pass(HANDOFF_FIRST_HEARTBEAT_MS).await;
    assert_eq!(owner(&fixture.elsewhere().await), COMPANION);
    fixture.ack(4).await.unwrap();
    fixture.pass(HANDOFF_STALL_MS).await;
    assert_eq!(owner(&fixture.ack(4).await.unwrap()), SOURCE);

    // An old `auth_epoch` does not matter.
    let phone = LinkedDevice { auth_epoch: 0, ..fixture.phone.clone() };
    let resumed = fixture.client.resume_handoffs(&phone, fixture.cluster.request()).await.unwrap();
    let summary = |status: &HandoffStatus| (status.chunks_acked, owner(status), status.manifest.clone());
    let expected = (4, None, Some(convert::handoff::manifest(&manifest())));
    assert_eq!((resumed.len(), summary(&resumed[0])), (1, expected.clone()));
    assert_eq!(summary(&fixture.elsewhere().await), expected);

    fixture.pass(HANDOFF_TOTAL_MS).await;
    let expired = fixture.elsewhere().await;
    assert_eq!((expired.state(), owner(&expired), expired.expires_in_ms), (State::Expired, SOURCE, 0));
    assert_eq!(fixture.client.resume_handoffs(&phone, fixture.cluster.request()).await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn outage_is_the_servers_stall_and_loses_no_progress() {
    let fixture = Fixture::started().await;
    fixture.ack(9).await.unwrap();
    let mut watch = fixture.watch("north");
    assert_eq!(owner(&next(&mut watch).await), None);
    // The buffered acknowledgement falls due, but its writes fail.
    fixture.cluster.groups.set_leaderless(fixture.shard, Some(3_000));
    fixture.pass(5_000).await;
    let status = next(&mut watch).await;
    assert_eq!((status.state(), status.chunks_acked, owner(&status)), (State::Transferring, 9, SERVER));
    assert_eq!(refusal_reason(fixture.send(2).await), Reason::ShardUnavailable);

    // A new watch learns nothing but the outage, and only with a valid proof.
    let mut late = fixture.watch("east");
    let status = next(&mut late).await;
    assert_eq!((status.state(), owner(&status), status.manifest), (State::Unspecified, SERVER, None));
    let impostor = LinkedDevice { device: fixture.cluster.device(), ..fixture.laptop.clone() };
    let mut refused = fixture.client.watch_handoff(&impostor, &impostor.session, fixture.cluster.request());
    assert_eq!(refusal_reason(refused.next().await), Reason::ShardUnavailable);

    fixture.cluster.groups.set_leaderless(fixture.shard, None);
    fixture.pass(1_000).await;
    for watch in [&mut watch, &mut late] {
        let mut status = next(watch).await;
        while status.chunks_acked != 9 || owner(&status) == SERVER {
            status = next(watch).await;
        }
        assert_eq!((status.state(), owner(&status)), (State::Transferring, None));
    }
}

#[tokio::test(start_paused = true)]
async fn watch_from_an_outage_is_authenticated_again() {
    let fixture = Fixture::started().await;
    fixture.cluster.groups.freeze_local_reads(fixture.shard);
    fixture.client.unlink(&fixture.phone, &fixture.laptop.session, fixture.cluster.request()).await.unwrap();
    fixture.cluster.groups.set_leaderless(fixture.shard, Some(3_000));
    let mut watch = fixture.watch("east");
    assert_eq!(next(&mut watch).await.state(), State::Unspecified);
    fixture.cluster.groups.set_leaderless(fixture.shard, None);
    assert_eq!(refusal_reason(watch.next().await), Reason::SignedOut);
}

#[tokio::test(start_paused = true)]
async fn heartbeat_that_cannot_be_written_in_time_is_refused() {
    let fixture = Fixture::started().await;
    fixture.pass(HANDOFF_STALL_MS / 2 + 1).await;
    fixture
        .cluster
        .groups
        .fail_submits(fixture.shard, &[(FailAt::Before, ShardError::Overloaded { retry_after_ms: 1 })]);
    assert_eq!(refusal_reason(fixture.send(2).await), Reason::Overloaded);
    assert_eq!(fixture.send(2).await.unwrap().chunks_sent, 2);
}

#[tokio::test(start_paused = true)]
async fn moving_account_stalls_no_device_and_buffered_progress_follows_it() {
    let fixture = Fixture::started().await;
    fixture.ack(9).await.unwrap();
    fixture.cluster.groups.allow_migration_steps(0);
    fixture.move_to("east").await;
    fixture.pass(2 * HANDOFF_STALL_MS).await;
    assert_eq!(owner(&fixture.elsewhere().await), SERVER);
    assert_eq!(refusal_reason(fixture.send(2).await), Reason::AccountMoving);
    fixture.cluster.groups.allow_migration_steps(usize::MAX);
    for _ in 0..10 {
        fixture.pass(500).await;
    }
    let status = fixture.elsewhere().await;
    assert_eq!((status.chunks_acked, owner(&status)), (9, None));
    assert_eq!(fixture.ack(CHUNKS).await.unwrap().state(), State::Completed);
}

#[tokio::test(start_paused = true)]
async fn fail_skip_and_sign_out_end_the_watch() {
    let fixture = Fixture::started().await;
    let Fixture { client, phone, laptop, .. } = &fixture;
    let request = || fixture.cluster.request();
    let failed = client.fail_handoff(laptop, &laptop.session, 1, "no space", request()).await.unwrap();
    assert_eq!(
        (failed.state(), failed.failed_by(), failed.failure.as_str()),
        (State::Failed, Party::Companion, "no space")
    );
    assert_eq!(fixture.begin().await.attempt, 2);
    let status = fixture.ack(CHUNKS).await.unwrap();
    assert_eq!((status.state(), status.attempt, status.chunks_acked), (State::Transferring, 2, 0), "an old attempt");

    let mut own = fixture.watch("east");
    let mut sources = client.watch_handoff(phone, &laptop.session, request());
    for watch in [&mut own, &mut sources] {
        assert_eq!(next(watch).await.state(), State::Transferring);
    }
    client.unlink(phone, &laptop.session, request()).await.unwrap();
    assert_eq!(refusal_reason(own.next().await), Reason::SignedOut);
    assert_eq!(next(&mut sources).await.failed_by(), Party::Companion);
    assert!(sources.next().await.unwrap().is_none());

    let (tablet, _) = fixture.cluster.link("north", &mut phone.clone()).await;
    let skipped = client.skip_handoff(&tablet, request()).await.unwrap();
    assert_eq!((skipped.state(), skipped.attempt, skipped.manifest), (State::Skipped, 0, None));
}

#[tokio::test(start_paused = true)]
async fn outsiders_and_locked_or_deleted_accounts_are_refused() {
    let fixture = Fixture::started().await;
    let Fixture { client, phone, laptop, .. } = &fixture;
    let request = || fixture.cluster.request();
    let (tablet, _) = fixture.cluster.link("north", &mut phone.clone()).await;
    let heartbeat = async |by: &LinkedDevice, to: SessionId, sent| {
        refusal_reason(client.handoff_heartbeat(by, &to, 1, sent, request()).await)
    };
    assert_eq!(heartbeat(&tablet, laptop.session, 0).await, Reason::CallerNotAllowed);
    assert_eq!(heartbeat(laptop, laptop.session, 1).await, Reason::InvalidRequest);
    assert_eq!(heartbeat(phone, SessionId([9; 16]), 0).await, Reason::SessionUnknown);
    let to_itself = client.begin_handoff(phone, &phone.session, &manifest(), Timeouts::default(), request()).await;
    assert_eq!(refusal_reason(to_itself), Reason::InvalidRequest);

    let ops = fixture.cluster.client(&[OPS]);
    let operator = || Operator { client: &ops, account: &phone.account, request: request() };
    operator().lock().await.unwrap();
    assert_eq!(heartbeat(phone, laptop.session, 1).await, Reason::AccountLocked);
    operator().delete_account().await.unwrap();
    assert_eq!(heartbeat(phone, laptop.session, 1).await, Reason::SignedOut);
}

#[tokio::test(start_paused = true)]
async fn open_watch_ends_at_a_key_rotation_a_lock_and_a_sign_out() {
    for expected in [Reason::ProofInvalid, Reason::AccountLocked, Reason::SignedOut] {
        let fixture = Fixture::started().await;
        let Fixture { cluster, client, phone, laptop, .. } = &fixture;
        let mut watch = fixture.watch("north");
        next(&mut watch).await;
        let ops = cluster.client(&[OPS]);
        let operator = Operator { client: &ops, account: &phone.account, request: cluster.request() };
        let is_removed = match expected {
            Reason::ProofInvalid => client.rotate_key(laptop, &cluster.device(), cluster.request()).await.is_ok(),
            Reason::AccountLocked => operator.lock().await.is_ok(),
            _ => operator.unlink(&laptop.session, false).await.is_ok(),
        };
        assert!(is_removed);
        // This would be news for a watch that is still open.
        fixture.send(2).await.ok();
        assert_eq!(refusal_reason(watch.next().await), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeat_that_is_written_succeeds_although_the_account_is_locked_meanwhile() {
    let fixture = Fixture::new().await;
    fixture.begin().await;
    fixture.cluster.groups.set_submit_time(Duration::from_millis(200));
    let ops = fixture.cluster.client(&[OPS]);
    let operator = Operator { client: &ops, account: &fixture.phone.account, request: fixture.cluster.request() };
    // The first heartbeat reads the account before the lock commits, and is written after it.
    let heartbeat = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        fixture.send(1).await
    };
    let (locked, status) = tokio::join!(operator.lock(), heartbeat);
    locked.unwrap();
    assert_eq!(status.unwrap().chunks_sent, 1);
    assert_eq!(refusal_reason(fixture.send(2).await), Reason::AccountLocked);
}

#[tokio::test(start_paused = true)]
async fn stored_reply_reveals_the_status_only_to_a_fresh_proof() {
    let Fixture { cluster, client, phone, laptop, .. } = Fixture::new().await;
    client.resume_handoffs(&phone, cluster.request()).await.unwrap();
    let hash = request_hash::begin(&phone.account, &laptop.session, &manifest(), &Timeouts::default());
    let request = BeginHandoffRequest {
        proof: Some(phone.sign(METHOD_BEGIN, cluster.request(), &hash)),
        companion: raw(laptop.session.as_bytes()),
        manifest: Some(convert::handoff::manifest(&manifest())),
        ..BeginHandoffRequest::default()
    };
    let send = async |request: BeginHandoffRequest| {
        let reply = HandoffClient::new(cluster.channel("north")).begin_handoff(request).await;
        reply.map(|reply| reply.into_inner().status.unwrap().attempt).map_err(|status| Reason::of(&status))
    };
    assert_eq!([send(request.clone()).await, send(request.clone()).await], [Ok(1); 2]);
    let mut unsigned = request.clone();
    unsigned.proof.as_mut().unwrap().signature = raw(&[9; 64]);
    assert_eq!(send(unsigned).await, Err(Some(Reason::ProofInvalid)));
    cluster.advance(NONCE_TTL_MS + 1);
    assert_eq!(send(request).await, Err(Some(Reason::NonceStale)));
}
