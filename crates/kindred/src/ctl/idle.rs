//! `kindred ctl idle`: sessions of which nobody has heard for long. Looks at all accounts, and does nothing unless it is told to.

use kindred_cli::connect::failed;
use kindred_cli::output::{self, Exit, Output, exit, table, wall};
use kindred_cli::records::{describe, session_json};
use kindred_client::Client;
use kindred_core::id::{RegionIndex, hex};
use kindred_core::limits::SWEEP_MAX;
use kindred_core::presence::{Due, due};
use kindred_wire::bundle::bundle_in;
use kindred_wire::convert;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::swept_session::What;
use kindred_wire::pb::session::v1::{Role, SessionRecord};
use serde_json::{Value, json};

use super::export::shown;

/// Sessions that are dealt with in one go; there is always another day.
const FOUND_MAX: usize = 100_000;
/// Rows that people are shown.
const ROWS_MAX: usize = 40;
const DAY_MS: u64 = 24 * 3_600_000;

/// Flags of `idle`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Warn their owners, and end the companions that were warned of twice. Once a day is often enough.
    #[arg(long)]
    apply: bool,
    /// Do nothing at all if more sessions than this would end.
    #[arg(long, value_name = "SESSIONS", default_value_t = 100)]
    max: usize,
}

struct Idle {
    account: bytes::Bytes,
    record: SessionRecord,
    due: Due,
}

impl Idle {
    fn ends(&self) -> bool {
        self.due == Due::End
    }

    fn step(&self) -> String {
        match self.due {
            // A phone never ends.
            Due::Warning { .. } if self.record.role() == Role::Primary => "ask for the phone".to_owned(),
            Due::Warning { ends_in_ms } => format!("warn: ends in {} days", ends_in_ms / DAY_MS),
            Due::End => "end".to_owned(),
            Due::Nothing => String::new(),
        }
    }
}

/// What a sweep came to.
#[derive(Debug, Default, serde::Serialize)]
struct Done {
    warned: usize,
    ended: usize,
    /// Heard of since, or gone.
    spared: usize,
    refused: usize,
}

/// Looks, tells, and acts if it may.
pub async fn run(client: &Client, args: &Args, output: Output) -> anyhow::Result<()> {
    let (accounts, found) = look(client).await?;
    let ending = found.iter().filter(|idle| idle.ends()).count();
    let is_too_many = args.apply && ending > args.max;
    let done = if args.apply && !is_too_many { Some(sweep(client, &found).await?) } else { None };
    match output {
        Output::Json => output::json(&json!({
            "accounts": accounts,
            "idle": found.iter().map(told).collect::<Vec<_>>(),
            "ending": ending,
            "done": done,
        }))?,
        Output::Table => print(accounts, &found, done.as_ref()),
    }
    if is_too_many {
        let message = format!("{ending} sessions would end, more than --max {}; nothing was done", args.max);
        return Err(Exit::error(exit::FAILED, message));
    }
    match done {
        Some(Done { refused, .. }) if refused > 0 => {
            Err(Exit::error(exit::UNAVAILABLE, format!("of {refused} sessions nobody could say; run it again")))
        }
        _ => Ok(()),
    }
}

/// How many accounts there are, and for whom something is due.
async fn look(client: &Client) -> anyhow::Result<(u64, Vec<Idle>)> {
    let (bar, mut accounts, mut found) = (super::spinner("accounts"), 0, Vec::new());
    let mut export = client.export_accounts(None);
    while let Some(page) = export.next().await.map_err(|error| failed("look at the accounts", &error))? {
        for told in page.accounts {
            accounts += 1;
            let account = told.account.clone();
            // The home is of no account here.
            let Ok(bundle) = bundle_in(told, RegionIndex(0)) else { continue };
            for session in &bundle.account.sessions {
                let due = due(session, bundle.idle_ms);
                if due != Due::Nothing && bundle.account.locked_at_ms.is_none() {
                    found.push(Idle { account: account.clone(), record: convert::session(session), due });
                }
            }
        }
        bar.set_position(accounts);
        if found.len() >= FOUND_MAX {
            break;
        }
    }
    bar.finish_and_clear();
    Ok((accounts, found))
}

async fn sweep(client: &Client, found: &[Idle]) -> anyhow::Result<Done> {
    let (bar, mut done) = (super::bar(found.len() as u64, "sessions"), Done::default());
    for some in found.chunks(SWEEP_MAX) {
        let named =
            |idle: &Idle| pb::NamedSession { account: idle.account.clone(), session: idle.record.session.clone() };
        let reply = client.sweep_sessions(some.iter().map(named).collect()).await;
        for swept in reply.map_err(|error| failed("sweep", &error))?.sessions {
            match swept.what {
                Some(What::WarnedEndsInMs(_)) => done.warned += 1,
                Some(What::Ended(_)) => done.ended += 1,
                Some(What::Nothing(_)) => done.spared += 1,
                Some(What::Refused(_)) | None => done.refused += 1,
            }
        }
        bar.inc(some.len() as u64);
    }
    bar.finish_and_clear();
    Ok(done)
}

fn told(idle: &Idle) -> Value {
    json!({
        "account": shown(&idle.account),
        "session": session_json(&idle.record),
        "due": if idle.ends() { "end" } else { "warning" },
    })
}

fn print(accounts: u64, found: &[Idle], done: Option<&Done>) {
    if !found.is_empty() {
        let mut rows = table(&["account", "session", "device", "last seen", "due"]);
        for idle in found.iter().take(ROWS_MAX) {
            rows.add_row([
                shown(&idle.account),
                hex(&idle.record.session),
                describe(&idle.record.device.clone().unwrap_or_default()),
                wall(idle.record.seen_wall_ms),
                idle.step(),
            ]);
        }
        println!("{rows}");
        if found.len() > ROWS_MAX {
            println!("and {} more; --output json shows all", found.len() - ROWS_MAX);
        }
    }
    let ending = found.iter().filter(|idle| idle.ends()).count();
    println!(
        "accounts: {accounts}; sessions for which something is due: {}, of which would end: {ending}",
        found.len()
    );
    match done {
        Some(Done { warned, ended, spared, refused }) => {
            println!("warned of: {warned}, ended: {ended}, heard of since: {spared}, no answer for: {refused}");
        }
        None if found.is_empty() => {}
        None => println!("nothing was done; --apply does it"),
    }
}
