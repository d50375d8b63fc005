//! Loads and validates everything that a start needs.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kindred_config::region_keys::KekFile;
use kindred_config::{Config, Mode, OFF, Overrides};
use kindred_core::cluster::version::Build;
use kindred_node::{Limits, Plaintext, WebhookEndpoint};
use kindred_process::open_files;
use kindred_wire::net::Net;
use kindred_wire::tasks::CriticalTasks;
use kindred_wire::tls::Tls;
use tokio::sync::Notify;

use crate::{backend, drill, hosts_file};

/// Everything that startup needs, loaded and validated without changing any file.
pub(crate) struct Setup {
    pub(crate) build: Build,
    pub(crate) config: Config,
    pub(crate) keks: KekFile,
    pub(crate) transport: Transport,
    /// The configured limits, lowered to fit the limit on open files.
    pub(crate) limits: Limits,
    /// Taken when the listener starts.
    pub(crate) backend: Option<kindred_backend::Options>,
    pub(crate) webhooks: Vec<Arc<dyn WebhookEndpoint>>,
    pub(crate) is_drill: bool,
    pub(crate) has_instance_credentials: bool,
    pub(crate) warnings: Vec<String>,
}

impl Setup {
    pub(crate) fn load(file: &Path, overrides: Overrides, build: Build) -> anyhow::Result<Self> {
        let mut config = Config::load(file, overrides)?;
        let keks = KekFile::for_node(&config.cluster)?;
        let transport = Transport::new(&config)?;
        config.check_data_dir()?;
        let limits = config.limits.for_node();
        let mut warnings = config.preflight(&keks)?;
        let mut webhooks = backend::webhooks(&config)?;
        let is_drill = drill::is_drill(&config.node.data_dir);
        if is_drill {
            drill::isolate(&mut config);
            webhooks.clear();
            warnings.push("this is a drill: the node talks to no other, sends no webhooks and archives nothing".into());
        }
        let mut setup = Self {
            build,
            config,
            keks,
            transport,
            limits,
            backend: None,
            webhooks,
            is_drill,
            has_instance_credentials: false,
            warnings,
        };
        let warning = setup.prepare_listeners()?;
        setup.warnings.extend(warning);
        Ok(setup)
    }

    /// Sets `backend` and `limits` for the next run. Returns a warning if it has lowered the limits.
    pub(crate) fn prepare_listeners(&mut self) -> anyhow::Result<Option<String>> {
        self.backend = backend::options(&self.config)?;
        self.limits = self.config.limits.for_node();
        fit_open_files(&self.config, &mut self.limits, self.backend.as_mut())
    }
}

fn fit_open_files(
    config: &Config,
    limits: &mut Limits,
    backend: Option<&mut kindred_backend::Options>,
) -> anyhow::Result<Option<String>> {
    let mut listeners = vec![
        ("limits.connections_max", &mut limits.connections_max),
        ("limits.node_connections_max", &mut limits.node_connections_max),
    ];
    if config.listen.web != OFF {
        listeners.push(("listen.web", &mut limits.web_connections_max));
    }
    listeners.extend(backend.map(|backend| ("listen.backend", &mut backend.connections_max)));
    let reserved = usize::from(kindred_rocks::OPEN_FILES_MAX)
        + kindred_node::operations::CONNECTIONS_MAX
        + config.cluster.peers.len();
    open_files::fit(reserved, &mut listeners)
}

pub(crate) struct Transport {
    pub(crate) net: Arc<dyn Net>,
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) plaintext: Option<Plaintext>,
}

impl Transport {
    fn new(config: &Config) -> anyhow::Result<Self> {
        let section = config.tls.as_ref().context("missing [tls] section")?;
        let tcp = hosts_file::tcp(config.listen.hosts_file.clone());
        if section.mode == Mode::Plaintext {
            let plaintext = Some(Plaintext { gateway: section.granted_role()? });
            return Ok(Self { net: tcp, tls: None, plaintext });
        }
        let tls = Tls::node(tcp, section.files()?, section.role_mapping()?, &config.node.name);
        let tls = Arc::new(tls.context("tls")?);
        Ok(Self { net: tls.clone(), tls: Some(tls), plaintext: None })
    }

    /// Reloads the certificates periodically and whenever `reload` is notified.
    pub(crate) fn watch_certificates(&self, interval: Duration, reload: Arc<Notify>, tasks: &CriticalTasks) {
        if let Some(tls) = &self.tls {
            tracing::info!(identity = %tls.subject(), "mutual TLS enabled");
            tasks.spawn("certificate reload", tls.clone().reload_loop(interval, reload));
        } else {
            tracing::warn!("TLS is disabled: every client that reaches a listener is granted its role");
        }
    }
}

/// The network over which the node reaches its peers.
pub fn peer_net(config: &Config) -> anyhow::Result<Arc<dyn Net>> {
    Ok(Transport::new(config)?.net)
}
