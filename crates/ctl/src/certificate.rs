//! `kindred ctl certificate`: the names and keys that every node refuses.

use std::path::PathBuf;

use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_core::cluster::trust::CertificateId;
use kindred_process::output::{Exit, Output, table, timestamp};
use kindred_process::text::printable;
use kindred_reports::records::json_list;
use kindred_wire::caller::Role;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::tls::{Identity, parse_certificate_id, read_key_fingerprint};
use serde_json::json;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Make every node refuse a certificate and close its connections.
    ///
    /// A name covers every certificate that has it, including later ones. The key of a CA covers all that it has
    /// issued. The command fails if it would lock out its own certificate, the node that answers, or a running node
    /// that the metadata shard's quorum needs. In JSON, `changed` is false if the name or key was already refused.
    Refuse {
        #[command(flatten)]
        target: Target,
        /// Why it is refused, in at most 128 bytes.
        #[arg(long, value_name = "TEXT")]
        note: Option<String>,
    },
    /// Accept a refused name or key again.
    ///
    /// In JSON, `changed` is false if it was not refused.
    Allow(Target),
    /// List the refused names and keys, including those of removed machines.
    List,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(super) struct Target {
    /// The SPIFFE ID or DNS name that gives the certificate its role, or sha256: and the fingerprint of its key.
    #[arg(value_name = "NAME_OR_KEY")]
    id: Option<String>,
    /// Use the key of the first certificate in this PEM file.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

impl Target {
    fn resolve(self) -> anyhow::Result<String> {
        let text = self.id.unwrap_or_default();
        let id = match self.file {
            Some(file) => CertificateId::of_key(read_key_fingerprint(&file).map_err(Exit::usage)?),
            None if text.ends_with(".pem") || text.ends_with(".crt") => {
                return Err(Exit::usage(format!("`{}` looks like a file; pass it as --file", printable(&text))));
            }
            None => parse_certificate_id(&text).map_err(Exit::usage)?,
        };
        Ok(id.to_string())
    }
}

pub(super) async fn run(client: &Client, command: Command, output: Output) -> anyhow::Result<()> {
    match command {
        Command::Refuse { target, note } => refuse(client, &target.resolve()?, &note.unwrap_or_default(), output).await,
        Command::Allow(target) => allow(client, &target.resolve()?, output).await,
        Command::List => list(client, output).await,
    }
}

async fn refused(client: &Client) -> anyhow::Result<Vec<pb::RefusedCertificate>> {
    let trust = client.trust().await.rpc_context("list refused certificates")?;
    if !trust.is_enforced {
        eprintln!("kindred: warning: refusals have no effect until the nodes have tls.mode = \"mutual\"");
    }
    Ok(trust.refused)
}

async fn refuse(client: &Client, id: &str, note: &str, output: Output) -> anyhow::Result<()> {
    let is_new = refused(client).await?.iter().all(|refusal| refusal.id != id);
    // Asked first, because the refusal can start elections.
    let unknown = unknown_node(client, id).await;
    client.refuse_certificate(id, note).await.rpc_context("refuse")?;
    if let Some(name) = unknown {
        eprintln!("kindred: warning: the cluster has no node `{name}`; check the name in `kindred ctl node list`");
    }
    let text = if is_new { format!("The nodes now refuse {id}.") } else { format!("{id} was already refused.") };
    output.print(&json!({ "id": id, "refused": true, "changed": is_new }), text)
}

/// The node name in a built-in identity, if the cluster has no such node.
async fn unknown_node(client: &Client, id: &str) -> Option<String> {
    let name = Identity::parse(id).ok().filter(|identity| identity.role == Role::Node)?.name.to_string();
    client.topology().await.ok()?.nodes.iter().all(|node| node.name != name).then_some(name)
}

async fn allow(client: &Client, id: &str, output: Output) -> anyhow::Result<()> {
    let was_refused = refused(client).await?.iter().any(|refusal| refusal.id == id);
    let text = if was_refused {
        client.allow_certificate(id).await.rpc_context("allow")?;
        format!("The nodes no longer refuse {id}.")
    } else {
        format!("Nothing changed, because {id} is not in `kindred ctl certificate list`.")
    };
    output.print(&json!({ "id": id, "refused": false, "changed": was_refused }), text)
}

async fn list(client: &Client, output: Output) -> anyhow::Result<()> {
    let all = refused(client).await?;
    let mut rows = table(&["name or key", "since", "by", "note"]);
    for pb::RefusedCertificate { id, machine, note, operator, wall_ms } in &all {
        let note = if machine.is_empty() { printable(note) } else { format!("removed machine {machine}") };
        rows.add_row([id.clone(), timestamp(*wall_ms), printable(operator), note]);
    }
    let entries = json_list(&all, |pb::RefusedCertificate { id, machine, note, operator, wall_ms }| {
        let machine = (!machine.is_empty()).then_some(machine);
        json!({ "id": id, "machine": machine, "note": note, "operator": operator, "wall_ms": wall_ms })
    });
    let text = if all.is_empty() { "No certificate is refused.".to_owned() } else { rows.to_string() };
    output.print(&json!({ "refused": entries }), text)
}
