//! A test cluster: real frontends over in-memory shards and connections.

mod shards;

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::TryFutureExt as _;
use kindred_client::{Approve, Client, Device, Error, LinkedDevice, Qr, RetryPolicy};
use kindred_core::env::{Clock, Entropy, Env};
use kindred_core::id::{AccountId, ClusterId, RegionIndex, RequestId};
use kindred_core::model::{Receipt, Requester};
use kindred_frontend::middleware::router::{Router, Services};
use kindred_frontend::tokens::signing::{NoVault, TokenSigner};
use kindred_frontend::{JoinMode, ServiceLimits, WebhookSender, frontend, services_with};
use kindred_http::{Connection, Handler};
use kindred_wire::caller::{Caller, Role};
use kindred_wire::calls::RpcChannel;
use kindred_wire::convert::raw;
use kindred_wire::net::{Listener, Net, Stream};
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::pb::session::v1::{EndReason, Level, TokenProblem, ValidateRequest};
use kindred_wire::reason::Reason;
use kindred_wire::shards::{BoxFuture, FailpointHook, Shards};
use kindred_wire::token::signing::Vault;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tower::ServiceExt as _;

use self::shards::PlaintextVault;
pub use self::shards::{FailAt, Groups, MemoryShards};

pub const CLUSTER: ClusterId = ClusterId([0xC1; 16]);
pub const REGIONS: [&str; 3] = ["north", "east", "west"];
/// The registered nodes. The first three vote in every shard, and the first leads.
pub const NODES: [&str; 4] = ["a", "b", "c", "d"];
/// A node in the east region without secret keys or account recovery. It treats every caller as the operator `root`.
pub const OPS: &str = "ops";
/// The node in the north region as a server that does not know `GetNonce`.
pub const OLD: &str = "old";
/// The same services as [`OPS`], called by the OpenID Connect provider for an app's logout.
pub const APP_LOGOUT: &str = "app-logout";
pub const RECOVERY_WAIT_MS: u64 = 60_000;

/// A manual clock and deterministic entropy.
pub struct FakeEnv {
    now_ms: AtomicU64,
    draws: AtomicU64,
}

impl Clock for FakeEnv {
    fn monotonic_ms(&self) -> u64 {
        self.now_ms.load(Ordering::SeqCst)
    }
    fn wall_ms(&self) -> u64 {
        1_700_000_000_000 + self.monotonic_ms()
    }
}

impl Entropy for FakeEnv {
    fn fill(&self, bytes: &mut [u8]) {
        let number = self.draws.fetch_add(1, Ordering::SeqCst).to_be_bytes();
        for (at, byte) in bytes.iter_mut().enumerate() {
            *byte = kindred_core::crypto::canonical::sha256(&[&number]).0[at % 32];
        }
    }
}

/// The public services, with token signing keys.
pub fn routes(shards: Arc<dyn Shards>, failpoints: Arc<FailpointLog>, env: &Env) -> Services {
    routes_with(Arc::new(PlaintextVault::default()), shards, failpoints, env, default_limits())
}

/// The settings of a test cluster's nodes.
pub fn default_limits() -> ServiceLimits {
    let account_recovery_wait = Some(Duration::from_millis(RECOVERY_WAIT_MS));
    ServiceLimits { account_recovery_wait, join: JoinMode::Allowed, ..ServiceLimits::default() }
}

fn routes_with(
    vault: Arc<dyn Vault>,
    shards: Arc<dyn Shards>,
    failpoints: Arc<FailpointLog>,
    env: &Env,
    limits: ServiceLimits,
) -> Services {
    let issuer = Some("https://kindred.example".to_owned());
    let signing = TokenSigner::new(shards.clone(), env.clone(), vault, issuer, false);
    services_with(shards, failpoints, env.clone(), signing, limits)
}

#[derive(Default)]
pub struct FailpointLog(pub Mutex<Vec<&'static str>>);

impl FailpointHook for FailpointLog {
    fn reach(&self, point: &'static str, _: &AccountId, _: u64) -> BoxFuture<'static, ()> {
        self.0.lock().push(point);
        Box::pin(std::future::ready(()))
    }
}

type ConnectionSender = mpsc::UnboundedSender<Stream>;

#[derive(Default)]
struct MemoryNet(Arc<Mutex<BTreeMap<String, ConnectionSender>>>);

struct MemoryListener(mpsc::UnboundedReceiver<Stream>, String);

impl Listener for MemoryListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move { self.0.recv().await.ok_or_else(|| io::ErrorKind::BrokenPipe.into()) })
    }
    fn local_addr(&self) -> io::Result<String> {
        Ok(self.1.clone())
    }
}

impl Net for MemoryNet {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Stream>> {
        let to = self.0.lock().get(&address).cloned();
        Box::pin(async move {
            let (near, far) = tokio::io::duplex(1 << 20);
            match to.map(|to| to.send(Stream::new(far))) {
                Some(Ok(())) => Ok(Stream::new(near)),
                _ => Err(io::ErrorKind::ConnectionRefused.into()),
            }
        })
    }
    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (tx, rx) = mpsc::unbounded_channel();
        self.0.lock().insert(address.clone(), tx);
        Box::pin(async move { Ok(Box::new(MemoryListener(rx, address)) as Box<dyn Listener>) })
    }
}

