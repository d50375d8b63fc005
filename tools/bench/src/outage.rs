//! `kindred bench outage`: verifies fail-static behaviour. It kills all nodes and checks every session at an in-process
//! gateway and at a `kindred edge` sidecar. It then restarts the nodes, unlinks some sessions and verifies that exactly
//! those are refused. Checks are not retried.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, BufRead as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use futures::StreamExt as _;
use kindred_cli::connect::failed;
use kindred_cli::launcher::{self, free_ports};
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

/// Concurrent token renewals.
const AT_ONCE: usize = 32;
/// Connections to the sidecar, each with one request in flight.
const LINES: usize = 32;
/// Time allowed for the gateways to accept tokens, and for restarted nodes to become ready.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// Time allowed for a revocation to reach a gateway.
const REFUSED_WITHIN: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(1);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Number of sessions, each with its own device key.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(10..=10_000_000))]
    sessions: u32,
    /// Number of companions to unlink, one at a time, after the nodes restart.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(2..=10_000))]
    unlinked: u32,
    /// Also check every session with this example gateway while the nodes are down. Build it with `cargo build
    /// --workspace --example gateway`.
    #[arg(long, value_name = "PROGRAM", conflicts_with = "plaintext")]
    example: Option<PathBuf>,
    #[command(flatten)]
    local: Local,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

/// A token and its expected verdict.
struct Shown {
    token: String,
    expected: &'static str,
}

/// The result of checking every session once.
struct Pass {
    at: &'static str,
    when: &'static str,
    load: Load,
}

pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let (count, unlinked) = (args.sessions as usize, args.unlinked as usize);
    if unlinked > count / 2 {
        return Err(Exit::error(exit::USAGE, "--unlinked must be at most half of --sessions"));
    }
    let env = kindred_client::env::real();
    let mut lab = Lab::start(&env, &args.local, "kindred", 3, 1).await?;
    let households = lab.households(count).await?;
    let companions = households.iter().flat_map(|household| household.companions.iter().map(move |c| (household, c)));
    let companions: Vec<_> = companions.collect();
    let (ending, staying) = companions.split_at_checked(unlinked).context("--unlinked exceeds the number of companions")?;
    let phones = households.iter().map(|household| (household.home, &household.phone));
    // The companions to unlink come last.
    let members = phones.chain(staying.iter().chain(ending).map(|(household, companion)| (household.home, *companion)));
    let mut shown = lab.renewed(members.collect()).await?;
    let edges = Edges::start(&lab, &env, &shown).await?;
    let example = args.example.as_deref().map(|program| Example::start(program, &lab, &shown[0])).transpose()?;

    lab.cluster.kill_all();
    tell("killed all nodes");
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
    tell("restarted all nodes");
    let refused = edges.end(&lab, ending, &mut shown[count - unlinked..]).await?;
    passes.push(edges.gateway("nodes are back", &shown).await?);
    passes.push(edges.sidecar("nodes are back", &shown).await?);
    lab.cluster.kill_all();
    report(args, &passes, &refused)
}

impl Lab<'_> {
    /// Renews a token for each device, preserving order.
    async fn renewed(&self, members: Vec<(usize, &Member)>) -> anyhow::Result<Vec<Shown>> {
        let bar = progress(members.len(), "tokens");
        let renewed = futures::stream::iter(members).map(async |(home, member)| {
            let (client, request) = (&self.workshop.clients[home], request_id(self.workshop.env));
            let reply = client.renew_token(member, Audience::Edge, || 0, request).await;
            bar.inc(1);
            let token = reply.map_err(|error| failed("renew", &error))?.token.context("the renewal reply has no token")?.jwt;
            Ok::<_, anyhow::Error>(Shown { token, expected: "VALID" })
        });
        let shown: Vec<_> = renewed.buffered(AT_ONCE).collect().await;
        bar.finish_and_clear();
        shown.into_iter().collect()
    }
}

/// The in-process gateway and the sidecar.
struct Edges {
    gateway: Gateway,
    sidecar: Sidecar,
}

