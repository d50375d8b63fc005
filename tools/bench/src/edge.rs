//! `kindred bench edge`: measures local token checks in a real `Gateway`, fed with keys and revocations by a fake node.

use std::hint::black_box;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::{Stream, StreamExt as _, stream};
use kindred_client::Client;
use kindred_client::gateway::{Gateway, Options, Verdict};
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::{AccountId, PublicKey, SessionId};
use kindred_core::limits::{REVOCATION_TTL_MS, TOKEN_TTL_MS};
use kindred_process::output::{self, Output, table};
use kindred_wire::convert::raw;
use kindred_wire::net::{Net as _, Tcp, incoming};
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::pb::edge::v1::keys_server::{Keys, KeysServer};
use kindred_wire::pb::edge::v1::revocations_server::{Revocations, RevocationsServer};
use kindred_wire::pb::edge::v1::watch_reply::Event;
use kindred_wire::pb::session::v1::{EndReason, Position};
use kindred_wire::token::signing::{Signer, kid, thumbprint};
use kindred_wire::token::{Audience, Claims, sign};
use serde_json::json;
use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status, Streaming};

use crate::harness::print_status;
use crate::loadgen::cpu::resident_bytes;

const REGION: &str = "home";
const ISSUER: &str = "https://kindred.invalid";
const SHARD: u32 = 100;
const SNAPSHOT_PART_SIZE: u32 = 2_000;
const SMALL_CACHE_TOKENS: usize = 30_000;
/// Tokens per timed batch. They fill half of a 32 KiB L1 cache.
const BATCH_TOKENS: usize = 26;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Number of tokens, one per session. Each takes about 600 bytes.
    #[arg(long, default_value_t = 300_000, value_parser = clap::value_parser!(u32).range(30_000..=10_000_000))]
    tokens: u32,
    /// Number of revoked sessions, in addition to those with tokens.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    revoked: u32,
    /// Checks per measurement of cached tokens.
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u32).range(1_000..))]
    checks: u32,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

/// Runs the benchmark. All timed checks use one thread.
pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let env = kindred_client::env::real();
    let signer = Signer::new(&env.random());
    let listener = Arc::new(Tcp).listen("127.0.0.1:0".to_owned()).await?;
    let address = listener.local_addr()?;
    let node = FakeNode { keys: keys(&signer), revoked: args.revoked };
    let services = tonic::transport::Server::builder()
        .add_service(KeysServer::new(node.clone()))
        .add_service(RevocationsServer::new(node));
    let serving = tokio::spawn(services.serve_with_incoming(incoming(listener)));

    let client = Client::connect(Arc::new(Tcp), &[address])?;
    let rss = || resident_bytes(std::process::id()).context("/proc/self/status has no VmRSS");
    let before = rss()?;
    let options = Options { tokens_max: args.tokens as usize * 2, ..Options::default() };
    let gateway = Gateway::start(&client, &env, options)?;
    gateway.ready().await;
    ensure!(gateway.status().revoked == args.revoked as usize, "{:?}", gateway.status());
    let per_revocation = rss()?.saturating_sub(before) / u64::from(args.revoked);
    serving.abort();

    print_status(&format!("signing {} tokens", args.tokens));
    let now_s = env.clock.wall_ms() / 1_000;
    let tokens = parallel_map(args.tokens, |number| token(number, now_s, &signer));
    let (few, others) = tokens.split_at(SMALL_CACHE_TOKENS);
    let before = rss()?;
    let uncached_rate = measure_checks(&gateway, few, few.len())?;
    let small_cache_rate = measure_checks(&gateway, few, args.checks as usize)?;
    print_status("caching the remaining tokens");
    parallel_map(args.tokens - SMALL_CACHE_TOKENS as u32, |number| {
        _ = black_box(gateway.check(&others[number as usize]))
    });
    let per_token = rss()?.saturating_sub(before) / tokens.len() as u64;
    let full_cache_rate = measure_checks(&gateway, &tokens, args.checks as usize)?;
    // The cache may drop about one token in a thousand while it grows. Each check of such a token verifies its
    // signature.
    ensure!(gateway.status().tokens * 100 >= tokens.len() * 99, "{:?}", gateway.status());

    let results = [
        ("remembered, among 30000", small_cache_rate),
        ("remembered, among all", full_cache_rate),
        ("new", uncached_rate),
    ];
    if args.output == Output::Json {
        let results = results.map(|(label, per_s)| json!({ "tokens": label, "checks_per_s": per_s.round() }));
        return output::json(&json!({
            "tokens": args.tokens, "revoked": args.revoked, "one_core": results,
            "bytes_per_token": per_token, "bytes_per_revocation": per_revocation,
        }));
    }
    let mut grid = table(&["token", "checks/s on one core", "ns per check"]);
    for (label, per_s) in results {
        grid.add_row([label.to_owned(), format!("{per_s:.0}"), format!("{:.0}", 1e9 / per_s)]);
    }
    println!("{grid}\nmemory: {per_token} bytes per token, {per_revocation} per revoked session");
    Ok(())
}

