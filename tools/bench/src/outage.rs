//! `kindred bench outage`: all nodes die, and gateways go on. Every session is checked at a gateway in this process and at
//! `kindred edge` beside it; then nodes come back, some sessions end, and exactly those are refused. The first answer counts.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, BufRead as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use futures::StreamExt as _;
use kindred_cli::cluster::{self, free_ports};
use kindred_cli::connect::failed;
use kindred_cli::output::{self, Exit, Output, exit, table};
use kindred_cli::process::server_binary;
use kindred_client::gateway::{Gateway, Options, Verdict};
use kindred_client::{Client, Member, request_id};
use kindred_core::env::Env;
use kindred_wire::token::Audience;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::args::Local;
use super::drive::{Answer, Pace, Span, drive};
use super::households::Household;
use super::lab::{Lab, progress, tell};
use super::load::Load;

/// Devices that renew at the same time.
const AT_ONCE: usize = 32;
/// Connections to the sidecar, with a request under way on each.
const LINES: usize = 32;
/// Both gateways know of all sessions after this; and nodes serve again.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// An end is heard after this, or never.
const REFUSED_WITHIN: Duration = Duration::from_secs(30);
/// Between two looks.
const PAUSE: Duration = Duration::from_millis(1);

/// Flags of `bench outage`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Sessions, each with a device of its own.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(10..=10_000_000))]
    sessions: u32,
    /// Companions among them that are unlinked once the nodes are back, one after the other.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(2..=10_000))]
    unlinked: u32,
    /// The example gateway (`cargo build --workspace --example gateway`): it checks every session too, while the nodes are dead.
    #[arg(long, value_name = "PROGRAM", conflicts_with = "plaintext")]
    example: Option<PathBuf>,
    #[command(flatten)]
    local: Local,
    /// How to print.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

/// What a device shows, and what must be said of it.
struct Shown {
    token: String,
    expected: &'static str,
}

/// All sessions checked once.
struct Pass {
    at: &'static str,
    when: &'static str,
    load: Load,
}

/// Does all of it on a cluster of its own.
pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let (count, unlinked) = (args.sessions as usize, args.unlinked as usize);
    if unlinked > count / 2 {
        return Err(Exit::error(exit::USAGE, "--unlinked: at most half of the sessions are companions"));
    }
    let env = kindred_client::env::real();
    let mut lab = Lab::start(&env, &args.local, "kindred", 3, 1).await?;
    let households = lab.households(count).await?;
    let companions = households.iter().flat_map(|household| household.companions.iter().map(move |c| (household, c)));
    let companions: Vec<_> = companions.collect();
    let (ending, staying) = companions.split_at_checked(unlinked).context("there are fewer companions")?;
    let phones = households.iter().map(|household| (household.home, &household.phone));
    // Whoever is unlinked comes last.
    let members = phones.chain(staying.iter().chain(ending).map(|(household, companion)| (household.home, *companion)));
    let mut shown = lab.renewed(members.collect()).await?;
    let edges = Edges::start(&lab, &env, &shown).await?;
    let example = args.example.as_deref().map(|program| Example::start(program, &lab, &shown[0])).transpose()?;

    lab.cluster.kill_all();
    tell("all nodes are dead");
    let mut passes = vec![
        edges.gateway("no node", &shown).await?,
        edges.sidecar("no node, first check", &shown).await?,
        edges.sidecar("no node, known token", &shown).await?,
    ];
    if let Some(example) = example.map(RefCell::new) {
        let check = async |_: usize, shown: &Shown| example.borrow_mut().lets_in(shown);
        passes.push(Pass { at: "example gateway", when: "no node", load: each(&shown, 1, check).await? });
    }
    for node in &mut lab.cluster.nodes {
        node.spawn()?;
    }
    lab.cluster.ready(READY_WITHIN).await?;
    lab.settle().await?;
    tell("all nodes are back");
    let refused = edges.end(&lab, ending, &mut shown[count - unlinked..]).await?;
    passes.push(edges.gateway("nodes are back", &shown).await?);
    passes.push(edges.sidecar("nodes are back", &shown).await?);
    lab.cluster.kill_all();
    report(args, &passes, &refused)
}

impl Lab<'_> {
    /// A token of each of them, in this order.
    async fn renewed(&self, members: Vec<(usize, &Member)>) -> anyhow::Result<Vec<Shown>> {
        let bar = progress(members.len(), "tokens");
        let renewed = futures::stream::iter(members).map(async |(home, member)| {
            let (client, request) = (&self.workshop.clients[home], request_id(self.workshop.env));
            let reply = client.renew_token(member, Audience::Edge, || 0, request).await;
            bar.inc(1);
            let token = reply.map_err(|error| failed("renew", &error))?.token.context("renew: no token")?.jwt;
            Ok::<_, anyhow::Error>(Shown { token, expected: "VALID" })
        });
        let shown: Vec<_> = renewed.buffered(AT_ONCE).collect().await;
        bar.finish_and_clear();
        shown.into_iter().collect()
    }
}

