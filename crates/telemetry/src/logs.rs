//! Adds the current trace and span ids to log lines.

use std::fmt;

use opentelemetry::Context;
use opentelemetry::trace::TraceContextExt as _;
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// A log format that appends `trace_id` and `span_id` to the lines of another. Lines outside a trace are unchanged.
pub struct WithTraceIds<F> {
    inner: F,
    is_json: bool,
}

impl<F> WithTraceIds<F> {
    /// For a format that writes `key=value` fields.
    pub fn text(inner: F) -> Self {
        Self { inner, is_json: false }
    }

    /// For a format that writes one JSON object per line. The ids become keys of that object.
    pub fn json(inner: F) -> Self {
        Self { inner, is_json: true }
    }
}

impl<S, N, F> FormatEvent<S, N> for WithTraceIds<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(&self, ctx: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        // A panic is logged even while its thread's context is being destroyed, when reading that would panic again.
        let current = (kindred_wire::trace::is_enabled() && !std::thread::panicking()).then(Context::current);
        let ids = current.map(|context| context.span().span_context().clone());
        let Some(ids) = ids.filter(|ids| ids.is_valid()) else { return self.inner.format_event(ctx, writer, event) };
        let trace_id = ids.trace_id();
        let span_id = ids.span_id();
        let mut line = String::new();
        self.inner.format_event(ctx, Writer::new(&mut line), event)?;
        let line = line.trim_end_matches('\n');
        match line.strip_suffix('}').filter(|_| self.is_json) {
            Some(open) => writeln!(writer, r#"{open},"trace_id":"{trace_id}","span_id":"{span_id}"}}"#),
            None => writeln!(writer, "{line} trace_id={trace_id} span_id={span_id}"),
        }
    }
}
