//! A Redis master with two replicas. Append-only files are synced before each reply, and each write is followed by
//! `WAIT 1`. This is weaker than Raft: `WAIT` counts replicas that received the write, not those that synced it, and
//! reads at the master are linearizable only without failover. Each concurrent call has its own connection, because
//! `WAIT` blocks it.

use std::path::Path;

use anyhow::{Context as _, ensure};
use kindred_launcher::free_ports;
use redis::aio::MultiplexedConnection;

use super::{READY_TIMEOUT, Store, Table, Write, bulk_keys};
use crate::harness::process::{Server, poll_until};
use crate::harness::rpc::CALL_TIMEOUT;

/// Timeout of `WAIT`, after which the write counts as failed.
const REPLICATION_TIMEOUT_MS: u64 = 5_000;
/// Lua script that replaces the account's record and adds the link's, if the version matches.
const LINK: &str = "if (redis.call('HGET', KEYS[1], 'v') or '0') ~= ARGV[1] then return 0 end
redis.call('HSET', KEYS[1], 'v', ARGV[1] + 1, 'r', ARGV[2])
redis.call('SET', KEYS[2], ARGV[3]) return 1";

pub(crate) struct Redis {
    servers: Vec<Server>,
    client: redis::Client,
    connections: Vec<MultiplexedConnection>,
    /// SHA-1 of the loaded `LINK` script.
    link: String,
}

impl Redis {
    pub(crate) async fn start(program: &Path, dir: &Path, accounts: usize, in_flight: usize) -> anyhow::Result<Self> {
        let ports = free_ports(3)?;
        let master_port = ports[0].to_string();
        let mut servers = Vec::new();
        for (number, port) in ports.iter().enumerate() {
            let data = dir.join(format!("r{number}"));
            std::fs::create_dir_all(&data)?;
            let port = port.to_string();
            let data = data.display().to_string();
            let mut flags = vec!["--port", &port, "--bind", "127.0.0.1", "--dir", &data, "--appendonly", "yes"];
            flags.extend(["--appendfsync", "always", "--save", "", "--repl-diskless-sync-delay", "0"]);
            if number > 0 {
                flags.extend(["--replicaof", "127.0.0.1", &master_port]);
            }
            let flags = flags.into_iter().map(str::to_owned).collect();
            let log = dir.join(format!("r{number}.log"));
            servers.push(Server::start(&format!("redis r{number}"), program, flags, log, None)?);
        }
        let client = redis::Client::open(format!("redis://127.0.0.1:{}/", ports[0]))?;
        let mut redis = Self { servers, client, connections: Vec::new(), link: String::new() };
        redis.check().await?;
        // The library's default timeout of 500 ms is too short for a loaded machine.
        let config = redis::AsyncConnectionConfig::new()
            .set_response_timeout(Some(CALL_TIMEOUT))
            .set_connection_timeout(Some(READY_TIMEOUT));
        for _ in 0..in_flight {
            redis.connections.push(redis.client.get_multiplexed_async_connection_with_config(&config).await?);
        }
        redis.link = redis::cmd("SCRIPT").arg("LOAD").arg(LINK).query_async(&mut redis.connections[0]).await?;
        for keys in bulk_keys(accounts) {
            let mut pipe = redis::pipe();
            for key in keys {
                pipe.cmd("HSET").arg(key).arg("v").arg(1).arg("r").arg(Table::Account.record());
            }
            pipe.exec_async(&mut redis.connections[0]).await?;
        }
        redis.check().await?;
        Ok(redis)
    }
}

/// Fails unless the `INFO replication` output shows both replicas online and caught up.
fn check_replication(info: &str) -> anyhow::Result<()> {
    let fields: std::collections::BTreeMap<_, _> =
        info.lines().filter_map(|line| line.trim().split_once(':')).collect();
    let written = fields.get("master_repl_offset").context("INFO replication has no master_repl_offset")?;
    for name in ["slave0", "slave1"] {
        let replica = fields.get(name).with_context(|| format!("{name} is not connected"))?;
        ensure!(replica.contains("state=online"), "{name} is not online: {replica}");
        let is_caught_up = replica.split(',').any(|field| field.strip_prefix("offset=") == Some(written));
        ensure!(is_caught_up, "{name} is lagging: {replica}, master offset {written}");
    }
    Ok(())
}

#[tonic::async_trait(?Send)]
impl Store for Redis {
    async fn write(&self, worker: usize, _failures: usize, write: Write) -> anyhow::Result<()> {
        let mut pipe = redis::pipe();
        pipe.cmd("EVALSHA").arg(&self.link).arg(2);
        pipe.arg(Table::Account.key(write.account)).arg(Table::Link.key(write.number));
        pipe.arg(write.version).arg(Table::Account.record()).arg(Table::Link.record());
        pipe.cmd("WAIT").arg(1).arg(REPLICATION_TIMEOUT_MS);
        let (updated, replicas): (u64, u64) = pipe.query_async(&mut self.connections[worker].clone()).await?;
        ensure!(updated == 1, "version mismatch");
        ensure!(replicas > 0, "a write was not replicated");
        Ok(())
    }

    async fn read(&self, worker: usize, account: usize) -> anyhow::Result<()> {
        let mut command = redis::cmd("HMGET");
        command.arg(Table::Account.key(account)).arg("v").arg("r");
        let (version, _): (Option<u64>, Option<Vec<u8>>) =
            command.query_async(&mut self.connections[worker].clone()).await?;
        version.map(drop).context("an account is missing")
    }

    async fn check(&mut self) -> anyhow::Result<()> {
        let client = &self.client;
        let servers = &mut self.servers;
        poll_until("the Redis replicas", READY_TIMEOUT, async || {
            servers.iter_mut().try_for_each(Server::check)?;
            let mut connection = client.get_multiplexed_async_connection().await?;
            let info: String = redis::cmd("INFO").arg("replication").query_async(&mut connection).await?;
            check_replication(&info)
        })
        .await
    }

    fn pids(&self) -> Vec<u32> {
        self.servers.iter().filter_map(Server::pid).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lagging_or_missing_replica_fails_check() {
        let info = |one: &str| {
            format!("role:master\r\nslave0:ip=a,port=1,state=online,offset=90,lag=0\r\n{one}master_repl_offset:90\r\n")
        };
        check_replication(&info("slave1:ip=a,port=2,state=online,offset=90,lag=1\r\n")).unwrap();
        assert!(check_replication(&info("slave1:ip=a,port=2,state=online,offset=89,lag=1\r\n")).is_err());
        assert!(check_replication(&info("slave1:ip=a,port=2,state=wait_bgsave,offset=90,lag=1\r\n")).is_err());
        assert!(check_replication(&info("")).is_err());
    }
}
