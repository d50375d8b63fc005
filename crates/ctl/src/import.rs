//! `kindred ctl import`: installs the accounts of an export file.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use futures::StreamExt as _;
use indicatif::ProgressBar;
use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_connect::import::{install, install_deleted, install_others};
use kindred_core::id::{ClusterId, hex};
use kindred_process::files;
use kindred_process::output::{self, Exit, Output, fields};
use kindred_process::progress::bar;
use kindred_wire::pb::admin::v1::ExportAccountsReply;
use kindred_wire::pb::admin::v1::import_result::Result as Outcome;
use kindred_wire::pb::error::v1::Reason as PbReason;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::Instant;

use super::export::{PROGRESS_INTERVAL, format_account, id_setting};
use super::file::{Error, Extent, Next, Reader};
use super::legacy;

/// Maximum number of refusals printed individually in table output.
const PRINTED_REFUSALS_MAX: u64 = 20;
/// A checkpoint costs two syncs, and the pages since the last one are safe to send again.
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// File written by `kindred ctl export`. Progress is saved beside it in FILE.import.
    file: PathBuf,
    /// Home region for all accounts. By default each account keeps the region name from the file.
    #[arg(long, value_name = "REGION", default_value = "")]
    home: String,
    /// Number of pages (up to 64 accounts each) to import concurrently.
    #[arg(long, value_name = "N", default_value_t = 6, value_parser = clap::value_parser!(u16).range(1..=64))]
    jobs: u16,
}

/// Checkpoint of an import into one cluster and home region, in complete pages.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Progress {
    export_id: String,
    /// The target's id, and its instance unless that is 0. A rehearsal must not count for a later cluster with that id.
    cluster: String,
    /// The `--home` value. A rerun with another value starts over, which retries the refused accounts.
    #[serde(default)]
    home: String,
    pages: u64,
    installed: u64,
    again: u64,
    /// Deleted accounts that were imported.
    #[serde(default)]
    deleted: u64,
    /// Number of refused accounts, by reason.
    refused: BTreeMap<String, u64>,
    #[serde(skip)]
    path: PathBuf,
}

/// What the operator must know about a file before it is imported into a cluster.
struct Preflight {
    extent: Extent,
    /// `None` if the header has no valid id.
    source: Option<ClusterId>,
    target: ClusterId,
}

impl Preflight {
    /// The setting that the target lacks, if devices will refuse it.
    fn missing_setting(&self) -> Option<String> {
        self.source.filter(|source| *source != self.target).as_ref().map(id_setting)
    }

    fn warnings(&self, args: &Args) -> Vec<String> {
        let file = args.file.display();
        let other_id = self.missing_setting().map(|setting| {
            format!(
                "{file} was exported from a cluster with another id than this one ({}), so its devices will refuse \
                 this cluster. To keep them working, import into a new cluster that has {setting} on every node from \
                 its first start",
                self.target
            )
        });
        let no_deleted = self.extent.omits_deleted.then(|| legacy::missing_deleted_warning(&file));
        other_id.into_iter().chain(no_deleted).collect()
    }
}

pub async fn run(client: &Client, args: &Args, output: Output) -> anyhow::Result<()> {
    let (cluster, info) = client.cluster().await.rpc_context("get cluster info")?;
    let checked = Reader::open(&args.file).and_then(Reader::read_all).map_err(Exit::usage)?;
    if !checked.is_complete {
        return Err(Exit::usage(Error::Incomplete { path: args.file.clone() }));
    }
    let reader = Reader::open(&args.file).map_err(Exit::usage)?;
    let target = if info.instance == 0 { cluster.to_string() } else { format!("{cluster}/{}", info.instance) };
    let export_id = hex(&reader.header.export_id) + legacy::checkpoint_suffix(checked.deleted);
    let mut progress = Progress::open(args, export_id, target)?;
    let preflight =
        Preflight { extent: checked, source: ClusterId::from_slice(&reader.header.cluster), target: cluster };
    for warning in preflight.warnings(args) {
        match output {
            Output::Json => eprintln!("{}", json!({ "warning": warning })),
            Output::Table => eprintln!("warning: {warning}"),
        }
    }
    let started = Instant::now();
    let before = progress.total();
    let bar = bar(preflight.extent.accounts + preflight.extent.deleted, "accounts");
    bar.set_position(before);
    let result = send(client, args, reader, &mut progress, &bar, output).await;
    bar.finish_and_clear();
    print_summary(&progress, before, args, &preflight, started.elapsed(), output)?;
    result.and(progress.save())?;
    match progress.refused.values().sum::<u64>() {
        0 => Ok(()),
        refused => Err(Exit::refused(format!("{refused} accounts were refused; all others were imported"))),
    }
}

