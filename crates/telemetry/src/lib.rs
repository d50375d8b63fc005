//! A server's logs, metrics and traces. Start with [`server`].
//!
//! Traces are exported over OTLP, and their ids are added to logs:
//!
//! ```text
//!   kindred_wire::trace::Span ─► sampler ─► bounded queue ─► exporter thread ─► collector
//! ```
//!
//! This crate owns the `OTEL_*` variables and the OpenTelemetry SDK. It must not know which spans exist.
//!
//! **Invariant:** no request waits for the collector. Spans are dropped while it is slow or gone.

mod exporter;
mod logs;
pub mod metrics_port;
mod sampler;
pub mod server;
mod settings;

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::anyhow;
use opentelemetry::KeyValue;
use opentelemetry::global::BoxedTracer;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::resource::TelemetryResourceDetector;
use opentelemetry_sdk::trace::SdkTracerProvider;

pub use self::exporter::SPANS;
pub use self::logs::WithTraceIds;
pub use self::settings::Settings;

/// How long an exiting process waits for the collector to take its last spans.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
/// The largest value of `OTEL_BSP_MAX_QUEUE_SIZE` and `OTEL_BSP_MAX_EXPORT_BATCH_SIZE`. The queue is allocated at once.
const QUEUED_SPANS_MAX: u64 = 1_000_000;
/// The largest value of a timeout or delay.
const DURATION_MS_MAX: u64 = 3_600_000;

static PROVIDER: OnceLock<SdkTracerProvider> = OnceLock::new();

/// Starts recording and exporting spans. The variables override the resource attributes in `defaults`.
pub fn start(settings: &Settings, defaults: &[(&str, &str)]) -> anyhow::Result<()> {
    // Neither a blocking HTTP client nor a runtime may be built or dropped on a thread of another runtime.
    let built = std::thread::scope(|scope| scope.spawn(|| exporter::build(settings)).join());
    let exporter = built.map_err(|_| anyhow!("building the OTLP exporter panicked"))??;
    let defaults = defaults.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    let attributes: BTreeMap<_, _> = defaults.chain(settings.resource.iter().cloned()).collect();
    let resource = Resource::builder_empty()
        .with_detector(Box::new(TelemetryResourceDetector))
        .with_attributes(attributes.into_iter().map(|(key, value)| KeyValue::new(key, value)));
    let provider = SdkTracerProvider::builder()
        .with_resource(resource.build())
        .with_sampler(sampler::Guarded(settings.sampler.clone()))
        .with_batch_exporter(exporter)
        .build();
    let tracer = PROVIDER.get_or_init(|| provider).tracer("kindred");
    kindred_wire::trace::install(BoxedTracer::new(Box::new(tracer)), Box::new(TraceContextPropagator::new()));
    tracing::info!(endpoint = settings.endpoint, protocol = settings.protocol.name(), "exporting traces");
    Ok(())
}

/// Exports the queued spans and stops. Returns within three seconds, and at once if tracing is off.
pub fn shutdown() {
    if let Some(Err(error)) = PROVIDER.get().map(|provider| provider.shutdown_with_timeout(FLUSH_TIMEOUT)) {
        tracing::warn!(%error, "the last spans were not exported");
    }
}
