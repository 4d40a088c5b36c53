//! The nodes that a command connects to: from `--addr`, from `--config`, or from the cluster that the command finds.

mod command;
mod find;
mod own_cluster;
pub(crate) mod running;

use std::{
    net::{TcpStream, ToSocketAddrs as _},
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use wiber_net::login::{self, Login};
use wiber_protocol::{
    address::{self, host_and_port},
    config::{ConfigFile, NodeSpec},
    status::Role,
};

use self::running::RunningCluster;
pub(crate) use self::{
    find::{DEFAULT_CONFIG, SYSTEM_CONFIG, config_from_environment, config_in_current_folder},
    own_cluster::{NodeError, OwnCluster, ask_client_port, cluster_of},
};
use crate::{
    admin,
    exit::{UsageError, usage_error},
    runtime,
};

pub(crate) use self::command::{DEFAULT_DATA_ROOT, node_command, quoted};

/// Timeout for the check whether a node accepts connections.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The heading of these options in the help of every command.
const CONNECTION_HEADING: &str = "Options for the connection";

/// The command-line options that select the nodes.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct NodesOptions {
    /// Client addresses of nodes, instead of a configuration file
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        global = true, help_heading = CONNECTION_HEADING,
        conflicts_with = "config"
    )]
    pub addr: Vec<String>,
    /// The cluster's configuration file [default: the first of `WIBER_ADDR`, `WIBER_CONFIG`, config/cluster.yaml, the running
    /// `wiber up`, /etc/wiber/cluster.yaml]
    #[arg(long, value_name = "FILE", global = true, help_heading = CONNECTION_HEADING)]
    pub config: Option<PathBuf>,
    /// Connect with TLS, and trust this CA [default: `WIBER_TLS_CA`, else ca.pem in the configuration's `tls.dir`]
    #[arg(long, value_name = "FILE", global = true, help_heading = CONNECTION_HEADING)]
    tls_ca: Option<PathBuf>,
    /// Log in as this user [default: `WIBER_USER`]
    #[arg(long, value_name = "NAME", global = true, help_heading = CONNECTION_HEADING)]
    user: Option<String>,
    /// The file with the user's password [default: `WIBER_PASSWORD_FILE`, the text in `WIBER_PASSWORD`, or the user's file
    /// in `tls.dir`]
    #[arg(long, value_name = "FILE", global = true, help_heading = CONNECTION_HEADING)]
    password_file: Option<PathBuf>,
    /// The source is chosen once, so that a running command never changes to another cluster.
    #[arg(skip)]
    source: OnceLock<Source>,
}

/// Where the addresses of the nodes come from.
#[derive(Clone, Debug)]
enum Source {
    Addresses(Vec<NodeSpec>),
    File(PathBuf),
    Up(RunningCluster),
}

impl Source {
    fn file(&self) -> Option<&Path> {
        match self {
            Self::Addresses(_) => None,
            Self::File(config) | Self::Up(RunningCluster { config, .. }) => Some(config),
        }
    }
}

impl NodesOptions {
    /// Returns the selected nodes. The list is never empty. Each call reads the configuration file again.
    ///
    /// The first call also [installs](login::install) the TLS settings and the credentials of this process. That call
    /// fails if the nodes' cluster id differs from the `cluster_id` in the file.
    pub(crate) fn resolve(&self) -> Result<Vec<NodeSpec>, UsageError> {
        let is_first = !login::is_installed();
        let nodes = self.resolve_any_cluster()?;
        if is_first {
            self.check_cluster_id(&nodes).map_err(usage_error)?;
        }
        Ok(nodes)
    }

    /// For a command whose `--user` names a person, and no login.
    pub(crate) fn without_user(&self) -> Self {
        Self {
            user: None,
            ..self.clone()
        }
    }

    /// Returns the nodes that the configuration file lists now. Returns `None` if there is no file, or if the file is
    /// invalid, for example during an edit.
    pub(crate) async fn read_again(&self) -> Option<Vec<NodeSpec>> {
        let path = self.config_file()?.to_owned();
        // Reread only a regular file, because a pipe can be read only once.
        let read = move || path.is_file().then(|| read_config(&path).ok())?;
        Some(tokio::task::spawn_blocking(read).await.ok()??.cluster().nodes)
    }

    /// Like [`Self::resolve`], without [`Self::check_cluster_id`].
    pub(crate) fn resolve_any_cluster(&self) -> Result<Vec<NodeSpec>, UsageError> {
        self.read_nodes().map_err(usage_error)
    }

    /// Returns the `cluster_id` that the configuration file sets. Returns `None` if the file cannot be read;
    /// [`Self::resolve`] reports that error.
    pub(crate) fn expected_cluster(&self) -> Option<String> {
        Some(
            read_config(self.config_file()?)
                .ok()?
                .expected_cluster()?
                .to_string(),
        )
    }

