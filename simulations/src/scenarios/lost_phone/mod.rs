//! Several accounts are recovered at once, with and without objections, while faults hit their shard's leader.

mod checker;

use std::time::Duration;

use futures::future::{try_join, try_join_all};
use kindred_client::{AccountRecoveryProgress, Client, Device, LinkedDevice, Operator, request_id};
use kindred_core::env::Env;
use kindred_core::id::{AccountRecoveryId, ShardId};
use kindred_core::model::Device as DeviceInfo;
use kindred_wire::pb::session::v1::Role;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::sleep;

use self::checker::Attempt;
use super::owner::Owner;
use super::{CLIENT_RNG_STREAM, CheckerViolation, NODES, Progress, client, run_script};
use crate::faults::Injection;
use crate::trace::line;
use crate::world::setup::REGION_NAMES;
use crate::world::{ACCOUNT_RECOVERY_WAIT, ClientConnector, Network, Setup, World};
use crate::{SimError, clock};

/// The shard of region 1, where all accounts start.
const HOME: ShardId = ShardId(200);
const FAULT_RNG_STREAM: u64 = CLIENT_RNG_STREAM + 50;
const FAULT_INTERVAL: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// Each leader change costs an idle shard seconds of shard time, so endless faults could keep the period from ending.
const FAULTS_UNTIL: Duration = Duration::from_secs(35);

/// What happens to an account during its waiting period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Plan {
    Undisturbed,
    /// It moves to a region whose shard has a different clock.
    Moved,
    EarlyObjection,
    /// The objection is sent just as the period ends, so either side may win.
    RacingObjection,
}

const PLANS: [Plan; 5] =
    [Plan::Undisturbed, Plan::Moved, Plan::EarlyObjection, Plan::RacingObjection, Plan::RacingObjection];

pub(super) fn lost_phone(seed: u64) -> Result<(), SimError> {
    let devices = async move |_: &mut Owner, nodes: &ClientConnector, progress: &Progress| {
        let mut accounts = Vec::new();
        for (number, plan) in PLANS.into_iter().enumerate() {
            accounts.push(Account::register(seed, number, plan, nodes).await?);
        }
        progress.reach(1);
        try_join_all(accounts.iter().map(Account::run)).await.map(drop)
    };
    let mut rng = clock::rng(seed, FAULT_RNG_STREAM);
    let mut next_at = Duration::ZERO;
    let mut has_jumped = false;
    let faults = |world: &mut World, progress: &Progress| {
        let Some((leader, _)) = world
            .leader(HOME)
            .filter(|_| progress.current() == 1 && (next_at..FAULTS_UNTIL).contains(&world.elapsed()))
        else {
            return Ok(());
        };
        next_at = world.elapsed() + FAULT_INTERVAL;
        let mut fault = random_fault(&mut rng, leader);
        if !has_jumped && rng.random_ratio(1, 3) {
            // Only once, because the checker allows for one.
            (fault, has_jumped) = (Injection::ClockJump { node: leader, by_ms: 3_600_000, monotonic: true }, true);
        }
        line(format_args!("{fault:?}: {:?}", world.inject(&fault)));
        Ok(())
    };
    run_script(Setup::new(seed, Network::Tonic), devices, faults).map(drop)
}

fn random_fault(rng: &mut StdRng, leader: usize) -> Injection {
    let for_ms = rng.random_range(500..3_000);
    match rng.random_range(0..5) {
        0 => Injection::PowerLoss { nodes: vec![leader], lose_per_mille: 1_000, down_ms: for_ms },
        1 => Injection::Partition { nodes: vec![leader], clients: false, for_ms },
        2 => Injection::ConnectionReset { node: leader },
        3 => Injection::ClockJump { node: leader, by_ms: 86_400_000, monotonic: false },
        _ => Injection::LeaderTransfer { node: leader, to: (leader + 1) % NODES.len() },
    }
}

struct Account {
    plan: Plan,
    env: Env,
    client: Client,
    companion: LinkedDevice,
    new_phone: Device,
}

