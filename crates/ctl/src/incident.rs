//! `kindred ctl incident`: incident mode for the cluster or a region.

use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_core::linking::limits::{INCIDENT_TICKETS_PER_SECOND_DEFAULT, INCIDENT_TICKETS_PER_SECOND_MAX};
use kindred_process::output::{self, Exit, Output, lines, table, timestamp};
use kindred_process::text::printable;
use kindred_reports::records::json_list;
use kindred_wire::pb::admin::v1 as pb;
use serde_json::{Value, json};

use super::incident_report;
use super::rollout::new_request_id;
use super::rollout::show::{STALE_WARNING, author, event_json};

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Enter incident mode: pause idle sweeps and rollouts, throttle new tickets, and ask for confirmation before
    /// signing out all others, or signing out or replacing a primary.
    ///
    /// Without a quorum, it only shows users the message, until the outage is resolved. So does `update`.
    Open {
        /// One line for users, of at most 256 bytes. It is shown in the public status and in refusals.
        #[arg(long, value_name = "TEXT")]
        message: String,
        /// The affected region. Defaults to the whole cluster.
        #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
        region: Option<String>,
        /// New tickets that each affected node admits per second.
        #[arg(
            long,
            value_name = "RATE",
            default_value_t = INCIDENT_TICKETS_PER_SECOND_DEFAULT,
            value_parser = clap::value_parser!(u32).range(1..=i64::from(INCIDENT_TICKETS_PER_SECOND_MAX))
        )]
        tickets_per_second: u32,
    },
    /// Post an update to an open incident. Users see it in the public status.
    Update {
        /// Incident id. Defaults to the only open incident.
        id: Option<u64>,
        /// One line for users, of at most 256 bytes.
        #[arg(long, value_name = "TEXT")]
        message: String,
    },
    /// Close an incident. Without a quorum, it only withdraws a message that was posted without one.
    Close {
        /// Incident id. Defaults to the only open incident.
        id: Option<u64>,
        /// Note to record with the incident. Users do not see it.
        #[arg(long, value_name = "TEXT")]
        note: Option<String>,
    },
    /// List the open and recent incidents: their state, their updates, and who opened and closed them.
    List,
    /// Write a self-contained HTML page about an incident or any period of the last 8 days.
    ///
    /// It has the timeline, the affected groups, charts, rollouts, operator actions, and the sessions that ended, by
    /// reason. It names no account.
    Report(incident_report::Args),
}

pub(super) async fn run(client: &Client, command: Command, output: Output) -> anyhow::Result<()> {
    let request_id = new_request_id();
    let notice = match &command {
        Command::Open { message, .. } | Command::Update { message, .. } if !message.trim().is_empty() => {
            Some(&**message)
        }
        Command::Close { id: None, .. } => Some(""),
        _ => None,
    };
    if let Some(message) = notice
        && client.get_linking().await.rpc_context("get the incidents")?.is_stale
    {
        return post_notice(client, message, output).await;
    }
    match command {
        Command::Open { message, region, tickets_per_second } => {
            let region = region.unwrap_or_default();
            let request = pb::OpenIncidentRequest { request_id, region, message, tickets_per_second };
            let incident = client.open_incident(request).await.rpc_context("open")?.incident.unwrap_or_default();
            let id = incident.id;
            let scope = scope(&incident);
            let text = format!("Incident {id} is open for {scope}. Close it with `kindred ctl incident close {id}`.");
            output.print(&json!({ "incident": incident_json(&incident) }), text)
        }
        Command::Update { id, message } => {
            let id = match id {
                Some(id) => id,
                None => only_open_incident(client, "update").await?,
            };
            let request = pb::UpdateIncidentRequest { request_id, id, message };
            let reply = client.update_incident(request).await.rpc_context("update")?;
            let incident = reply.incident.unwrap_or_default();
            let text = format!("Posted the update to incident {id} for {}.", scope(&incident));
            output.print(&json!({ "incident": json_with_updates(&incident, &reply.updates) }), text)
        }
        Command::Close { id, note } => {
            let id = match id {
                Some(id) => id,
                None => only_open_incident(client, "close").await?,
            };
            let request = pb::CloseIncidentRequest { request_id, id, note: note.unwrap_or_default() };
            let incident = client.close_incident(request).await.rpc_context("close")?.incident.unwrap_or_default();
            let text = format!("Incident {id} for {} is closed.", scope(&incident));
            output.print(&json!({ "incident": incident_json(&incident) }), text)
        }
        Command::Report(args) => incident_report::run(client, args, output).await,
        Command::List => list(&client.get_linking().await.rpc_context("list")?, output),
    }
}