    /// Fails if the configuration file has the key `cluster_id`, and `nodes` are in another cluster.
    pub(crate) fn check_cluster_id(&self, nodes: &[NodeSpec]) -> anyhow::Result<()> {
        let Some((path, expected)) = self.config_file().zip(self.expected_cluster()) else {
            return Ok(());
        };
        let found = runtime::block_on(async { Ok(cluster_of(nodes).await) })?;
        match found.filter(|found| *found != expected) {
            Some(found) => bail!(
                "{} names the cluster {expected}, but its addresses lead to the cluster {found}. Start the right cluster; \
                 after a restore, set `cluster_id` to the new id",
                path.display()
            ),
            None => Ok(()),
        }
    }

    fn read_nodes(&self) -> anyhow::Result<Vec<NodeSpec>> {
        let nodes = match self.source()? {
            Source::Addresses(nodes) => nodes.clone(),
            Source::File(config) | Source::Up(RunningCluster { config, .. }) => {
                read_config(config)?.cluster().nodes
            }
        };
        if !login::is_installed() {
            self.install_login()?;
            wiber_net::names::Lookups::of(nodes.iter().map(|node| &*node.host)).block();
        }
        Ok(nodes)
    }

    /// Runs a command with the selected nodes.
    pub(crate) fn run(
        &self,
        command: impl AsyncFnOnce(&[NodeSpec]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        runtime::block_on(command(&self.resolve()?))
    }

    /// Returns the cluster's configuration file. `None` if the nodes are given by address, or if no cluster was found.
    pub(crate) fn config_file(&self) -> Option<&Path> {
        self.source().ok()?.file()
    }

    /// Returns the folder with the nodes' data, if the cluster was found as a running `wiber up`.
    pub(crate) fn data_root(&self) -> Option<&Path> {
        match self.source() {
            Ok(Source::Up(cluster)) => Some(&cluster.data_root),
            _ => None,
        }
    }

    fn install_login(&self) -> anyhow::Result<()> {
        let path = self.source()?.file();
        let config = path.map(read_config).transpose()?;
        let mut given = Login {
            ca: self.tls_ca.clone(),
            user: self.user.clone(),
            password_file: self.password_file.clone(),
        };
        if let Some(config) = &config {
            given = given.or_usual("admin", config);
        }
        let tls = config.and_then(|config| config.tls);
        login::install(given.read(path.zip(tls.as_ref()))?);
        given.watch_files(path.zip(tls.as_ref()), crate::output::warn)?;
        Ok(())
    }

    fn source(&self) -> anyhow::Result<&Source> {
        if let Some(source) = self.source.get() {
            return Ok(source);
        }
        let source = match &self.config {
            _ if !self.addr.is_empty() => Source::Addresses(address::parse_list(&self.addr.join(","))?),
            Some(path) => Source::File(path.clone()),
            None => find::find()?,
        };
        Ok(self.source.get_or_init(|| source))
    }
}

/// Reads and checks a configuration file.
pub(crate) fn read_config(path: &Path) -> anyhow::Result<ConfigFile> {
    let name = path.display().to_string();
    let bytes = std::fs::read(path).with_context(|| format!("cannot read the configuration {name}"))?;
    Ok(ConfigFile::parse_bytes(&bytes, &name)?)
}

/// Returns `nodes` if they all belong to the same cluster, and an error otherwise.
pub(crate) fn all_of_one_cluster(nodes: Vec<NodeSpec>) -> anyhow::Result<Vec<NodeSpec>> {
    let own = OwnCluster::new(&nodes);
    for node in &nodes {
        own.check_blocking(node)?;
    }
    Ok(nodes)
}

/// Returns the node that reports itself as leader, or else the first node that accepts a connection. Leaves out the nodes
/// of another cluster.
pub(crate) fn leader_or_any(nodes: &[NodeSpec]) -> anyhow::Result<NodeSpec> {
    let leads = |node: &&NodeSpec| admin::status(node).is_some_and(|status| status.role == Role::Leader);
    let (own, mut refusal) = (OwnCluster::new(nodes), None);
    let mut is_own = |node: &&NodeSpec| {
        own.check_blocking(node)
            .map_err(|error| refusal = Some(error))
            .is_ok()
    };
    if let Some(leader) = nodes.iter().filter(leads).find(&mut is_own) {
        return Ok(leader.clone());
    }
    let reachable = |node: &&NodeSpec| {
        let addresses = (node.host.as_str(), node.port).to_socket_addrs();
        addresses
            .is_ok_and(|mut each| each.any(|one| TcpStream::connect_timeout(&one, CONNECT_TIMEOUT).is_ok()))
    };
    if let Some(node) = nodes.iter().filter(reachable).find(is_own) {
        return Ok(node.clone());
    }
    Err(refusal.unwrap_or_else(|| {
        let tried: Vec<String> = nodes
            .iter()
            .map(|node| host_and_port(&node.host, node.port))
            .collect();
        anyhow!("no node answers: tried {}", tried.join(", "))
    }))
}
