//! `kindred ctl webhook`: the progress of webhook endpoints, their refused events, and replays.

use clap::builder::NonEmptyStringValueParser;
use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_process::output::{self, Exit, Output, duration, lines, table, timestamp};
use kindred_process::text::escaped;
use kindred_reports::records::json_list;
use kindred_wire::pb::events::v1::{RefusedEvent, ResolveRefusedEventsRequest, WebhookStatus};
use serde_json::json;

use crate::period::{moment, now_ms};

/// A sender stores its progress at least once a minute, so an endpoint with older progress has none.
const INACTIVE_AGE_MS: u64 = 150_000;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Show each endpoint's state, the age of its oldest undelivered event, and its latest error.
    ///
    /// The state is `ok`, `failing` while an event waits for a retry, `disabled` after the endpoint has answered 410,
    /// or `inactive` if no node has been sending to it for some minutes.
    ///
    /// In JSON, `age_ms` is the time since the progress was stored.
    List,
    /// Show the events that are set aside because an endpoint keeps refusing them, with its latest answer.
    Refused {
        /// The endpoint's name, as in [webhooks.NAME].
        name: String,
    },
    /// Send refused events again now. This also enables a disabled endpoint.
    ///
    /// The deletion of an account whose id is in use again is sent only if you name that event.
    Retry(Selection),
    /// Stop retrying refused events. The endpoint gets no events.gap in their place.
    Drop(Selection),
    /// Send an endpoint the retained events again, from a point in time.
    ///
    /// The events keep their ids. If some have expired (events.retention), the endpoint gets an events.gap.
    Replay {
        /// The endpoint's name, as in [webhooks.NAME].
        name: String,
        /// First event to send: a time such as "2026-03-01 14:30" (UTC unless it has an offset), or an age such as 2h.
        #[arg(long, value_name = "TIME", value_parser = moment)]
        since: u64,
        /// Proceed although events before --since are undelivered. They are never sent.
        #[arg(long)]
        skip_undelivered: bool,
    },
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("events").required(true))]
pub(super) struct Selection {
    /// The endpoint's name, as in [webhooks.NAME].
    name: String,
    /// The id of one event, as `kindred ctl webhook refused` shows it.
    #[arg(group = "events", value_parser = NonEmptyStringValueParser::new())]
    event: Option<String>,
    /// The refused events of this account, and those that wait behind them.
    #[arg(long, group = "events", value_parser = NonEmptyStringValueParser::new())]
    account: Option<String>,
    /// All refused events.
    #[arg(long, group = "events")]
    all: bool,
}

pub(super) async fn run(client: &Client, command: Command, output: Output) -> anyhow::Result<()> {
    match command {
        Command::List => list(&client.list_webhooks().await.rpc_context("list webhooks")?, output),
        Command::Refused { name } => refused(&client.refused_events(&name).await.rpc_context("list events")?, output),
        Command::Retry(selection) => resolve(client, selection, false, output).await,
        Command::Drop(selection) => resolve(client, selection, true, output).await,
        Command::Replay { name, since, skip_undelivered } => {
            replay(client, name, since, skip_undelivered, output).await
        }
    }
}

async fn resolve(client: &Client, selection: Selection, drop: bool, output: Output) -> anyhow::Result<()> {
    let Selection { name, event, account, all } = selection;
    let (operation, done) = if drop { ("drop", "dropped") } else { ("retry", "queued again") };
    let account = account.unwrap_or_default().into();
    let request = ResolveRefusedEventsRequest { name: name.clone(), id: event.unwrap_or_default(), account, drop };
    let count = client.resolve_refused_events(request).await.rpc_context(operation)?;
    if count == 0 && !all {
        let advice = format!("`kindred ctl webhook refused {name}` lists them");
        return Err(Exit::refused(format!("{operation}: no refused event matches; {advice}")));
    }
    output.print(&json!({ "name": name, "count": count }), format!("events of {name} {done}: {count}"))
}

