//! Draws the commands that change the sessions of an account.

use kindred_core::account::account_recovery::AccountRecoveryStep;
use kindred_core::account::suspension::SignedUnlink;
use kindred_core::crypto::canonical::sha256;
use kindred_core::handoff::{HandoffStep, Manifest, Report, Timeouts};
use kindred_core::id::{RequestId, SessionId, ShardId, Signature};
use kindred_core::model::{Account, Role};
use kindred_core::state::{Key, Record, Shard};
use kindred_core::state_machine::command::{Command, Principal};
use rand::RngExt as _;

use super::cluster::{Cluster, REGIONS, shard_of};
use super::commands::operator;

impl Cluster {
    pub(super) fn sign_out(&mut self, shard: ShardId, of: &Account) -> (Principal, Command) {
        let caller = self.caller(shard, of);
        let session = self.target(shard, of);
        let account = of.id.clone();
        let set_version = of.set_version - u64::from(self.rng.random_bool(0.2));
        match self.rng.random_range(0..44) {
            0..3 => (caller, Command::Revoke { account, session }),
            3..7 => match caller {
                Principal::Session { session: keep, .. } if !self.rarely() => {
                    (caller, Command::UnlinkOthers { account, keep, set_version })
                }
                _ => (caller, Command::UnlinkOthers { account, keep: session, set_version }),
            },
            7..11 => {
                let device_key = self.key();
                let device = self.device();
                let keep_companions = !self.rarely();
                let ending = of.live_sessions().filter(|session| session.role == Role::Primary || !keep_companions);
                let ends = ending.map(|session| session.id).skip(self.rarely().into()).collect();
                (caller, Command::ReplacePrimary { account, device_key, device, keep_companions, ends })
            }
            40..43 => {
                let keeps_wait = self.has_removal_rules() && self.rng.random();
                (
                    caller,
                    Command::SignOutPrimary { account, end_companions: self.rng.random(), set_version, keeps_wait },
                )
            }
            11 | 43 => (caller, Command::Delete { account, set_version }),
            12..20 => {
                let sessions = of.live_sessions().map(|session| (account.clone(), session.id)).collect();
                (operator(), Command::Sweep { sessions })
            }
            20..23 => (Principal::Token(self.target(shard, of)), Command::Unlink { account, session }),
            _ => (caller, Command::Unlink { account, session }),
        }
    }

    pub(super) fn manage(&mut self, shard: ShardId, of: &Account) -> (Principal, Command) {
        let caller = self.caller(shard, of);
        let session = self.target(shard, of);
        let account = of.id.clone();
        let owner = if self.rng.random_bool(0.6) { operator() } else { caller.clone() };
        match self.rng.random_range(0..20) {
            0..2 => (owner, Command::SetLimit { account, limit: self.pick([0, 1, 3, 4, 6, 65]) }),
            2..6 => (owner, Command::Lock { account, locked: self.rng.random_bool(0.15) }),
            6..10 => (owner, Command::Pin { account, session, pinned: self.rng.random_bool(0.7) }),
            10..13 => match caller {
                Principal::Session { session, .. } if !self.rarely() => {
                    (caller, Command::RotateDeviceKey { account, session, device_key: self.key() })
                }
                _ => (caller, Command::RotateDeviceKey { account, session, device_key: self.key() }),
            },
            13..17 => {
                let gateway = "edge".into();
                let continues = self.rng.random_range(0..3);
                (Principal::Token(session), Command::Connect { account, session, gateway, continues })
            }
            17 => (Principal::Cluster, Command::Touch { seen: vec![(account, session)] }),
            _ => (operator(), Command::MoveHome { account, to: self.pick(REGIONS) }),
        }
    }