type CallCounts = Arc<Mutex<BTreeMap<String, usize>>>;

/// Serves `router` at `address`. Aborting the task closes the listener, but not its connections.
pub async fn serve(net: &dyn Net, address: &'static str, router: Router, calls: CallCounts) -> JoinHandle<()> {
    let respond = move |mut request: http::Request<hyper::body::Incoming>| {
        let method = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
        if address == OLD && method == "GetNonce" {
            *request.uri_mut() = http::Uri::from_static("/kindred.session.v1.Unknown/Method");
        }
        if address == OPS || address == APP_LOGOUT {
            let name = if address == OPS { "root" } else { "backend:oidc:oidc_logout" };
            // Stands in for the identity from a client certificate.
            request.extensions_mut().insert(Caller { role: Role::Operator, name: name.into() });
        }
        *calls.lock().entry(method).or_default() += 1;
        router.clone().oneshot(request).map_ok(|response| response.map(axum::body::Body::new))
    };
    let settings = kindred_http::http2(16 * 1024, u32::MAX);
    let mut listener = net.listen(address.to_owned()).await.unwrap();
    tokio::spawn(async move {
        while let Ok(stream) = listener.accept().await {
            let connection = Connection::http2(&settings, Box::new(stream), Handler::new(respond.clone()));
            tokio::spawn(async move { connection.serve(pin!(pending()), Duration::ZERO).await });
        }
    })
}

/// One frontend in each of three regions, plus [`OPS`], all sharing the same shards.
pub struct Cluster {
    pub groups: Arc<Groups>,
    pub failpoints: Arc<FailpointLog>,
    pub env: Env,
    fake_env: Arc<FakeEnv>,
    pub net: Arc<dyn Net>,
    calls: CallCounts,
    servers: BTreeMap<&'static str, JoinHandle<()>>,
}

impl Cluster {
    pub async fn start() -> Self {
        Self::start_with(kindred_admission::Config::default()).await
    }

    pub async fn start_with(admission: kindred_admission::Config) -> Self {
        Self::start_with_limits(ServiceLimits { admission, ..default_limits() }).await
    }

    /// Whatever `limits` say, [`OPS`] has no account recovery and reuses no ids.
    pub async fn start_with_limits(limits: ServiceLimits) -> Self {
        let fake_env = Arc::new(FakeEnv { now_ms: AtomicU64::new(5), draws: AtomicU64::new(0) });
        let env = Env { clock: fake_env.clone(), entropy: fake_env.clone() };
        let groups = Groups::new();
        let failpoints = Arc::new(FailpointLog::default());
        groups.make_keys();
        groups.announce_nodes();
        let net: Arc<dyn Net> = Arc::new(MemoryNet::default());
        let calls = CallCounts::default();
        let mut servers = BTreeMap::new();
        for (region, index, is_ops) in [("north", 0, false), ("east", 1, false), ("west", 2, false), (OPS, 1, true)] {
            let shards = Arc::new(MemoryShards::at(groups.clone(), RegionIndex(index)).named(NODES[servers.len()]));
            let vault: Arc<dyn Vault> = if is_ops { Arc::new(NoVault) } else { Arc::new(PlaintextVault::default()) };
            let limits = ServiceLimits {
                account_recovery_wait: limits.account_recovery_wait.filter(|_| !is_ops),
                reuses_deleted_ids: limits.reuses_deleted_ids && !is_ops,
                ..limits
            };
            let services = routes_with(vault, shards, failpoints.clone(), &env, limits);
            let router = Router::without_authz(&services, &env);
            if region == "north" {
                serve(&*net, OLD, router.clone(), calls.clone()).await;
            }
            if is_ops {
                serve(&*net, APP_LOGOUT, router.clone(), calls.clone()).await;
            }
            servers.insert(region, serve(&*net, region, router, calls.clone()).await);
        }
        Self { groups, failpoints, env, fake_env, net, calls, servers }
    }

    /// Starts a cluster, registers the account `ann` in `home` and returns its primary.
    pub async fn with_account(home: &str) -> (Self, LinkedDevice) {
        let cluster = Self::start().await;
        let phone = cluster.register("ann", home).await;
        (cluster, phone)
    }

    /// The number of calls to `method`, including failed ones.
    pub fn calls(&self, method: &str) -> usize {
        self.calls.lock().get(method).copied().unwrap_or_default()
    }

    /// A client that tries these regions' nodes in order.
    pub fn client(&self, regions: &[&str]) -> Client {
        let addresses: Vec<_> = regions.iter().map(|r| (*r).to_owned()).collect();
        Client::connect(self.net.clone(), &addresses).unwrap()
    }

    /// A client that makes one attempt per call.
    pub fn no_retry(&self, region: &str) -> Client {
        self.client(&[region]).with_retry_policy(RetryPolicy { attempts: 1, ..RetryPolicy::default() })
    }

