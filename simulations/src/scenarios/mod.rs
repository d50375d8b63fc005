//! Scenarios: scripts written in Rust, which check their own results, and scenario files.
//!
//! A scenario file is TOML with a cluster, a workload, faults and optional scripted steps. Its opening comment says
//! what it tests. Every key has a default, and durations are written like `300ms`, `12.5s`, `2m`, `1h` or `1d`. An
//! unknown key, fault, node, region, account, device or result is a usage error that lists the valid ones.
//!
//! # Cluster and workload
//!
//! ```toml
//! [world]                        # default: 3 nodes, 3 regions, 1 shard each
//! nodes = 5
//! founders = 3                   # bootstrap nodes; the rest start later (needs `messages`)
//! regions = [1, 3]               # here and in `founders`, a list lets the seed choose
//! shards_per_region = 2
//! replace_after = "15s"          # placement.replace_after
//! split_above = "16KiB"          # cluster.split_above; off by default
//! reuse_deleted_ids = true       # accounts.reuse_deleted_ids
//! join = "allowed"               # accounts.join; unless it is off, adds accounts whose devices join and expire
//! event_retention = "3s"         # events.retention
//! founds_for = "10s"             # bootstrap window
//! snapshot_every_entries = 120
//! networks = ["messages"]
//! far_apart = true               # Raft timings for distant regions
//! knobs = true                   # unusual timeouts and snapshot intervals in half of the seeds
//!
//! [run]
//! storm = "60s"                  # length of the fault phase
//! accounts = 6                   # named a0, a1, ...
//! breath = "800ms"               # longest think time
//! hasty_per_mille = 50           # requests abandoned before the first reply
//! patient = true                 # wait for abandoned tickets to expire
//! swarm = true                   # instead, draw the four keys above and the faults from the seed
//! sparse = true                  # with swarm: less load
//! upheavals = ["region_cut"]     # topology events
//! milestones = ["replica_moved"] # what a sweep must reach in some run
//! backups = "500ms"              # mean pause between backups through each node; each is restored and checked
//! drill = "bad_policy"           # an outage on top of the load
//! drill_every = 4                # in one of this many seeds
//! drills = ["budgets"]           # further drills, in every seed
//! events = true                  # a consumer of WatchEvents, and a webhook endpoint with faults of its own
//! successions = true             # accounts whose primary signs out, approves a new phone or registers again
//! long_watches = true            # for each account, two watches that stay on their node
//! long_histories = true          # an account with 1,800 ended sessions is imported, migrated and exported
//! exhaustive = true              # adds random commands without nodes, and the gates `reach` and `checkers`
//!
//! [admission]                    # default: the production limits
//! every = 7                      # only for seeds that are multiples of this
//! account_per_minute = 12        # likewise device_, address_ and gateway_per_minute, and open_tickets_max
//!
//! [mix]                          # operation weights; omitted operations do not run
//! link = 300
//! unlink = 130
//!
//! [[feature]]                    # each seed draws its own subset of the features
//! name = "resharding"
//! percent = 30                   # the share of seeds
//! network = "messages"           # drawn only on this network
//! unless = "placement"           # left out of the seeds that draw this other feature
//! run.upheavals = ["split"]      # keys of `world`, `run` and `admission`; a list in `run` is joined with the file's
//! ```
//!
//! The operations are `link`, `link_replacing`, `link_by_companion`, `link_by_code`, `link_again`, `unlink`,
//! `unlink_self`, `unlink_sibling`, `unlink_others`, `list`, `validate`, `validate_local`, `why`, `deny`, `cancel`,
//! `cancel_late`, `approve_late`, `rotate_key`, `replace_primary`, `lock`, `renew`, `turn_key` (rotate a region key)
//! and `move_home`.
//!
//! `upheavals` lists [`TopologyEvent`](crate::workload::plan::TopologyEvent)s, and `milestones` lists
//! [`Milestone`](crate::world::Milestone)s, both in snake case. Topology events repeat during the fault phase, and each
//! must finish within 90 s of its end. `node_replaced`, `scaled` and `home_cut` need more `nodes` than `founders`.
//! `grown` needs one founder. With `new_region_node = true` in `[world]`, the last node is in the first region that
//! `region_added` adds.
//! The [drills](crate::workload::drills) are `policy_changes`, `bad_policy`, `budgets`, `trust`, `archive`,
//! `lone_fault`, `lost_writes` and `total_loss`, with `events` also `refused_approvals`, and on `messages` also
//! `retry_storm` and `overload`.
//!
//! # Faults
//!
//! Nodes are named after their regions: `amsterdam-0`, `boston-0`, `chennai-0`, `dublin-0` and so on.
//!
//! ```toml
//! [[fault]]
//! at = "12.5s"
//! fault = "partition"
//! nodes = ["boston-0"]
//! clients = false
//! for = "4s"
//! ```
//!
//! [`Fault`](crate::faults::Fault) and [`Injection`](crate::faults::Injection) describe the effects.
//!
//! | Fault | Fields |
//! |---|---|
//! | `message_loss`, `message_duplicate`, `message_reorder`, `feed_replay`, `feed_reorder` | `per_mille`, `for` |
//! | `request_delay`, `request_replay` | `per_mille`, `for` |
//! | `message_delay` | `per_mille`, `extra`, `for` |
//! | `partition`, `one_way_partition` | `nodes`, `clients`, `for` |
//! | `partial_partition`, `proxy_down` | `a`, `b`, `for` |
//! | `connection_reset`, `half_open`, `state_divergence`, `store_damaged`, `finalize_upgrade` | `node` |
//! | `names_gone`, `bad_config`, `pause`, `disk_low` | `node`, `for` |
//! | `crash`, `crash_and_close`, `torn_write`, `sync_error`, `wipe`, `upgrade`, `rollback` | `node`, `down` |
//! | `older_copy` | `node`, `age`, `down` |
//! | `crash_at_point` | `node`, `point`, `skip`, `down` |
//! | `aimed_at_command`, `aimed_at_election`, `aimed_at_membership` | `effect`, `down` |
//! | `power_loss` | `nodes`, `lose_per_mille`, `down` |
//! | `read_error` | `node`, `reads` |
//! | `disk_full` | `node`, `free_bytes`, `for` |
//! | `slow_disk` | `node`, `sync_max`, `for` |
//! | `bit_rot_log`, `bit_rot_state` | `node`, `records` |
//! | `clock_skew` | `node`, `skew` |
//! | `clock_drift` | `node`, `ppm` |
//! | `clock_jump` | `node`, `by`, `monotonic` |
//! | `restart_storm` | `nodes`, `times`, `every`, `down` |
//! | `reply_lost` | `node`, `answers` |
//! | `leader_transfer` | `node`, `to` |
//! | `stampede`, `retry_storm`, `replay`, `stream_flood`, `stranger_codes` | `account` (a number), `amount` (a count) |
//! | `broken_watch`, `slow_reader` | `account`, `amount` (ms) |
//! | `source_gone`, `companion_gone` | `amount` (ms offline) |
//! | `handoff_skipped`, `handoff_failed`, `handoff_unlinked`, `handoff_moved` | `amount` (ms into the handoff) |
//! | `hot_account` | `account`, `amount` (load factor), `for` |
//! | `wrong_phone`, `abandoned_ticket`, `swapped_key`, `malformed`, `oversized`, `foreign_token` | `account` |
//!
//! The failpoints of `crash_at_point` are:
//!
//! - Pairing: `ticket.approved`, `link.proposed`, `link.appended`, `link.synced`, `link.committed`, `link.applied`,
//!   `link.answered`, `ticket.settled`.
//! - Storage: `apply.mid`, `snapshot.mid`, `purge.mid`.
//! - Account migration: `move.begun`, `move.brought`, `move.fenced`, `move.committed`, `move.entered`. In an
//!   unscripted run, arming one of these also migrates a new account out of every region.
//!
//! An aimed fault waits for its state, and hits the node that reaches it first. Its `effect` is `crash`, `power_loss`,
//! `partition` or `pause`.
//!
//! A handoff fault registers an account of its own, but needs `accounts` of at least 1. A node starts on an old
//! release if its first change of release is `upgrade`. `finalize_upgrade` is skipped within 15 s of a `rollback`.
//!
//! The world never destroys the data of a majority, or any data while a shard has fewer than three voters. Any two
//! nodes may come to share a shard, so it damages one voter at a time, until that node is ready and no shard counts on
//! a vote that it lost. `state_divergence` leaves out a shard whose replicas still differ. Crashes and partitions may
//! hit any number of nodes. A fault that finds its node down is skipped. Clock faults change what `Env` reports, while
//! tokio's timers keep true time.
//!
//! Faults are numbered from 0 in time order. Select them with `--only-faults '#3,#7'`, `--only-faults crash,partition`,
//! `--without-faults` or `--until-ms`. They are planned before the run, so removing one leaves the others in place.
//!
//! # Scripted steps
//!
//! ```toml
//! [[step]]
//! do = "link"
//! account = "alice"
//! companion = "laptop"           # default: `phone`, the primary
//! at = "amsterdam-0"             # the node that the companion calls
//! through = "boston-0"           # the node that the primary calls first
//! expect = "COMPANION_LIMIT_REACHED"
//! ```
//!
//! Steps run in order. A step may name only accounts, tickets and devices that earlier steps register, open or expect
//! to link. `expect` is a word, a number or a list of alternatives, and another result is a `scenario` violation.
//! Results are `ok` or an error reason, unless listed. The fault phase ends with the last step or after `storm`,
//! whichever comes first.
//!
//! | `do` | Other keys | Result |
//! |---|---|---|
//! | `register`, `move` | `home` | |
//! | `link` | `by`, `replaces`, `app`, `at`, `through` | |
//! | `link_by_code` | `times` (wrong codes first) | `ok`, `REFUSED` |
//! | `open`, `scan`, `approve`, `watch`, `deny`, `cancel` | `app`; `companion` may be another's, as `alice/tablet` | |
//! | `approve_once` (no retry) | `through` | `ok`, `NO_ANSWER` |
//! | `approve_again`, `unlink_again` (replay) | | |
//! | `unlink` | `by`, `stays` (call only `through`) | also `SUSPENDED` |
//! | `unlink_others`, `rotate_key`, `lock`, `unlock`, `renew` | | |
//! | `replace_primary` | `keep` | |
//! | `validate`, `edge` (local token check) | `times` (attempts) | a verdict, `VALID` by default; `NO_ANSWER` |
//! | `list` | | number of sessions |
//! | `why` | | sign-out reason, `ACTIVE` |
//! | `lives` | `for` | home region, `ON_ITS_WAY` |
//! | `sign_list_without` (omit the companion) | | |
//! | `sweep` | | `NOTHING`, `WARNED`, `ENDED` |
//! | `connect`, `reconnect` | `by` (gateway name) | |
//! | `begin_handoff` | `by` (the source), `times` (chunks), `for` (total limit) | a handoff status |
//! | `heartbeat` | `by` (default: both), `times` (chunks sent), `for` (repeat every 5 s) | the last handoff status |
//! | `ack_chunks`, `skip_handoff`, `fail_handoff` | `times` (chunks stored); `by` for a failure | a handoff status |
//! | `resume_handoffs` | `by` | number of open handoffs |
//! | `watch_handoff` | `for` (wait for the expected status) | a handoff status |
//! | `fault` | `fault = { fault = "crash", … }` | |
//! | `heal`, `wait` | `for` | |
//! | `start`, `drain`, `undrain`, `decommission`, `recover` | `at` | |
//! | `retire` (stop a decommissioned node), `settle` (await placement) | `at`, `for` | `ok`, `NOT_YET` |
//! | `restart_edge` (replace the gateway with an empty one that calls only this node) | `at` | |
//! | `vote_at_home` | `home` | |
//! | `log_tickets` | | |
//! | `cluster_version` | | a number |
//!
//! A handoff status is the owner of its stall (`SOURCE`, `COMPANION`, `SERVER`), or else its state, such as
//! `TRANSFERRING`.
//!
//! # Violations
//!
//! Besides the checkers of [`kindred_check`] and the reference model (docs/testing.md), every run of a scenario file
//! checks these rules. Deadlines in real time count from the last other fault.
//!
//! | Violation | Meaning |
//! |---|---|
//! | `unexplained_exit` | A process ended without a failpoint or a disk error, or a critical task panicked |
//! | `unexplained_stop` | A replica stopped, although its data was intact and no read or write had failed for 10 s |
//! | `unexplained_rebuild` | A replica was discarded, although neither a fault nor placement explains it |
//! | `divergence_undetected` | Replicas still differ 40 s after `state_divergence` (I14) |
//! | `older_copy_serves` | A replica whose log went backwards applied a new entry, or kept its id for 20 s (I26) |
//! | `store_given_up_early` | A node discarded its damaged store, although a shard had no quorum without it (I66) |
//! | `low_disk_leader` | A node led for 8 s while it was low on disk and another voter had room |
//! | `early_election` | A replica skipped the lease of a leader that had kept its majority for 40 s (I35) |
//! | `handoff_overdue` | For 12 s of shard time, a handoff is past its deadline, or lacks its timer or account (I13) |
//! | `timeout_overdue` | At the end, a timeout is 12 s of shard time late (I13, I51), or an account still migrates |
//! | `effect_not_delivered` | An outbox effect was acknowledged but not applied, or is still pending at the end |
//! | `await_returned_early` | `Await` counted a gateway without the revocation, or missed a node that was down |
//! | `unavailable_with_effect` | A write that was sent once took effect, although it got SHARD_UNAVAILABLE |
//! | `forgery_accepted` | A signed call succeeded without the private key of its session |
//! | `life_cycle` | An account recovery ignored an objection, or a reserved id was registered again (I16, I27) |
//! | `succession` | A change of phone ended the wrong sessions, gave the wrong reason or had the wrong wait (P1, P2) |
//! | `deleted_account_applies` | A session, token, approval, code or number outlived its deleted account (I43) |
//! | `join` | A join added a second session, ended one, or skipped the limit, quarantine or approval (I49) |
//! | `signed_out_device_rejoins` | An ended session's key, or a login from before a sign-out, has joined (I50) |
//! | `session_lifetime` | A session got the wrong lifetime, or its expiry the wrong reason (I51, I52) |
//! | `account_name` | An account lost its name (I53) |
//! | `code_without_account` | Such a code missed its ticket, served two accounts or needed no match number (I54) |
//! | `event_missing` | A committed change has no event, or a consumer got neither the event nor a gap (I42) |
//! | `event_differs` | A delivered event is not a committed one, or its id or content changed (I42) |
//! | `event_order` | An account's events skip a number or arrive out of order, or the stream repeats one (I42) |
//! | `event_gap` | A gap has no cause, or the stream was not told of a rollback (I42) |
//! | `fault_events` | A fault's webhooks lack its start, skip a number, repeat a change or differ on a retry (I48) |
//! | `request_context` | A scan did not report the network, place or origin that its ticket was opened from (I44) |
//! | `directory_entry` | At the end, an account has no directory entry, or the wrong shard stores it (I39) |
//! | `slot_leftovers` | A replica keeps an account of a slot that it does not own, without cause or for 60 s (I40) |
//! | `cluster_version` | A member does not support a stored version, or the version fell (I25) |
//! | `member_deleted` | A node deleted an undamaged replica that was in its shard's committed membership (I37) |
//! | `node_not_serving` | After healing, a node gave no verdict on a validation for 10 s (I38) |
//! | `renewal_interval` | After healing, a node's tokens did not follow the renewal interval for 10 s (I62) |
//! | `too_many_moves` | A shard began to copy while four others did, and no fault was active (I41) |
//! | `misplaced` | 60 s after healing, replicas or leaders are not where the policies and an even spread put them |
//! | `assignment_breaks_rule` | An assignment changed in a way that docs/design/sharding.md rules out |
//! | `assignments_unstable` | An assignment changed after convergence, although nodes, policies and shards had not |
//! | `drill` | The cluster did not react to a drill or recover from it, miscounted a budget, or shed out of order |

