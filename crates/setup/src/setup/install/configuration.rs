//! The configuration files of the services, and the app's settings.

use std::fmt::Display;
use std::path::PathBuf;

use kindred_config::{Bootstrap, Config, Listen, Tls, Webhook};
use kindred_wire::caller::Role;
use serde_json::json;

use super::caddy;
use super::generated::Generated;
use super::memory::Memory;
use super::owners::Owners;
use crate::deployment::bundle::{self, Bundle, Reader};
use crate::deployment::files::{self, Access};
use crate::deployment::layout::Layout;
use crate::deployment::{Deployment, Port, Proxy};

/// Each round leaves a tombstone, which every later backup carries.
const PROBE_INTERVAL: &str = "5m";
const OIDC_CLIENT: &str = "app";

type Variables = Vec<(&'static str, String)>;

pub(super) fn write(
    layout: &Layout,
    deployment: &Deployment,
    bundle: &Bundle,
    owners: &Owners,
    memory: Memory,
    generated: &mut Generated,
) -> anyhow::Result<()> {
    let mut write = |name, overrides, text: String, access| {
        let head = format!("# Written by `kindred setup`. Put your own settings in {overrides}.\n");
        generated.write(&layout.config(name), &(head + &text), access)
    };
    // A webhook's URL may hold a token.
    let text = node(layout, deployment)?.to_toml()?;
    write("kindred.toml", bundle::NODE_OVERRIDES, text, owners.access(Reader::Supervisor))?;
    let variables = gateway(layout, deployment, memory);
    write("gateway.env", bundle::GATEWAY_OVERRIDES, environment(&variables), Access::PUBLIC)?;
    write("probe.env", bundle::PROBE_OVERRIDES, environment(&probe(layout, deployment)), Access::PUBLIC)?;
    write("Caddyfile", "the file that imports this one", caddy::sites(deployment, memory), Access::PUBLIC)?;
    if deployment.runs_oidc() {
        let text = oidc(layout, deployment) + bundle.file(bundle::OIDC_OVERRIDES)?;
        write("kindred-oidc.toml", bundle::OIDC_OVERRIDES, text, owners.access(Reader::Oidc))?;
        // The image's variables would override the file, and open the port to the network.
        let variables = vec![
            ("KINDRED_OIDC_LISTEN", deployment.machine.listen(Port::Oidc).to_string()),
            ("KINDRED_OIDC_DATA_DIR", show(layout.oidc_dir())),
            ("KINDRED_OIDC_BACKUP_EXCHANGE", show(layout.oidc_exchange())),
        ];
        write("oidc.env", bundle::OIDC_VARIABLES, environment(&variables), Access::PUBLIC)?;
    }
    let bucket = environment(&bucket_variables(bundle)?);
    let head = "# Written by `kindred setup`, from --backup-credentials.\n";
    files::write(&layout.config("node.env"), &format!("{head}{bucket}"), Access::PRIVATE)?;
    let app = environment(&app_variables(layout, deployment, bundle)?);
    files::write(&layout.config("app.env"), &app, Access::PRIVATE).map(drop)
}

/// What the node needs to archive its log. The operator's file may be in a form that only a shell reads.
fn bucket_variables(bundle: &Bundle) -> anyhow::Result<Vec<(String, String)>> {
    let mut variables = files::parse_variables(bundle.file(bundle::BACKUP_CREDENTIALS)?)?;
    variables.retain(|(name, _)| {
        name.starts_with("AWS_") || name == "KINDRED_INSTANCE_CREDENTIALS" || name.to_uppercase().ends_with("_PROXY")
    });
    Ok(variables)
}

fn node(layout: &Layout, Deployment { shared, machine, .. }: &Deployment) -> anyhow::Result<Config> {
    let address = machine.advertised(Port::Peer).to_string();
    let mut peers = machine.peers.clone();
    if peers.is_empty() {
        peers.insert(machine.name.clone(), address.clone());
    }
    let keys = layout.config(bundle::REGION_KEYS);
    let mut config =
        Config::new(&machine.name, &machine.region, layout.node_dir(), shared.regions.clone(), peers, keys)?;
    config.node.zone.clone_from(&machine.zone);
    config.node.address = Some(address);
    config.listen = Listen {
        gateway: machine.listen(Port::Client).to_string(),
        node: machine.listen(Port::Peer).to_string(),
        operations: machine.listen(Port::NodeMetrics).to_string(),
        backend: machine.listen(Port::Backend).to_string(),
        // The agent lists the private address here once there are other machines.
        hosts_file: Some(layout.hosts()),
        ..Listen::default()
    };
    // The agent forms the cluster once. A node that loses its data must not form another.
    config.cluster.bootstrap = Bootstrap::Manual;
    let identity = layout.tls(Role::Node);
    config.tls = Some(Tls { reload_interval_ms: 1_000, ..Tls::mutual(identity) });
    // So that adding a region needs no restart.
    config.raft = config.raft.with_multi_region_timings();
    config.backend.keys = Some(layout.config(bundle::BACKEND_KEYS));
    if let Some(url) = shared.webhook.clone() {
        let secret = layout.config(bundle::WEBHOOK_SECRET);
        config.webhooks.insert("app".to_owned(), Webhook { url, secret, ca: None, types: Vec::new() });
    }
    Ok(config)
}

fn gateway(layout: &Layout, deployment @ Deployment { shared, machine, .. }: &Deployment, memory: Memory) -> Variables {
    let tls = layout.tls(Role::Gateway);
    let mut variables = vec![
        ("KINDRED_ADDRESS", machine.local(Port::Client).to_string()),
        ("KINDRED_GATEWAY_ADDRESS_FILE", show(layout.addresses())),
        ("KINDRED_CERT", show(tls.certificate)),
        ("KINDRED_KEY", show(tls.key)),
        ("KINDRED_CACERT", show(tls.trust)),
        ("KINDRED_GATEWAY_NAME", machine.name.clone()),
        ("KINDRED_GATEWAY_HOME_REGION", machine.region.clone()),
        ("KINDRED_GATEWAY_LISTEN", machine.listen(Port::Gateway).to_string()),
        ("KINDRED_GATEWAY_LISTEN_OPERATIONS", machine.listen(Port::GatewayMetrics).to_string()),
        ("KINDRED_GATEWAY_PUBLIC_URL", shared.url()),
        ("KINDRED_GATEWAY_TRUSTED_PROXY", trusted_proxies(deployment).join(",")),
        ("KINDRED_GATEWAY_ALLOW_ORIGIN", origins(deployment).join(",")),
        ("KINDRED_GATEWAY_JWT_ISSUER", shared.issuer.clone()),
        ("KINDRED_GATEWAY_JWT_AUDIENCE", shared.audience.clone()),
        ("KINDRED_GATEWAY_JWKS", shared.jwks.clone()),
        ("KINDRED_GATEWAY_ACCOUNT_CLAIM", shared.account_claim.clone()),
        ("KINDRED_GATEWAY_DPOP_NONCE_KEY", show(layout.config(bundle::DPOP_NONCE_KEY))),
        ("KINDRED_GATEWAY_STATE_FILE", show(layout.gateway_dir().join("state"))),
        ("KINDRED_GATEWAY_STATUS_PAGE", "true".to_owned()),
        // The machine's proxy has no other gateway, so its devices wait for the next process.
        ("KINDRED_GATEWAY_MAX_DRAIN_TIME", "0s".to_owned()),
    ];
    // Another proxy may need a connection for each device.
    if shared.proxy == Proxy::Caddy {
        variables.push(("KINDRED_GATEWAY_MAX_CONNECTIONS", memory.gateway_connections().to_string()));
    }
    variables
}

fn probe(layout: &Layout, deployment: &Deployment) -> Variables {
    let origin = origins(deployment).into_iter().find(|origin| !origin.contains('*'));
    let tls = layout.tls(Role::Gateway);
    vec![
        ("KINDRED_PROBE_ADDRESS", deployment.machine.local(Port::Client).to_string()),
        ("KINDRED_CERT", show(tls.certificate)),
        ("KINDRED_KEY", show(tls.key)),
        ("KINDRED_CACERT", show(tls.trust)),
        ("KINDRED_PROBE_URL", deployment.shared.url()),
        ("KINDRED_PROBE_ORIGIN", origin.unwrap_or_default()),
        ("KINDRED_PROBE_KEY_FILE", show(layout.config(bundle::PROBE_KEY))),
        ("KINDRED_PROBE_REGISTERED", "true".to_owned()),
        ("KINDRED_PROBE_INTERVAL", PROBE_INTERVAL.to_owned()),
        ("KINDRED_PROBE_LISTEN_OPERATIONS", deployment.machine.listen(Port::ProbeMetrics).to_string()),
    ]
}

/// The provider is no Rust program, so its file has no type here. JSON strings and their arrays are also TOML.
fn oidc(layout: &Layout, deployment @ Deployment { shared, machine, .. }: &Deployment) -> String {
    let app = shared.oidc_redirect_uris.first().and_then(|uri| reqwest::Url::parse(uri).ok());
    format!(
        r#"issuer = {issuer}
listen = "{listen}"
data_dir = {data_dir}
trusted_proxies = {proxies}

[kindred]
gateway_url = {gateway}
backend_url = ["https://{backend}"]
backend_key = {{ file = {backend_key} }}
ca_file = {ca}

[[clients]]
client_id = "{OIDC_CLIENT}"
client_name = {name}
client_secret = {{ file = {secret} }}
redirect_uris = {redirects}
"#,
        issuer = json!(oidc_issuer(deployment)),
        listen = machine.listen(Port::Oidc),
        data_dir = json!(layout.oidc_dir()),
        proxies = json!(trusted_proxies(deployment)),
        gateway = json!(shared.url()),
        backend = machine.local(Port::Backend),
        backend_key = json!(layout.config(bundle::OIDC_BACKEND_KEY)),
        ca = json!(layout.config(bundle::CA_CERTIFICATE)),
        name = json!(format!("{:.64}", app.as_ref().and_then(|url| url.host_str()).unwrap_or(OIDC_CLIENT))),
        secret = json!(layout.config(bundle::OIDC_CLIENT_SECRET)),
        redirects = json!(shared.oidc_redirect_uris),
    )
}

pub fn app_variables(layout: &Layout, deployment: &Deployment, bundle: &Bundle) -> anyhow::Result<Variables> {
    // The last word of the first line, which is the key in a line of `NAME KEY`.
    let secret = |name| {
        let mut lines = bundle.file(name)?.lines().filter(|line| !line.trim_start().starts_with('#'));
        anyhow::Ok(lines.find_map(|line| line.split_whitespace().next_back()).unwrap_or_default().to_owned())
    };
    let machine = &deployment.machine;
    let listen = machine.listen(Port::Backend);
    let backend = if listen.ip().is_unspecified() { machine.advertised(Port::Backend) } else { listen };
    let mut variables = vec![
        ("KINDRED_URL", deployment.shared.url()),
        ("KINDRED_BACKEND_URL", format!("https://{backend}")),
        ("KINDRED_BACKEND_CA", show(layout.config(bundle::CA_CERTIFICATE))),
        ("KINDRED_BACKEND_KEY", secret(bundle::BACKEND_KEYS)?),
        ("KINDRED_WEBHOOK_SECRET", secret(bundle::WEBHOOK_SECRET)?),
    ];
    if let Some(issuer) = oidc_issuer(deployment) {
        variables.push(("OIDC_ISSUER", issuer));
        variables.push(("OIDC_CLIENT_ID", OIDC_CLIENT.to_owned()));
        variables.push(("OIDC_CLIENT_SECRET", secret(bundle::OIDC_CLIENT_SECRET)?));
    }
    Ok(variables)
}

fn oidc_issuer(deployment: &Deployment) -> Option<String> {
    deployment.shared.oidc_domain.as_ref().map(|domain| format!("https://{domain}"))
}

fn origins(deployment: &Deployment) -> Vec<String> {
    let own = std::iter::once(deployment.shared.url()).chain(oidc_issuer(deployment));
    deployment.shared.origins.iter().cloned().chain(own).collect()
}

fn trusted_proxies(Deployment { shared, machine, .. }: &Deployment) -> Vec<String> {
    let caddy = Some(machine.local(Port::Gateway).ip()).filter(|ip| shared.proxy == Proxy::Caddy && !ip.is_loopback());
    let local = ["127.0.0.1".to_owned(), "::1".to_owned()].into_iter().chain(caddy.map(|ip| ip.to_string()));
    local.chain(shared.trusted_proxies.iter().cloned()).collect()
}

/// Quotes only where needed, because `docker run --env-file` would keep the quotes.
fn environment(variables: &[(impl Display, String)]) -> String {
    let is_plain =
        |value: &str| value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-+=/:.,[]".contains(&byte));
    let escape = |value: &str| value.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "\\$");
    let lines = variables.iter().map(|(name, value)| match value {
        _ if is_plain(value) => format!("{name}={value}\n"),
        _ if value.contains(['\'', '\\']) => format!("{name}=\"{}\"\n", escape(value)),
        _ => format!("{name}='{value}'\n"),
    });
    lines.collect()
}

fn show(path: PathBuf) -> String {
    path.display().to_string()
}
