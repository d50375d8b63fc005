//! A PostgreSQL primary with two streaming standbys. A commit waits for a flush on the primary and one standby
//! (`synchronous_standby_names = 'ANY 1 (*)'`). Each concurrent call has its own connection.

use std::path::Path;

use anyhow::{Context as _, ensure};
use kindred_launcher::free_ports;
use tokio_postgres::{Client, NoTls, Statement};

use super::{READY_TIMEOUT, Store, Table, Write, bulk_keys};
use crate::harness::process::{Server, User, as_user, poll_until, run};

const STANDBYS: i64 = 2;
const CONNECTIONS_MAX: usize = 1_100;
const ROLE: &str = "bench";
/// The fill factor leaves room in each page, so that an update need not touch the index.
const TABLES: &str = "
    CREATE TABLE account (id text PRIMARY KEY, version bigint NOT NULL, record bytea NOT NULL) WITH (fillfactor = 70);
    CREATE TABLE link (id text PRIMARY KEY, record bytea NOT NULL)";
/// One statement, so one transaction and one round trip.
const LINK: &str = "
    WITH updated AS (UPDATE account SET version = version + 1, record = $3 WHERE id = $1 AND version = $2 RETURNING 1)
    INSERT INTO link SELECT $4::text, $5::bytea FROM updated";

pub(crate) struct Postgres {
    // Dropped before `servers`, which exit only once their connections are closed.
    connections: Vec<Connection>,
    servers: Vec<Server>,
    port: u16,
}

struct Connection {
    client: Client,
    link: Statement,
    read: Statement,
}

impl Postgres {
    /// Creates and starts the primary and standbys in `dir`. `program` is `initdb`.
    pub(crate) async fn start(program: &Path, dir: &Path, accounts: usize, in_flight: usize) -> anyhow::Result<Self> {
        // The other programs are beside the real `initdb`, which may be behind a symlink.
        let program = std::fs::canonicalize(program)?;
        let bin = program.parent().context("find the PostgreSQL programs")?;
        let user = user()?;
        if let Some(User { uid, gid }) = user {
            std::os::unix::fs::chown(dir, Some(uid), Some(gid))?;
        }
        let ports = free_ports(3)?;
        let data = |number: usize| dir.join(format!("p{number}"));
        let mut initdb = as_user(&program, user);
        initdb.arg("-D").arg(data(0)).args(["-A", "trust", "-U", ROLE, "-E", "UTF8", "--locale=C", "--no-sync"]);
        run(&mut initdb, "initialize the PostgreSQL database")?;

        let start = |number: usize, settings: &[String]| {
            let mut arguments = vec!["-D".to_owned(), data(number).display().to_string()];
            for setting in settings.iter().chain(&common_settings(ports[number])) {
                arguments.extend(["-c".to_owned(), setting.clone()]);
            }
            let name = format!("postgres p{number}");
            let log = dir.join(format!("p{number}.log"));
            // SIGQUIT stops the server immediately and, unlike SIGKILL, releases its shared memory.
            Server::start(&name, &bin.join("postgres"), arguments, log, user)
                .map(|server| server.with_shutdown_signal(rustix::process::Signal::QUIT))
        };
        let settings = ["synchronous_commit=on".to_owned(), "synchronous_standby_names=ANY 1 (*)".to_owned()];
        let mut postgres = Self { connections: Vec::new(), servers: Vec::new(), port: ports[0] };
        postgres.servers.push(start(0, &settings)?);
        poll_until("the PostgreSQL primary", READY_TIMEOUT, async || Ok(connect(ports[0]).await.map(drop)?)).await?;
        for number in 1..ports.len() {
            let mut copy = as_user(&bin.join("pg_basebackup"), user);
            copy.arg("-D").arg(data(number)).args(["-h", "127.0.0.1", "-p", &ports[0].to_string()]);
            copy.args(["-U", ROLE, "-R", "-c", "fast", "--no-sync"]);
            run(&mut copy, "copy the PostgreSQL database")?;
            postgres.servers.push(start(number, &[])?);
        }
        postgres.check().await?;
        let client = connect(ports[0]).await?;
        client.batch_execute(TABLES).await.context("create the tables")?;
        for keys in bulk_keys(accounts) {
            let insert = "INSERT INTO account SELECT unnest($1::text[]), 1, $2::bytea";
            client.execute(insert, &[&keys, &Table::Account.record()]).await?;
        }
        for _ in 0..in_flight {
            postgres.connections.push(connect_and_prepare(ports[0]).await?);
        }
        postgres.check().await?;
        Ok(postgres)
    }
}

