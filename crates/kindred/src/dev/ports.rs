//! Chooses each port of `kindred dev`: from a flag, else from the data directory, else the default, else a free one.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use anyhow::{Context as _, bail};
use kindred_config::{Listen, OFF};
use kindred_launcher::cluster::{REGIONS, StoredLayout};
use kindred_launcher::free_ports;
use kindred_process::output::Exit;

/// The port of the CLI's default `--address`.
const DEFAULT_PORT: u16 = 7400;
/// The distance between the ports of consecutive nodes.
const NODE_STRIDE: u16 = 10;
/// The web port's distance from the gateway port. It skips 7403 and 7404, where `kindred edge` usually listens.
const WEB_OFFSET: u16 = 5;
/// The backend port's distance from the gateway port.
const BACKEND_OFFSET: u16 = 6;
/// The default port of `kindred gateway`.
const DEFAULT_PUBLIC_PORT: u16 = 7480;

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Ports of the first node (the others add 10 and 20; 0 picks free ports)")]
pub(super) struct PortArgs {
    /// Client API port. Also moves the ports below [default: 7400 if it is free].
    #[arg(long, visible_alias = "gateway-port", value_name = "PORT")]
    port: Option<u16>,
    /// Node-to-node port [default: --port plus 1].
    #[arg(long, value_name = "PORT")]
    node_port: Option<u16>,
    /// Port for health checks and metrics [default: --port plus 2].
    #[arg(long, value_name = "PORT")]
    operations_port: Option<u16>,
    /// Port for public keys [default: --port plus 5].
    #[arg(long, value_name = "PORT")]
    web_port: Option<u16>,
    /// Port for the backend API [default: --port plus 6 if it is free].
    #[arg(long, value_name = "PORT")]
    backend_port: Option<u16>,
}

impl PortArgs {
    pub(super) fn picks_free_ports(&self) -> bool {
        self.port == Some(0)
    }
}

/// The nodes' addresses, reserved against other `kindred dev` processes until this is dropped.
#[derive(Default)]
pub(super) struct Ports {
    /// In region order.
    pub(super) addresses: Vec<Listen>,
    chosen: BTreeSet<u16>,
    /// A node binds its TCP port only later, and releases it when killed. The UDP port of the same number is the lock.
    locks: Vec<UdpSocket>,
}

impl Ports {
    pub(super) fn reserve(args: &PortArgs, stored: Option<&StoredLayout>) -> anyhow::Result<Self> {
        let mut ports = Self::default();
        for (node, shift) in (0..REGIONS.len()).zip((0..).step_by(NODE_STRIDE.into())) {
            let stored = stored.and_then(|stored| stored.addresses.get(node));
            let mut choose = |flag, value: Option<u16>, offset: u16, stored: Option<&String>| {
                let port = match (value, args.port, stored) {
                    (Some(first), ..) => ports.requested(flag, first, shift),
                    (None, Some(first), _) => ports.requested("--port", first, shift + offset),
                    (None, None, Some(address)) => ports.remembered(address),
                    (None, None, None) => ports.preferred(DEFAULT_PORT + shift + offset),
                };
                port.map(|port| format!("{}:{port}", Ipv4Addr::LOCALHOST))
            };
            let listen = Listen {
                gateway: choose("--port", args.port, 0, stored.map(|listen| &listen.gateway))?,
                node: choose("--node-port", args.node_port, 1, stored.map(|listen| &listen.node))?,
                operations: choose("--operations-port", args.operations_port, 2, stored.map(|l| &l.operations))?,
                web: choose("--web-port", args.web_port, WEB_OFFSET, stored.map(|listen| &listen.web))?,
                backend: OFF.into(),
                hosts_file: None,
            };
            ports.addresses.push(listen);
        }
        Ok(ports)
    }

