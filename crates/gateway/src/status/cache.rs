//! The latest reply to GetSummary. Every login page asks for it, so they share one during an overload.

use std::net::IpAddr;

use kindred_wire::pb::status::v1::GetSummaryReply;
use tokio::sync::Mutex;
use tonic::Status;

use crate::State;

const REUSE_MS: u64 = 2_000;

/// The result, and the monotonic time of its arrival.
#[derive(Default)]
pub(crate) struct SummaryCache(Mutex<Option<(Result<GetSummaryReply, Status>, u64)>>);

impl SummaryCache {
    pub(crate) async fn get(&self, state: &State, client: IpAddr) -> Result<GetSummaryReply, Status> {
        let now_ms = || state.env.clock.monotonic_ms();
        let mut latest = self.0.lock().await;
        let fresh = match latest.take().filter(|(_, arrived_ms)| now_ms() < arrived_ms + REUSE_MS) {
            Some(fresh) => fresh,
            None => (super::get_summary(&state.cluster, client).await, now_ms()),
        };
        let (result, arrived_ms) = latest.insert(fresh).clone();
        let mut reply = result?;
        // Devices compare their clocks with it.
        reply.server_time_ms += now_ms().saturating_sub(arrived_ms);
        Ok(reply)
    }
}
