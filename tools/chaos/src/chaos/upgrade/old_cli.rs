//! The earlier release's command line as a client. Its registrations, links, lists and unlinks go into the history.

use std::cell::{Cell, RefCell};
use std::process::{Output, Stdio};

use anyhow::{Context as _, ensure};
use kindred_check::{Answer, Level, Operation, SetMember, Tombstone};
use kindred_client::{Qr, request_id};
use kindred_core::id::{AccountId, SessionId, unhex};
use kindred_launcher::cluster::REGIONS;
use kindred_process::output::exit;
use kindred_recorder::driver::KnownSession;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::sync::Mutex;

use super::cli::Cli;
use crate::chaos::final_checks::await_verdict;
use crate::chaos::world::World;

pub(super) struct OldCli<'a> {
    cli: &'a Cli,
    world: &'a World,
    key_files: tempfile::TempDir,
    rounds: Cell<usize>,
    sessions: RefCell<Vec<KnownSession>>,
    /// Locked while the cluster is being listed.
    shut_out_node: Mutex<Option<usize>>,
}

impl<'a> OldCli<'a> {
    pub(super) fn new(cli: &'a Cli, world: &'a World) -> anyhow::Result<Self> {
        let key_files = tempfile::Builder::new().prefix("kindred-keys-").tempdir()?;
        Ok(Self {
            cli,
            world,
            key_files,
            rounds: Cell::new(0),
            sessions: RefCell::default(),
            shut_out_node: Mutex::default(),
        })
    }

    /// The number of completed rounds.
    pub(super) fn rounds(&self) -> usize {
        self.rounds.get()
    }

    /// Keeps the listings of nodes, shards and keys off this node. A released node that has never joined answers them
    /// from its empty state, and marks the answer as stale. All other commands must still fail over from it.
    pub(super) async fn set_shut_out_node(&self, node: Option<usize>) {
        *self.shut_out_node.lock().await = node;
    }

    pub(super) async fn run(&self) -> anyhow::Result<()> {
        while !self.world.is_over() {
            let round = self.round(self.rounds());
            round.run().await.with_context(|| format!("the earlier CLI failed on account {}", round.account))?;
            self.rounds.set(self.rounds() + 1);
        }
        Ok(())
    }

    /// Reads every account and session again, so that the checkers can tell if a write was lost.
    pub(super) async fn audit(&self) -> anyhow::Result<()> {
        for number in 0..self.rounds() {
            self.round(number).list().await?;
        }
        for known in self.sessions.take() {
            await_verdict(self.world, "auditor of the CLI", 0, &known).await?;
        }
        Ok(())
    }

    /// Successive rounds cover every combination of first node and home region.
    fn round(&self, number: usize) -> Round<'_> {
        let nodes = [0, 1, 2].map(|node| (node + number) % 3);
        let home = REGIONS[number / 3 % 3];
        Round { client: self, account: format!("cli-{number}"), nodes, home }
    }
}

/// The life of one account.
struct Round<'a> {
    client: &'a OldCli<'a>,
    account: String,
    nodes: [usize; 3],
    home: &'static str,
}