async fn send(
    client: &Client,
    args: &Args,
    mut reader: Reader,
    progress: &mut Progress,
    bar: &ProgressBar,
    output: Output,
) -> anyhow::Result<()> {
    let export_id = reader.header.export_id.clone();
    let done = progress.pages;
    let file = args.file.display();
    let pages = std::iter::from_fn(move || match reader.next() {
        Ok(Next::Accounts(page)) => Some(Ok(*page)),
        Ok(Next::End) => None,
        Ok(Next::Truncated) => Some(Err(anyhow::anyhow!("{file} was truncated during the import"))),
        Err(error) => Some(Err(error.into())),
    });
    let pages = pages.zip(0u64..).filter(|(_, number)| *number >= done).map(|(page, _)| page);
    let work = pages.map(async |page| {
        let page = page?;
        let mut accounts = page.accounts.iter().chain(&page.deleted_accounts);
        if accounts.any(|account| !account.history_id.is_empty()) {
            return anyhow::Ok(Page::AwaitsPieces(Box::new(page)));
        }
        Ok(Page::Sent(send_page(client, &args.home, &export_id, page).await?))
    });
    let mut work = futures::stream::iter(work).buffered(args.jobs.into());
    let mut last_report = Instant::now();
    let mut last_checkpoint = None;
    let mut unfinished_pages = 0;
    while let Some(page) = work.next().await {
        let outcomes = match page? {
            Page::Sent(outcomes) => outcomes,
            Page::AwaitsPieces(page) => send_page(client, &args.home, &export_id, *page).await?,
        };
        unfinished_pages += 1;
        // Staged pieces expire, so a resumed import sends all of an account's again. The account's own refusal reports
        // a piece that was refused.
        if outcomes.has_piece {
            continue;
        }
        for (account, outcome) in outcomes.live {
            progress.count(&account, &outcome, bar, output)?;
        }
        for (account, outcome) in outcomes.deleted {
            match outcome {
                Outcome::Installed(_) => progress.deleted += 1,
                Outcome::Refused(_) => progress.count(&account, &outcome, bar, output)?,
            }
        }
        for (account, outcome) in outcomes.others {
            if matches!(outcome, Outcome::Refused(_)) {
                progress.count(&account, &outcome, bar, output)?;
            }
        }
        progress.pages += std::mem::take(&mut unfinished_pages);
        bar.set_position(progress.total());
        if last_checkpoint.is_some_and(|saved: Instant| saved.elapsed() < CHECKPOINT_INTERVAL) {
            continue;
        }
        progress.save()?;
        last_checkpoint = Some(Instant::now());
        if bar.is_hidden() && last_report.elapsed() >= PROGRESS_INTERVAL {
            last_report = Instant::now();
            let refused: u64 = progress.refused.values().sum();
            eprintln!("{} accounts processed, {refused} refused", progress.total());
        }
    }
    Ok(())
}

/// Pages are sent concurrently, and their results are taken in order.
enum Page {
    Sent(Outcomes),
    /// It has an account with a long history, and so is sent once all earlier pages have been.
    AwaitsPieces(Box<ExportAccountsReply>),
}

/// The results of one page, by account id.
struct Outcomes {
    live: Vec<(bytes::Bytes, Outcome)>,
    deleted: Vec<(bytes::Bytes, Outcome)>,
    /// Of the revocations, or of the piece, which has a page to itself.
    others: Vec<(bytes::Bytes, Outcome)>,
    has_piece: bool,
}

async fn send_page(
    client: &Client,
    home: &str,
    export_id: &[u8],
    page: ExportAccountsReply,
) -> anyhow::Result<Outcomes> {
    let has_piece = page.piece.is_some();
    let (live, deleted, others) = futures::try_join!(
        install(client, home, export_id, Ok(page.accounts)),
        install_deleted(client, home, export_id, page.deleted_accounts),
        install_others(client, home, export_id, page.piece, page.revoked_logins),
    )?;
    Ok(Outcomes { live, deleted, others, has_piece })
}

