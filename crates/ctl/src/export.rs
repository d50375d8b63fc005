//! `kindred ctl export`: writes all accounts to a file.

use std::path::PathBuf;
use std::time::Duration;

use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_core::id::{ClusterId, hex};
use kindred_process::output::{self, Exit, Output, fields};
use kindred_process::progress::spinner;
use kindred_wire::pb::admin::v1 as pb;
use serde_json::json;
use tokio::time::Instant;

use super::file::{Extent, FORMAT, Reader, Writer};

/// Interval between progress lines when no progress bar is shown.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// File to write; must not exist unless --resume is given.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Continue an interrupted export to the same file.
    #[arg(long)]
    resume: bool,
}

pub async fn run(client: &Client, args: &Args, output: Output) -> anyhow::Result<()> {
    let started = Instant::now();
    let (cluster, info) = client.cluster().await.rpc_context("get cluster info")?;
    let exists = args.out.exists();
    if exists && !args.resume {
        let message = format!(
            "{} already exists; add --resume to continue that export, or choose another file",
            args.out.display()
        );
        return Err(Exit::usage(message));
    }
    let mut writer = if exists {
        let reader = Reader::open(&args.out).map_err(Exit::usage)?;
        if reader.header.cluster != cluster.as_bytes() {
            let message =
                format!("cannot resume {}: it was not exported from this cluster ({cluster})", args.out.display());
            return Err(Exit::usage(message));
        }
        let writer = Writer::resume(&args.out).map_err(Exit::usage)?;
        if writer.extent.instance.is_some_and(|instance| instance != info.instance) {
            return Err(Exit::usage(format!(
                "cannot resume {}: it was exported from another cluster that has the same id ({cluster})",
                args.out.display()
            )));
        }
        writer
    } else {
        let export_id: [u8; 16] = kindred_client::env::real().random();
        let header = pb::ExportHeader {
            format: FORMAT,
            export_id: export_id.to_vec().into(),
            cluster: cluster.as_bytes().to_vec().into(),
            regions: info.regions,
        };
        Writer::create(&args.out, header).map_err(Exit::usage)?
    };
    let before = writer.extent.accounts;
    if !writer.extent.is_complete {
        write(client, &mut writer, info.instance).await?;
    }
    print_summary(args, cluster, &writer.extent, before, started.elapsed(), output)?;
    check_omissions(args, &writer.extent)
}

async fn write(client: &Client, writer: &mut Writer, instance: u32) -> anyhow::Result<()> {
    let bar = spinner("accounts");
    let mut last_report = Instant::now();
    let mut export = client.export_accounts(writer.extent.cursor.clone());
    while let Some(reply) = export.next().await.rpc_context("export")? {
        if reply.instance != instance {
            return Err(Exit::usage(
                "export: --address reaches two clusters that have the same id; list only the nodes of the source",
            ));
        }
        for account in &reply.too_large {
            bar.suspend(|| eprintln!("skipped account {}: too many ended sessions", format_account(account)));
        }
        writer.add(reply)?;
        bar.set_position(writer.extent.accounts);
        if bar.is_hidden() && last_report.elapsed() >= PROGRESS_INTERVAL {
            last_report = Instant::now();
            eprintln!("{} accounts exported", writer.extent.accounts);
        }
        // Reported progress must be in the file even if this process is killed.
        writer.flush()?;
    }
    bar.finish_and_clear();
    Ok(writer.finish()?)
}

/// The configuration line with which another cluster presents this id to devices.
pub(super) fn id_setting(cluster: &ClusterId) -> String {
    format!("cluster.id = \"{cluster}\"")
}

fn print_summary(
    args: &Args,
    cluster: ClusterId,
    extent: &Extent,
    before: u64,
    elapsed: Duration,
    output: Output,
) -> anyhow::Result<()> {
    let per_s = (extent.accounts - before) as f64 / elapsed.as_secs_f64().max(0.001);
    match output {
        Output::Json => output::json(&json!({
            "file": args.out.display().to_string(),
            "cluster": cluster.to_string(),
            "setting": id_setting(&cluster),
            "accounts": extent.accounts,
            "deleted": extent.deleted,
            "revoked_ids": extent.revoked,
            "includes_deleted": !extent.omits_deleted,
            "too_large": extent.too_large,
            "bytes": extent.offset,
            "resumed_at": before,
            "seconds": elapsed.as_secs_f64(),
            "accounts_per_s": per_s,
        }))?,
        Output::Table => print!(
            "{}\nDevices accept only this cluster id. Before the first start of the cluster that will import this \
             file, set {} on each of its nodes (`id` under [cluster], or KINDRED_CLUSTER__ID).\n",
            fields(&[
                ("file", args.out.display().to_string()),
                ("cluster", cluster.to_string()),
                ("accounts", extent.accounts.to_string()),
                ("deleted accounts", extent.deleted.to_string()),
                ("other ids with void logins", extent.revoked.to_string()),
                ("skipped", extent.too_large.to_string()),
                ("bytes", extent.offset.to_string()),
                ("rate", format!("{per_s:.0} accounts/s"))
            ]),
            id_setting(&cluster)
        ),
    }
    Ok(())
}

/// Fails if the file lacks an account that exists.
fn check_omissions(args: &Args, extent: &Extent) -> anyhow::Result<()> {
    if extent.too_large == 0 {
        return Ok(());
    }
    let count = extent.too_large;
    let file = args.out.display();
    Err(Exit::failed(format!(
        "{count} accounts were too large and were skipped; {file} is valid and contains all others. To export every \
         account, upgrade all nodes, run `kindred ctl upgrade finalize`, and export again"
    )))
}

pub(super) fn format_account(account: &[u8]) -> String {
    kindred_core::id::AccountId::new(account).map_or_else(|| format!("0x{}", hex(account)), |id| id.to_string())
}
