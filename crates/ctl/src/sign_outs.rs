//! `kindred ctl sign-outs`: scans all accounts for the sessions that ended in a period.

use std::collections::BTreeMap;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_core::id::RegionIndex;
use kindred_process::output::{self, Output, lines, table, thousands, timestamp};
use kindred_process::progress::spinner;
use kindred_reports::records::{actor, json_list, session_device, tombstone_json};
use kindred_wire::convert::bundle::decode_bundle;
use kindred_wire::convert::{self, SESSION_EXPIRED, tombstone_reason_name};
use kindred_wire::pb::admin::v1::export_accounts_request::Filter;
use kindred_wire::pb::session::v1::{EndReason, Tombstone};
use serde_json::json;

use crate::period::PeriodArgs;

use super::export::format_account;

/// Most sign-outs that one run lists, to bound its memory. Further ones are only counted.
const FOUND_MAX: usize = 100_000;
const ROWS_MAX: usize = 40;
const PERIOD_DEFAULT_MS: u64 = 3_600_000;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    period: PeriodArgs,
    /// List only these reasons, comma-separated.
    #[arg(
        long,
        value_name = "REASON",
        value_delimiter = ',',
        ignore_case = true,
        value_parser = reason_names().map(|name| name.to_ascii_uppercase())
    )]
    reason: Vec<String>,
}

fn reason_names() -> PossibleValuesParser {
    let reasons = (1..64).filter_map(|number| EndReason::try_from(number).ok());
    PossibleValuesParser::new(reasons.map(|it| it.as_str_name()).chain([SESSION_EXPIRED]))
}

#[derive(Default)]
struct Scan {
    /// Each with its account.
    found: Vec<(String, Tombstone)>,
    by_reason: BTreeMap<&'static str, u64>,
    accounts: u64,
    omitted: u64,
    skipped: u64,
}

pub async fn run(client: &Client, args: &Args, output: Output) -> anyhow::Result<()> {
    let period = args.period.resolve(PERIOD_DEFAULT_MS)?;
    let is_wanted = |it: &Tombstone| {
        let has_reason = args.reason.is_empty() || args.reason.iter().any(|name| name == tombstone_reason_name(it));
        has_reason && period.contains(&it.wall_ms)
    };
    let mut scan = scan(client, period.start, is_wanted).await?;
    scan.found.sort_by_key(|(_, tombstone)| tombstone.wall_ms);
    let Scan { found, by_reason, accounts, omitted, skipped } = &scan;
    if output == Output::Json {
        let entry =
            |(account, it): &(String, Tombstone)| json!({ "account": account, "tombstone": tombstone_json(it) });
        return output::json(&json!({
            "since_ms": period.start,
            "until_ms": period.end,
            "accounts": accounts,
            "by_reason": by_reason,
            "sign_outs": json_list(found, entry),
            "omitted": omitted,
            "skipped": skipped,
        }));
    }
    print_rows(&scan);
    let since = timestamp(period.start);
    let until = timestamp(period.end);
    let sessions = by_reason.values().sum();
    println!("from {since} to {until}: sessions ended: {}, accounts: {}", thousands(sessions), thousands(*accounts));
    by_reason.iter().for_each(|(reason, count)| println!("  {reason}: {}", thousands(*count)));
    if *omitted > 0 {
        println!("one run lists {FOUND_MAX} sessions; choose shorter periods to see the other {omitted}");
    }
    if *skipped > 0 {
        println!("accounts not checked, because they are too large or unreadable: {skipped}");
    }
    Ok(())
}

async fn scan(client: &Client, since_ms: u64, is_wanted: impl Fn(&Tombstone) -> bool) -> anyhow::Result<Scan> {
    let bar = spinner("accounts");
    let mut scan = Scan::default();
    let mut export = client.export_accounts(None).filtered(Filter::EndedSinceMs(since_ms));
    // The wanted tombstones of the pieces that precede an account with a long history.
    let mut in_pieces = Vec::new();
    while let Some(page) = export.next().await.rpc_context("scan accounts")? {
        if let Some(piece) = page.piece {
            if piece.number == 0 {
                in_pieces.clear();
            }
            in_pieces.extend(piece.tombstones.into_iter().filter(|it| !it.stub && is_wanted(it)));
        }
        scan.skipped += page.too_large.len() as u64;
        bar.inc(page.passed);
        for exported in page.accounts {
            bar.inc(1);
            let account = format_account(&exported.account);
            // The home region is irrelevant here.
            let Ok(bundle) = decode_bundle(exported, RegionIndex(0)) else {
                scan.skipped += 1;
                continue;
            };
            let mut ended: Vec<_> = bundle.tombstones.iter().map(convert::tombstone).filter(&is_wanted).collect();
            if bundle.pieces.is_some_and(|set| set.count > 0) {
                ended.append(&mut in_pieces);
            }
            scan.accounts += u64::from(!ended.is_empty());
            for tombstone in ended {
                *scan.by_reason.entry(tombstone_reason_name(&tombstone)).or_default() += 1;
                match scan.found.len() {
                    FOUND_MAX.. => scan.omitted += 1,
                    _ => scan.found.push((account.clone(), tombstone)),
                }
            }
        }
    }
    bar.finish_and_clear();
    Ok(scan)
}

fn print_rows(Scan { found, .. }: &Scan) {
    let mut rows = table(&["time", "account", "device", "reason", "by"]);
    for (account, it) in found.iter().take(ROWS_MAX) {
        let device = it.session.as_ref().map(session_device);
        let reason = tombstone_reason_name(it).to_owned();
        rows.add_row([timestamp(it.wall_ms), account.clone(), device.unwrap_or_default(), reason, actor(it)]);
    }
    if !found.is_empty() {
        print!("{}", lines(&rows));
    }
    if found.len() > ROWS_MAX {
        println!("... and {} more; use --output json to list all", found.len() - ROWS_MAX);
    }
}