    /// A raw channel, for hand-built requests.
    pub fn channel(&self, region: &str) -> RpcChannel {
        kindred_wire::calls::calls(self.net.clone(), region).unwrap()
    }

    pub fn stop(&self, region: &str) {
        self.servers[region].abort();
    }

    pub fn request(&self) -> RequestId {
        kindred_client::request_id(&self.env)
    }

    pub fn device(&self) -> Device {
        Device::new(&self.env.random(), CLUSTER)
    }

    /// Advances the node clock and shard time.
    pub fn advance(&self, ms: u64) {
        self.fake_env.now_ms.fetch_add(ms, Ordering::SeqCst);
        self.groups.advance(ms);
    }

    /// Like [`Self::advance`], and also moves the leaders' wall clocks, which otherwise stand still.
    pub fn advance_wall(&self, ms: u64) {
        self.advance(ms);
        self.groups.set_wall_ms(self.env.clock.wall_ms());
    }

    /// The webhook sender of one of the [`NODES`], as after a start of that node.
    pub fn webhook_sender(&self, node: &'static str) -> Arc<WebhookSender> {
        let shards = Arc::new(MemoryShards::at(self.groups.clone(), RegionIndex(0)).named(node));
        let signing = TokenSigner::new(shards.clone(), self.env.clone(), Arc::new(NoVault), None, false);
        frontend(shards, self.failpoints.clone(), self.env.clone(), signing, default_limits()).webhooks
    }

    pub async fn register(&self, name: &str, home: &str) -> LinkedDevice {
        let account = AccountId::new(name.as_bytes()).unwrap();
        let info = kindred_core::model::Device { platform: "android".into(), ..Default::default() };
        let client = self.client(&["north"]);
        client.register(&self.device(), &account, &info, home, self.request()).await.unwrap().0
    }

    /// Joins the account `name` with a new key.
    pub async fn join(&self, client: &Client, name: &str) -> Result<LinkedDevice, Error> {
        let account = AccountId::new(name.as_bytes()).unwrap();
        client.join(&self.device(), &account, &Default::default(), &Default::default(), self.request()).await
    }

    /// Opens a ticket in `region` and scans it with `phone`.
    pub async fn open_and_scan(&self, region: &str, phone: &mut LinkedDevice) -> (Device, Approve) {
        let client = self.client(&[region]);
        let device = self.device();
        let opened = client.open(&device, &Requester::default(), self.request()).await.unwrap();
        let qr = Qr::parse(&opened.qr_payload).unwrap();
        assert_eq!((qr.region.as_str(), qr.device_key), (region, device.key()));
        client.scan(phone, &qr.reference, self.request()).await.unwrap();
        let envelope = b"for the companion".to_vec();
        (device, Approve { ticket: qr.ticket().unwrap(), device_key: qr.device_key, replaces: None, envelope })
    }

    /// Links a companion whose ticket is opened in `region`.
    pub async fn link(&self, region: &str, phone: &mut LinkedDevice) -> (LinkedDevice, Receipt) {
        let (device, approval) = self.open_and_scan(region, phone).await;
        let receipt = self.client(&["west"]).approve(phone, &approval, self.request()).await.unwrap();
        let companion = LinkedDevice { device, session: receipt.session, ..phone.clone() };
        (companion, receipt)
    }
}

#[derive(Debug, PartialEq)]
pub enum Summary {
    Valid,
    SignedOut(EndReason),
    Suspended,
    Stale(TokenProblem),
    Malformed(TokenProblem),
    Undetermined(Reason),
}

pub fn summarize(verdict: Option<Verdict>) -> Summary {
    match verdict.unwrap() {
        Verdict::Valid(_) => Summary::Valid,
        Verdict::SignedOut(out) => Summary::SignedOut(out.tombstone.unwrap().reason()),
        Verdict::Suspended(_) => Summary::Suspended,
        Verdict::Stale(stale) => Summary::Stale(stale.problem()),
        Verdict::Malformed(malformed) => Summary::Malformed(malformed.problem()),
        Verdict::Undetermined(undetermined) => {
            Summary::Undetermined(*Reason::ALL.iter().find(|reason| reason.proto() == undetermined.reason()).unwrap())
        }
    }
}

pub fn refusal_reason<T: std::fmt::Debug>(answer: Result<T, Error>) -> Reason {
    answer.unwrap_err().reason().unwrap()
}

/// Asserts that the call was refused for `reason`, with a message that contains `advice`.
#[track_caller]
pub fn assert_advice<T>(answer: Result<T, Error>, reason: Reason, advice: &str) {
    let error = answer.map(drop).unwrap_err();
    assert_eq!(error.reason(), Some(reason), "{error}");
    assert!(error.status().unwrap().message().contains(advice), "{error}");
}

pub fn validate_request(member: &LinkedDevice, level: Level) -> ValidateRequest {
    ValidateRequest {
        account: raw(member.account.as_bytes()),
        session: raw(member.session.as_bytes()),
        level: level.into(),
        ..ValidateRequest::default()
    }
}

pub async fn verdict(client: &Client, member: &LinkedDevice) -> Verdict {
    client.validate(validate_request(member, Level::Linearizable)).await.unwrap().verdict.unwrap()
}
