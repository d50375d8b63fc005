//! `kindred phone`: acts as an account's primary device.

mod account_recovery;
mod code;
mod context;
mod manage;
mod reconcile;
mod show;
pub(crate) mod view;
mod watch;

use std::io::{BufRead as _, IsTerminal as _, Write as _};
use std::path::PathBuf;

use kindred_client::{Approve, Client, ClientLabels, Error, LinkedDevice, Qr};
use kindred_connect::keys::{KeyFile, account_id, session_id};
use kindred_connect::{ClusterArgs, RpcContext as _, is_final, rpc_error};
use kindred_core::code::MatchNumber;
use kindred_core::id::{KeyType, PublicKey, SessionId, TicketId};
use kindred_process::output::{Exit, Output};
use kindred_process::signals::{self, Hangup};
use kindred_wire::convert::raw;
use kindred_wire::pasted;
use kindred_wire::pb::pairing::v1::ScanTicketReply;
use kindred_wire::pb::session::v1::UnlinkReply;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use kindred_wire::reason::Reason;

use self::code::{TypedCode, check_numbers_match, match_prompt, parse_number};
use crate::session::check_code::CheckCode;
use crate::session::lifetime::SessionLifetime;
use crate::session::manage::{
    Companions, IncidentConfirmation, SignOutArgs, default_view_path, remove_view, save_primary, unlinked_device,
};
use crate::session::wait::Wait;
use crate::session::why::{self, SessionSelector};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    nodes: ClusterArgs,
    /// Key file of this phone; created by `register` or `recover`, which also accept one whose session has ended or is
    /// unknown to the cluster.
    #[arg(long, value_name = "FILE", default_value = "phone.json", global = true)]
    keys: PathBuf,
    /// Type of a new device key: ed25519 or p256.
    ///
    /// A new key file defaults to ed25519, and `rotate-key` to the type of the current key.
    #[arg(long, value_name = "TYPE", global = true)]
    key_type: Option<KeyType>,
    /// File that stores the last verified session set, to detect data loss in the cluster.
    ///
    /// Defaults to the key file's path with the extension .view.json.
    #[arg(long, value_name = "FILE", global = true)]
    view: Option<PathBuf>,
    /// Output format.
    #[arg(long, value_enum, default_value_t, global = true)]
    output: Output,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create an account with this phone as its primary device.
    Register {
        /// Account id: text, or hex with a 0x prefix.
        account: String,
        /// Home region. Defaults to the region of the node that handles the request.
        #[arg(long, default_value = "")]
        home: String,
        /// Device name. Defaults to the key file's name.
        #[arg(long)]
        name: Option<String>,
    },
    /// Link a companion: scan its code, review the request and approve it.
    Pair {
        /// Text of the QR code, as printed by `kindred companion`.
        #[arg(required_unless_present = "code")]
        qr: Option<String>,
        /// Code shown on the companion, instead of a QR code.
        #[arg(long, value_name = "XXXX-XXXX", conflicts_with = "qr")]
        code: Option<String>,
        /// Four-digit number shown on the companion. Required with --yes if the companion shows one.
        #[arg(long, value_name = "NNNN")]
        number: Option<String>,
        /// Approve without prompting.
        #[arg(long)]
        yes: bool,
        /// Atomically end this session and link the new device in its place.
        #[arg(long, value_name = "SESSION")]
        replacing: Option<String>,
        #[command(flatten)]
        lifetime: SessionLifetime,
    },
    /// Scan a code and show the link request without approving it.
    Scan {
        /// Text of the QR code, as printed by `kindred companion`.
        #[arg(required_unless_present = "code")]
        qr: Option<String>,
        /// Code shown on the companion, instead of a QR code.
        #[arg(long, value_name = "XXXX-XXXX", conflicts_with = "qr")]
        code: Option<String>,
    },
    /// Approve a scanned link request.
    Approve {
        /// Text of the scanned QR code.
        #[arg(required_unless_present = "code")]
        qr: Option<String>,
        /// Code that was passed to `scan`, instead of a QR code.
        #[arg(long, value_name = "XXXX-XXXX", conflicts_with = "qr", requires = "number")]
        code: Option<String>,
        /// Four-digit number shown on the companion after the scan, if it shows one.
        #[arg(long, value_name = "NNNN")]
        number: Option<String>,
        /// Atomically end this session and link the new device in its place.
        #[arg(long, value_name = "SESSION")]
        replacing: Option<String>,
        #[command(flatten)]
        lifetime: SessionLifetime,
    },
    /// Deny a scanned link request.
    Deny {
        /// Ticket id, or the text of the scanned QR code.
        ticket: String,
    },
    /// Print account changes and typed-code link requests. It runs until Ctrl-C.
    Watch,
    /// List the account's live sessions. They are verified against this phone's saved copy (--view).
    List,
    /// Compare the saved session list (--view) with the cluster's: IN_SYNC, BEHIND or DIVERGED.
    ///
    /// This never changes anything in the cluster.
    ///
    /// In JSON, `standing` is the status of a session that only the saved list has.
    Reconcile {
        /// Send a signed session list instead of a digest. A list that omits a live session is refused.
        #[arg(long)]
        list: bool,
        /// If the saved session list has diverged, replace it with the cluster's.
        #[arg(long)]
        adopt: bool,
    },
    /// End one session.
    Unlink {
        /// Session id, as printed by `list`.
        session: String,
        /// Wait up to 10 seconds until COUNT gateways, or all subscribed gateways, reject the session.
        #[arg(long, value_name = "COUNT|all")]
        wait: Option<Wait>,
    },
    /// End all sessions except this phone's.
    UnlinkOthers(IncidentConfirmation),
    /// Set the maximum number of companions.
    Limit {
        /// New limit, 1 to 64. Lowering it ends no session.
        limit: u32,
    },
    /// Protect a companion from being unlinked by other companions.
    ///
    /// The companion itself, this phone and operators can still end its session.
    Pin {
        /// Session id, as printed by `list`.
        session: String,
    },
    /// Unpin a companion.
    Unpin {
        /// Session id, as printed by `list`.
        session: String,
    },
    /// Replace this phone's device key. The old key stops working; no session ends.
    RotateKey,
    /// Make another phone the account's primary device.
    Replace {
        /// Key file of the new phone; created if missing.
        #[arg(value_name = "FILE")]
        new_keys: PathBuf,
        /// Whether to keep or end the companions' sessions.
        #[arg(long, value_enum)]
        companions: Companions,
        /// Device name of the new phone. Defaults to its key file's name.
        #[arg(long)]
        name: Option<String>,
        #[command(flatten)]
        incident: IncidentConfirmation,
    },
    /// Sign this phone out. Companions stay linked unless --companions is `end`.
    ///
    /// The account then has no primary, and the next `recover` finishes without a wait.
    SignOut(SignOutArgs),
    /// Make this phone the primary of an existing account.
    ///
    /// It finishes at once if the primary has signed out, or if the cluster has no waiting period. Otherwise the first
    /// run shows a check code and starts a waiting period, in which the account's devices can object. The old phone or
    /// an operator can end the wait with `approve-recovery`. Run the command again afterwards to finish, or pass
    /// --wait.
    ///
    /// It exits with 0 while it waits, and `status` in JSON is `waiting` or `recovered`. After an objection it exits
    /// with 3.
    Recover(account_recovery::RecoverArgs),
    /// Let a new phone replace this one without a wait. Run `recover` on the new phone first.
    ///
    /// This phone's session ends when the new phone finishes. Exits with 3 if no pending recovery has the check code.
    ApproveRecovery {
        /// Six digits, as shown on the new phone.
        check_code: CheckCode,
    },
    /// Object to a pending account recovery, which cancels it. Works with a companion's key file too. Exits with 3 if
    /// none is pending.
    Object {
        /// Recovery id, as printed by `list`. Defaults to the pending one.
        recovery: Option<String>,
    },
    /// Delete the account permanently. All sessions end.
    ///
    /// Its id can be registered again, as a new account, only if the nodes have accounts.reuse_deleted_ids.
    Delete {
        /// Delete without prompting.
        #[arg(long)]
        yes: bool,
    },
    /// Explain why a session ended. It also says what to do next. Defaults to this device's session.
    Why(SessionSelector),
}

