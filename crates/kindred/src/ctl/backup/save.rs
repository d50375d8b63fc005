//! `kindred ctl backup save`.
//!
//! **Invariant:** a file gets its name only after all its records were checked, and older backups are deleted only
//! after it was read back.

use std::iter::{from_fn, once};
use std::time::Duration;

use anyhow::Context as _;
use futures::FutureExt as _;
use kindred_backup::{Backup, BackupKey, Location, Name, Pruned, Writer};
use kindred_cli::connect::{ClusterArgs, RpcContext as _};
use kindred_cli::output::{self, Exit, Output};
use kindred_cli::process::signals::{self, Hangup, unless_interrupted};
use kindred_client::Client;
use kindred_core::id::ClusterId;
use kindred_replica::restore::{BackupSummary, verify_backup};
use kindred_wire::caller::Role;
use kindred_wire::pb::admin::v1::TakeBackupReply;
use kindred_wire::pb::admin::v1::take_backup_reply::Part;
use prost::Message as _;
use serde_json::json;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};

use super::messages::{Progress, consume};
use super::{Description, KeyArgs, LocationArgs, blocking, exit_error};

/// Longest wait for the node's next message.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    location: LocationArgs,
    #[command(flatten)]
    key: KeyArgs,
    /// Afterwards, delete this cluster's older backups so that N remain, including the new one. Default: delete none.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
}

pub(super) async fn run(nodes: &ClusterArgs, args: Args, output: Output) -> anyhow::Result<()> {
    // So that an interrupted upload is removed.
    signals::install(Hangup::Stops)?;
    let deadline = nodes.timeout().map(|timeout| Instant::now() + timeout);
    let node = Node { client: nodes.client_as(Role::Operator)?, runtime: Handle::current(), deadline };
    blocking(move || save(&node, &args, output)).await
}

fn save(node: &Node, args: &Args, output: Output) -> anyhow::Result<()> {
    let (started, key) = (Instant::now(), args.key.load()?);
    let location = Location::open_or_create(&args.location.location, &args.location.s3_settings());
    let location = location.map_err(exit_error)?;
    // Finds a wrong bucket or wrong credentials before the cluster does any work.
    let existing = location.list().map_err(exit_error)?.backups;
    let (backup, summary) = upload(node, &location, &key)?;
    if let Err(error) = read_back(node, &location, &backup, &key) {
        let outcome = if location.delete(&backup.name).is_ok() { "was deleted" } else { "could not be deleted" };
        return Err(error.context(format!("{} was not read back, and {outcome}", backup.name)));
    }
    let is_later = |other: &&Backup| other.name.cluster == backup.name.cluster && other.name > backup.name;
    if let Some(Backup { name, .. }) = existing.iter().rfind(is_later) {
        eprintln!(
            "kindred: warning: {name} has a later time than the new backup, so `verify` and `restore` choose it; \
             check the nodes' clocks, or delete that file"
        );
    }
    let pruned = args.keep.map(|keep| location.prune(&backup.name, keep as usize, &key)).transpose();
    let pruned = pruned.map_err(exit_error).with_context(|| format!("{} was saved, but --keep failed", backup.name))?;
    let Pruned { deleted, ignored } = pruned.unwrap_or_default();
    let description = Description { location: &location, backup, summary: &summary };
    if output == Output::Json {
        let mut value = description.json();
        value["deleted"] = deleted.iter().map(Name::to_string).collect();
        value["ignored"] = ignored.iter().map(Name::to_string).collect();
        value["seconds"] = json!(started.elapsed().as_secs_f64());
        return output::json(&value);
    }
    println!(
        "{}\nSaved and verified in {}.",
        description.text(),
        output::duration(started.elapsed().as_millis() as u64)
    );
    deleted.iter().for_each(|name| println!("Deleted {name}"));
    for name in ignored {
        eprintln!("kindred: warning: --keep ignored {name}, which is damaged or was not saved with this key");
    }
    Ok(())
}

fn upload(node: &Node, location: &Location, key: &BackupKey) -> anyhow::Result<(Backup, BackupSummary)> {
    let mut stream = match node.wait(node.client.take_backup())? {
        Err(error) if error.status().is_some_and(|status| status.code() == tonic::Code::Unimplemented) => {
            return Err(Exit::refused("take a backup: this node's release has no backups; upgrade every node first"));
        }
        stream => stream.rpc_context("take a backup")?,
    };
    let mut next = || node.wait(stream.next())?.rpc_context("take a backup");
    let header = next()?.unwrap_or_default();
    let name = name_of(&header).context("take a backup: the node sent no valid header")?;
    let mut writer = location.upload(name).and_then(|upload| Writer::create(upload, key, &name)).map_err(exit_error)?;
    let mut progress = Progress::new("records saved");
    let written = once(Ok(header)).chain(from_fn(|| next().transpose())).map(|message| {
        let message: TakeBackupReply = message?;
        writer.write(&message.encode_to_vec()).map_err(exit_error)?;
        progress.add(&message);
        Ok(message)
    });
    let summary = consume(written, |messages| verify_backup(messages))?;
    Ok((writer.finish().and_then(|upload| upload.publish()).map_err(exit_error)?, summary))
}

fn name_of(message: &TakeBackupReply) -> Option<Name> {
    let Some(Part::Header(header)) = &message.part else { return None };
    let cluster = ClusterId::from_slice(&header.cluster)?;
    Some(Name { time_ms: header.wall_ms, cluster, incarnation: header.incarnation })
}

/// The file's tags prove that it holds exactly the messages that [`upload`] checked.
fn read_back(node: &Node, location: &Location, backup: &Backup, key: &BackupKey) -> anyhow::Result<()> {
    let listing = location.list().map_err(exit_error)?;
    if !listing.backups.contains(backup) {
        return Err(Exit::failed(format!("{location} does not list it with its {} bytes", backup.bytes)));
    }
    let (mut progress, mut bytes) = (Progress::new("bytes read back"), 0);
    for message in location.read(backup, key).map_err(exit_error)? {
        bytes += message.map_err(exit_error)?.len() as u64;
        progress.set(bytes);
        node.check_running()?;
    }
    Ok(())
}

/// The cluster, as seen from a blocking thread.
struct Node {
    client: Client,
    runtime: Handle,
    /// The end of `--timeout`.
    deadline: Option<Instant>,
}

impl Node {
    fn wait<T>(&self, call: impl Future<Output = T>) -> anyhow::Result<T> {
        let stalled = Instant::now() + STALL_TIMEOUT;
        let deadline = self.deadline.map_or(stalled, |deadline| deadline.min(stalled));
        let result = self.runtime.block_on(async { unless_interrupted(timeout_at(deadline, call)).await });
        self.check_running()?;
        result.and_then(Result::ok).ok_or_else(|| {
            Exit::unavailable(format!("take a backup: the node sent nothing for {} s; retry", STALL_TIMEOUT.as_secs()))
        })
    }

    /// Fails after a signal or `--timeout`, so that the upload is removed.
    fn check_running(&self) -> anyhow::Result<()> {
        if signals::interrupted().now_or_never().is_some() {
            return Err(Exit::failed("interrupted; no backup was saved"));
        }
        match self.deadline.filter(|deadline| Instant::now() >= *deadline) {
            Some(_) => Err(Exit::unavailable("--timeout has passed; no backup was saved")),
            None => Ok(()),
        }
    }
}