/// The gateway in this process, and the sidecar.
struct Edges {
    gateway: Gateway,
    sidecar: Sidecar,
}

impl Edges {
    /// Both, once they take tokens.
    async fn start(lab: &Lab<'_>, env: &Env, shown: &[Shown]) -> anyhow::Result<Self> {
        let client = Client::connect(lab.net.clone(), &lab.cluster.gateways())?;
        let tokens_max = (2 * shown.len()).max(1_000);
        let gateway = Gateway::start(&client, env, Options { tokens_max, ..Options::default() })?;
        let sidecar = Sidecar::start(lab, tokens_max)?;
        let edges = Self { gateway, sidecar };
        // Some of every region, so that the keys of all are there.
        let ready = async {
            for shown in shown.iter().take(LINES) {
                while says(&edges.gateway.check(&shown.token)) != "VALID" {
                    sleep(PAUSE).await;
                }
                while edges.sidecar.says(0, &shown.token).await.as_deref().ok() != Some("VALID") {
                    sleep(PAUSE).await;
                }
            }
        };
        timeout(READY_WITHIN, ready).await.context("the gateways do not take good tokens")?;
        Ok(edges)
    }

    async fn gateway(&self, when: &'static str, shown: &[Shown]) -> anyhow::Result<Pass> {
        let check = async |_: usize, shown: &Shown| judged(says(&self.gateway.check(&shown.token)), shown);
        Ok(Pass { at: "gateway", when, load: each(shown, 1, check).await? })
    }

    async fn sidecar(&self, when: &'static str, shown: &[Shown]) -> anyhow::Result<Pass> {
        let check = async |line: usize, shown: &Shown| {
            let said = self.sidecar.says(line, &shown.token).await.map_err(|error| error.to_string())?;
            judged(said, shown)
        };
        Ok(Pass { at: "sidecar", when, load: each(shown, LINES, check).await? })
    }

    /// Unlinks companions; how long after the answer the sidecar refuses each.
    async fn end(
        &self,
        lab: &Lab<'_>,
        companions: &[(&Household, &Member)],
        shown: &mut [Shown],
    ) -> anyhow::Result<Load> {
        let (mut load, bar) = (Load::new()?, progress(shown.len(), "sessions ended"));
        for (number, ((household, companion), shown)) in companions.iter().zip(shown).enumerate() {
            let (client, request) = (&lab.workshop.clients[household.home], request_id(lab.workshop.env));
            let ended = client.unlink(&household.phone, &companion.session, request).await;
            ended.map_err(|error| failed("unlink", &error))?;
            let answered = Instant::now();
            shown.expected = "SIGNED_OUT";
            let at_sidecar = refusal(async || self.sidecar.says(0, &shown.token).await).await?;
            let took = answered.elapsed();
            let at_gateway = refusal(async || Ok(says(&self.gateway.check(&shown.token)))).await?;
            match judged(at_sidecar, shown).and(judged(at_gateway, shown)) {
                // Before the first one, gateways may not have found a node again.
                Ok(_) if number == 0 => {}
                Ok(_) => load.record(took, None),
                Err(wrong) => load.fail(wrong),
            }
            bar.inc(1);
        }
        bar.finish_and_clear();
        Ok(load)
    }
}

/// Checks every token once.
async fn each(shown: &[Shown], in_flight: usize, check: impl AsyncFn(usize, &Shown) -> Answer) -> anyhow::Result<Load> {
    let at = Cell::new(0);
    let next = || shown.get(at.replace(at.get() + 1));
    drive(&Pace::Closed(in_flight), Span::Calls(shown.len() as u64), next, check).await
}

/// The first answer that is not VALID.
async fn refusal(mut ask: impl AsyncFnMut() -> io::Result<String>) -> anyhow::Result<String> {
    let deadline = Instant::now() + REFUSED_WITHIN;
    loop {
        let said = ask().await?;
        if said != "VALID" || Instant::now() >= deadline {
            return Ok(said);
        }
        sleep(PAUSE).await;
    }
}

fn judged(said: String, shown: &Shown) -> Answer {
    if said == shown.expected { Ok(None) } else { Err(format!("{said} instead of {}", shown.expected)) }
}

fn says(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Valid(_) => "VALID".to_owned(),
        Verdict::SignedOut(_) => "SIGNED_OUT".to_owned(),
        other => format!("{other:?}"),
    }
}

/// The example gateway of the client crate, as long as it is held: a token in, a line out.
struct Example {
    child: Child,
    tokens: ChildStdin,
    lines: io::Lines<io::BufReader<ChildStdout>>,
}

impl Example {
    /// Once it has let this one in.
    fn start(program: &Path, lab: &Lab<'_>, first: &Shown) -> anyhow::Result<Self> {
        let mut command = Command::new(program);
        command.env("KINDRED_ADDRESS", lab.cluster.gateways().join(","));
        command.envs(lab.cluster.tls.iter().map(|dir| ("KINDRED_TLS", dir)));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("start the example")?;
        let (tokens, lines) = child.stdin.take().zip(child.stdout.take()).context("the example has no pipes")?;
        let mut example = Self { child, tokens, lines: io::BufReader::new(lines).lines() };
        example.lets_in(first).map_err(anyhow::Error::msg)?;
        Ok(example)
    }

