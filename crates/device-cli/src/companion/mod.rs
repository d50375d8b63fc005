//! `kindred companion`: acts as a device that requests to be linked.

mod banner;
pub mod qr;
mod screen;

use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use kindred_client::watch::TicketWatch;
use kindred_client::{Client, ClientLabels, Device, JoinOptions, RetryPolicy, request_id};
use kindred_connect::keys::{KeyFile, account_id};
use kindred_connect::{ClusterArgs, RpcContext as _, refusal_error};
use kindred_core::code::MatchNumber;
use kindred_core::id::{AccountId, KeyType, SessionId, TicketId, hex, unhex};
use kindred_core::model::Requester;
use kindred_process::output::{self, Exit, Output, fields};
use kindred_process::signals::{self, Hangup, unless_interrupted};
use kindred_reports::records::{describe_tombstone, expiry, session_device, session_json};
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::pb::pairing::v1::cancel_ticket_reply::Outcome;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::pb::session::v1::{SessionRecord, ValidateRequest};
use kindred_wire::reason::Reason;
use serde_json::json;
use tokio::time::Instant;

use self::screen::Screen;
use crate::session::lifetime::SessionLifetime;
use crate::session::stored;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    nodes: ClusterArgs,
    /// Key file of this device; created if missing.
    #[arg(long, value_name = "FILE", default_value = "companion.json")]
    keys: PathBuf,
    /// Type of the device key in a new key file: ed25519 (the default) or p256.
    #[arg(long, value_name = "TYPE")]
    key_type: Option<KeyType>,
    /// Device name shown to the account owner. Defaults to the key file's name.
    #[arg(long)]
    name: Option<String>,
    /// Approximate location shown to the account owner.
    #[arg(long, default_value = "")]
    location: String,
    /// Show a code to type on the phone instead of a QR code.
    #[arg(long)]
    code: bool,
    /// Account to link to with --code: text, or hex with a 0x prefix. Defaults to the first to type the code.
    #[arg(long, value_name = "ID", requires = "code")]
    account: Option<String>,
    /// Join this account as its owner's login would, if the nodes' accounts.join allows it.
    ///
    /// If a device of the account must approve, it shows a code to type there.
    #[arg(long, value_name = "ID", conflicts_with_all = ["code", "account"])]
    join: Option<String>,
    #[command(flatten)]
    lifetime: SessionLifetime,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

/// Links this device, or prints its session if it is already linked.
pub fn run(args: Args) -> anyhow::Result<()> {
    kindred_process::runtime(1)?.block_on(act(args))
}

async fn act(args: Args) -> anyhow::Result<()> {
    signals::install(Hangup::Stops)?;
    // Waiting for the owner takes long enough that the client must outlast an election or a restart.
    let retry_policy = RetryPolicy { attempts: 60, ..RetryPolicy::default() };

    let account = args.account.as_deref().map(account_id).transpose().context("--account").map_err(Exit::usage)?;
    let join = args.join.as_deref().map(account_id).transpose().context("--join").map_err(Exit::usage)?;
    let client = args.lifetime.apply(args.nodes.client()?.with_labels(ClientLabels::default()));
    let mut file = KeyFile::open_or_create_as(&args.keys, args.key_type)?;
    let device = unless_interrupted(kindred_connect::device(&client, &mut file)).await.ok_or_else(cancelled)??;
    let mut companion = Companion { client: client.with_retry_policy(retry_policy), file, device, output: args.output };
    if unless_interrupted(companion.is_linked()).await.ok_or_else(cancelled)?? {
        return Ok(());
    }
    let info = kindred_connect::device_info("cli", args.name.as_deref(), &args.keys);
    let requester = Requester { device: info, location: args.location };
    match join {
        Some(account) => companion.join(requester, account).await,
        None => companion.link(requester, if args.code { Offer::Code(account) } else { Offer::Qr }).await,
    }
}

fn cancelled() -> anyhow::Error {
    Exit::failed("cancelled; nothing was linked")
}

/// Returns the account and session if an earlier ticket linked this key but the device missed the result.
fn previous_link(refusal: &kindred_wire::pb::error::v1::Refusal) -> Option<(Vec<u8>, Vec<u8>)> {
    let field = |key: &str| unhex(refusal.metadata.get(key)?);
    field("account").zip(field("session"))
}

/// What the device shows to the approver.
enum Offer {
    Qr,
    Code(Option<AccountId>),
}

struct Companion {
    client: Client,
    file: KeyFile,
    device: Device,
    output: Output,
}

