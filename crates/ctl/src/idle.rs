//! `kindred ctl idle`: scans all accounts for idle sessions. It changes nothing without `--apply`.

use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_core::account::activity::{IdleAction, due_action};
use kindred_core::id::{RegionIndex, hex};
use kindred_core::limits::SWEEP_MAX;
use kindred_process::output::{self, Exit, Output, table, timestamp};
use kindred_process::progress::{bar, spinner};
use kindred_process::text::printable;
use kindred_reports::idle::{self, Due, Sweep, SweepCounts};
use kindred_reports::records::{session_device, session_json};
use kindred_wire::convert;
use kindred_wire::convert::bundle::decode_bundle;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::swept_session::What;
use kindred_wire::pb::session::v1::{Role, SessionRecord};
use kindred_wire::reason::Reason;

use super::export::format_account;

/// Most sessions that one run lists and processes, to bound its memory. Further ones are only counted.
const FOUND_MAX: usize = 100_000;
const ROWS_MAX: usize = 40;
const DAY_MS: u64 = 24 * 3_600_000;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Warn the owners, and end companion sessions after two warnings. Running this daily is enough.
    #[arg(long)]
    apply: bool,
    /// With --apply, change nothing if more than this many sessions would end.
    #[arg(long, value_name = "SESSIONS", default_value_t = 100)]
    max: usize,
}

struct IdleSession {
    account: bytes::Bytes,
    record: SessionRecord,
    due: IdleAction,
}

impl IdleSession {
    fn ends(&self) -> bool {
        self.due == IdleAction::End
    }

    fn action(&self) -> String {
        match self.due {
            // A primary's session never expires.
            IdleAction::Warning { .. } if self.record.role() == Role::Primary => "warn: primary is idle".to_owned(),
            IdleAction::Warning { ends_in_ms } => format!("warn: ends in {} days", ends_in_ms / DAY_MS),
            IdleAction::End => "end".to_owned(),
            IdleAction::Nothing => String::new(),
        }
    }
}

#[derive(Default)]
struct Scan {
    accounts: u64,
    /// Accounts that were not checked, because they are too large to export or could not be decoded.
    skipped: usize,
    found: Vec<IdleSession>,
    /// Idle sessions beyond [`FOUND_MAX`].
    omitted: usize,
    /// Sessions that are due to end, including omitted ones.
    ending: usize,
}

impl Scan {
    fn add(&mut self, idle: IdleSession) {
        self.ending += usize::from(idle.ends());
        if self.found.len() < FOUND_MAX {
            self.found.push(idle);
        } else {
            self.omitted += 1;
        }
    }
}

pub async fn run(client: &Client, args: &Args, output: Output) -> anyhow::Result<()> {
    let scan = scan(client).await?;
    let ending = scan.ending;
    let is_too_many = args.apply && ending > args.max;
    let counts = if args.apply && !is_too_many { Some(sweep(client, &scan.found).await?) } else { None };
    match output {
        Output::Json => output::json(&Sweep {
            accounts: scan.accounts,
            skipped: scan.skipped,
            idle: scan.found.iter().map(IdleSession::report).collect(),
            omitted: scan.omitted,
            ending,
            done: counts.clone(),
        })?,
        Output::Table => print(&scan, counts.as_ref()),
    }
    if is_too_many {
        let message = format!("{ending} sessions would end, which exceeds --max {}; nothing was changed", args.max);
        return Err(Exit::failed(message));
    }
    match counts {
        Some(SweepCounts { refused, .. }) if refused > 0 => {
            Err(Exit::unavailable(format!("{refused} sessions could not be processed; run the command again")))
        }
        Some(SweepCounts { paused, paused_because, .. }) if paused > 0 => {
            Err(Exit::refused(format!("{paused} sessions were left alone: {}", printable(&paused_because))))
        }
        _ => Ok(()),
    }
}