impl Args {
    fn view_path(&self) -> PathBuf {
        self.view.clone().unwrap_or_else(|| default_view_path(&self.keys))
    }
}

impl Command {
    fn client(&self, client: Client) -> Client {
        match self {
            Self::UnlinkOthers(incident) | Self::Replace { incident, .. } => incident.apply(client),
            Self::Recover(recover) => recover.incident.apply(client),
            Self::SignOut(sign_out) => sign_out.incident.apply(client),
            Self::Pair { lifetime, .. } | Self::Approve { lifetime, .. } => lifetime.apply(client),
            _ => client,
        }
    }
}

pub fn run(args: Args) -> anyhow::Result<()> {
    kindred_process::runtime(1)?.block_on(act(args))
}

async fn act(args: Args) -> anyhow::Result<()> {
    let client = args.command.client(args.nodes.client()?.with_labels(ClientLabels::default()));
    let output = args.output;
    if let Command::Register { account, home, name } = &args.command {
        return register(&client, &args, account, home, name.as_deref()).await;
    }
    if let Command::Recover(recover) = &args.command {
        return account_recovery::recover(&client, &args, recover).await;
    }
    if let Command::Watch = args.command {
        signals::install(Hangup::Stops)?;
        let watch = async { Phone::open(client, &args).await?.watch().await };
        return signals::unless_interrupted(watch).await.unwrap_or(Ok(()));
    }
    let mut phone = Phone::open(client, &args).await?;
    match args.command {
        Command::Register { .. } | Command::Recover(_) | Command::Watch => Ok(()),
        Command::Pair { code: Some(code), number, yes, replacing, .. } => {
            phone.pair_code(&TypedCode::parse(&code, number.as_deref())?, yes, parse_replacing(replacing)?).await
        }
        Command::Pair { qr, number, yes, replacing, .. } => {
            phone
                .pair(&qr.unwrap_or_default(), parse_number(number.as_deref())?, yes, parse_replacing(replacing)?)
                .await
        }
        Command::Scan { code: Some(code), .. } => phone.scan_code(&TypedCode::parse(&code, None)?).await,
        Command::Scan { qr, .. } => phone.scan_and_show(&qr.unwrap_or_default()).await,
        Command::Approve { code: Some(code), number, replacing, .. } => {
            phone.approve_code(&TypedCode::parse(&code, number.as_deref())?, parse_replacing(replacing)?).await
        }
        Command::Approve { qr, number, replacing, .. } => {
            let qr = parse_qr(&qr.unwrap_or_default())?;
            let number = parse_number(number.as_deref())?;
            phone.approve(&qr, number, parse_replacing(replacing)?).await
        }
        Command::Deny { ticket } => phone.deny(&parse_ticket(&ticket)?).await,
        Command::List => phone.list().await,
        Command::Reconcile { list, adopt } => phone.reconcile(list, adopt).await,
        Command::Unlink { session, wait } => phone.unlink(&session_id(&session).map_err(Exit::usage)?, wait).await,
        Command::UnlinkOthers(_) => phone.unlink_others().await,
        Command::Limit { limit } => phone.limit(limit).await,
        Command::Pin { session } => phone.pin(&session_id(&session).map_err(Exit::usage)?, true).await,
        Command::Unpin { session } => phone.pin(&session_id(&session).map_err(Exit::usage)?, false).await,
        Command::RotateKey => phone.rotate(args.key_type).await,
        Command::Replace { new_keys, companions, name, .. } => {
            phone.replace(&new_keys, args.key_type, companions, name.as_deref()).await
        }
        Command::SignOut(sign_out) => phone.sign_out(sign_out.ends_companions()).await,
        Command::ApproveRecovery { check_code } => phone.approve_recovery(&check_code).await,
        Command::Object { recovery } => phone.object(recovery.as_deref()).await,
        Command::Delete { yes } => phone.delete(yes).await,
        Command::Why(selector) => {
            let own = || Which::Session(raw(phone.member.session.as_bytes()));
            let which = selector.to_proto()?.unwrap_or_else(own);
            let LinkedDevice { account, home_region, .. } = &phone.member;
            why::explain(&phone.client, account, home_region, which, output).await
        }
    }
}