impl Companion {
    /// Returns whether the stored session is live, and prints it if so. Discards it only if it has ended.
    async fn is_linked(&mut self) -> anyhow::Result<bool> {
        if self.file.session.is_none() {
            return Ok(false);
        }
        let account = self.file.account()?;
        let session = self.file.session()?;
        let request = ValidateRequest {
            account: raw(account.as_bytes()),
            session: raw(session.as_bytes()),
            ..ValidateRequest::default()
        };
        let reply = self.client.validate(request).await.rpc_context("validate")?;
        match reply.verdict {
            Some(Verdict::Valid(valid)) => {
                let record = valid.session.unwrap_or_default();
                stored::require_current_key(&self.file, &self.device, &record)?;
                self.show(&record, None)?;
                Ok(true)
            }
            Some(Verdict::Undetermined(doubt)) if stored::is_lost(&doubt) => {
                eprintln!("the cluster does not know session {session}, as after a restore; starting a new pairing");
                Ok(false)
            }
            Some(Verdict::SignedOut(out)) => {
                let tombstone = out.tombstone.unwrap_or_default();
                eprintln!("signed out: {}; starting a new pairing", describe_tombstone(&tombstone));
                (self.file.account, self.file.session) = (None, None);
                self.file.save()?;
                Ok(false)
            }
            Some(Verdict::Suspended(suspended)) => {
                let cause = match suspended.unlinked {
                    true => {
                        "the owner unlinked this device while the home region was unreachable, and the decision is \
                         still pending"
                    }
                    false => "the account is locked",
                };
                Err(Exit::refused(format!(
                    "account {account}: {cause}; session {session} has not ended, so its credentials are kept"
                )))
            }
            _ => Err(Exit::unavailable(format!(
                "cannot determine whether session {session} is live; its credentials are kept, so try again later"
            ))),
        }
    }

    async fn join(&mut self, requester: Requester, account: AccountId) -> anyhow::Result<()> {
        let options = JoinOptions::default();
        let request = request_id(&kindred_client::env::real());
        // The certificate stands for the login, so running the command is logging in.
        let logged_in = self.client.clone().with_login_age(std::time::Duration::ZERO);
        let join = logged_in.join(&self.device, &account, &requester.device, &options, request);
        let interrupted = || Exit::failed("interrupted; the device may have joined, so run the command again");
        let session = match unless_interrupted(join).await.ok_or_else(interrupted)? {
            Err(error) if error.reason() == Some(Reason::StepUpRequired) => {
                return self.link(requester, Offer::Code(Some(account))).await;
            }
            Err(error) if error.reason() == Some(Reason::SignedOut) => {
                return Err(Exit::refused("join: a key whose session has ended cannot join; use a new --keys file"));
            }
            result => raw(result.rpc_context("join")?.session.as_bytes()),
        };
        self.finish_link(&pb::Linked { account: raw(account.as_bytes()), session, ..Default::default() }).await
    }

    async fn link(&mut self, requester: Requester, offer: Offer) -> anyhow::Result<()> {
        for _ in 0..TICKETS_MAX {
            match self.link_once(&requester, &offer).await {
                Err(error) if error.is::<TicketLost>() => {}
                result => return result,
            }
        }
        Err(Exit::unavailable("not linked: the cluster keeps losing tickets; check `kindred ctl status`"))
    }

    async fn link_once(&mut self, requester: &Requester, offer: &Offer) -> anyhow::Result<()> {
        let env = kindred_client::env::real();
        let open = async {
            let request = request_id(&env);
            match offer {
                Offer::Code(Some(account)) => self.client.open_code(&self.device, requester, account, request).await,
                Offer::Code(None) => self.client.open_code_without_account(&self.device, requester, request).await,
                Offer::Qr => self.client.open(&self.device, requester, request).await,
            }
        };
        // A ticket whose code was never shown cannot be approved, so it may be left to expire.
        let opened = unless_interrupted(open).await.ok_or_else(cancelled)?.rpc_context("open a ticket")?;
        let ticket = TicketId::from_slice(&opened.ticket)
            .ok_or_else(|| Exit::failed("open a ticket: the reply has no ticket id"))?;
        let mut watch = self.client.watch_ticket_as(&self.device, &ticket, request_id(&env)).after_open();
        let expires_at = Instant::now() + Duration::from_millis(opened.ticket_ttl_ms);
        let number = MatchNumber::of(&self.device.key(), &ticket);
        let mut display = PairingDisplay::new(self.output, number);
        let ended = unless_interrupted(follow(&mut watch, &mut display, expires_at)).await.transpose();
        display.clear();
        match ended? {
            Some(Event::Linked(linked)) => self.finish_link(&linked).await,
            Some(Event::Refused(refusal)) => {
                let Some((account, session)) = previous_link(&refusal) else {
                    return Err(refusal_error("not linked", &refusal));
                };
                self.finish_link(&pb::Linked { account: account.into(), session: session.into(), ..Default::default() })
                    .await
            }
            Some(_) => Err(Exit::failed("the ticket watch ended without an outcome; check with `kindred phone list`")),
            None => self.cancel(&ticket).await,
        }
    }

