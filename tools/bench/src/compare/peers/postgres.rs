//! A PostgreSQL primary with two streaming standbys. A commit waits for a flush on the primary and one standby
//! (`synchronous_standby_names = 'ANY 1 (*)'`). Calls that share a connection are pipelined.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use kindred_launcher::free_ports;
use tokio_postgres::{Client, NoTls, Statement};

use super::process::{self, Server, User, as_user, poll_until, run};
use super::store::{Store, Table, Write};

const STANDBYS: i64 = 2;
const CONNECTIONS_MAX: usize = 1_100;
const READY_TIMEOUT: Duration = Duration::from_secs(30);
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
    calls_per_connection: usize,
}

struct Connection {
    client: Client,
    load_accounts: Statement,
    load_links: Statement,
    link: Statement,
    read: Statement,
}

impl Postgres {
    /// Creates and starts the primary and standbys in `dir`. `bin` contains the PostgreSQL programs.
    pub(crate) async fn start(bin: &Path, dir: &Path, user: Option<User>) -> anyhow::Result<Self> {
        std::fs::create_dir_all(dir)?;
        if let Some(User { uid, gid }) = user {
            std::os::unix::fs::chown(dir, Some(uid), Some(gid))?;
        }
        let ports = free_ports(3)?;
        let data = |number: usize| dir.join(format!("p{number}"));
        let mut initdb = as_user(&bin.join("initdb"), user);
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
        let mut postgres =
            Self { connections: Vec::new(), servers: Vec::new(), port: ports[0], calls_per_connection: 1 };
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
        Ok(postgres)
    }

    fn connection(&self, worker: usize) -> Result<&Connection, String> {
        self.connections.get(worker / self.calls_per_connection).ok_or_else(|| "no connection".to_owned())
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
    let load_accounts = client.prepare("INSERT INTO account SELECT unnest($1::text[]), 1, $2::bytea").await?;
    let load_links = client.prepare("INSERT INTO link SELECT unnest($1::text[]), $2::bytea").await?;
    let link = client.prepare(LINK).await?;
    let read = client.prepare("SELECT version, record FROM account WHERE id = $1").await?;
    Ok(Connection { client, load_accounts, load_links, link, read })
}

fn error_label(error: &tokio_postgres::Error) -> String {
    error.code().map_or_else(|| "connection lost".to_owned(), |state| format!("SQLSTATE {}", state.code()))
}

fn expect_one_row(rows: u64) -> Result<(), String> {
    if rows == 1 { Ok(()) } else { Err("version mismatch".to_owned()) }
}

impl Store for Postgres {
    async fn prepare(&mut self, in_flight: usize) -> anyhow::Result<()> {
        let count = in_flight.div_ceil(self.calls_per_connection);
        while self.connections.len() < count {
            self.connections.push(connect_and_prepare(self.port).await?);
        }
        // Each idle connection holds a server process.
        self.connections.truncate(count);
        Ok(())
    }

    /// PostgreSQL has one process per connection, so the number of connections is its thread setting.
    async fn configure(&mut self, calls_per_connection: u32) -> anyhow::Result<()> {
        self.calls_per_connection = calls_per_connection as usize;
        Ok(())
    }

    async fn load(&self, worker: usize, table: Table, keys: Vec<String>) -> Result<(), String> {
        let connection = self.connection(worker)?;
        let insert = if table == Table::Account { &connection.load_accounts } else { &connection.load_links };
        let result = connection.client.execute(insert, &[&keys, &table.record()]).await;
        result.map(drop).map_err(|error| error_label(&error))
    }

    async fn link(&self, worker: usize, write: Write) -> Result<(), String> {
        let Connection { client, link, .. } = self.connection(worker)?;
        let account = Table::Account.key(write.account);
        let ticket = Table::Link.key(write.link);
        let version = i64::try_from(write.version).unwrap_or(i64::MAX);
        let result =
            client.execute(link, &[&account, &version, &Table::Account.record(), &ticket, &Table::Link.record()]).await;
        expect_one_row(result.map_err(|error| error_label(&error))?)
    }

    async fn read(&self, worker: usize, account: usize) -> Result<(), String> {
        let connection = self.connection(worker)?;
        let found = connection.client.query_one(&connection.read, &[&Table::Account.key(account)]).await;
        found.map(|_| ()).map_err(|error| error_label(&error))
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
pub(crate) fn user() -> anyhow::Result<Option<User>> {
    if !rustix::process::geteuid().is_root() {
        return Ok(None);
    }
    let passwd = std::fs::read_to_string("/etc/passwd").context("read /etc/passwd")?;
    let found = process::user(&passwd, "postgres").or_else(|| process::user(&passwd, "nobody"));
    let message = "PostgreSQL cannot run as root, and neither user `postgres` nor `nobody` exists; run as another user";
    found.map(Some).context(message)
}

/// Debian's PostgreSQL program directories, newest version first.
pub(crate) fn bin_directories() -> Vec<PathBuf> {
    let entries = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let version = |path: &PathBuf| path.file_name().and_then(|name| name.to_str()?.parse::<u32>().ok());
    let mut found: Vec<_> = entries.map(|entry| entry.path()).filter(|path| version(path).is_some()).collect();
    found.sort_by_key(|path| std::cmp::Reverse(version(path)));
    found.into_iter().map(|path| path.join("bin")).collect()
}