impl Round<'_> {
    /// Registers the account, links two devices, unlinks one, and looks at the result as an operator.
    async fn run(&self) -> anyhow::Result<()> {
        let cli = self.client.cli;
        let nodes = &self.nodes;
        let account = self.account.as_str();
        let register = Operation::Register { account: account.to_owned(), device_key: self.device("phone") };
        let registered =
            |reply: &Value| Answer { session: text(&reply["session"]), ..versioned(&reply["set_version"]) };
        self.phone(register, &["register", account, "--home", self.home], registered).await?;
        let laptop = self.link("laptop").await?;
        self.link("tablet").await?;
        self.list().await?;
        cli.expect(exit::OK, nodes, &["token", "--keys", &self.key_file("laptop")]).await?;

        self.unlink(&laptop).await?;
        let refusal = cli.expect(exit::REFUSED, nodes, &["token", "--keys", &self.key_file("laptop")]).await?.stderr;
        let refusal = String::from_utf8_lossy(&refusal);
        ensure!(refusal.contains("SIGNED_OUT"), "the token of an unlinked device was refused with: {refusal}");
        cli.expect(exit::OK, nodes, &["token", "--keys", &self.key_file("tablet")]).await?;
        self.list().await?;

        let shown = cli.json(nodes, &["ctl", "account", account, "show"]).await?;
        ensure!(shown["sessions"] == 2 && shown["home_region"] == self.home, "`ctl account show` printed {shown}");
        let shut_out = self.client.shut_out_node.lock().await;
        let members: Vec<_> = nodes.iter().copied().filter(|node| Some(*node) != *shut_out).collect();
        for (subject, key) in [("node", "nodes"), ("shard", "shards"), ("keys", "keys")] {
            let listed = cli.json(&members, &["ctl", subject, "list"]).await?;
            ensure!(listed[key].as_array().is_some_and(|all| all.len() >= 3), "`ctl {subject} list` printed {listed}");
        }
        Ok(())
    }

    /// Names a device, and its key, in the history.
    fn device(&self, device: &str) -> String {
        format!("{}/{device}", self.account)
    }

    fn key_file(&self, device: &str) -> String {
        self.client.key_files.path().join(format!("{}-{device}.json", self.account)).display().to_string()
    }

    /// Runs a `kindred phone` command and records it as one operation, including its retries.
    async fn phone(&self, op: Operation, args: &[&str], answer: impl Fn(&Value) -> Answer) -> anyhow::Result<Value> {
        let recorder = &self.client.world.recorder;
        let keys = self.key_file("phone");
        let pending = recorder.call(&self.device("phone"), op);
        let reply =
            self.client.cli.json(&self.nodes, &[&["phone", "--keys", keys.as_str()][..], args].concat()).await?;
        let answer = answer(&reply);
        if let Some(session) = &answer.session {
            let account = AccountId::new(self.account.as_bytes()).context("invalid account id")?;
            let session = unhex(session).and_then(|id| SessionId::from_slice(&id)).context("invalid session id")?;
            self.client.sessions.borrow_mut().push(KnownSession { account, session });
        }
        recorder.ok(pending, answer);
        Ok(reply)
    }

    /// Links a companion and returns its session. A killed leader loses its unscanned tickets, so it may need two.
    async fn link(&self, device: &str) -> anyhow::Result<String> {
        match self.try_link(device).await? {
            Some(session) => Ok(session),
            None => self.try_link(device).await?.context("two tickets in a row were lost"),
        }
    }

    /// Returns `None` if the ticket was lost before its scan. The checkers decide whether a kill excuses that.
    async fn try_link(&self, device: &str) -> anyhow::Result<Option<String>> {
        let recorder = &self.client.world.recorder;
        let device_key = self.device(device);
        let opening = recorder.call(&device_key, Operation::Open { device_key: device_key.clone() });
        let mut command = self.client.cli.command(&self.nodes, &["companion", "--keys", &self.key_file(device)]);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let mut events = BufReader::new(child.stdout.take().context("the companion has no output")?).lines();
        let mut event: Value = serde_json::from_str(&events.next_line().await?.unwrap_or_default()).unwrap_or_default();
        let qr = text(&event["qr"]).unwrap_or_default();
        let Some(ticket) = Qr::parse(&qr).and_then(|qr| qr.ticket()).map(|ticket| ticket.to_string()) else {
            let _ = child.start_kill();
            anyhow::bail!("`kindred companion` showed no QR code: {event} {:?}", child.wait_with_output().await?);
        };
        recorder.ok(opening, Answer { ticket: Some(ticket.clone()), ..Answer::default() });

        let watch = Operation::WatchLinked { ticket: ticket.clone(), device_key: device_key.clone() };
        let watching = recorder.call(&device_key, watch);
        let account = self.account.clone();
        let request = format!("approve {ticket}");
        let scan = Operation::Scan { account: account.clone(), ticket: ticket.clone() };
        let approve = Operation::Approve { account, ticket, device_key, request, replaces: None };
        let linked = |receipt: &Value| Answer {
            session: text(&receipt["session"]),
            seq: receipt["seq"].as_u64(),
            sessions: members(&receipt["sessions_after"], |id| (id, None)),
            ..versioned(&receipt["version_after"])
        };
        let receipt = match self.phone(approve, &["pair", "--yes", &qr], linked).await {
            Err(error) if error.to_string().contains("scan: TICKET_NOT_FOUND") => {
                recorder.refused(recorder.call(&self.device("phone"), scan), "TICKET_NOT_FOUND", None);
                recorder.unknown(watching);
                child.kill().await?;
                _ = std::fs::remove_file(self.key_file(device));
                return Ok(None);
            }
            result => result?,
        };
        while let Some(line) = events.next_line().await? {
            event = serde_json::from_str(&line)?;
        }
        let Output { status, stderr, .. } = child.wait_with_output().await?;
        ensure!(status.success(), "`kindred companion`: {status}: {}", String::from_utf8_lossy(&stderr));
        // The companion prints only its session, so the rest of the receipt is the phone's.
        let session = text(&event["session"]["session"]).with_context(|| format!("the companion printed {event}"))?;
        let account = text(&event["account"]);
        recorder.ok(watching, Answer { account, session: Some(session.clone()), ..linked(&receipt) });
        Ok(Some(session))
    }

    async fn list(&self) -> anyhow::Result<()> {
        let list = Operation::List { account: self.account.clone(), level: Level::Linearizable };
        let listed = |reply: &Value| Answer {
            sessions: members(&reply["sessions"], |record| (&record["session"], record["seq"].as_u64())),
            ..versioned(&reply["set_version"])
        };
        let reply = self.phone(list, &["list"], listed).await?;
        ensure!(reply["sessions"].is_array() && reply["set_version"].is_u64(), "`phone list` printed {reply}");
        Ok(())
    }

    async fn unlink(&self, session: &str) -> anyhow::Result<()> {
        // The history needs the request id in advance. The CLI takes it from the key file, as after an interruption.
        let request = request_id(&self.client.world.env).to_string();
        let keys = self.key_file("phone");
        let mut file: Value = serde_json::from_slice(&std::fs::read(&keys)?)?;
        file["pending"] = json!({ "act": format!("unlink {session}"), "request": request });
        std::fs::write(&keys, file.to_string())?;

        let unlink = Operation::Unlink { account: self.account.clone(), session: session.to_owned(), request };
        let unlinked = |reply: &Value| Answer {
            tombstones: tombstone(&reply["tombstone"]).into_iter().collect(),
            ..versioned(&reply["tombstone"]["set_version"])
        };
        let reply = self.phone(unlink, &["unlink", session], unlinked).await?;
        ensure!(tombstone(&reply["tombstone"]).is_some(), "`phone unlink` printed {reply}");
        Ok(())
    }
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

fn versioned(set_version: &Value) -> Answer {
    Answer { set_version: set_version.as_u64(), ..Answer::default() }
}

fn members(list: &Value, id_and_seq: fn(&Value) -> (&Value, Option<u64>)) -> Option<Vec<SetMember>> {
    list.as_array()?.iter().map(id_and_seq).map(|(id, seq)| Some(SetMember { id: text(id)?, seq })).collect()
}

fn tombstone(printed: &Value) -> Option<Tombstone> {
    Some(Tombstone {
        session: text(&printed["session"]["session"])?,
        reason: text(&printed["reason"])?,
        command: text(&printed["command"])?,
        log_index: printed["log_index"].as_u64()?,
        set_version: printed["set_version"].as_u64()?,
    })
}
