//! Batched validations on `ValidateStream`.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use kindred_core::limits::SESSIONS_PER_QUERY_MAX;
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1 as session;
use prost::Message as _;
use tokio::sync::Mutex;

use super::validate::{KeyDistribution, expect_valid};
use crate::harness::raw_rpc::RequestStream;
use crate::harness::{Harness, Measurement, spinner};
use crate::loadgen::driver::{CallResult, Pace, RunLength, drive};
use crate::loadgen::schedule::KeyPicker;
use crate::loadgen::stats::status_label;

const VALIDATE_STREAM: &str = "/kindred.session.v1.Session/ValidateStream";
/// Validations per message: the protocol's maximum.
pub(crate) const VALIDATIONS_PER_MESSAGE: usize = SESSIONS_PER_QUERY_MAX;
/// Pre-encoded messages per home region. The workload cycles through them.
const MESSAGES_PER_REGION: usize = 64;
/// The maximum number of streams. Each has one message in flight at a time.
const STREAMS_MAX: usize = 256;

struct Batch {
    home: usize,
    message: Bytes,
}

/// A lazily opened stream and the index of its node.
type StreamSlot = Mutex<Option<(usize, RequestStream<session::ValidateStreamReply>)>>;

impl Harness<'_> {
    pub(crate) async fn streamed_validations(
        &self,
        duration: Duration,
        pace: &Pace,
        popularity: KeyDistribution,
    ) -> anyhow::Result<Measurement> {
        let batches = self.batches(popularity)?;
        let streams = if let Pace::Closed(in_flight) = pace { *in_flight } else { STREAMS_MAX };
        let slots: Vec<StreamSlot> = (0..streams.clamp(1, STREAMS_MAX)).map(|_| Mutex::default()).collect();
        let bar = spinner("streamed validations");
        let cursor = Cell::new(0);
        let next = || batches.get(cursor.replace(cursor.get() + 1) % batches.len().max(1));
        let call =
            async |worker: usize, item: &Batch| self.validate_batch(&slots[worker % slots.len()], worker, item).await;
        let mut measurement = self.measure(&bar, drive(pace, RunLength::Time(duration), next, call)).await?;
        measurement.stats.operations_per_call = VALIDATIONS_PER_MESSAGE as u64;

        Ok(measurement)
    }

    async fn validate_batch(&self, slot: &StreamSlot, worker: usize, batch: &Batch) -> CallResult {
        let mut slot = slot.lock().await;
        let mut stream = match slot.take() {
            Some((home, stream)) if home == batch.home => stream,
            _ => RequestStream::new(self.channel(worker, batch.home), VALIDATE_STREAM),
        };
        let reply = stream.call(batch.message.clone()).await.map_err(|status| status_label(&status))?;
        *slot = Some((batch.home, stream));
        if reply.replies.len() != VALIDATIONS_PER_MESSAGE {
            return Err("wrong number of verdicts".to_owned());
        }
        for reply in &reply.replies {
            expect_valid(reply.verdict.as_ref())?;
        }
        Ok(None)
    }

    /// Encodes messages about live sessions, alternating between home regions.
    fn batches(&self, popularity: KeyDistribution) -> anyhow::Result<Vec<Batch>> {
        let live = self.live_sessions.borrow();
        let mut by_home = vec![Vec::new(); self.fixtures.regions.len()];
        for live in live.iter() {
            let account = raw(live.account.as_bytes());
            let session = raw(live.session.as_bytes());
            by_home[live.home].push(session::Question { account, session, ..Default::default() });
        }
        let mut batches = Vec::new();
        let homes: Vec<_> = by_home.iter().enumerate().filter(|(_, questions)| !questions.is_empty()).collect();
        let mut keys = Vec::new();
        for (_, questions) in &homes {
            keys.push(KeyPicker::new(questions.len(), popularity.zipf, popularity.seed)?);
        }
        for batch in 0..MESSAGES_PER_REGION as u64 {
            for ((home, questions), keys) in homes.iter().zip(&mut keys) {
                let picked = (0..VALIDATIONS_PER_MESSAGE).filter_map(|_| questions.get(keys.pick()).cloned());
                let message = session::ValidateStreamRequest {
                    batch,
                    level: session::Level::Linearizable.into(),
                    questions: picked.collect(),
                    home_region: self.fixtures.regions[*home].clone(),
                };
                batches.push(Batch { home: *home, message: message.encode_to_vec().into() });
            }
        }
        Ok(batches)
    }
}
