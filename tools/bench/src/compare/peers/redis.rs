//! A Redis master with two replicas. Append-only files are synced before each reply, and each write is followed by
//! `WAIT 1`. This is weaker than Raft: `WAIT` counts replicas that received the write, not those that synced it, and
//! reads at the master are linearizable only without failover. Each concurrent call has its own connection, because
//! `WAIT` blocks it.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use kindred_launcher::free_ports;
use redis::aio::MultiplexedConnection;

use super::process::{Server, poll_until};
use super::store::{Store, Table, Write};

const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of `WAIT`, after which the write counts as failed.
const REPLICATION_TIMEOUT_MS: u64 = 5_000;
/// Lua script that replaces the account's record and adds the link's, if the version matches.
const LINK: &str = "if (redis.call('HGET', KEYS[1], 'v') or '0') ~= ARGV[1] then return 0 end
redis.call('HSET', KEYS[1], 'v', ARGV[1] + 1, 'r', ARGV[2])
redis.call('SET', KEYS[2], ARGV[3]) return 1";

pub(crate) struct Redis {
    servers: Vec<Server>,
    pub(crate) client: redis::Client,
    connections: Vec<MultiplexedConnection>,
    /// SHA-1 of the loaded `LINK` script.
    link: String,
}

impl Redis {
    pub(crate) async fn start(program: &Path, dir: &Path) -> anyhow::Result<Self> {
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
            } else {
                // `configure` changes the last argument.
                flags.extend(["--io-threads-do-reads", "yes", "--io-threads", "1"]);
            }
            let flags = flags.into_iter().map(str::to_owned).collect();
            let log = dir.join(format!("r{number}.log"));
            servers.push(Server::start(&format!("redis r{number}"), program, flags, log, None)?);
        }
        let client = redis::Client::open(format!("redis://127.0.0.1:{}/", ports[0]))?;
        let mut redis = Self { servers, client, connections: Vec::new(), link: String::new() };
        redis.load_script().await?;
        Ok(redis)
    }

    /// Loads the script into a master that has just started, and waits for its replicas.
    async fn load_script(&mut self) -> anyhow::Result<()> {
        let client = &self.client;
        self.link = poll_until("the Redis master", READY_TIMEOUT, async || {
            let mut connection = client.get_multiplexed_async_connection().await?;
            Ok(redis::cmd("SCRIPT").arg("LOAD").arg(LINK).query_async::<String>(&mut connection).await?)
        })
        .await?;
        self.check().await
    }

    pub(crate) fn connection(&self, worker: usize) -> Result<MultiplexedConnection, String> {
        self.connections.get(worker).cloned().ok_or_else(|| "no connection".to_owned())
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

fn error_label(error: &redis::RedisError) -> String {
    error.code().map_or_else(|| error.category().to_owned(), str::to_owned)
}

impl Store for Redis {
    async fn prepare(&mut self, in_flight: usize) -> anyhow::Result<()> {
        while self.connections.len() < in_flight {
            // The library's default timeout of 500 ms is too short for a loaded machine.
            let config = redis::AsyncConnectionConfig::new()
                .set_response_timeout(Some(crate::harness::raw_rpc::CALL_TIMEOUT))
                .set_connection_timeout(Some(READY_TIMEOUT));
            self.connections.push(self.client.get_multiplexed_async_connection_with_config(&config).await?);
        }
        Ok(())
    }

    /// Sets the master's `io-threads`, which needs a restart.
    async fn configure(&mut self, threads: u32) -> anyhow::Result<()> {
        let master = &mut self.servers[0];
        let Some(setting) = master.arguments.last_mut().filter(|setting| **setting != threads.to_string()) else {
            return Ok(());
        };
        *setting = threads.to_string();
        self.connections.clear();
        master.kill();
        master.spawn()?;
        self.load_script().await
    }

    async fn load(&self, worker: usize, table: Table, keys: Vec<String>) -> Result<(), String> {
        let mut pipe = redis::pipe();
        for key in keys {
            match table {
                Table::Account => pipe.cmd("HSET").arg(key).arg("v").arg(1).arg("r").arg(table.record()),
                Table::Link => pipe.cmd("SET").arg(key).arg(table.record()),
            };
        }
        pipe.exec_async(&mut self.connection(worker)?).await.map_err(|error| error_label(&error))
    }

    async fn link(&self, worker: usize, write: Write) -> Result<(), String> {
        let mut connection = self.connection(worker)?;
        let mut pipe = redis::pipe();
        pipe.cmd("EVALSHA").arg(&self.link).arg(2);
        pipe.arg(Table::Account.key(write.account)).arg(Table::Link.key(write.link));
        pipe.arg(write.version).arg(Table::Account.record()).arg(Table::Link.record());
        pipe.cmd("WAIT").arg(1).arg(REPLICATION_TIMEOUT_MS);
        let (updated, replicas): (u64, u64) =
            pipe.query_async(&mut connection).await.map_err(|error| error_label(&error))?;
        match (updated, replicas) {
            (1, 1..) => Ok(()),
            (1, 0) => Err("not replicated".to_owned()),
            _ => Err("version mismatch".to_owned()),
        }
    }

    async fn read(&self, worker: usize, account: usize) -> Result<(), String> {
        let mut connection = self.connection(worker)?;
        let reply =
            redis::cmd("HMGET").arg(Table::Account.key(account)).arg("v").arg("r").query_async(&mut connection).await;
        let (version, _): (Option<u64>, Option<Vec<u8>>) = reply.map_err(|error| error_label(&error))?;
        version.map(|_| ()).ok_or_else(|| "no such key".to_owned())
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