mod admission;
pub mod built_in;
mod choice;
mod duration;
mod fault_table;
mod features;
pub mod file;
mod lost_phone;
mod names;
pub mod owner;
mod recovery;
mod step_table;
mod typed_code;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use kindred_client::Client;
use kindred_core::id::SessionId;
use kindred_wire::caller::Role;

use self::lost_phone::lost_phone;
use self::owner::Owner;
use self::recovery::{lag, recovered, rot, two_wiped, wipe};
use self::typed_code::code;
use crate::SimError;
use crate::trace::line;
use crate::world::setup::REGION_NAMES;
use crate::world::{ClientConnector, EventKind, Network, Setup, World};

/// Indexes of the three nodes that the scripts run on, one per region.
const NODES: [usize; 3] = [0, 1, 2];
/// Time after which each shard is led from its own region.
const LEADERS_SETTLE_AFTER: Duration = Duration::from_secs(5);
/// The clients' random stream, distinct from every node's.
const CLIENT_RNG_STREAM: u64 = 100;

/// A scenario written in Rust. It takes the seed.
pub type Script = fn(u64) -> Result<(), SimError>;

pub const SCRIPTS: [(&str, Script); 10] = [
    ("link", link),
    ("abroad", cross_region),
    ("crash", crash),
    ("lag", lag),
    ("wipe", wipe),
    ("rot", rot),
    ("two-wiped", two_wiped),
    ("recovered", recovered),
    ("code", code),
    ("lost-phone", lost_phone),
];

