//! `--wait`: after ending a session, waits until gateways reject it.

use std::num::NonZeroU32;
use std::str::FromStr;
use std::time::Duration;

use anyhow::Context as _;
use kindred_client::{Client, RetryPolicy};
use kindred_connect::RpcContext as _;
use kindred_process::output::{self, Exit, Output};
use kindred_wire::pb::edge::v1::AwaitReply;
use kindred_wire::pb::session::v1::ShardPosition;
use serde_json::json;

/// The longest wait that a node allows.
const WAIT_MS: u64 = 10_000;
/// Retry policy for the wait. Its per-attempt timeout must exceed `WAIT_MS`.
const RETRY_POLICY: RetryPolicy = RetryPolicy {
    attempts: 3,
    attempt: Duration::from_secs(15),
    pause: Duration::from_millis(100),
    pause_max: Duration::from_secs(1),
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// All gateways that subscribe to revocations.
    All,
    Count(NonZeroU32),
}

impl FromStr for Wait {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "all" => Ok(Self::All),
            count => count.parse().map(Self::Count).map_err(|_| "expected a positive number or `all`"),
        }
    }
}

impl Wait {
    /// Waits up to ten seconds for gateways to reject an ended session. `position` comes from the unlink reply.
    pub async fn until_rejected(
        self,
        client: &Client,
        position: Option<ShardPosition>,
        output: Output,
    ) -> anyhow::Result<()> {
        let position = position.context("--wait: the node returned no log position to wait for")?;
        let gateways = if let Self::Count(count) = self { count.get() } else { 0 };
        let reply = client.clone().with_retry_policy(RETRY_POLICY).await_applied(position, gateways, WAIT_MS).await;
        let reply = reply.rpc_context("the session has ended, but waiting for gateways failed")?;
        let message = self.describe(&reply);
        match output {
            Output::Json => output::json(&json!({
                "refused_at": reply.applied,
                "gateways": reply.watching,
                "silent_nodes": reply.silent_nodes,
                "reached": reply.reached,
            }))?,
            Output::Table if reply.reached => println!("{message}"),
            Output::Table => {}
        }
        if reply.reached { Ok(()) } else { Err(Exit::unavailable(message)) }
    }

    fn describe(self, reply: &AwaitReply) -> String {
        let AwaitReply { applied, watching, reached, silent_nodes } = reply;
        if *reached {
            return match self {
                Self::All if *watching == 0 => {
                    "no gateway is subscribed to revocations; nothing to wait for".to_owned()
                }
                Self::All => format!("rejected by all subscribed gateways: {applied}"),
                Self::Count(_) => format!("rejected by {applied} of {watching} gateways"),
            };
        }
        let unreachable = match silent_nodes {
            0 => String::new(),
            nodes => format!("; unreachable nodes: {nodes} (their gateways are not counted)"),
        };
        let wanted = if let Self::Count(count) = self { format!(" (waiting for {count})") } else { String::new() };
        format!(
            "the session has ended, but so far is rejected by only {applied} of {watching} \
             gateways{wanted}{unreachable}; run the same command to keep waiting"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_count_or_all() {
        assert_eq!("all".parse(), Ok(Wait::All));
        assert!(matches!("3".parse(), Ok(Wait::Count(count)) if count.get() == 3));
        assert!(["0", "", "-1", "every"].iter().all(|text| text.parse::<Wait>().is_err()));
    }

    #[test]
    fn message_describes_complete_and_partial_waits() {
        let reply = |applied, watching, reached, silent_nodes| AwaitReply { applied, watching, reached, silent_nodes };
        let three = Wait::Count(NonZeroU32::MIN.saturating_add(2));
        assert!(Wait::All.describe(&reply(2, 2, true, 0)).ends_with("gateways: 2"));
        assert!(Wait::All.describe(&reply(0, 0, true, 0)).contains("nothing to wait for"));
        assert_eq!(three.describe(&reply(3, 5, true, 1)), "rejected by 3 of 5 gateways");
        let short = three.describe(&reply(1, 2, false, 1));
        assert!(short.contains("1 of 2 gateways (waiting for 3); unreachable nodes: 1"), "{short}");
    }
}
