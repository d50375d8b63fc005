//! A three-member etcd cluster. Calls go to its leader over gRPC, just as Kindred's go to the node in the account's
//! home region.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use kindred_launcher::free_ports;
use kindred_wire::net::{Net, Tcp};
use tonic::transport::Channel;

use super::process::{Server, poll_until};
use super::store::{Store, Table, Write};
use crate::harness::open_channels;
use crate::harness::raw_rpc::CALL_TIMEOUT;

#[allow(clippy::all, clippy::pedantic, clippy::unwrap_used)]
pub(crate) mod proto {
    tonic::include_proto!("etcdserverpb");
}

use proto::kv_client::KvClient;
use proto::maintenance_client::MaintenanceClient;
use proto::{compare, request_op};

pub(crate) const MEMBERS: usize = 3;
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// etcd's default for `--backend-batch-interval`.
const BACKEND_COMMIT_INTERVAL: Duration = Duration::from_millis(100);
/// Backend quota. A long run would exceed the default of 2 GiB.
const QUOTA_BYTES: u64 = 8 << 30;

pub(crate) struct Etcd {
    pub(crate) servers: Vec<Server>,
    /// Each member's client address.
    pub(crate) addresses: Vec<String>,
    /// The gRPC channels, indexed by connection number, then member.
    channels: Vec<Vec<Channel>>,
    /// Index of the member that receives calls.
    leader: usize,
}

impl Etcd {
    pub(crate) async fn start(program: &Path, dir: &Path, connections: usize) -> anyhow::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let ports = free_ports(2 * MEMBERS)?;
        let url = |at: usize| format!("http://127.0.0.1:{}", ports[at]);
        let all: Vec<_> = (0..MEMBERS).map(|n| format!("e{n}={}", url(MEMBERS + n))).collect();
        let mut servers = Vec::new();
        for number in 0..MEMBERS {
            let name = format!("e{number}");
            let data = dir.join(&name);
            let flags = [
                ("name", name.clone()),
                ("data-dir", data.display().to_string()),
                ("listen-client-urls", url(number)),
                ("advertise-client-urls", url(number)),
                ("listen-peer-urls", url(MEMBERS + number)),
                ("initial-advertise-peer-urls", url(MEMBERS + number)),
                ("initial-cluster", all.join(",")),
                ("initial-cluster-state", "new".to_owned()),
                ("quota-backend-bytes", QUOTA_BYTES.to_string()),
                ("logger", "zap".to_owned()),
                ("log-level", "error".to_owned()),
            ];
            let flags = flags.into_iter().map(|(flag, value)| format!("--{flag}={value}")).collect();
            let log = dir.join(format!("{name}.log"));
            servers.push(Server::start(&format!("etcd {name}"), program, flags, log, None)?);
        }
        let addresses: Vec<_> = ports[..MEMBERS].iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let net: Arc<dyn Net> = Arc::new(Tcp);
        let channels = open_channels(&net, &addresses, connections)?;
        let mut etcd = Self { servers, addresses, channels, leader: 0 };
        etcd.wait_converged().await?;
        Ok(etcd)
    }

    /// Waits until all members agree on the leader and the applied index, then directs calls to that leader.
    pub(crate) async fn wait_converged(&mut self) -> anyhow::Result<()> {
        let channels = &self.channels[0];
        let servers = &mut self.servers;
        self.leader = poll_until("the etcd members to converge", READY_TIMEOUT, async || {
            servers.iter_mut().try_for_each(Server::check)?;
            let mut members = Vec::new();
            for channel in channels {
                let response = MaintenanceClient::new(channel.clone()).status(proto::StatusRequest {}).await;
                members.push(response.context("request etcd member status")?.into_inner());
            }
            let first = &members[0];
            ensure!(first.leader != 0, "no leader");
            ensure!(members.iter().all(|member| member.leader == first.leader), "members disagree on the leader");
            let applied: Vec<_> = members.iter().map(|member| member.raft_applied_index).collect();
            ensure!(applied.iter().all(|index| *index == applied[0]), "applied indexes differ: {applied:?}");
            let is_leader = |member: &proto::StatusResponse| {
                member.header.as_ref().is_some_and(|header| header.member_id == member.leader)
            };
            members.iter().position(is_leader).context("the leader did not respond")
        })
        .await?;
        Ok(())
    }

    pub(crate) fn leader(&self) -> usize {
        self.leader
    }

    fn channel(&self, worker: usize, member: usize) -> Channel {
        self.channels[worker % self.channels.len()][member % MEMBERS].clone()
    }

    /// [`Store::link`] through the given member. Returns false on a version mismatch.
    pub(crate) async fn link_via(&self, worker: usize, member: usize, write: Write) -> Result<bool, String> {
        let account: Bytes = Table::Account.key(write.account).into();
        let compare = proto::Compare {
            result: compare::CompareResult::Equal.into(),
            target: compare::CompareTarget::Version.into(),
            key: account.clone(),
            target_union: Some(compare::TargetUnion::Version(i64::try_from(write.version).unwrap_or(i64::MAX))),
        };
        let success = vec![put(Table::Account, account), put(Table::Link, Table::Link.key(write.link).into())];
        let mut client = KvClient::new(self.channel(worker, member));
        Ok(with_timeout(client.txn(proto::TxnRequest { compare: vec![compare], success })).await?.succeeded)
    }

    pub(crate) async fn version(&self, worker: usize, member: usize, account: usize) -> Result<u64, String> {
        let mut client = KvClient::new(self.channel(worker, member));
        let reply = with_timeout(client.range(proto::RangeRequest { key: Table::Account.key(account).into() })).await?;
        let record = reply.kvs.first().ok_or("no such key")?;
        u64::try_from(record.version).map_err(|error| error.to_string())
    }
}