    /// Chooses the public gateway's port. It has no fixed distance from `--port`, which therefore never needs it free.
    pub(super) fn public(&mut self, flag: Option<u16>, args: &PortArgs, stored: Option<&str>) -> anyhow::Result<u16> {
        match (flag, args.port, stored) {
            (Some(port), ..) => self.requested("--public-port", port, 0),
            (None, Some(0), _) => self.any(),
            (None, None, Some(address)) => self.remembered(address),
            (None, ..) => self.preferred(DEFAULT_PUBLIC_PORT),
        }
    }

    /// Chooses the console's port. It is not remembered, because the console's URL changes with every start anyway.
    pub(super) fn console(&mut self, flag: Option<u16>, args: &PortArgs) -> anyhow::Result<u16> {
        match (flag, args.port) {
            (Some(port), _) => self.requested("--console-port", port, 0),
            (None, Some(0)) => self.any(),
            (None, _) => self.preferred(kindred_console::DEFAULT_PORT),
        }
    }

    /// Chooses the backend API's ports. They come last, so that their defaults never take a port that a flag names.
    pub(super) fn reserve_backend(&mut self, args: &PortArgs, stored: Option<&StoredLayout>) -> anyhow::Result<()> {
        for (node, shift) in (0..REGIONS.len()).zip((0..).step_by(NODE_STRIDE.into())) {
            let stored = stored.and_then(|stored| stored.addresses.get(node)).filter(|listen| listen.backend != OFF);
            let usual = args.port.unwrap_or(DEFAULT_PORT).checked_add(shift + BACKEND_OFFSET);
            let port = match (args.backend_port, args.port, stored, usual) {
                (Some(first), ..) => self.requested("--backend-port", first, shift),
                (None, None, Some(stored), _) => self.remembered(&stored.backend),
                (None, Some(0), ..) | (.., None) => self.any(),
                (.., Some(port)) => self.preferred(port),
            }?;
            self.addresses[node].backend = format!("{}:{port}", Ipv4Addr::LOCALHOST);
        }
        Ok(())
    }

    fn requested(&mut self, flag: &str, first: u16, offset: u16) -> anyhow::Result<u16> {
        if first == 0 {
            return self.any();
        }
        let Some(port) = first.checked_add(offset) else {
            return Err(Exit::usage(format!("{flag} {first} needs ports above 65535; choose a lower one")));
        };
        match self.take(port) {
            Ok(()) => Ok(port),
            Err(error) => bail!("{flag} {first} needs port {port}: {error}; choose another, or 0 for free ports"),
        }
    }

    fn remembered(&mut self, address: &str) -> anyhow::Result<u16> {
        let invalid = || format!("the stored address `{address}` is invalid; choose new ports with --port");
        let port = address.parse::<SocketAddr>().with_context(invalid)?.port();
        match self.take(port) {
            Ok(()) => Ok(port),
            Err(error) => bail!(
                "the cluster in --data uses port {port}: {error}; stop the program that listens there, which may be \
                 this same cluster, or choose new ports with --port"
            ),
        }
    }

    fn preferred(&mut self, port: u16) -> anyhow::Result<u16> {
        if self.lock(port) && self.take(port).is_ok() { Ok(port) } else { self.any() }
    }

    fn any(&mut self) -> anyhow::Result<u16> {
        // `free_ports` skips locked ports, and locks the one that it returns.
        let port = free_ports(1)?.into_iter().find(|port| self.take(*port).is_ok());
        port.context("found no free loopback port; choose ports with --port")
    }

    /// Claims a port that the nodes can listen on. An unrelated UDP service on it is no obstacle.
    fn take(&mut self, port: u16) -> anyhow::Result<()> {
        if !self.chosen.insert(port) {
            bail!("another listener of this cluster has it");
        }
        self.lock(port);
        Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map(drop)?)
    }

    fn lock(&mut self, port: u16) -> bool {
        UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).map(|socket| self.locks.push(socket)).is_ok()
    }
}