fn common_settings(port: u16) -> [String; 8] {
    [
        format!("port={port}"),
        "listen_addresses=127.0.0.1".to_owned(),
        // Debian's default socket directory belongs to another user.
        "unix_socket_directories=".to_owned(),
        format!("max_connections={CONNECTIONS_MAX}"),
        "hot_standby=on".to_owned(),
        "fsync=on".to_owned(),
        // As much as a Kindred node has for memtables and the block cache.
        "shared_buffers=256MB".to_owned(),
        "max_wal_size=2GB".to_owned(),
    ]
}

async fn connect(port: u16) -> anyhow::Result<Client> {
    let address = format!("host=127.0.0.1 port={port} user={ROLE} dbname=postgres");
    let (client, connection) = tokio_postgres::connect(&address, NoTls).await?;
    // The task ends when the client is dropped.
    tokio::spawn(async move { connection.await.unwrap_or_default() });
    Ok(client)
}

async fn connect_and_prepare(port: u16) -> anyhow::Result<Connection> {
    let client = connect(port).await?;
    let link = client.prepare(LINK).await?;
    let read = client.prepare("SELECT version, record FROM account WHERE id = $1").await?;
    Ok(Connection { client, link, read })
}

#[tonic::async_trait(?Send)]
impl Store for Postgres {
    async fn write(&self, worker: usize, _failures: usize, write: Write) -> anyhow::Result<()> {
        let Connection { client, link, .. } = &self.connections[worker];
        let account = Table::Account.key(write.account);
        let ticket = Table::Link.key(write.number);
        let [account_record, link_record] = [Table::Account, Table::Link].map(Table::record);
        let rows = client.execute(link, &[&account, &write.version, &account_record, &ticket, &link_record]).await?;
        ensure!(rows == 1, "version mismatch");
        Ok(())
    }

    async fn read(&self, worker: usize, account: usize) -> anyhow::Result<()> {
        let Connection { client, read, .. } = &self.connections[worker];
        client.query_one(read, &[&Table::Account.key(account)]).await?;
        Ok(())
    }

    async fn check(&mut self) -> anyhow::Result<()> {
        let port = self.port;
        let servers = &mut self.servers;
        poll_until("the PostgreSQL standbys", READY_TIMEOUT, async || {
            servers.iter_mut().try_for_each(Server::check)?;
            let client = connect(port).await?;
            let query = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' \
                             AND sync_state = 'quorum' AND flush_lsn >= pg_current_wal_flush_lsn()";
            let count: i64 = client.query_one(query, &[]).await?.get(0);
            ensure!(count == STANDBYS, "{count} of {STANDBYS} standbys have caught up");
            Ok(())
        })
        .await
    }

    fn pids(&self) -> Vec<u32> {
        self.servers.iter().filter_map(Server::pid).collect()
    }
}

/// The user to run PostgreSQL as. `None` unless this process is root, which PostgreSQL refuses.
fn user() -> anyhow::Result<Option<User>> {
    if !rustix::process::geteuid().is_root() {
        return Ok(None);
    }
    let passwd = std::fs::read_to_string("/etc/passwd").context("read /etc/passwd")?;
    let found = find_user(&passwd, "postgres").or_else(|| find_user(&passwd, "nobody"));
    let message = "PostgreSQL cannot run as root, and neither user `postgres` nor `nobody` exists; run as another user";
    found.map(Some).context(message)
}

fn find_user(passwd: &str, name: &str) -> Option<User> {
    let line = passwd.lines().find(|line| line.split(':').next() == Some(name))?;
    let mut numbers = line.split(':').skip(2).map(str::parse);
    Some(User { uid: numbers.next()?.ok()?, gid: numbers.next()?.ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_lookup_matches_full_name() {
        let passwd = "root:x:0:0::/:/bin/sh\npostgres2:x:7:8::/:/bin/sh\npostgres:x:104:112::/:/bin/sh\n";
        assert_eq!(find_user(passwd, "postgres"), Some(User { uid: 104, gid: 112 }));
        assert_eq!(find_user(passwd, "post"), None);
    }
}