    fn lets_in(&mut self, shown: &Shown) -> Answer {
        writeln!(self.tokens, "{}", shown.token).map_err(|error| error.to_string())?;
        let said = self.lines.next().and_then(Result::ok).ok_or("the example has ended")?;
        if said.starts_with("let in") { Ok(None) } else { Err(said) }
    }
}

impl Drop for Example {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// `kindred edge`, as long as it is held.
struct Sidecar {
    child: Child,
    address: String,
    lines: Vec<Mutex<Option<BufReader<TcpStream>>>>,
}

impl Sidecar {
    fn start(lab: &Lab<'_>, tokens_max: usize) -> anyhow::Result<Self> {
        let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
        let mut command = cluster::command(&server_binary()?, None);
        command.args(["edge", "--lifeline", "--log", "error", "--listen", &address]);
        command.args(["--address", &lab.cluster.gateways().join(","), "--tokens", &tokens_max.to_string()]);
        match &lab.cluster.tls {
            Some(dir) => command.arg("--tls").arg(dir),
            None => command.arg("--plaintext"),
        };
        let child = command.stdin(Stdio::piped()).spawn().context("start the sidecar")?;
        Ok(Self { child, address, lines: (0..LINES).map(|_| Mutex::default()).collect() })
    }

    /// The verdict on a token, asked for as NGINX does, on this one of the connections.
    async fn says(&self, line: usize, token: &str) -> io::Result<String> {
        let mut kept = self.lines[line % LINES].lock().await;
        if let Some(mut stream) = kept.take()
            && let Ok((said, is_last)) = ask(&mut stream, token).await
        {
            *kept = (!is_last).then_some(stream);
            return Ok(said);
        }
        // None, or one that was too old: the sidecar has closed it.
        let stream = TcpStream::connect(&self.address).await?;
        stream.set_nodelay(true)?;
        let mut stream = BufReader::new(stream);
        let (said, is_last) = ask(&mut stream, token).await?;
        *kept = (!is_last).then_some(stream);
        Ok(said)
    }
}

impl Drop for Sidecar {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The verdict, and whether the connection is over.
async fn ask(stream: &mut BufReader<TcpStream>, token: &str) -> io::Result<(String, bool)> {
    let request = format!("GET / HTTP/1.1\r\nhost: edge\r\nauthorization: Bearer {token}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let (mut head, mut line) = (BTreeMap::new(), String::new());
    stream.read_line(&mut line).await?;
    let is_let_in = line.starts_with("HTTP/1.1 200 ");
    loop {
        line.clear();
        if stream.read_line(&mut line).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let Some((name, value)) = line.trim_end().split_once(": ") else { break };
        head.insert(name.to_owned(), value.to_owned());
    }
    let length = head.get("content-length").and_then(|length| length.parse().ok()).unwrap_or_default();
    stream.read_exact(&mut vec![0; length]).await?;
    let verdict = head.remove("x-kindred-verdict").unwrap_or_default();
    let said = if is_let_in == (verdict == "VALID") { verdict } else { format!("{verdict} with another's code") };
    Ok((said, head.get("connection").is_some_and(|value| value == "close")))
}

fn report(args: &Args, passes: &[Pass], refused: &Load) -> anyhow::Result<()> {
    let wrong: u64 = passes.iter().map(|pass| pass.load.failed()).sum::<u64>() + refused.failed();
    if args.output == Output::Json {
        let pass = |Pass { at, when, load }: &Pass| json!({ "at": at, "when": when, "wrong": load.errors, "checks_per_s": load.per_second().round() });
        output::json(&json!({
            "sessions": args.sessions,
            "unlinked": args.unlinked,
            "passes": passes.iter().map(pass).collect::<Vec<_>>(),
            "refused_after_ms": { "p50": refused.quantile_ms(0.5), "max": refused.quantile_ms(1.0) },
            "refused_otherwise": refused.errors,
            "wrong": wrong,
        }))?;
    } else {
        let mut shown = table(&["checked at", "while", "sessions", "wrong", "checks/s"]);
        for Pass { at, when, load } in passes {
            let (failed, per_s) = (load.failed().to_string(), format!("{:.0}", load.per_second()));
            shown.add_row([(*at).to_owned(), (*when).to_owned(), args.sessions.to_string(), failed, per_s]);
        }
        println!("{shown}");
        println!(
            "{} unlinked: the sidecar refuses them {:.0} ms after the answer to Unlink, {:.0} ms at most",
            args.unlinked,
            refused.quantile_ms(0.5),
            refused.quantile_ms(1.0)
        );
        for (error, count) in passes.iter().map(|pass| &pass.load).chain([refused]).flat_map(|load| &load.errors) {
            println!("{count} × {error}");
        }
    }
    if wrong == 0 { Ok(()) } else { Err(Exit::error(exit::FAILED, format!("{wrong} verdicts were wrong"))) }
}
