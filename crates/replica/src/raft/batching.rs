//! Decides which queued commands share a log entry, and how long they wait for each other.
//!
//! An entry has a fixed cost on every replica: frames, task wake-ups and a sync. Under heavy load, commands queue
//! behind the entry in flight and share the next one. Below that, some commands wait for another.

use std::time::Duration;

use kindred_core::limits::{ENTRY_BYTES_MAX, ENTRY_COMMANDS_MAX};
use kindred_core::state_machine::command::{Command, Principal};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::raft::proposer::Proposal;
use crate::raft::waves::GATHER_COMMANDS;

/// How long a deferred command waits for another. A shard with longer gaps has so few entries that they cost little.
const DEFERRAL_MAX: Duration = Duration::from_millis(250);
/// How long a lingering command waits for another. A person does not notice it before a QR code or after a scan.
const LINGER_MAX: Duration = Duration::from_millis(50);
/// A shard stops lingering after this many waits in a row that no other caller has ended.
const LINGER_TIMEOUTS_MAX: u8 = 3;

/// How long a command may wait for the entry of a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delay {
    None,
    /// Up to [`LINGER_MAX`], while the shard has concurrent callers.
    Linger,
    /// Up to [`DEFERRAL_MAX`], and then as long as a later command lingers. No caller waits for the command.
    Defer,
}

/// Takes the commands of each entry from a shard's queue.
pub(super) struct Batcher {
    queue: mpsc::Receiver<Proposal>,
    /// Taken from the queue, and did not fit in the previous entry.
    left_over: Option<Proposal>,
    /// Whether several callers shared the previous entry without lingering.
    was_shared: bool,
    /// Whether a caller waited for the previous entry.
    had_caller: bool,
    /// It starts at 0, so a quiet shard and a single caller never wait.
    linger_timeouts_left: u8,
}

/// The commands that start an entry.
pub(super) struct Start {
    /// They have waited, and go before `last`.
    held: Vec<Proposal>,
    last: Proposal,
    /// Whether more commands are likely to be on their way.
    pub(super) is_busy: bool,
}

impl Batcher {
    pub(super) fn new(queue: mpsc::Receiver<Proposal>) -> Self {
        Self { queue, left_over: None, was_shared: false, had_caller: false, linger_timeouts_left: 0 }
    }

    pub(super) fn queued(&self) -> usize {
        self.queue.len()
    }

    /// Waits until the next entry is due. Returns `None` once the queue is closed.
    pub(super) async fn start(&mut self) -> Option<Start> {
        let backlog = self.queue.len() + usize::from(self.left_over.is_some());
        let first = match self.left_over.take() {
            Some(first) => first,
            None => self.queue.recv().await?,
        };
        let mut start = Start { held: Vec::new(), last: first, is_busy: false };
        self.hold_deferred(&mut start, Instant::now() + DEFERRAL_MAX).await;
        if start.last.delay == Delay::Linger {
            if start.held.len() < backlog {
                // The command arrived during the previous entry.
                if self.had_caller {
                    self.linger_timeouts_left = LINGER_TIMEOUTS_MAX;
                }
            } else if self.linger_timeouts_left > 0 && !self.was_shared {
                self.linger(&mut start).await;
            }
        }
        Some(Start { is_busy: self.was_shared || !self.queue.is_empty(), ..start })
    }

    /// Takes commands while the last one is deferred, until they fill a batch or `due`.
    async fn hold_deferred(&mut self, start: &mut Start, due: Instant) {
        while start.last.delay == Delay::Defer && start.held.len() + 1 < GATHER_COMMANDS {
            let Ok(Some(next)) = timeout_at(due, self.queue.recv()).await else { return };
            start.held.push(std::mem::replace(&mut start.last, next));
        }
    }

    /// Waits for the next command that is not deferred. That one does not linger, so the wait shrinks as load grows.
    async fn linger(&mut self, start: &mut Start) {
        let due = Instant::now() + LINGER_MAX;
        if start.last.deadline < due + LINGER_MAX {
            return;
        }
        let Ok(Some(next)) = timeout_at(due, self.queue.recv()).await else {
            self.linger_timeouts_left -= 1;
            return;
        };
        start.held.push(std::mem::replace(&mut start.last, next));
        self.hold_deferred(start, due).await;
        self.linger_timeouts_left =
            if has_caller(&start.last) { LINGER_TIMEOUTS_MAX } else { self.linger_timeouts_left - 1 };
    }

    /// Adds the queued commands to `start`, up to the limits of one entry.
    pub(super) fn finish(&mut self, Start { held: mut batch, last, .. }: Start) -> Vec<Proposal> {
        let mut bytes: usize = batch.iter().map(|it| it.invocation.command.properties().weight).sum();
        let held = batch.len();
        let mut last = Some(last);
        batch.reserve((self.queue.len() + 1).min(ENTRY_COMMANDS_MAX));
        while batch.len() < ENTRY_COMMANDS_MAX {
            let Some(next) = last.take().or_else(|| self.queue.try_recv().ok()) else { break };
            bytes += next.invocation.command.properties().weight;
            let fits = |last: &Proposal| last.invocation.command.may_precede(&next.invocation.command);
            if batch.last().is_some_and(|last| bytes > ENTRY_BYTES_MAX || !fits(last)) {
                self.left_over = Some(next);
                break;
            }
            batch.push(next);
        }
        self.was_shared = batch[held..].iter().filter(|it| it.delay != Delay::Defer).count() > 1;
        self.had_caller = batch.iter().any(has_caller);
        batch
    }
}

