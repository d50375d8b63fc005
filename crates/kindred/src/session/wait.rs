//! `--wait`: a command that ends a session stays until gateways refuse it.

use std::num::NonZeroU32;
use std::str::FromStr;
use std::time::Duration;

use kindred_cli::connect::failed;
use kindred_cli::output::{self, Exit, Output, exit};
use kindred_client::{Client, Patience};
use kindred_wire::pb::edge::v1::AwaitReply;
use kindred_wire::pb::session::v1::ShardPosition;
use serde_json::json;

/// As long as a node waits for anybody.
const WAIT_MS: u64 = 10_000;
/// A node that waits so long answers a moment later.
const PATIENCE: Patience = Patience {
    attempts: 3,
    attempt: Duration::from_secs(15),
    pause: Duration::from_millis(100),
    pause_max: Duration::from_secs(1),
};

/// How many gateways.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Whoever follows the revocations.
    All,
    /// So many of them.
    For(NonZeroU32),
}

impl FromStr for Wait {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "all" => Ok(Self::All),
            count => count.parse().map(Self::For).map_err(|_| "give a number from 1 on, or `all`"),
        }
    }
}

impl Wait {
    /// Waits for ten seconds, and tells what was reached by then. `position` is what the answer to the end of a session has.
    pub async fn until_refused(
        self,
        client: &Client,
        position: Option<ShardPosition>,
        output: Output,
    ) -> anyhow::Result<()> {
        let position = position.ok_or_else(|| anyhow::anyhow!("--wait: this node does not say what to wait for"))?;
        let gateways = if let Self::For(count) = self { count.get() } else { 0 };
        let reply = client.clone().with_patience(PATIENCE).await_applied(position, gateways, WAIT_MS).await;
        let reply = reply.map_err(|error| failed("the session has ended; wait for gateways", &error))?;
        let told = self.told(&reply);
        match output {
            Output::Json => output::json(&json!({
                "refused_at": reply.applied,
                "gateways": reply.watching,
                "silent_nodes": reply.silent_nodes,
                "reached": reply.reached,
            }))?,
            Output::Table if reply.reached => println!("{told}"),
            Output::Table => {}
        }
        if reply.reached { Ok(()) } else { Err(Exit::error(exit::UNAVAILABLE, told)) }
    }

    fn told(self, reply: &AwaitReply) -> String {
        let AwaitReply { applied, watching, reached, silent_nodes } = reply;
        if *reached {
            return match self {
                Self::All if *watching == 0 => {
                    "no gateway follows the revocations: there is nobody to wait for".to_owned()
                }
                Self::All => format!("refused at all gateways that follow the revocations: {applied}"),
                Self::For(_) => format!("refused at {applied} of {watching} gateways"),
            };
        }
        let silent = match silent_nodes {
            0 => String::new(),
            nodes => format!("; silent nodes: {nodes}, and who follows them is not known"),
        };
        let wanted = if let Self::For(count) = self { format!(", not yet at {count}") } else { String::new() };
        format!(
            "the session has ended, and is refused at {applied} of {watching} gateways{wanted}{silent}; the same command \
             again waits on"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_or_all() {
        assert_eq!("all".parse(), Ok(Wait::All));
        assert!(matches!("3".parse(), Ok(Wait::For(count)) if count.get() == 3));
        assert!(["0", "", "-1", "every"].iter().all(|text| text.parse::<Wait>().is_err()));
    }

    #[test]
    fn what_was_reached_is_told_and_what_was_not_as_well() {
        let reply = |applied, watching, reached, silent_nodes| AwaitReply { applied, watching, reached, silent_nodes };
        let three = Wait::For(NonZeroU32::MIN.saturating_add(2));
        assert!(Wait::All.told(&reply(2, 2, true, 0)).ends_with("revocations: 2"));
        assert!(Wait::All.told(&reply(0, 0, true, 0)).contains("nobody to wait for"));
        assert_eq!(three.told(&reply(3, 5, true, 1)), "refused at 3 of 5 gateways");
        let short = three.told(&reply(1, 2, false, 1));
        assert!(short.contains("at 1 of 2 gateways, not yet at 3; silent nodes: 1"), "{short}");
    }
}