async fn register(client: &Client, args: &Args, account: &str, home: &str, name: Option<&str>) -> anyhow::Result<()> {
    let id = account_id(account).map_err(Exit::usage)?;
    let mut file = KeyFile::open_or_create_as(&args.keys, args.key_type)?;
    let device = unlinked_device(client, &mut file).await?;
    let info = kindred_connect::device_info("phone", name, &args.keys);
    let operation = format!("register {account}");
    let pending_key = format!("{operation} as {}", String::from_utf8_lossy(&info.display_name));
    let request = file.begin(&pending_key)?;
    let result = client.register(&device, &id, &info, home, request).await;
    let (member, reply) = finish_request(&mut file, &operation, result)?;
    if file.session.is_some() {
        // The view is of an earlier account, which may have had the same id.
        remove_view(&args.view_path())?;
    }
    save_primary(&mut file, &args.view_path(), &member)?;
    show::registered(&member, &reply, &args.keys, args.output)
}

struct Phone {
    client: Client,
    file: KeyFile,
    member: LinkedDevice,
    output: Output,
    view: PathBuf,
}

impl Phone {
    /// Loads the key file and fetches the account's current auth epoch and home region.
    async fn open(client: Client, args: &Args) -> anyhow::Result<Self> {
        let mut file = KeyFile::open(&args.keys).map_err(Exit::usage)?;
        let (device, account, session) = kindred_connect::linked_device(&client, &mut file).await?;
        let (auth_epoch, home_region) = match client.account(&account, "").await {
            Ok(found) => (found.auth_epoch, found.home_region),
            // The account may be deleted. Its sessions and the deletion's outcome can still be queried.
            Err(error) if error.reason() == Some(Reason::AccountNotFound) => (0, String::new()),
            Err(error) => return Err(rpc_error("get account", &error)),
        };
        let member = LinkedDevice { device, account, session, auth_epoch, home_region };
        Ok(Self { client, file, member, output: args.output, view: args.view_path() })
    }

