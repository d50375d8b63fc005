//! `kindred setup join`: redeems an invitation.

use std::io::Read as _;
use std::time::Duration;

use anyhow::Context as _;
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::hex;
use kindred_process::output::{Exit, Output, exit};
use kindred_wire::pb::admin::v1::Machine;
use rcgen::KeyPair;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::input::machine::MachineFlags;
use super::install::identity::NewIdentity;
use super::install::{Installer, preflight};
use crate::deployment::files::{self, Access};
use crate::deployment::invitation::{Admission, Channel, Invitation, JoinReply, JoinRequest};
use crate::deployment::layout::Layout;
use crate::deployment::limits::JOIN_TIMEOUT;
use crate::deployment::{PendingStep, Port, now_s};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const INPUT_BYTES_MAX: u64 = 4_096;
/// Holds the machine's key until its other files are written, so that a repeated command is the same machine.
const PENDING_KEY: &str = "joining.key";
const NEW_INVITATION: &str = "get a new one with `kindred setup invite`";

#[derive(clap::Args)]
pub(super) struct Args {
    /// The invitation from `kindred setup invite`, or `-` to read it from standard input.
    invitation: String,
    /// If this machine is already set up, stop its services and move its data and secrets aside.
    #[arg(long)]
    reset: bool,
    #[command(flatten)]
    machine: MachineFlags,
}

pub(super) async fn run(layout: &Layout, args: &Args, output: Output) -> anyhow::Result<()> {
    let invitation = read_invitation(&args.invitation).map_err(Exit::usage)?;
    let id = Some(hex(&invitation.id()));
    let installer = Installer::begin(layout, args.machine.no_start)?;
    let key_path = layout.config(PENDING_KEY);
    if let Some(mut joined) = installer.existing.clone().filter(|existing| existing.machine.invitation == id) {
        files::remove(&key_path)?;
        args.machine.change(&mut joined.shared, &mut joined.machine)?;
        return installer.write(installer.stored_bundle(joined.shared)?, joined.machine, None)?.start(output).await;
    }
    if invitation.path(layout).exists() {
        return Err(Exit::usage("this machine has issued the invitation; run the command on the new machine"));
    }
    if !args.reset {
        installer.require_unused("to move its data aside and join with none, add --reset")?;
    }
    let previous = installer.existing.as_ref().map(|existing| &existing.machine);
    let mut machine = args.machine.new_machine(previous, "", false)?;
    preflight::check_ports(&machine, previous)?;
    if !key_path.exists() {
        files::write(&key_path, &KeyPair::generate()?.serialize_pem(), Access::PRIVATE)?;
    }
    let key = KeyPair::from_pem(&files::read(&key_path)?).with_context(|| key_path.display().to_string())?;

    let tcp = connect(&invitation).await?;
    machine.private_address = Some(args.machine.private_address.unwrap_or(tcp.local_addr()?.ip()));
    let request = JoinRequest {
        name: machine.name.clone(),
        region: args.machine.region.clone().or(previous.map(|it| it.region.clone())),
        address: machine.advertised(Port::Client),
        public_key: key.public_key_raw().to_vec(),
        retry_secret: hex(&sha256(&[b"kindred/invitation/retry", key.serialized_der()]).0),
        now_s: now_s(),
        supports: kindred_core::cluster::version::ClusterVersion::LATEST.0,
    };
    let (mut channel, reply) = exchange(&invitation, tcp, &request).await?;
    if matches!(reply, Err((exit::REFUSED, _))) {
        // The cluster may have removed the key after an earlier attempt.
        files::remove(&key_path)?;
    }
    let Admission { mut bundle, region, machines, peers } = reply.map_err(|(code, cause)| Exit::error(code, cause))?;
    bundle.check()?;

    args.machine.apply_shared(&mut bundle.settings);
    machine.region = region;
    machine.peers = peers;
    machine.invitation = id;
    let machines = machines.into_iter().map(|(name, der, address)| Machine { name, certificate: der.into(), address });
    let identity = NewIdentity { key, machines: machines.collect(), step: PendingStep::Join };
    let installed = installer.write(bundle, machine, Some(identity))?;
    files::remove(&key_path)?;
    // Without the acknowledgement, the invitation stays bound to this machine until it expires.
    _ = channel.send(&()).await;
    installed.start(output).await
}

fn read_invitation(argument: &str) -> anyhow::Result<Invitation> {
    if argument != "-" {
        return Invitation::parse(argument);
    }
    let mut bytes = Vec::new();
    std::io::stdin().take(INPUT_BYTES_MAX).read_to_end(&mut bytes)?;
    Invitation::parse(&String::from_utf8_lossy(&bytes))
}

async fn connect(Invitation { address, .. }: &Invitation) -> anyhow::Result<TcpStream> {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    connected.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into())).map_err(|error| match error.kind() {
        std::io::ErrorKind::ConnectionRefused => Exit::refused(format!(
            "{address} has no open invitation, so this one has probably expired or been used; {NEW_INVITATION}. If it \
             is new, check that the agent runs there, and that no firewall rejects the port"
        )),
        _ => Exit::unavailable(format!(
            "cannot reach the inviting machine at {address}: {error}; allow the ports that `kindred setup invite` has \
             named, and run the command again"
        )),
    })
}

async fn exchange(invitation: &Invitation, tcp: TcpStream, sent: &JoinRequest) -> anyhow::Result<(Channel, JoinReply)> {
    let address = invitation.address;
    let interrupted = |cause: anyhow::Error| {
        Exit::unavailable(format!("the exchange with {address} was interrupted ({cause:#}); run the command again"))
    };
    let exchange = async {
        let mut channel = invitation.connect(tcp).await.map_err(|_| {
            Exit::refused(format!("{address} refused the invitation, which has expired or been used; {NEW_INVITATION}"))
        })?;
        channel.send(sent).await.map_err(interrupted)?;
        let reply = channel.receive().await.map_err(interrupted)?;
        Ok((channel, reply))
    };
    timeout(JOIN_TIMEOUT, exchange).await.map_err(|elapsed| interrupted(elapsed.into()))?
}