pub fn find_script(name: &str) -> Option<Script> {
    SCRIPTS.iter().find(|(known, _)| *known == name).map(|(_, script)| *script)
}

/// A script's error that comes from a checker, as opposed to a step with an unexpected result.
#[derive(Debug, thiserror::Error)]
#[error("{detail}")]
pub struct CheckerViolation {
    pub rule: &'static str,
    detail: String,
}

/// A step counter that synchronizes the devices with the fault injector.
#[derive(Clone, Default)]
struct Progress(Rc<Cell<u32>>);

impl Progress {
    fn reach(&self, stage: u32) {
        self.0.set(stage);
    }

    fn current(&self) -> u32 {
        self.0.get()
    }

    async fn wait(&self, stage: u32) {
        while self.0.get() < stage {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

/// The default cluster over tonic. Clients have only the gateway role.
fn setup(seed: u64) -> Setup {
    Setup { client_role: Role::Gateway, ..Setup::new(seed, Network::Tonic) }
}

/// Starts the cluster, registers an account in the second region and runs `devices` to its end. `faults` is called
/// after every simulation step.
fn run_script(
    setup: Setup,
    devices: impl AsyncFnOnce(&mut Owner, &ClientConnector, &Progress) -> Result<(), SimError> + 'static,
    mut faults: impl FnMut(&mut World, &Progress) -> Result<(), SimError>,
) -> Result<World, SimError> {
    let mut world = World::new(setup)?;
    world.start_all()?;
    let progress = Progress::default();
    let nodes = world.connector("devices", &NODES);
    let env = world.env(CLIENT_RNG_STREAM);
    let shared = progress.clone();
    world.client("devices", async move {
        let mut owner = Owner::register(&nodes.connect()?, env, "alice", REGION_NAMES[1]).await?;
        devices(&mut owner, &nodes, &shared).await
    });
    while !world.step()? {
        faults(&mut world, &progress)?;
        for event in world.take_events() {
            match event.kind {
                EventKind::Died { node, death } => return Err(format!("node {node} failed: {death:?}").into()),
                EventKind::Killed { node, lost, .. } => {
                    line(format_args!("node {node} crashed and lost {lost} batches"))
                }
                _ => {}
            }
        }
    }
    // Two runs with the same digest agree on every message and every stored record.
    line(format_args!("digest {}", world.digest()));
    Ok(world)
}

/// Links three companions, each through a different region, and validates them on every node.
fn link(seed: u64) -> Result<(), SimError> {
    run_script(setup(seed), async |owner, nodes, _| link_and_check(owner, nodes, 3).await, |_, _| Ok(())).map(drop)
}

/// Links companions with the account's home region, its primary and the companions in three different regions.
fn cross_region(seed: u64) -> Result<(), SimError> {
    let devices = async |owner: &mut Owner, nodes: &ClientConnector, _: &Progress| {
        tokio::time::sleep(LEADERS_SETTLE_AFTER).await;
        let browser = nodes.connect_via(&[2])?;
        let phone = nodes.connect_via(&[0])?;
        for _ in 0..3 {
            owner.link(&browser, &phone).await?;
        }
        check(owner, nodes).await
    };
    run_script(setup(seed), devices, |_, _| Ok(())).map(drop)
}

/// Links companions while the nodes crash one after another.
fn crash(seed: u64) -> Result<(), SimError> {
    let devices = async |owner: &mut Owner, nodes: &ClientConnector, progress: &Progress| {
        for round in 1..=3 {
            link_and_check(owner, nodes, 1).await?;
            progress.reach(round);
        }
        // Leave time for the third crash.
        tokio::time::sleep(Duration::from_millis(100)).await;
        check(owner, nodes).await
    };
    let mut crashed = 0;
    let faults = |world: &mut World, progress: &Progress| {
        if progress.current() as usize > crashed {
            cut_power(world, crashed)?;
            world.start(crashed)?;
            crashed += 1;
        }
        Ok(())
    };
    run_script(setup(seed), devices, faults).map(drop)
}

/// Cuts a node's power. It loses the later half of its unsynced writes.
fn cut_power(world: &mut World, node: usize) -> Result<(), SimError> {
    world.power_loss(node, 500)
}

/// A client of all nodes that starts with node `first`.
fn client(nodes: &ClientConnector, first: usize) -> Result<Client, SimError> {
    Ok(nodes.connect_via(&NODES.map(|node| (first + node) % NODES.len()))?)
}

/// Links `companions` companions, then validates every session of the account through every node.
async fn link_and_check(owner: &mut Owner, nodes: &ClientConnector, companions: usize) -> Result<(), SimError> {
    for number in 0..companions {
        let receipt = owner.link(&client(nodes, number)?, &client(nodes, number + 2)?).await?;
        line(format_args!("linked {} at index {}", receipt.session, receipt.log_index));
    }
    check(owner, nodes).await
}

/// Checks that every linked session is valid, whichever node the client contacts first.
async fn check(owner: &Owner, nodes: &ClientConnector) -> Result<(), SimError> {
    for node in NODES {
        let client = client(nodes, node)?;
        for session in &owner.sessions {
            await_valid(owner, &client, *session, node).await?;
        }
    }
    line(format_args!("{} sessions valid everywhere", owner.sessions.len()));
    Ok(())
}

/// Validates until the verdict is definite. UNDETERMINED may last for an election; any other verdict except VALID is a
/// violation.
async fn await_valid(owner: &Owner, client: &Client, session: SessionId, node: usize) -> Result<(), SimError> {
    for _ in 0..100 {
        let verdict = owner.verdict(client, session).await?;
        if verdict.starts_with("Some(Valid") {
            return Ok(());
        }
        if !verdict.starts_with("Some(Undetermined") {
            return Err(format!("{session} is {verdict} at node {node}").into());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Err(format!("{session} stayed undetermined at node {node}").into())
}
