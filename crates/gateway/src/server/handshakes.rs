//! Runs the costly step of TLS handshakes behind all other work, so that a wave of new connections does not delay the
//! calls on established ones.
//!
//! The newest handshake goes first. A phone that connects to unlink a device then does not wait for the whole wave, and
//! no work is spent on the clients that are about to give up.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

pub(super) struct Handshakes(Mutex<Queue>);

struct Queue {
    free_turns: usize,
    /// Oldest first.
    waiting: VecDeque<oneshot::Sender<Turn>>,
}

/// Goes to the next handshake when it is dropped.
struct Turn(Option<Arc<Handshakes>>);

impl Handshakes {
    pub(super) fn new(turns: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Queue { free_turns: turns, waiting: VecDeque::new() })))
    }

    /// Calls `step` in its turn. Cancel-safe.
    pub(super) async fn run<T>(self: &Arc<Self>, step: impl FnOnce() -> T) -> T {
        let _turn = self.join().await;
        // Tokio resumes a task that yields after the tasks that are ready, and after it has polled the sockets.
        tokio::task::yield_now().await;
        step()
    }

    fn join(self: &Arc<Self>) -> oneshot::Receiver<Turn> {
        let (sender, receiver) = oneshot::channel();
        let mut queue = self.0.lock();
        while queue.waiting.front().is_some_and(oneshot::Sender::is_closed) {
            queue.waiting.pop_front();
        }
        queue.waiting.push_back(sender);
        if queue.free_turns > 0 {
            queue.free_turns -= 1;
            drop(queue);
            self.pass_turn();
        }
        receiver
    }

    fn pass_turn(self: &Arc<Self>) {
        while let Some(next) = self.newest_or_free_turn() {
            match next.send(Turn(Some(self.clone()))) {
                Ok(()) => return,
                // Dropping the whole turn would recurse once for each handshake that has timed out.
                Err(mut unwanted) => drop(unwanted.0.take()),
            }
        }
    }

    fn newest_or_free_turn(&self) -> Option<oneshot::Sender<Turn>> {
        let mut queue = self.0.lock();
        let newest = queue.waiting.pop_back();
        queue.free_turns += usize::from(newest.is_none());
        newest
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if let Some(handshakes) = self.0.take() {
            handshakes.pass_turn();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_wave_runs_newest_first_and_behind_other_work() {
        let handshakes = Handshakes::new(1);
        let order = Arc::new(Mutex::new(Vec::new()));
        let mut tasks = tokio::task::JoinSet::new();
        for number in 1..=5 {
            let handshakes = handshakes.clone();
            let order = order.clone();
            tasks.spawn(async move { handshakes.run(|| order.lock().push(number)).await });
        }
        let other = order.clone();
        tasks.spawn(async move { other.lock().push(0) });
        tasks.join_all().await;
        assert_eq!(*order.lock(), [0, 1, 5, 4, 3, 2]);
    }

    #[test]
    fn cancelled_handshakes_lose_no_turn() {
        let handshakes = Handshakes::new(1);
        let [first, second, third] = [(); 3].map(|()| handshakes.join());
        // The third is cancelled while it waits, and the others when they have the turn.
        [third, first, second].into_iter().for_each(drop);
        let queue = handshakes.0.lock();
        assert_eq!((queue.free_turns, queue.waiting.len()), (1, 0));
    }
}