/// Runs `count` checks spread over `tokens` and returns checks per second. A real gateway has just read the token that
/// it checks, so each batch is copied into the CPU cache before timing starts.
fn measure_checks(gateway: &Gateway, tokens: &[String], count: usize) -> anyhow::Result<f64> {
    // A large stride avoids locality that a real gateway would not have.
    const STRIDE: usize = 7_368_787;
    let mut at = 0;
    let mut valid = 0;
    let mut elapsed = Duration::ZERO;
    let mut texts = vec![String::new(); BATCH_TOKENS];
    let rounds = count.div_ceil(BATCH_TOKENS);
    for _ in 0..rounds {
        for text in &mut texts {
            text.clear();
            text.push_str(&tokens[at]);
            at = (at + STRIDE) % tokens.len();
        }
        let started = Instant::now();
        valid += texts.iter().filter(|text| matches!(black_box(gateway.check(text)), Verdict::Valid(_))).count();
        elapsed += started.elapsed();
    }
    let checked = rounds * BATCH_TOKENS;
    ensure!(valid == checked, "only {valid} of {checked} tokens were accepted");
    Ok(checked as f64 / elapsed.as_secs_f64())
}

fn parallel_map<T: Send>(count: u32, make: impl Fn(u32) -> T + Sync) -> Vec<T> {
    let cores = std::thread::available_parallelism().map_or(1, |cores| u32::try_from(cores.get()).unwrap_or(1));
    let part = count.div_ceil(cores).max(1);
    std::thread::scope(|scope| {
        let make = &make;
        let handles = (0..count.div_ceil(part))
            .map(|at| scope.spawn(move || (at * part..count.min((at + 1) * part)).map(make).collect::<Vec<_>>()));
        let handles: Vec<_> = handles.collect();
        handles.into_iter().flat_map(|part| part.join().unwrap_or_default()).collect()
    })
}

fn token(number: u32, now_s: u64, signer: &Signer) -> String {
    let bytes = sha256(&[b"token", &number.to_be_bytes()]).0;
    let id: [u8; 16] = std::array::from_fn(|at| bytes[at]);
    let claims = Claims {
        audience: Audience::Edge,
        client: "web".to_owned(),
        id,
        account: AccountId::new(format!("account-{number}").as_bytes())
            .unwrap_or_else(|| unreachable!("the account id is within the length limit")),
        session: SessionId(id),
        region: REGION.to_owned(),
        set_version: 2,
        key_generation: 0,
        issued_s: now_s,
        expires_s: now_s + TOKEN_TTL_MS / 1_000,
        renew_s: now_s + 600,
        holder: thumbprint(&PublicKey::ed25519(bytes)),
        status: None,
    };
    sign(&claims, ISSUER, signer)
}

fn keys(signer: &Signer) -> pb::GetKeysReply {
    let id = signer.id();
    let key = pb::SigningKey {
        kid: kid(REGION, &id),
        region: REGION.to_owned(),
        public_key: raw(id.as_bytes()),
        state: pb::KeyState::Active.into(),
        changes_after_ms: 0,
    };
    pb::GetKeysReply { version: 1, keys: vec![key], issuer: ISSUER.to_owned() }
}

/// Serves signing keys and a revocation snapshot.
#[derive(Clone)]
struct FakeNode {
    keys: pb::GetKeysReply,
    revoked: u32,
}

#[tonic::async_trait]
impl Keys for FakeNode {
    async fn get_keys(&self, _: Request<pb::GetKeysRequest>) -> Result<Response<pb::GetKeysReply>, Status> {
        Ok(Response::new(self.keys.clone()))
    }
}

#[tonic::async_trait]
impl Revocations for FakeNode {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<pb::WatchReply, Status>> + Send>>;

    async fn watch(&self, _: Request<Streaming<pb::WatchRequest>>) -> Result<Response<Self::WatchStream>, Status> {
        let revoked = self.revoked;
        let parts = (0..revoked.div_ceil(SNAPSHOT_PART_SIZE)).map(move |part| {
            let numbers = part * SNAPSHOT_PART_SIZE..revoked.min((part + 1) * SNAPSHOT_PART_SIZE);
            let last = numbers.end == revoked;
            let revocations = numbers.map(revocation).collect();
            reply(last, Event::Snapshot(pb::SnapshotPart { revocations, last, ..Default::default() }))
        });
        let alive = stream::unfold((), async |()| {
            sleep(Duration::from_secs(1)).await;
            Some((reply(true, Event::Alive(pb::Alive { age_ms: 0, key_set_version: 1 })), ()))
        });
        Ok(Response::new(stream::iter(parts).chain(alive).map(Ok).boxed()))
    }

    async fn r#await(&self, _: Request<pb::AwaitRequest>) -> Result<Response<pb::AwaitReply>, Status> {
        Err(Status::unimplemented("the fake node does not implement Await"))
    }

    async fn remind(&self, _: Request<pb::RemindRequest>) -> Result<Response<pb::RemindReply>, Status> {
        Err(Status::unimplemented("the fake node does not implement Remind"))
    }
}

fn reply(has_position: bool, event: Event) -> pb::WatchReply {
    let position = has_position.then(|| Position { log_index: 1, ..Position::default() });
    pb::WatchReply { shard: SHARD, position, event: Some(event), ..Default::default() }
}

fn revocation(number: u32) -> pb::Revocation {
    pb::Revocation {
        session: raw(&sha256(&[b"revoked", &number.to_be_bytes()]).0[..SessionId::LEN]),
        seq: 2,
        reason: EndReason::SelfLogout.into(),
        log_index: 1,
        keep_ms: REVOCATION_TTL_MS,
        expired: false,
    }
}
