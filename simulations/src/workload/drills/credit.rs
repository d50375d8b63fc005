//! The second part of the overload drill: a crowd asks two gateways for more typed codes than slow disks can store.
//! Every user must get a turn, and the node must lift its limit afterwards (I58).

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use kindred_admission::WaitingRoom;
use kindred_check::STORM_CLIENT_PREFIX;
use kindred_client::{Client, RetryPolicy, request_id};
use kindred_core::id::AccountId;
use kindred_core::model::Requester;
use kindred_recorder::RecordingClient;
use kindred_recorder::driver::device_info;
use rand::RngExt as _;
use tokio::time::{Instant, sleep};

use super::{DrillResult, reach};
use crate::faults::Injection;
use crate::trace;
use crate::workload::clients::Clients;
use crate::workload::run_state::WorldCommand;
use crate::workload::spec::WorkloadSpec;

const SERVED_AFTER_REFUSAL: &str = "served_after_refusal_at_gateway";
pub(super) const MILESTONES: [&str; 1] = [SERVED_AFTER_REFUSAL];

const RNG_STREAM: u64 = 1_851;
const USERS: u32 = 700;
const ARRIVAL_TIME: Duration = Duration::from_secs(4);
const SYNC_MS_MAX: u64 = 600;
const SLOW_DISKS_MS: u64 = 5_000;
/// The ordinary load, which keeps the credit from merely expiring.
const CALM_INTERVAL: Duration = Duration::from_secs(2);
/// A limit must not outlast this many of its calls in a row that each took less than [`QUICK_CALL`].
const QUICK_CALLS_MAX: u32 = 12;
const QUICK_CALL: Duration = Duration::from_millis(250);

struct Gateway<'a> {
    clients: &'a Clients,
    node: usize,
    client: Client,
    room: Arc<WaitingRoom>,
}

pub(super) async fn run(clients: &Clients, spec: &WorkloadSpec) -> DrillResult {
    let members = clients.run_state.members();
    let node = members[spec.rng(RNG_STREAM).random_range(0..members.len())];
    let gateways = [Gateway::new(clients, node, 1)?, Gateway::new(clients, node, 2)?];
    for node in members {
        let slow_disk = Injection::SlowDisk { node, sync_ms_max: SYNC_MS_MAX, for_ms: SLOW_DISKS_MS };
        clients.run_state.send_command(WorldCommand::Inject(slow_disk)).await;
    }
    clients.run_state.set_drill_goal("a turn for every user in line, and then unlimited credit (I58)".to_owned());
    let waiting = Cell::new(USERS);
    let crowd = join_all((0..USERS).map(async |user| {
        sleep(ARRIVAL_TIME * user / USERS).await;
        let refusals = Box::pin(gateways[usize::from(user % 4 == 0)].serve(user)).await;
        waiting.set(waiting.get() - 1);
        refusals
    }));
    let calm = async {
        let mut quick_calls = 0;
        while waiting.get() > 0 || gateways[0].room.is_limited() {
            sleep(CALM_INTERVAL).await;
            if quick_calls == QUICK_CALLS_MAX {
                return Err(format!("node {node} still limits its gateways, although the overload has ended (I58)"));
            }
            let started = Instant::now();
            Box::pin(gateways[0].serve(USERS)).await;
            quick_calls = if waiting.get() == 0 && started.elapsed() < QUICK_CALL { quick_calls + 1 } else { 0 };
        }
        Ok(())
    };
    let (refusals, verdict) = join(crowd, calm).await;
    let refusals: u32 = refusals.into_iter().sum();
    trace::line(format_args!("credit: the gateways refused {refusals} calls"));
    if refusals > 0 {
        reach(clients, SERVED_AFTER_REFUSAL);
    }
    verdict
}

impl<'a> Gateway<'a> {
    fn new(clients: &'a Clients, node: usize, id: u64) -> DrillResult<Self> {
        let room = Arc::new(WaitingRoom::new(id));
        let client = clients.connect_with_credit(node, room.clone()).map_err(|error| error.to_string())?;
        let client = client.with_retry_policy(RetryPolicy { attempts: 1, ..RetryPolicy::default() });
        Ok(Self { clients, node, client, room })
    }

    /// Returns how often the user was refused before their turn. The history's checkers judge the call itself.
    async fn serve(&self, user: u32) -> u32 {
        let Self { clients, node, client, room } = self;
        let device = clients.device();
        let key = device.key();
        let mut refusals = 0;
        while let Err(retry_after) = room.enter(key.as_bytes(), None).await {
            refusals += 1;
            sleep(retry_after).await;
        }
        let actor = format!("{STORM_CLIENT_PREFIX}line");
        let caller = RecordingClient { client, ..clients.recording(*node, &actor) };
        let requester = Requester { device: device_info("web", "line"), location: "somewhere".into() };
        if let Some(account) = AccountId::new(format!("in-line-{user}").as_bytes()) {
            let _ = caller.open_code(&device, &account, &requester, request_id(&clients.env)).await;
        }
        room.leave(key.as_bytes());
        refusals
    }
}
