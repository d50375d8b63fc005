//! `kindred ctl events`: the event stream, as a backend reads it.

use kindred_backend::event_json;
use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_process::output;
use kindred_wire::pb::events::v1::WatchEventsRequest;
use serde_json::json;

use crate::period::moment;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// First event to print: a time such as "2026-03-01 14:30" (UTC unless it has an offset), or an age such as 2h
    /// [default: now].
    #[arg(long, value_name = "TIME", value_parser = moment)]
    since: Option<u64>,
    /// Resume after the `checkpoint` line with this cursor.
    #[arg(long, conflicts_with = "since", allow_hyphen_values = true)]
    cursor: Option<String>,
}

pub(super) async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let request = WatchEventsRequest { cursor: args.cursor.unwrap_or_default(), since_wall_ms: args.since };
    let mut watch = client.watch_events(request);
    let mut is_first = true;
    loop {
        let reply = watch.next().await.rpc_context("events")?;
        for event in reply.events.iter().filter_map(event_json) {
            output::json(&event)?;
        }
        // An idle stream has a reply every second, whose checkpoints would bury the events.
        if std::mem::take(&mut is_first) || !reply.events.is_empty() {
            output::json(&json!({ "type": "checkpoint", "cursor": reply.cursor }))?;
        }
    }
}
