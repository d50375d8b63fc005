//! Background tasks that a process cannot do without. Tokio discards a task's panic, which would leave the process
//! running and apparently healthy.

use std::panic::AssertUnwindSafe;

use futures::FutureExt as _;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Runs tasks and reports the first that panics, so that its owner can end the process. Clones share the report.
#[derive(Clone, Default)]
pub struct CriticalTasks(watch::Sender<Option<&'static str>>);

impl CriticalTasks {
    /// Spawns `task`. Returning and being aborted are not failures.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        tokio::spawn(self.guard(name, task))
    }

    /// Wraps `task` for a caller that spawns it itself, as in a `JoinSet`.
    pub fn guard<F: Future<Output = ()>>(&self, name: &'static str, task: F) -> impl Future<Output = ()> + use<F> {
        let report = self.0.clone();
        AssertUnwindSafe(task).catch_unwind().map(move |result| {
            if result.is_err() {
                tracing::error!(task = name, "a background task panicked");
                report.send_modify(|first| *first = first.or(Some(name)));
            }
        })
    }

    /// Completes with the name of the first task that panics.
    pub async fn panicked(&self) -> &'static str {
        let mut report = self.0.subscribe();
        report.wait_for(Option::is_some).await.ok().and_then(|name| *name).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_panic_is_reported() {
        let tasks = CriticalTasks::default();
        tasks.spawn("returns", async {}).await.unwrap();
        tasks.spawn("is aborted", std::future::pending()).abort();
        assert_eq!(tasks.panicked().now_or_never(), None);
        tasks.spawn("panics", async { panic!("on purpose") }).await.unwrap();
        assert_eq!(tasks.panicked().await, "panics");
    }
}