impl Progress {
    fn open(args: &Args, export_id: String, cluster: String) -> anyhow::Result<Self> {
        let mut name = args.file.clone().into_os_string();
        name.push(".import");
        let path = PathBuf::from(name);
        let fresh = Self { export_id, cluster, home: args.home.clone(), path, ..Self::default() };
        let text = match std::fs::read_to_string(&fresh.path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(fresh),
            text => text.map_err(anyhow::Error::from),
        };
        let saved = text.and_then(|text| Self::read(&text)).map_err(|error| {
            Exit::usage(format!("{}: {error:#}; delete this file to restart the import", fresh.path.display()))
        })?;
        let same = (&saved.export_id, &saved.cluster, &saved.home) == (&fresh.export_id, &fresh.cluster, &fresh.home);
        Ok(if same { Self { path: fresh.path, ..saved } } else { fresh })
    }

    /// Parses a checkpoint, rejecting counts that could overflow.
    pub(crate) fn read(text: &str) -> anyhow::Result<Self> {
        let saved: Self = serde_json::from_str(text)?;
        let counts = [saved.pages, saved.installed, saved.again, saved.deleted]
            .into_iter()
            .chain(saved.refused.values().copied());
        let sum = counts.fold(0, u64::saturating_add);
        anyhow::ensure!(sum < u64::MAX / 2, "account counts are implausibly large");
        Ok(saved)
    }

    fn save(&self) -> anyhow::Result<()> {
        let written = files::replace(&self.path, serde_json::to_string_pretty(self)?, files::PUBLIC);
        written.with_context(|| format!("write {}", self.path.display()))
    }

    pub(crate) fn total(&self) -> u64 {
        self.installed + self.again + self.deleted + self.refused.values().sum::<u64>()
    }

    fn count(&mut self, account: &[u8], outcome: &Outcome, bar: &ProgressBar, output: Output) -> anyhow::Result<()> {
        let refusal = match outcome {
            Outcome::Installed(installed) => {
                let counter = if installed.again { &mut self.again } else { &mut self.installed };
                *counter += 1;
                return Ok(());
            }
            Outcome::Refused(refusal) => refusal,
        };
        let reason = match refusal.reason() {
            PbReason::InvalidRequest => {
                let field = refusal.metadata.get("field").map_or("", String::as_str);
                format!("INVALID_REQUEST {field}")
            }
            reason => reason.as_str_name().to_owned(),
        };
        let printed = self.refused.values().sum::<u64>();
        match output {
            Output::Json => output::json(
                &json!({ "account": format_account(account), "refused": reason, "advice": refusal.advice }),
            )?,
            Output::Table if printed < PRINTED_REFUSALS_MAX => {
                bar.suspend(|| eprintln!("{}: {reason}: {}", format_account(account), refusal.advice))
            }
            Output::Table => {}
        }
        *self.refused.entry(reason).or_default() += 1;
        Ok(())
    }
}

fn print_summary(
    progress: &Progress,
    before: u64,
    args: &Args,
    preflight: &Preflight,
    elapsed: Duration,
    output: Output,
) -> anyhow::Result<()> {
    let per_s = (progress.total() - before) as f64 / elapsed.as_secs_f64().max(0.001);
    let all = preflight.extent.accounts + preflight.extent.deleted;
    if output == Output::Json {
        return output::json(&json!({
            "accounts": all,
            "done": progress.total(),
            "installed": progress.installed,
            "again": progress.again,
            "deleted": progress.deleted,
            "refused": progress.refused,
            "cluster": preflight.target.to_string(),
            "source_cluster": preflight.source.map(|source| source.to_string()),
            "missing_setting": preflight.missing_setting(),
            "warnings": preflight.warnings(args),
            "resumed_at": before,
            "seconds": elapsed.as_secs_f64(),
            "accounts_per_s": per_s,
        }));
    }
    let mut rows = vec![
        ("accounts", format!("{} of {all} processed", progress.total())),
        ("installed", progress.installed.to_string()),
        ("installed by an earlier run", progress.again.to_string()),
        ("deleted accounts", progress.deleted.to_string()),
    ];
    let refused = progress.refused.iter().map(|(reason, count)| format!("{count} {reason}")).collect::<Vec<_>>();
    rows.push(("refused", if refused.is_empty() { "0".to_owned() } else { refused.join(", ") }));
    rows.push(("rate", format!("{per_s:.0} accounts/s")));
    print!("{}", fields(&rows));
    Ok(())
}