    /// `displayed` is the match number on the companion's screen, if given.
    async fn pair(
        &mut self,
        payload: &str,
        displayed: Option<MatchNumber>,
        yes: bool,
        replacing: Option<SessionId>,
    ) -> anyhow::Result<()> {
        let (qr, reply) = self.scan(payload).await?;
        self.show_request(&reply, yes);
        let required = show::match_number(&reply);
        if yes && required.is_some() && displayed.is_none() {
            return Err(Exit::usage(
                "the linking policy requires a number match, and --yes skips that prompt; pass the number now shown on \
                 the other device with --number NNNN",
            ));
        }
        if !yes && !confirm(&required.map_or_else(|| String::from("Link this device?"), match_prompt))? {
            return self.deny(&ticket_from_reply(&reply)?).await;
        }
        self.approve(&qr, displayed.or(required), replacing).await
    }

    async fn scan_and_show(&mut self, qr: &str) -> anyhow::Result<()> {
        let (_, reply) = self.scan(qr).await?;
        show::scanned(&self.member, &reply, self.output)?;
        if self.output == Output::Table {
            // Pasted text may hold quotes and line breaks.
            let keys = self.file.path().display();
            let qr = pasted::clean(qr).replace('\'', "%27");
            let command = format!("kindred phone --keys {keys} approve '{qr}'");
            match show::match_number(&reply) {
                Some(number) => println!("If the other device also shows {number}, run: {command} --number {number}"),
                None => println!("To approve, run: {command}"),
            }
        }
        Ok(())
    }

    fn show_request(&self, reply: &ScanTicketReply, yes: bool) {
        match self.output {
            Output::Table => print!("{}", show::describe_request(&self.member, reply)),
            // The prompt goes to standard error, so that standard output holds only JSON.
            Output::Json if !yes => eprint!("{}", show::describe_request(&self.member, reply)),
            Output::Json => eprint!("{}", context::warning_lines(reply)),
        }
    }

    async fn scan(&mut self, payload: &str) -> anyhow::Result<(Qr, ScanTicketReply)> {
        let qr = parse_qr(payload)?;
        let request = self.file.begin(&format!("scan {}", kindred_core::id::hex(&qr.reference)))?;
        let result = self.client.scan_payload(&mut self.member, payload, request).await;
        let reply = finish_request(&mut self.file, "scan", result)?;
        if PublicKey::from_slice(&reply.device_key) != Some(qr.device_key) {
            return Err(Exit::refused(
                "scan: the ticket's device key does not match the one in the QR code; do not approve it",
            ));
        }
        Ok((qr, reply))
    }

    async fn approve(
        &mut self,
        qr: &Qr,
        number: Option<MatchNumber>,
        replaces: Option<SessionId>,
    ) -> anyhow::Result<()> {
        let ticket = qr.ticket().ok_or_else(|| Exit::usage("the QR code has no ticket id"))?;
        if let Some(number) = number {
            check_numbers_match(number, MatchNumber::of(&qr.device_key, &ticket))?;
        }
        self.send_approval(ticket, qr.device_key, number, replaces).await
    }