/// Finds the sessions that are due for a warning or expiry.
async fn scan(client: &Client) -> anyhow::Result<Scan> {
    let bar = spinner("accounts");
    let mut scan = Scan::default();
    let mut export = client.export_accounts(None).filtered(pb::export_accounts_request::Filter::Idle(true));
    while let Some(page) = export.next().await.rpc_context("scan accounts")? {
        scan.skipped += page.too_large.len();
        scan.accounts += page.passed;
        for exported in page.accounts {
            scan.accounts += 1;
            let account = exported.account.clone();
            // The home region is irrelevant here.
            let Ok(bundle) = decode_bundle(exported, RegionIndex(0)) else {
                scan.skipped += 1;
                continue;
            };
            for session in &bundle.account.sessions {
                let due = due_action(session, bundle.idle_ms);
                if due != IdleAction::Nothing && bundle.account.locked_at_ms.is_none() {
                    scan.add(IdleSession { account: account.clone(), record: convert::session(session), due });
                }
            }
        }
        bar.set_position(scan.accounts);
    }
    bar.finish_and_clear();
    Ok(scan)
}

async fn sweep(client: &Client, found: &[IdleSession]) -> anyhow::Result<SweepCounts> {
    let bar = bar(found.len() as u64, "sessions");
    let mut counts = SweepCounts::default();
    for batch in found.chunks(SWEEP_MAX) {
        let to_proto = |idle: &IdleSession| pb::NamedSession {
            account: idle.account.clone(),
            session: idle.record.session.clone(),
        };
        let reply = client.sweep_sessions(batch.iter().map(to_proto).collect()).await;
        for swept in reply.rpc_context("sweep")?.sessions {
            match swept.what {
                Some(What::WarnedEndsInMs(_)) => counts.warned += 1,
                Some(What::Ended(_)) => counts.ended += 1,
                Some(What::Nothing(_)) => counts.spared += 1,
                Some(What::Refused(refusal)) if refusal.reason() == Reason::IncidentFrozen.proto() => {
                    counts.paused += 1;
                    counts.paused_because = refusal.advice;
                }
                Some(What::Refused(_)) | None => counts.refused += 1,
            }
        }
        bar.inc(batch.len() as u64);
    }
    bar.finish_and_clear();
    Ok(counts)
}

impl IdleSession {
    fn report(&self) -> idle::IdleSession {
        let due = if self.ends() { Due::End } else { Due::Warning };
        idle::IdleSession { account: format_account(&self.account), session: session_json(&self.record), due }
    }
}

fn print(scan: &Scan, counts: Option<&SweepCounts>) {
    let Scan { accounts, skipped, found, omitted, ending } = scan;
    if !found.is_empty() {
        let mut rows = table(&["account", "session", "device", "last seen", "action"]);
        for idle in found.iter().take(ROWS_MAX) {
            rows.add_row([
                format_account(&idle.account),
                hex(&idle.record.session),
                session_device(&idle.record),
                timestamp(idle.record.seen_wall_ms),
                idle.action(),
            ]);
        }
        println!("{rows}");
        if found.len() > ROWS_MAX {
            println!("... and {} more; use --output json to list all", found.len() - ROWS_MAX);
        }
    }
    let due = found.len() + omitted;
    println!("accounts scanned: {accounts}, idle sessions due for action: {due}, due to end: {ending}");
    if *omitted > 0 {
        println!("one run lists and processes {FOUND_MAX} sessions; repeat --apply for the other {omitted}");
    }
    if *skipped > 0 {
        println!("accounts not checked, because they are too large or unreadable: {skipped}");
    }
    match counts {
        Some(SweepCounts { warned, ended, spared, refused, .. }) => {
            println!("warned: {warned}, ended: {ended}, no longer due: {spared}, failed: {refused}");
        }
        None if found.is_empty() => {}
        None => println!("nothing was changed; add --apply to warn and end these sessions"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_beyond_the_limit_are_counted() {
        let mut scan = Scan::default();
        for _ in 0..FOUND_MAX + 2 {
            scan.add(IdleSession { account: "ann".into(), record: SessionRecord::default(), due: IdleAction::End });
        }
        assert_eq!((scan.found.len(), scan.omitted, scan.ending), (FOUND_MAX, 2, FOUND_MAX + 2));
    }
}
