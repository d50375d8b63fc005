//! An etcd cluster of three members, called through its leader.

mod api;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use kindred_launcher::free_ports;
use kindred_wire::net::{Tcp, channel};
use prost::Message as _;
use tonic::transport::Channel;

use super::{READY_TIMEOUT, Store, Table, Write, bulk_keys};
use crate::harness::process::{Server, poll_until};
use crate::harness::rpc::unary;

const MEMBERS: usize = 3;
const CONNECTIONS_PER_MEMBER: usize = 6;
/// etcd's default for `--backend-batch-interval`.
const BACKEND_COMMIT_INTERVAL: Duration = Duration::from_millis(100);
/// Backend quota. Many accounts would exceed the default of 2 GiB.
const QUOTA_BYTES: u64 = 8 << 30;

pub(crate) struct Etcd {
    servers: Vec<Server>,
    /// Indexed by connection number, then member.
    channels: Vec<Vec<Channel>>,
    leader: usize,
}

impl Etcd {
    pub(crate) async fn start(program: &Path, dir: &Path, accounts: usize) -> anyhow::Result<Self> {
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
        let connect = |port: &u16| Ok(channel(Arc::new(Tcp), &format!("127.0.0.1:{port}"))?);
        let channels = (0..CONNECTIONS_PER_MEMBER).map(|_| ports[..MEMBERS].iter().map(connect).collect());
        let mut etcd = Self { servers, channels: channels.collect::<anyhow::Result<_>>()?, leader: 0 };
        etcd.check().await?;
        etcd.load(accounts).await?;
        Ok(etcd)
    }

    /// Ends with a restart, without which etcd is several times slower after a bulk load.
    async fn load(&mut self, accounts: usize) -> anyhow::Result<()> {
        for keys in bulk_keys(accounts) {
            let success = keys.into_iter().map(|key| put(Table::Account, key)).collect();
            transact(self.channel(0, 0), api::TxnRequest { compare: Vec::new(), success }).await?;
        }
        self.check().await?;
        // Otherwise the restart would apply the last writes again, as one batch.
        tokio::time::sleep(2 * BACKEND_COMMIT_INTERVAL).await;
        self.servers.iter_mut().for_each(Server::kill);
        self.servers.iter_mut().try_for_each(Server::spawn)?;
        self.check().await
    }

    fn channel(&self, worker: usize, failures: usize) -> &Channel {
        &self.channels[worker % self.channels.len()][(self.leader + failures) % MEMBERS]
    }
}

fn put(table: Table, key: String) -> api::RequestOp {
    api::RequestOp { request_put: Some(api::PutRequest { key, value: Bytes::from_static(table.record()) }) }
}

/// Returns whether the comparisons held.
async fn transact(channel: &Channel, request: api::TxnRequest) -> anyhow::Result<bool> {
    Ok(unary::<api::TxnResponse>(channel, api::TXN, request.encode_to_vec().into()).await?.succeeded)
}

async fn version(channel: &Channel, account: usize) -> anyhow::Result<i64> {
    let request = api::RangeRequest { key: Table::Account.key(account) };
    let reply: api::RangeResponse = unary(channel, api::RANGE, request.encode_to_vec().into()).await?;
    Ok(reply.kvs.first().context("an account is missing")?.version)
}

#[tonic::async_trait(?Send)]
impl Store for Etcd {
    fn pids(&self) -> Vec<u32> {
        self.servers.iter().filter_map(Server::pid).collect()
    }

    fn leader_pid(&self) -> Option<u32> {
        self.servers[self.leader].pid()
    }

    async fn write(&self, worker: usize, failures: usize, write: Write) -> anyhow::Result<()> {
        let channel = self.channel(worker, failures);
        let account = Table::Account.key(write.account);
        let compare = vec![api::Compare { key: account.clone(), version: Some(write.version) }];
        let success = vec![put(Table::Account, account), put(Table::Link, Table::Link.key(write.number))];
        if !transact(channel, api::TxnRequest { compare, success }).await? {
            // An attempt that seemed to fail may have been applied.
            ensure!(failures > 0 && version(channel, write.account).await? > write.version, "version mismatch");
        }
        Ok(())
    }

    async fn read(&self, worker: usize, account: usize) -> anyhow::Result<()> {
        version(self.channel(worker, 0), account).await.map(drop)
    }

    /// Also directs the calls to the leader on which the members agree.
    async fn check(&mut self) -> anyhow::Result<()> {
        let channels = &self.channels;
        let servers = &mut self.servers;
        self.leader = poll_until("the etcd members to converge", READY_TIMEOUT, async || {
            servers.iter_mut().try_for_each(Server::check)?;
            // Asking on every connection also opens them all.
            let mut members = Vec::<api::StatusResponse>::new();
            for channel in channels.iter().flatten() {
                members.push(unary(channel, api::STATUS, Bytes::new()).await?);
            }
            let first = &members[0];
            ensure!(members.iter().all(|member| member.leader == first.leader), "members disagree on the leader");
            let applied: Vec<_> = members.iter().map(|member| member.raft_applied_index).collect();
            ensure!(applied.iter().all(|index| *index == applied[0]), "applied indexes differ: {applied:?}");
            let is_leader = |member: &api::StatusResponse| {
                member.header.as_ref().is_some_and(|header| header.member_id == member.leader)
            };
            members.iter().position(is_leader).context("no leader")
        })
        .await?;
        Ok(())
    }
}