    async fn send_approval(
        &mut self,
        ticket: TicketId,
        device_key: PublicKey,
        number: Option<MatchNumber>,
        replaces: Option<SessionId>,
    ) -> anyhow::Result<()> {
        let approval = Approve { ticket, device_key, replaces, envelope: Vec::new() };
        let suffix = replaces.map_or_else(String::new, |session| format!(" replacing {session}"));
        let request = self.file.begin(&format!("approve {ticket}{suffix}"))?;
        let result = self.client.approve_with_policy_version(&self.member, &approval, number, request).await;
        let receipt = finish_request(&mut self.file, "approve", result)?;
        show::linked(&self.member, &receipt, replaces, self.output)
    }

    async fn deny(&mut self, ticket: &TicketId) -> anyhow::Result<()> {
        let request = self.file.begin(&format!("deny {ticket}"))?;
        let result = self.client.deny(&self.member, ticket, request).await;
        finish_request(&mut self.file, "deny", result)?;
        show::denied(ticket, self.output)
    }

    async fn list(&self) -> anyhow::Result<()> {
        let (_, reply) = self.verified_list().await?;
        show::sessions(&self.member, &reply, self.output)
    }

    async fn unlink(&mut self, target: &SessionId, wait: Option<Wait>) -> anyhow::Result<()> {
        let request = self.file.begin(&format!("unlink {target}"))?;
        let result = self.client.unlink(&self.member, target, request).await;
        if let Ok(UnlinkReply { suspension: Some(suspension), retry_after_ms, .. }) = &result {
            // Keep the request id pending: a retry with it returns the home region's decision.
            return show::suspended(suspension, *retry_after_ms, self.output);
        }
        let reply = finish_request(&mut self.file, "unlink", result)?;
        show::ended(reply.tombstone.as_ref(), reply.already_ended, self.output)?;
        let Some(wait) = wait else { return Ok(()) };
        wait.until_rejected(&self.client, reply.position, self.output).await
    }

    async fn unlink_others(&mut self) -> anyhow::Result<()> {
        let request = self.file.begin("unlink-others")?;
        let result = self.client.unlink_others(&mut self.member, request).await;
        let reply = finish_request(&mut self.file, "unlink-others", result)?;
        show::ended_others(&reply, self.output)
    }
}

/// Clears the pending request id once the outcome is definite. Until then, repeating the command reuses it.
fn finish_request<T>(file: &mut KeyFile, operation: &str, result: Result<T, Error>) -> anyhow::Result<T> {
    if result.as_ref().err().is_none_or(is_final) {
        file.complete()?;
    }
    result.rpc_context(operation)
}

fn parse_qr(text: &str) -> anyhow::Result<Qr> {
    text.parse().map_err(|problem| Exit::usage(format!("{problem} (it must be quoted in the shell)")))
}

fn parse_ticket(text: &str) -> anyhow::Result<TicketId> {
    let is_qr = pasted::clean(text).contains("://");
    let ticket = if is_qr { parse_qr(text)?.ticket() } else { pasted::hex_id(text).map(TicketId) };
    ticket.ok_or_else(|| Exit::usage("a ticket id must be 32 hex digits"))
}

fn ticket_from_reply(reply: &ScanTicketReply) -> anyhow::Result<TicketId> {
    TicketId::from_slice(&reply.ticket).ok_or_else(|| Exit::failed("scan: the reply has no ticket id"))
}

fn parse_replacing(replacing: Option<String>) -> anyhow::Result<Option<SessionId>> {
    replacing.map(|text| session_id(&text).map_err(Exit::usage)).transpose()
}

fn confirm(question: &str) -> anyhow::Result<bool> {
    if !std::io::stdin().is_terminal() {
        return Err(Exit::usage(
            "cannot prompt because standard input is not a terminal; add --yes (`scan` previews a link request)",
        ));
    }
    eprint!("{question} [y/N] ");
    std::io::stderr().flush()?;
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_argument_is_id_or_usage_error() {
        let id = "07".repeat(16);
        assert_eq!(parse_ticket(&id).unwrap(), TicketId([7; 16]));
        let error = parse_ticket("nonsense").unwrap_err();
        assert_eq!(error.downcast_ref::<Exit>().unwrap().code, kindred_process::output::exit::USAGE);
    }
}
