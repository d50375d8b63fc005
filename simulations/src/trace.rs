//! Prints the events of the nodes and the simulated network, stamped with simulated time only.

use std::fmt;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use crate::clock;

struct VirtualTime;

impl FormatTime for VirtualTime {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        let elapsed = clock::now();
        write!(writer, "{:>9.3}", elapsed.as_secs_f64())
    }
}

/// Whether tracing is enabled. Otherwise standard output must carry only the result, for programs that parse it.
static ENABLED: AtomicBool = AtomicBool::new(false);

/// Prints events that match `filter` to standard output, for the whole process.
pub fn init(filter: &str) {
    ENABLED.store(true, Ordering::Relaxed);
    tracing_subscriber::fmt()
        .with_ansi(false)
        .with_timer(VirtualTime)
        .with_env_filter(EnvFilter::new(filter))
        .with_writer(std::io::stdout)
        .init();
}

/// Prints a line with the simulated time, if tracing is enabled.
pub fn line(text: impl fmt::Display) {
    if ENABLED.load(Ordering::Relaxed) {
        let _ = writeln!(std::io::stdout(), "{:>9.3} {text}", clock::now().as_secs_f64());
    }
}
