//! The flag that limits the lifetime of a new session.

use std::time::Duration;

use kindred_client::Client;
use kindred_core::limits::{SESSION_LIFETIME_MS_MAX, SESSION_LIFETIME_MS_MIN};
use kindred_process::duration::seconds_in;

#[derive(Debug, clap::Args)]
pub struct SessionLifetime {
    /// End the new session after this time, from 1s to 365d. If both devices set one, the shorter applies.
    #[arg(long, value_name = "DURATION",
          value_parser = seconds_in::<u64>(SESSION_LIFETIME_MS_MIN / 1_000..=SESSION_LIFETIME_MS_MAX / 1_000))]
    lifetime: Option<u64>,
}

impl SessionLifetime {
    pub fn apply(&self, client: Client) -> Client {
        client.with_session_lifetime(Duration::from_secs(self.lifetime.unwrap_or_default()))
    }
}