impl Account {
    async fn register(seed: u64, number: usize, plan: Plan, nodes: &ClientConnector) -> Result<Self, SimError> {
        let env = clock::env(seed, CLIENT_RNG_STREAM + 1 + number as u64);
        let client = client(nodes, number)?;
        let mut owner = Owner::register(&client, env.clone(), &format!("lost-{number}"), REGION_NAMES[1]).await?;
        let new_device = || Device::new(&env.random(), owner.phone.device.cluster());
        let device = new_device();
        let new_phone = new_device();
        let session = owner.link_device(&device, &client, &client).await?.session;
        Ok(Self { plan, env, client, companion: LinkedDevice { device, session, ..owner.phone }, new_phone })
    }

    async fn run(&self) -> Result<(), SimError> {
        let account = &self.companion.account;
        let requested_at = clock::now();
        self.client.start_recovery(&self.new_phone, account, &DeviceInfo::default(), false, self.request()).await?;
        let (mut recovered_at, has_objection) = try_join(self.poll(), self.interfere()).await?;
        let sessions = self.client.sessions(account, "").await?.sessions;
        let key = self.new_phone.key();
        let is_primary = sessions.iter().any(|s| s.role() == Role::Primary && s.device_key == key.as_bytes());
        if is_primary {
            recovered_at.get_or_insert(clock::now());
        }
        let attempt = Attempt { requested_at, has_objection, recovered_at };
        line(format_args!("{account}, {:?}: {attempt:?}", self.plan));
        checker::check(&attempt)
            .map_err(|text| CheckerViolation { rule: checker::RULE, detail: format!("{account}: {text}") })?;

        let has_companion = sessions.iter().any(|s| s.session == self.companion.session.as_bytes());
        if is_primary == has_objection || !has_companion || sessions.len() != 2 {
            return Err(format!("{account} ended with the sessions {sessions:?} after {attempt:?}").into());
        }
        Ok(())
    }

    fn request(&self) -> kindred_core::id::RequestId {
        request_id(&self.env)
    }

    /// Tries to complete from the first moment on, and even after a refusal. Returns the time of success.
    async fn poll(&self) -> Result<Option<Duration>, SimError> {
        let complete = || self.client.complete_recovery(&self.new_phone, &self.companion.account, self.request());
        let shard_time = async || {
            let account = self.client.account(&self.companion.account, "").await?;
            Ok::<_, SimError>(Duration::from_millis(account.shard_time_ms))
        };
        // In shard time, which falls behind true time during faults. Accounts with an objection do not move.
        let give_up_at = shard_time().await? + ACCOUNT_RECOVERY_WAIT * 3 / 2;
        loop {
            match complete().await? {
                AccountRecoveryProgress::Recovered(primary) => {
                    let recovered_at = clock::now();
                    return match complete().await? {
                        AccountRecoveryProgress::Recovered(again) if again.session == primary.session => {
                            Ok(Some(recovered_at))
                        }
                        _ => Err("a repeated CompleteRecovery did not return the same session".into()),
                    };
                }
                AccountRecoveryProgress::Waiting(_) => {}
                AccountRecoveryProgress::Objected | AccountRecoveryProgress::Absent => {
                    if shard_time().await? >= give_up_at {
                        return Ok(None);
                    }
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Carries out the plan. Returns whether the cluster accepted an objection.
    async fn interfere(&self) -> Result<bool, SimError> {
        let account = &self.companion.account;
        match self.plan {
            Plan::Undisturbed => return Ok(false),
            Plan::Moved => {
                sleep(ACCOUNT_RECOVERY_WAIT / 4).await;
                Operator { client: &self.client, account, request: self.request() }.move_to(REGION_NAMES[2]).await?;
                return Ok(false);
            }
            Plan::EarlyObjection | Plan::RacingObjection => {}
        }
        // The companion knows only what its watch reports. The first Records event has no notice if it came too late.
        let mut watch = self.client.watch_account(account, 0, "");
        let notice = loop {
            if let Event::Records(records) = watch.next().await? {
                break records.recovery;
            }
        };
        let Some(notice) = notice else { return Ok(false) };
        if self.plan == Plan::RacingObjection {
            let jitter_ms = u64::from(u16::from_be_bytes(self.env.random())) % 2_000;
            sleep(Duration::from_millis(notice.ready_in_ms + jitter_ms)).await;
        }
        let id = AccountRecoveryId::from_slice(&notice.id).ok_or("recovery id")?;
        Ok(self.client.cancel_recovery(&self.companion, &id, self.request()).await?)
    }
}