fn put(table: Table, key: Bytes) -> proto::RequestOp {
    let put = proto::PutRequest { key, value: Bytes::from_static(table.record()) };
    proto::RequestOp { request: Some(request_op::Request::RequestPut(put)) }
}

async fn with_timeout<T>(call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>) -> Result<T, String> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => Err(format!("{:?}", status.code())),
        Err(_) => Err("timed out".to_owned()),
    }
}

impl Store for Etcd {
    async fn prepare(&mut self, _: usize) -> anyhow::Result<()> {
        Ok(())
    }

    /// Sets `GOMAXPROCS`. Always restarts the members, because etcd is several times slower after a bulk load than
    /// after a restart.
    async fn configure(&mut self, threads: u32) -> anyhow::Result<()> {
        // Otherwise the restart would apply the last writes again, as one batch.
        tokio::time::sleep(2 * BACKEND_COMMIT_INTERVAL).await;
        self.servers.iter_mut().for_each(Server::kill);
        for server in &mut self.servers {
            server.environment = vec![("GOMAXPROCS", threads.to_string())];
            server.spawn()?;
        }
        self.wait_converged().await
    }

    async fn load(&self, worker: usize, table: Table, keys: Vec<String>) -> Result<(), String> {
        let success = keys.into_iter().map(|key| put(table, key.into())).collect();
        let mut client = KvClient::new(self.channel(worker, self.leader));
        with_timeout(client.txn(proto::TxnRequest { compare: Vec::new(), success })).await.map(drop)
    }

    async fn link(&self, worker: usize, write: Write) -> Result<(), String> {
        match self.link_via(worker, self.leader, write).await? {
            true => Ok(()),
            false => Err("version mismatch".to_owned()),
        }
    }

    async fn read(&self, worker: usize, account: usize) -> Result<(), String> {
        self.version(worker, self.leader, account).await.map(|_| ())
    }

    async fn check(&mut self) -> anyhow::Result<()> {
        self.wait_converged().await
    }

    fn pids(&self) -> Vec<u32> {
        self.servers.iter().filter_map(Server::pid).collect()
    }
}