/// False for the cluster's own work, such as a tick.
fn has_caller(Proposal { invocation, .. }: &Proposal) -> bool {
    invocation.principal != Principal::Cluster || matches!(invocation.command, Command::Link { .. })
}

#[cfg(test)]
mod tests {
    use kindred_core::id::{AccountId, RequestId};
    use kindred_core::migration::account::MoveStep;
    use kindred_core::state_machine::command::Invocation;
    use tokio::sync::oneshot;
    use tokio::time::{sleep, sleep_until};

    use super::Delay::{Defer, Linger};
    use super::*;

    const COMMIT_MS: u64 = 4;

    fn proposal(command: Command, delay: Delay, time_limit_ms: u64) -> Proposal {
        let request = RequestId([0; RequestId::LEN]);
        let principal = if delay == Defer { Principal::Cluster } else { Principal::Operator("ann".to_owned()) };
        let invocation = Invocation { request, policy_version: 0, principal, command };
        let deadline = Instant::now() + Duration::from_millis(time_limit_ms);
        Proposal { invocation, queued_at: Instant::now(), deadline, delay, reply: oneshot::channel().0 }
    }

    /// The time and size of each entry, if commands arrive at these times. Time is paused, so the times are exact.
    async fn entries(arrivals: &[(u64, Delay)], time_limit_ms: u64) -> Vec<(u128, usize)> {
        let (sender, queue) = mpsc::channel(ENTRY_COMMANDS_MAX);
        let began = Instant::now();
        let arrive = async move {
            for (at_ms, delay) in arrivals {
                sleep_until(began + Duration::from_millis(*at_ms)).await;
                assert!(sender.try_send(proposal(Command::Tick, *delay, time_limit_ms)).is_ok());
            }
            sleep(2 * DEFERRAL_MAX).await;
        };
        let propose = async {
            let mut batcher = Batcher::new(queue);
            let mut entries = Vec::new();
            while let Some(start) = batcher.start().await {
                entries.push((began.elapsed().as_millis(), batcher.finish(start).len()));
                sleep(Duration::from_millis(COMMIT_MS)).await;
            }
            entries
        };
        tokio::join!(arrive, propose).1
    }

    #[tokio::test(start_paused = true)]
    async fn deferrable_commands_share_the_next_entry_and_delay_no_other_command() {
        let arrivals = [(0, Defer), (30, Defer), (60, Delay::None), (70, Delay::None), (80, Defer)];
        assert_eq!(entries(&arrivals, 1_000).await, [(60, 3), (70, 1), (330, 1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn deferrable_commands_get_an_entry_once_the_oldest_is_due_or_they_fill_a_batch() {
        let arrivals = [(0, Defer), (150, Defer), (300, Defer), (310, Delay::None)];
        assert_eq!(entries(&arrivals, 1_000).await, [(250, 2), (310, 2)]);
        let arrivals: Vec<_> = (0..40).map(|n| (2 * n, Defer)).collect();
        assert_eq!(entries(&arrivals, 1_000).await[0].1, GATHER_COMMANDS);
    }

    #[tokio::test(start_paused = true)]
    async fn commands_linger_only_after_two_have_overlapped_and_until_nobody_joins_them() {
        let one_by_one = [(0, Linger), (10, Linger), (20, Linger)];
        assert_eq!(entries(&one_by_one, 1_000).await, [(0, 1), (10, 1), (20, 1)]);

        let during_own_work = [(0, Defer), (252, Linger), (270, Linger)];
        assert_eq!(entries(&during_own_work, 1_000).await, [(250, 1), (254, 1), (270, 1)]);

        let overlapping = [(0, Linger), (2, Linger)];
        let joined = [(20, Linger), (30, Defer), (40, Delay::None), (60, Linger), (70, Linger), (80, Delay::None)];
        let alone = [(200, Linger), (210, Defer), (300, Linger), (400, Linger), (500, Linger)];
        assert_eq!(
            entries(&[&overlapping[..], &joined, &alone].concat(), 1_000).await,
            [(0, 1), (4, 1), (40, 3), (70, 2), (80, 1), (250, 2), (350, 1), (450, 1), (500, 1)]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn command_with_little_time_left_does_not_linger() {
        assert_eq!(entries(&[(0, Linger), (2, Linger), (20, Linger)], 60).await, [(0, 1), (4, 1), (20, 1)]);
    }

    #[tokio::test]
    async fn no_command_follows_the_arrival_of_an_account_in_its_entry() {
        let (sender, queue) = mpsc::channel(3);
        let activate = Command::Move(MoveStep::Activate { account: AccountId::new(b"alice").unwrap(), home_epoch: 1 });
        for command in [Command::Tick, activate, Command::Tick] {
            assert!(sender.try_send(proposal(command, Delay::None, 0)).is_ok());
        }
        let mut batcher = Batcher::new(queue);
        for commands in [2, 1] {
            let start = batcher.start().await.unwrap();
            assert_eq!(batcher.finish(start).len(), commands);
        }
    }
}