impl Edges {
    /// Starts both and waits until they accept tokens.
    async fn start(lab: &Lab<'_>, env: &Env, shown: &[Shown]) -> anyhow::Result<Self> {
        let client = Client::connect(lab.net.clone(), &lab.cluster.gateways())?;
        let tokens_max = (2 * shown.len()).max(1_000);
        let gateway = Gateway::start(&client, env, Options { tokens_max, ..Options::default() })?;
        let sidecar = Sidecar::start(lab, tokens_max)?;
        let edges = Self { gateway, sidecar };
        // These tokens cover all regions, so every region's keys must be loaded.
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
        timeout(READY_WITHIN, ready).await.context("the gateways did not accept valid tokens in time")?;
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

    /// Unlinks the companions and measures the time from each reply until the sidecar refuses the token.
    async fn end(
        &self,
        lab: &Lab<'_>,
        companions: &[(&Household, &Member)],
        shown: &mut [Shown],
    ) -> anyhow::Result<Load> {
        let (mut load, bar) = (Load::new()?, progress(shown.len(), "sessions unlinked"));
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
                // Skip the first sample: the gateways may still be reconnecting.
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

async fn each(shown: &[Shown], in_flight: usize, check: impl AsyncFn(usize, &Shown) -> Answer) -> anyhow::Result<Load> {
    let at = Cell::new(0);
    let next = || shown.get(at.replace(at.get() + 1));
    drive(&Pace::Closed(in_flight), Span::Calls(shown.len() as u64), next, check).await
}

/// Polls until the verdict is not VALID or the timeout expires, and returns the last verdict.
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

/// The client crate's example gateway, killed on drop. It prints one line for each token on stdin.
struct Example {
    child: Child,
    tokens: ChildStdin,
    lines: io::Lines<io::BufReader<ChildStdout>>,
}

impl Example {
    /// Starts the example and waits until it accepts `first`.
    fn start(program: &Path, lab: &Lab<'_>, first: &Shown) -> anyhow::Result<Self> {
        let mut command = Command::new(program);
        command.env("KINDRED_ADDRESS", lab.cluster.gateways().join(","));
        command.envs(lab.cluster.tls.iter().map(|dir| ("KINDRED_TLS", dir)));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("start the example gateway")?;
        let (tokens, lines) = child.stdin.take().zip(child.stdout.take()).context("open the pipes of the example gateway")?;
        let mut example = Self { child, tokens, lines: io::BufReader::new(lines).lines() };
        example.lets_in(first).map_err(anyhow::Error::msg)?;
        Ok(example)
    }

    fn lets_in(&mut self, shown: &Shown) -> Answer {
        writeln!(self.tokens, "{}", shown.token).map_err(|error| error.to_string())?;
        let said = self.lines.next().and_then(Result::ok).ok_or("the example has ended")?;
        if said.starts_with("accepted:") { Ok(None) } else { Err(said) }
    }
}

impl Drop for Example {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A `kindred edge` process, killed on drop.
struct Sidecar {
    child: Child,
    address: String,
    lines: Vec<Mutex<Option<BufReader<TcpStream>>>>,
}

impl Sidecar {
    fn start(lab: &Lab<'_>, tokens_max: usize) -> anyhow::Result<Self> {
        let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
        let mut command = launcher::command(&server_binary()?, None);
        command.args(["edge", "--lifeline", "--log", "error", "--listen", &address]);
        command.args(["--address", &lab.cluster.gateways().join(","), "--tokens", &tokens_max.to_string()]);
        match &lab.cluster.tls {
            Some(dir) => command.arg("--tls").arg(dir),
            None => command.arg("--plaintext"),
        };
        let child = command.stdin(Stdio::piped()).spawn().context("start the sidecar")?;
        Ok(Self { child, address, lines: (0..LINES).map(|_| Mutex::default()).collect() })
    }

    /// Requests a token's verdict on the given connection, as NGINX would.
    async fn says(&self, line: usize, token: &str) -> io::Result<String> {
        let mut kept = self.lines[line % LINES].lock().await;
        if let Some(mut stream) = kept.take()
            && let Ok((said, is_last)) = ask(&mut stream, token).await
        {
            *kept = (!is_last).then_some(stream);
            return Ok(said);
        }
        // There is no connection yet, or the sidecar closed it at its maximum age.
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

/// Returns the verdict and whether the sidecar is closing the connection.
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
        let mut shown = table(&["checked by", "while", "sessions", "wrong", "checks/s"]);
        for Pass { at, when, load } in passes {
            let (failed, per_s) = (load.failed().to_string(), format!("{:.0}", load.per_second()));
            shown.add_row([(*at).to_owned(), (*when).to_owned(), args.sessions.to_string(), failed, per_s]);
        }
        println!("{shown}");
        println!(
            "{} unlinked: the sidecar refused them {:.0} ms (median), {:.0} ms (max) after the Unlink reply",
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
