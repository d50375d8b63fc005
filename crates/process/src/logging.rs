//! A server's log queue. One thread writes it to standard error.
//!
//! **Invariant:** logging never blocks or fails its caller. Lines are dropped and counted while the reader of standard
//! error is slow or gone.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::panic::PanicHookInfo;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock, mpsc};
use std::time::Duration;

use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};

use crate::text::inert_line;

const QUEUED_LINES_MAX: usize = 8_192;
/// How long an exiting process waits for its last lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

static QUEUE: OnceLock<Queue> = OnceLock::new();
static FAILED_WRITES: AtomicU64 = AtomicU64::new(0);

struct Queue {
    writer: NonBlocking,
    /// Dropping the guard flushes the queue.
    guard: Mutex<Option<WorkerGuard>>,
}

/// Starts the queue and returns the writer for a `tracing` subscriber.
pub fn writer() -> NonBlocking {
    let start = || {
        let builder = NonBlockingBuilder::default().lossy(true).buffered_lines_limit(QUEUED_LINES_MAX);
        let (writer, guard) = builder.thread_name("logging").finish(StandardError { reported_overflow: 0 });
        Queue { writer, guard: Mutex::new(Some(guard)) }
    };
    QUEUE.get_or_init(start).writer.clone()
}

/// Lines lost because the queue was full or the write failed.
pub fn dropped_lines() -> u64 {
    overflow() + FAILED_WRITES.load(Ordering::Relaxed)
}

fn overflow() -> u64 {
    QUEUE.get().map_or(0, |queue| queue.writer.error_counter().dropped_lines() as u64)
}

/// Takes one line per write, and escapes it, so that no logged value can forge another line or act on a terminal.
struct StandardError {
    reported_overflow: u64,
}

impl Write for StandardError {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if io::stderr().write_all(escape_entry(line).as_bytes()).is_err() {
            FAILED_WRITES.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    /// Called when the queue has drained, so there is room to note a gap.
    fn flush(&mut self) -> io::Result<()> {
        let lines = overflow() - self.reported_overflow;
        if lines > 0 {
            self.reported_overflow += lines;
            tracing::warn!(lines, "dropped log lines, because standard error was read too slowly");
        }
        Ok(())
    }
}

fn escape_entry(entry: &[u8]) -> String {
    format!("{}\n", inert_line(&String::from_utf8_lossy(entry.strip_suffix(b"\n").unwrap_or(entry))))
}

/// Logs an error that no log filter may hide.
pub(super) fn log_fatal(message: &str) {
    let line = format!("kindred: {message}\n");
    match QUEUE.get() {
        Some(_) if tracing::event_enabled!(tracing::Level::ERROR) => tracing::error!("{message}"),
        Some(queue) => _ = queue.writer.clone().write_all(line.as_bytes()),
        None => _ = io::stderr().write_all(line.as_bytes()),
    }
}

/// Logs a panic through the queue, because the default hook can block. Returns false if there is no queue.
pub(super) fn log_panic(panic: &PanicHookInfo<'_>) -> bool {
    if QUEUE.get().is_none() {
        return false;
    }
    let thread = std::thread::current();
    let backtrace = Backtrace::capture();
    let frames = if backtrace.status() == BacktraceStatus::Captured { format!("\n{backtrace}") } else { String::new() };
    log_fatal(&format!("thread '{}' {panic}{frames}", thread.name().unwrap_or("unnamed")));
    true
}

/// Writes the queued lines and stops the queue, then runs `last_output`. With a queue, this returns within
/// [`FLUSH_TIMEOUT`] even if the output blocks.
pub(super) fn flush_then(last_output: impl FnOnce() + Send + 'static) {
    let Some(queue) = QUEUE.get() else { return last_output() };
    let (done, wait) = mpsc::channel::<()>();
    let _ = std::thread::Builder::new().spawn(move || {
        if let Ok(mut guard) = queue.guard.lock() {
            *guard = None;
        }
        last_output();
        drop(done);
    });
    let _ = wait.recv_timeout(FLUSH_TIMEOUT);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_cannot_forge_or_reorder_a_line() {
        let entry = "INFO linked name=a\nERROR \u{202e}b\u{9b}\n";
        assert_eq!(escape_entry(entry.as_bytes()), "INFO linked name=a\\nERROR \\u202eb\\u009b\n");
    }
}