fn refused(events: &[RefusedEvent], output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        let entry = |it: &RefusedEvent| {
            json!({
                "id": it.id, "account": String::from_utf8_lossy(&it.account), "type": it.r#type, "time_ms": it.wall_ms,
                "attempts": it.attempts, "error": it.error, "answer": it.answer, "needs_operator": it.needs_operator,
            })
        };
        return output::json(&json!({ "events": json_list(events, entry) }));
    }
    if events.is_empty() {
        println!("no event is set aside");
    }
    for it in events {
        let retry = if it.needs_operator { "only `kindred ctl webhook retry` sends it again" } else { "still retried" };
        let account = escaped(&String::from_utf8_lossy(&it.account));
        println!("{}  {}  {}  {account}", it.id, timestamp(it.wall_ms), it.r#type);
        println!("  attempts  {}, {retry}\n  error     {}", it.attempts, escaped(&it.error));
        if !it.answer.is_empty() {
            println!("  answer    {}", escaped(&it.answer));
        }
    }
    Ok(())
}

async fn replay(
    client: &Client,
    name: String,
    since: u64,
    skip_undelivered: bool,
    output: Output,
) -> anyhow::Result<()> {
    let asked_ms = now_ms();
    let webhooks = client.list_webhooks().await.rpc_context("replay")?;
    let time = timestamp(since);
    if since > asked_ms {
        return Err(Exit::usage(format!("--since {time} is in the future; times are UTC unless they have an offset")));
    }
    let named = webhooks.iter().find(|webhook| webhook.name == name);
    if let Some(webhook) = named.filter(|webhook| webhook.lag_ms > now_ms().saturating_sub(since))
        && !skip_undelivered
    {
        // The node measured the lag during the call, so this errs on the early side.
        let oldest = timestamp(asked_ms.saturating_sub(webhook.lag_ms));
        return Err(Exit::refused(format!(
            "replay: {name} has undelivered events from {oldest} on, which a replay from {time} would skip; pass \
             --since '{oldest}', or add --skip-undelivered"
        )));
    }
    client.replay_webhook(&name, since).await.rpc_context("replay")?;
    let text = format!("{name} gets the events from {time} on again; `kindred ctl webhook list` shows the progress");
    output.print(&json!({ "name": name, "since_ms": since }), text)
}

fn state(webhook: &WebhookStatus) -> &'static str {
    match webhook.age_ms {
        INACTIVE_AGE_MS.. => "inactive",
        _ if webhook.disabled => "disabled",
        _ if webhook.error.is_empty() => "ok",
        _ => "failing",
    }
}

fn list(webhooks: &[WebhookStatus], output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        let entry = |webhook: &WebhookStatus| {
            let WebhookStatus { name, age_ms, lag_ms, error, refused, .. } = webhook;
            let error = Some(error).filter(|error| !error.is_empty());
            json!({
                "name": name, "state": state(webhook), "lag_ms": lag_ms, "age_ms": age_ms, "error": error,
                "refused": refused,
            })
        };
        return output::json(&json!({ "webhooks": json_list(webhooks, entry) }));
    }
    if webhooks.is_empty() {
        println!("the cluster has no webhook endpoint; add a [webhooks.NAME] section to every node's configuration");
        return Ok(());
    }
    let mut rows = table(&["name", "state", ">lag", ">refused", "error"]);
    for webhook in webhooks {
        rows.add_row([
            escaped(&webhook.name),
            state(webhook).into(),
            duration(webhook.lag_ms),
            webhook.refused.to_string(),
            escaped(&webhook.error),
        ]);
    }
    print!("{}", lines(&rows));
    if webhooks.iter().any(|webhook| webhook.refused > 0) {
        println!("`kindred ctl webhook refused NAME` shows the refused events");
    }
    if webhooks.iter().any(|webhook| state(webhook) == "inactive") {
        println!("no node sends to an inactive endpoint; unless it was removed, configure it on every node");
    }
    Ok(())
}
