//! A thread for a latency probe, whose calls must not wait behind those of a storm.

use anyhow::Context as _;
use tokio::sync::oneshot;
use tokio::task::LocalSet;

/// Its work is cancelled when it is dropped.
pub(crate) struct ProbeThread {
    _stop: oneshot::Sender<()>,
}

impl ProbeThread {
    pub(crate) fn spawn<F: Future>(work: impl FnOnce() -> F + Send + 'static) -> anyhow::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let runtime = kindred_process::runtime(1)?;
        let thread = std::thread::Builder::new().spawn(move || {
            LocalSet::new().block_on(&runtime, async {
                tokio::select! {
                    _ = Box::pin(work()) => {}
                    _ = stopped => {}
                }
            });
        });
        thread.context("start the probe's thread")?;
        Ok(Self { _stop: stop })
    }
}