    pub(super) fn account_recovery(&mut self, shard: ShardId, of: &Account) -> Option<(Principal, Command)> {
        let step = match (of.account_recovery.as_deref(), self.rng.random_range(0..12)) {
            (Some(recovery), 0..2) => AccountRecoveryStep::Cancel { recovery: recovery.id },
            (Some(recovery), 10..) => AccountRecoveryStep::Approve { recovery: recovery.id },
            (Some(recovery), 2..8) => {
                let ends = recovery.sessions_to_end(of).iter().map(|it| it.id).skip(self.rarely().into()).collect();
                AccountRecoveryStep::Complete { device_key: recovery.device_key, ends }
            }
            (None, 10..) => AccountRecoveryStep::StartAfterLogin {
                device_key: self.key(),
                device: self.device(),
                end_companions: false,
                wait_ms: self.pick([0, 30_000]),
                login_age_ms: self.pick([0, 60_000, 1 << 40]),
                is_undated: self.has_removal_rules() && self.rng.random(),
            },
            (recovery, draw) => AccountRecoveryStep::Start {
                device_key: recovery.filter(|_| draw == 8).map_or_else(|| self.key(), |it| it.device_key),
                device: self.device(),
                end_companions: self.rng.random_bool(0.2),
                wait_ms: self.pick([0, 1_000, 30_000, 259_200_000]),
            },
        };
        let principal = match step.new_key() {
            Some(key) => self.signed_by(*key),
            None => self.caller(shard, of),
        };
        Some((principal, Command::AccountRecovery { account: of.id.clone(), step }))
    }

    pub(super) fn handoff(&mut self, shard: ShardId, of: &Account) -> Option<(Principal, Command)> {
        // Staying with one companion lets its handoff get somewhere.
        let latest = of.live_sessions().last().map(|session| session.id).filter(|_| self.rng.random_bool(0.6));
        let companion = latest.unwrap_or_else(|| self.target(shard, of));
        let account = of.id.clone();
        let now_ms = Shard::of(self.memory(shard)).ok()?.time_ms;
        let attempt = match self.memory(shard).records.get(&Key::Handoff(account.clone(), companion)) {
            Some(Record::Handoff(handoff)) => handoff.attempt,
            _ => 1,
        } + u64::from(self.rarely());
        let step = match self.rng.random_range(0..20) {
            0..7 => HandoffStep::Begin {
                manifest: Manifest { chunks: self.pick([0, 3, 5, 9]), total_bytes: 9, references: vec![vec![1]] },
                timeouts: Timeouts {
                    first_heartbeat_ms: self.pick([0, 1_000]),
                    stall_ms: self.pick([0, 2_000]),
                    total_ms: self.pick([0, 9_000]),
                },
            },
            7 if self.rng.random_bool(0.3) => HandoffStep::Skip,
            8..10 => HandoffStep::Fail { attempt, failure: "no space".into() },
            _ => {
                let [chunks_sent, chunks_acked] = [7, 6].map(|end| self.rng.random_range(0..end));
                let [source_seen_ms, companion_seen_ms] =
                    [(); 2].map(|()| self.pick([None, Some(0), Some(now_ms), Some(u64::MAX)]));
                let report = Report {
                    account,
                    companion,
                    attempt,
                    chunks_sent,
                    chunks_acked,
                    source_seen_ms,
                    companion_seen_ms,
                };
                return Some((Principal::Cluster, Command::ReportHandoffs(vec![report])));
            }
        };
        Some((self.caller(shard, of), Command::Handoff { account, companion, step }))
    }

    /// Stores an unlink in the region that is not the account's home, or reports the home's decision on it.
    pub(super) fn suspend(&mut self, home: ShardId, of: &Account) -> Option<()> {
        let shard = REGIONS.map(shard_of).into_iter().find(|shard| *shard != home)?;
        // Notices name no account, and imported accounts share their session ids.
        let digest = sha256(&[of.id.as_bytes(), &self.target(home, of).0]);
        let account = of.id.clone();
        let session = SessionId::from_slice(&digest.0[..16])?;
        let held = match self.memory(shard).records.get(&Key::Suspensions(account.clone())) {
            Some(Record::Suspensions(all)) => all.iter().find_map(|it| Some((it.session, it.unlink.as_ref()?.request))),
            _ => None,
        };
        if let Some((session, request)) = held.filter(|_| self.rng.random_bool(0.5)) {
            let has_ended = self.rng.random();
            self.send(shard, Principal::Cluster, Command::Lift { account, session, request, has_ended });
        } else {
            let signer = of.live_sessions().next()?;
            let auth_epoch = of.auth_epoch;
            let request = RequestId(self.rng.random());
            let key = signer.device_key;
            let signer = signer.id;
            let signature = Signature([8; 64]);
            let unlink = SignedUnlink { signer, request, auth_epoch, nonce: Vec::new(), signature };
            let principal = self.spoil(Principal::Session { session: signer, key, auth_epoch });
            self.send(shard, principal, Command::Suspend { account, session, key, unlink });
        }
        Some(())
    }
}