    /// Cancels the ticket. A concurrent approval may win; the reply reports which did.
    async fn cancel(&mut self, ticket: &TicketId) -> anyhow::Result<()> {
        let request = request_id(&kindred_client::env::real());
        let reply = self.client.cancel(&self.device, ticket, request).await;
        if reply.as_ref().is_err_and(|error| error.reason() == Some(Reason::TicketNotFound)) {
            return Err(cancelled());
        }
        match reply.rpc_context("cancel")?.outcome {
            Some(Outcome::Linked(linked)) => self.finish_link(&linked).await,
            Some(Outcome::Refused(refusal)) => Err(refusal_error("not linked", &refusal)),
            Some(Outcome::Cancelled(_)) | None => Err(cancelled()),
        }
    }

    async fn finish_link(&mut self, linked: &pb::Linked) -> anyhow::Result<()> {
        let account = convert::account_id(&linked.account, "account")?;
        let session = convert::session_id(&linked.session, "session")?;
        self.file.save_session(&account, session)?;
        let reply = self.client.sessions(&account, "").await.rpc_context("list")?;
        let is_own = |s: &&SessionRecord| SessionId::from_slice(&s.session) == Some(session);
        match reply.sessions.iter().find(is_own) {
            Some(record) => self.show(record, linked.receipt.as_ref()),
            None => Err(Exit::failed(format!(
                "linked as session {session}, but it is no longer live; run `kindred phone why {session}`"
            ))),
        }
    }

    fn show(&self, session: &SessionRecord, receipt: Option<&pb::Receipt>) -> anyhow::Result<()> {
        let account = self.file.account.clone().unwrap_or_default();
        if self.output == Output::Json {
            return output::json(&json!({ "event": "linked", "account": account, "session": session_json(session) }));
        }
        let mut rows = vec![
            ("linked to", account),
            ("session", hex(&session.session)),
            ("seq", session.seq.to_string()),
            ("device", session_device(session)),
            ("since", output::timestamp(session.linked_wall_ms)),
            ("keys", self.file.path().display().to_string()),
        ];
        rows.extend(expiry(session).map(|time| ("expires", time)));
        if let Some(receipt) = receipt {
            let kept = receipt.sessions_before.iter().filter(|id| receipt.sessions_after.contains(id)).count();
            let replaced = receipt.sessions_before.len() - kept;
            let note = if replaced > 0 { " (one was replaced at the owner's request)" } else { "" };
            rows.insert(3, ("siblings kept", format!("{kept} of {}{note}", receipt.sessions_before.len())));
        }
        print!("{}", fields(&rows));
        Ok(())
    }
}

/// Most tickets that one command opens.
const TICKETS_MAX: usize = 5;

#[derive(Debug)]
struct TicketLost;

impl std::fmt::Display for TicketLost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the ticket was lost with its shard's leader")
    }
}

async fn follow(watch: &mut TicketWatch, display: &mut PairingDisplay, expires_at: Instant) -> anyhow::Result<Event> {
    loop {
        let next = watch.next();
        tokio::pin!(next);
        let reply = loop {
            tokio::select! {
                biased;
                reply = &mut next => break reply,
                () = tokio::time::sleep(Duration::from_secs(1)), if display.screen.is_some() => display.tick(),
            }
        };
        if reply.as_ref().is_err_and(|error| error.reason() == Some(Reason::TicketNotFound)) {
            if Instant::now() < expires_at {
                return Err(anyhow::Error::msg(TicketLost));
            }
            // A watch that was cut off for minutes finds that its ticket has been removed.
            return Err(Exit::refused("not linked: TICKET_NOT_FOUND: the ticket has expired; run the command again"));
        }
        let reply = reply.rpc_context("watch the ticket")?;
        let Some(reply) = reply else {
            return Err(Exit::unavailable("the ticket watch ended early; run the command again"));
        };
        let Some(event) = reply.event else { continue };
        match &event {
            Event::Offered(offered) => display.show(offered, reply.ticket_ttl_ms)?,
            Event::Scanned(scanned) => display.show_scanned(scanned.number_match)?,
            Event::Contested(_) => display.set_status("contested", CONTESTED_STATUS)?,
            Event::Approved(_) => display.set_status("approved", "approved; linking")?,
            Event::Linked(_) | Event::Refused(_) => return Ok(event),
        }
    }
}

const CONTESTED_STATUS: &str =
    "two accounts scanned this code; if the first was not yours, press Ctrl-C and start again";

struct PairingDisplay {
    output: Output,
    number: MatchNumber,
    // Only for table output to a terminal.
    screen: Option<Screen>,
    // The QR payload and its rendering.
    qr: Option<(String, String)>,
    is_qr_hidden: bool,
    status: String,
    expires_at: Instant,
    rotates_at: Option<Instant>,
}