async fn post_notice(client: &Client, message: &str, output: Output) -> anyhow::Result<()> {
    client.post_notice(message).await.rpc_context("post a notice")?;
    let effect = match message {
        "" => "Users no longer see a message that was posted without one",
        _ => "Users see your message until the outage is resolved",
    };
    let text = format!("The cluster has no quorum, so no incident was changed. {effect}.");
    output.print(&json!({ "incident": null, "notice": message }), text)
}

async fn only_open_incident(client: &Client, action: &str) -> anyhow::Result<u64> {
    let state = client.get_linking().await.rpc_context(action)?;
    let open: Vec<_> = state.incidents.iter().filter(|incident| incident.closed.is_none()).collect();
    match open.as_slice() {
        _ if state.is_stale => Err(Exit::unavailable(format!("{action}: the metadata shard has no leader; try again"))),
        [] => Err(Exit::refused(format!("{action}: no incident is open"))),
        [only] => Ok(only.id),
        all => {
            let all: Vec<_> = all.iter().map(|incident| format!("{} ({})", incident.id, scope(incident))).collect();
            Err(Exit::usage(format!("{action}: several incidents are open; pass one of these ids: {}", all.join(", "))))
        }
    }
}

fn scope(incident: &pb::Incident) -> String {
    if incident.region.is_empty() { "the whole cluster".to_owned() } else { format!("region {}", incident.region) }
}

fn list(state: &pb::GetLinkingReply, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        let incidents = json_list(&state.incidents, |incident| json_with_updates(incident, &state.incident_updates));
        return output::json(&json!({ "incidents": incidents, "stale": state.is_stale }));
    }
    let when = |event: &pb::LinkingEvent| format!("{} by {}", timestamp(event.wall_ms), author(event));
    let mut rows = table(&[">id", "region", "opened", "closed", ">tickets/s", "message"]);
    for incident in &state.incidents {
        let note = incident.closed.as_ref().map(|closed| printable(&closed.note)).filter(|note| !note.is_empty());
        rows.add_row([
            incident.id.to_string(),
            if incident.region.is_empty() { "all".to_owned() } else { incident.region.clone() },
            incident.opened.as_ref().map(when).unwrap_or_default(),
            incident.closed.as_ref().map_or_else(|| "still open".to_owned(), when),
            incident.tickets_per_second.to_string(),
            format!(
                "{}{}",
                printable(&incident.message),
                note.map(|note| format!("\nnote: {note}")).unwrap_or_default()
            ),
        ]);
    }
    if state.incidents.is_empty() {
        println!("No incident has been opened.");
    } else {
        print!("{}", lines(&rows));
    }
    for incident in &state.incidents {
        let updates = updates_of(incident, &state.incident_updates);
        if !updates.is_empty() {
            println!("\nUpdates to incident {}:", incident.id);
        }
        for update in updates {
            println!("  {}: {}", when(update), printable(&update.note));
        }
    }
    if state.is_stale {
        println!("{STALE_WARNING}");
    }
    Ok(())
}

fn updates_of<'a>(incident: &pb::Incident, all: &'a [pb::PostedUpdate]) -> Vec<&'a pb::LinkingEvent> {
    all.iter().filter(|update| update.incident == incident.id).filter_map(|update| update.event.as_ref()).collect()
}

fn json_with_updates(incident: &pb::Incident, all: &[pb::PostedUpdate]) -> Value {
    let mut fields = incident_json(incident);
    fields["updates"] = updates_of(incident, all).into_iter().map(event_json).collect();
    fields
}

fn incident_json(incident: &pb::Incident) -> Value {
    json!({
        "id": incident.id,
        "open": incident.closed.is_none(),
        "region": Some(&incident.region).filter(|region| !region.is_empty()),
        "message": incident.message,
        "tickets_per_second": incident.tickets_per_second,
        "opened": incident.opened.as_ref().map(event_json),
        "closed": incident.closed.as_ref().map(event_json),
    })
}
