//! The flags that describe this machine, and how it runs the services.

use std::net::{IpAddr, SocketAddr, TcpListener};

use kindred_process::interfaces::Host;
use kindred_process::output::Exit;

use super::values::{self, or_empty};
use super::{set, set_list, set_optional};
use crate::deployment::{MachineSettings, Port, Proxy, SharedSettings, Supervisor};

#[derive(clap::Args)]
#[command(next_help_heading = "This machine")]
pub struct MachineFlags {
    /// The name of the machine and of its node, which cannot change [default: the host name].
    #[arg(long, value_parser = values::name)]
    name: Option<String>,
    /// The machine's region, which cannot change [default: main, or that of the inviting machine].
    #[arg(long, value_parser = values::name)]
    pub region: Option<String>,
    /// The machine's availability zone or rack.
    #[arg(long, value_parser = or_empty(values::name))]
    zone: Option<String>,
    /// The address at which other machines will reach this one [default: its address in a private network].
    #[arg(long, value_name = "IP")]
    pub private_address: Option<IpAddr>,
    /// What runs the services, which cannot change [default: systemd].
    #[arg(long, value_enum)]
    supervisor: Option<Supervisor>,
    /// The server image in the compose file [default: kindred:VERSION].
    #[arg(long, value_parser = or_empty(values::plain))]
    image: Option<String>,
    /// What serves public TLS [default: caddy].
    #[arg(long, value_enum)]
    proxy: Option<Proxy>,
    /// Addresses or networks of proxies and load balancers on other machines, comma-separated.
    #[arg(long, value_name = "CIDR", value_delimiter = ',', value_parser = or_empty(values::network))]
    trusted_proxy: Vec<String>,
    /// Where the gateway serves the proxy, over plain HTTP [default: 127.0.0.1:7480].
    #[arg(long, value_name = "IP:PORT")]
    gateway_listen: Option<SocketAddr>,
    /// Where the backend API serves your app, over HTTPS [default: 127.0.0.1:7404].
    #[arg(long, value_name = "IP:PORT")]
    backend_listen: Option<SocketAddr>,
    /// Whether this machine runs the provider of --oidc-domain [default: true, except on a machine that joins].
    #[arg(long, value_name = "BOOL")]
    run_oidc: Option<bool>,
    /// The first internal port. The others keep their distance from it [default: 7400].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1024..=i64::from(u16::MAX) - Port::Oidc as i64))]
    port: Option<u16>,
    /// Write the files, but start and stop nothing.
    #[arg(long)]
    pub no_start: bool,
}

impl MachineFlags {
    /// The settings of a machine that gets a new identity. It keeps the name and addresses of its `previous` one.
    pub fn new_machine(
        &self,
        previous: Option<&MachineSettings>,
        region: &str,
        is_first: bool,
    ) -> anyhow::Result<MachineSettings> {
        let detect = || Some(Host::inspect().ok()?.choose(None).ok()?.ip);
        let mut machine = MachineSettings {
            name: self.name.clone().or(previous.map(|it| it.name.clone())).map_or_else(host_name, Ok)?,
            region: self.region.as_deref().unwrap_or(region).to_owned(),
            zone: previous.map(|it| it.zone.clone()).unwrap_or_default(),
            private_address: self.private_address.or_else(|| previous?.private_address).or_else(detect),
            port: previous.map_or(7400, |it| it.port),
            gateway_listen: previous.and_then(|it| it.gateway_listen),
            backend_listen: previous.and_then(|it| it.backend_listen),
            runs_oidc: is_first || previous.is_some_and(|it| it.runs_oidc),
            peers: Default::default(),
            invitation: None,
        };
        self.apply(&mut machine)?;
        Ok(machine)
    }

    pub fn apply_shared(&self, settings: &mut SharedSettings) {
        set(&mut settings.supervisor, &self.supervisor);
        set_optional(&mut settings.image, &self.image);
        set(&mut settings.proxy, &self.proxy);
        set_list(&mut settings.trusted_proxies, &self.trusted_proxy);
    }

    /// Changes the settings of a machine that is already set up.
    pub fn change(&self, settings: &mut SharedSettings, machine: &mut MachineSettings) -> anyhow::Result<()> {
        let changes = [
            ("--name", self.name.as_ref().is_some_and(|name| *name != machine.name)),
            ("--region", self.region.as_ref().is_some_and(|region| *region != machine.region)),
            ("--supervisor", self.supervisor.is_some_and(|supervisor| supervisor != settings.supervisor)),
        ];
        if let Some((flag, _)) = changes.into_iter().find(|(_, is_changed)| *is_changed) {
            return Err(Exit::usage(format!(
                "{flag} cannot change on a machine that is set up; omit it, or replace the machine as \
                 docs/how-to/grow.md describes"
            )));
        }
        self.apply_shared(settings);
        self.apply(machine)
    }

    fn apply(&self, machine: &mut MachineSettings) -> anyhow::Result<()> {
        set(&mut machine.zone, &self.zone);
        set(&mut machine.port, &self.port);
        set(&mut machine.runs_oidc, &self.run_oidc);
        // A listener on the private address moves with it.
        for listen in [&mut machine.gateway_listen, &mut machine.backend_listen].into_iter().flatten() {
            if Some(listen.ip()) == machine.private_address {
                listen.set_ip(self.private_address.unwrap_or(listen.ip()));
            }
        }
        machine.private_address = self.private_address.or(machine.private_address);
        machine.gateway_listen = self.gateway_listen.or(machine.gateway_listen);
        machine.backend_listen = self.backend_listen.or(machine.backend_listen);
        match self.private_address {
            Some(ip) if ip.is_unspecified() || ip.is_multicast() || TcpListener::bind((ip, 0)).is_err() => {
                Err(Exit::usage(format!(
                    "--private-address: no interface of this machine has {ip}; `ip address` lists them. Machines must \
                     reach each other without NAT, as in a private network or a VPN"
                )))
            }
            _ => Ok(()),
        }
    }
}

fn host_name() -> anyhow::Result<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    values::name(name.trim()).map_err(|_| Exit::usage("the host name cannot be the machine's name; pass --name"))
}