impl PairingDisplay {
    fn new(output: Output, number: MatchNumber) -> Self {
        let is_drawn = output == Output::Table && std::io::stdout().is_terminal();
        let screen = is_drawn.then(Screen::new);
        let status = "waiting for a scan".into();
        let expires_at = Instant::now();
        Self { output, number, screen, qr: None, is_qr_hidden: false, status, expires_at, rotates_at: None }
    }

    fn show_code(&mut self, code: &str, ticket_ttl_ms: u64) -> anyhow::Result<()> {
        "waiting for the code to be typed".clone_into(&mut self.status);
        let line = self.status_line();
        let Some(screen) = &mut self.screen else {
            let event = json!({ "event": "offered", "code": code, "ticket_ttl_ms": ticket_ttl_ms });
            return self.output.print(&event, code);
        };
        let hint = format!("Type this on the phone: kindred phone pair --code {code}");
        screen.draw(&format!("{hint}\n\n{}\n{line}\n", banner::draw(code)));
        Ok(())
    }

    /// Reports a scan. With a number match, both devices now show the number.
    fn show_scanned(&mut self, number_match: bool) -> anyhow::Result<()> {
        if !number_match {
            return self.set_status("scanned", "scanned; waiting for the owner to approve");
        }
        let number = self.number;
        if self.output == Output::Json {
            return output::json(&json!({ "event": "scanned", "number": number.to_string() }));
        }
        let status = format!("check that the phone also shows {number}; waiting for the owner to approve");
        self.set_status("scanned", &status)?;
        let line = self.status_line();
        if let Some(screen) = &mut self.screen {
            let digits = banner::draw(&number.to_string());
            screen.draw(&format!("Check that the phone shows the same number:\n\n{digits}\n{line}\n"));
        }
        Ok(())
    }

    fn show(&mut self, offered: &pb::Offered, ticket_ttl_ms: u64) -> anyhow::Result<()> {
        self.expires_at = Instant::now() + Duration::from_millis(ticket_ttl_ms);
        if !offered.code.is_empty() {
            return self.show_code(&offered.code, ticket_ttl_ms);
        }
        self.rotates_at = Some(Instant::now() + Duration::from_millis(offered.reference_ttl_ms));
        let text = &offered.qr_payload;
        if self.screen.is_none() {
            let event = json!({
                "event": "offered", "qr": text, "reference_ttl_ms": offered.reference_ttl_ms,
                "ticket_ttl_ms": ticket_ttl_ms,
            });
            return self.output.print(&event, text);
        }
        self.qr = Some((text.clone(), qr::draw_in_colour(text)?));
        self.draw_qr();
        Ok(())
    }

    /// Draws the QR code, or only its text while the terminal is too short to show the whole code.
    fn draw_qr(&mut self) {
        let line = self.status_line();
        let (Some(screen), Some((text, code))) = (&mut self.screen, &self.qr) else { return };
        let full = format!("Scan this code, or run: kindred phone pair '{text}'\n{code}{line}\n");
        let missing_rows = screen.missing_rows(&full);
        self.is_qr_hidden = missing_rows.is_some();
        match missing_rows {
            None => screen.draw(&full),
            Some(rows) => screen.draw(&format!(
                "Run: kindred phone pair '{text}'\nTo see the QR code, make this window {rows} rows taller.\n{line}\n"
            )),
        }
    }

    fn set_status(&mut self, event: &str, status: &str) -> anyhow::Result<()> {
        status.clone_into(&mut self.status);
        self.rotates_at = None;
        self.qr = None;
        let line = self.status_line();
        match (&mut self.screen, self.output) {
            // A scanned code cannot be used again, so remove it from the screen.
            (Some(screen), _) => screen.draw(&format!("{line}\n")),
            (None, Output::Json) => output::json(&json!({ "event": event }))?,
            (None, Output::Table) => eprintln!("{status}"),
        }
        Ok(())
    }

    fn tick(&mut self) {
        if self.is_qr_hidden && self.qr.is_some() {
            return self.draw_qr();
        }
        let line = self.status_line();
        if let Some(screen) = &mut self.screen {
            screen.replace_last(&line);
        }
    }

    fn clear(&mut self) {
        if let Some(screen) = &mut self.screen {
            screen.clear();
        }
    }

    fn status_line(&self) -> String {
        let seconds_left = |until: Instant| until.saturating_duration_since(Instant::now()).as_secs();
        let code = self.rotates_at.map_or_else(String::new, |at| format!(" · new code in {} s", seconds_left(at)));
        format!("{} · {} s left{code} · Ctrl-C cancels", self.status, seconds_left(self.expires_at))
    }
}
