//! Starts the parts of the gateway, and shuts them down.
//!
//! At a shutdown, the gateway closes the WebSockets, finishes the requests in progress, and stops the nodes, all at the
//! same time. Nodes that were started by hand keep running. If the gateway crashes, all nodes keep running, and the next
//! gateway supervises them.

use std::{io, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use tokio::{net::TcpListener, sync::oneshot};
use tokio_util::sync::CancellationToken;
use wiber_api::role::UserRole;
use wiber_protocol::config::{ClusterConfig, ConfigError, ConfigFile};
use wiber_telemetry::log::LogFormat;

use crate::{
    app_port::{AppPort, AppPortError, AppPortOptions, GatewayParts},
    app_queue::{AppQueueOptions, POSITION_AFTER_START, POSITION_BEFORE_SERVING, await_position},
    cluster::Cluster,
    connection_limits::ConnectionLimits,
    connections::{Connection, Connections, Timeouts},
    faults::{Faults, ScenarioPlayer},
    goals::Goals,
    http::{self, leptos_options},
    messages::Messages,
    moves::{AddressTracker, with_local_addresses},
    node_connections,
    node_events::spawn_readers,
    node_login::{self, NodeLoginError},
    notices::Notices,
    people::PresenceLookup,
    reach::{Https, Keyring, ReachOptions, TokenCommand, TokenError},
    request,
    supervisor::{Launcher, NodesStarted, Supervisor},
    ws::Sockets,
};

/// The gateway of a Wiber cluster: serves its web page and HTTP API, and supervises its nodes.
#[derive(Debug, clap::Parser)]
#[command(name = "wiber-gateway")]
pub(crate) struct GatewayOptions {
    /// Configuration file of the cluster
    #[arg(long, value_name = "FILE", default_value = "config/cluster.yaml")]
    config: PathBuf,
    /// Port to listen on (requests need a token, unless they are local and the gateway has neither a login nor --app-port)
    #[arg(long, env = "GATEWAY_PORT", default_value_t = 8080)]
    pub(crate) port: u16,
    #[command(flatten)]
    pub(crate) reach: ReachOptions,
    #[command(flatten)]
    pub(crate) tokens: TokenCommand,
    #[command(flatten)]
    app_port: AppPortOptions,
    #[command(flatten)]
    app_queue: AppQueueOptions,
    /// Directory that contains the data directory of each node
    #[arg(
        long,
        env = "NODE_DATA_ROOT",
        value_name = "FOLDER",
        default_value = "./.data"
    )]
    pub(crate) data_root: PathBuf,
    /// The wiber-node executable [default: the one next to this executable, else the one in PATH]
    #[arg(long, env = "WIBER_NODE_BIN", value_name = "FILE")]
    node_binary: Option<PathBuf>,
    /// Format of the gateway's log, and of the logs of the nodes that it starts
    #[arg(
        long,
        env = "WIBER_LOG_FORMAT",
        value_name = "FORMAT",
        value_enum,
        default_value_t
    )]
    pub(crate) log_format: LogFormat,
    /// Start the nodes with --allow-faults, so that the Faults page can cut links, slow disks and make clocks wrong
    #[arg(long, env = "WIBER_ALLOW_FAULTS", value_parser = clap::builder::FalseyValueParser::new())]
    allow_faults: bool,
    /// Restart a failed node if this gateway had started it. The pause before each restart grows
    #[arg(long, env = "WIBER_RESTART_NODES", value_parser = clap::builder::FalseyValueParser::new())]
    restart_nodes: bool,
    /// Seconds until an idle HTTP connection is closed. Keep this above the idle timeout of your load balancer
    #[arg(long, env = "WIBER_IDLE_TIMEOUT", value_name = "SECONDS", default_value_t = 75, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    idle_timeout: u64,
    /// Seconds between two pings on a WebSocket; for tests
    #[arg(long, hide = true, default_value_t = 15, value_parser = clap::value_parser!(u64).range(1..=15))]
    ping_interval: u64,
    /// Seconds until a client that does not read its answer is disconnected; for tests
    #[arg(long, hide = true, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=600))]
    send_timeout: u64,
    #[command(flatten)]
    pub(crate) lifetime: LifetimeOptions,
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct LifetimeOptions {
    /// Start the nodes of this machine at once
    #[arg(long, env = "WIBER_START_NODES", value_parser = clap::builder::FalseyValueParser::new())]
    pub start_nodes: bool,
    /// Shut down when stdin is closed, and print the login links to stdout; for `wiber up`
    #[arg(long, hide = true)]
    pub until_stdin_closes: bool,
}

/// An error that prevents the gateway from starting. Its text is one line.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    NodeLogin(#[from] NodeLoginError),
    #[error("cannot make the path {} absolute: {source}", path.display())]
    AbsolutePath { path: PathBuf, source: io::Error },
    #[error("cannot listen on port {port}: {source}{}", port_hint(source))]
    Listen { port: u16, source: io::Error },
    #[error("cannot serve HTTPS: {0}")]
    Https(io::Error),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    AppPort(#[from] AppPortError),
}

fn port_hint(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::AddrInUse {
        " (choose another port with --port or GATEWAY_PORT)"
    } else if error.kind() == io::ErrorKind::AddrNotAvailable {
        " (--bind must name an address of this machine)"
    } else {
        ""
    }
}

/// A gateway with a valid configuration and an open port, ready to [run](Self::run).
pub(crate) struct Gateway {
    commit: &'static str,
    listener: TcpListener,
    address: SocketAddr,
    tls: Option<Https>,
    access: http::Access,
    pub(crate) app_port: Option<AppPort>,
    app_queue: AppQueueOptions,
    /// The login links for the tokens that were created during this start, one link per line.
    pub(crate) new_login_links: Option<String>,
    config: ClusterConfig,
    launcher: Launcher,
    /// How many files and connections this process may open.
    open_files: usize,
    ping_interval: Duration,
    timeouts: Timeouts,
}

impl Gateway {
    /// Reads the configuration, binds the port and creates missing tokens. Starts no task and no node.
    pub(crate) async fn bind(options: GatewayOptions, commit: &'static str) -> Result<Self, StartError> {
        let open_files = wiber_net::open_files::raise_limit();
        let (path, reach) = (options.config, options.reach);
        let bytes = std::fs::read(&path).map_err(|source| StartError::Read {
            path: path.clone(),
            source,
        })?;
        let file = ConfigFile::parse_bytes(&bytes, &path.display().to_string())?;
        let has_login = node_login::install(&file, &path)?;
        let config = with_local_addresses(&file);
        // The nodes get absolute paths, so that the paths do not depend on a node's working directory.
        let absolute = |path: PathBuf| {
            std::path::absolute(&path).map_err(|source| StartError::AbsolutePath { path, source })
        };
        let launcher = Launcher {
            binary: Launcher::find_binary(options.node_binary),
            config: absolute(path)?,
            data_root: absolute(options.data_root)?,
            log_format: options.log_format,
            allow_faults: Arc::new(options.allow_faults.into()),
            restart_nodes: options.restart_nodes,
            starts_nodes: options.lifetime.start_nodes,
        };
        let tls = reach.tls().map_err(StartError::Https)?;
        let wanted = reach.listen_address(options.port);
        let port = wanted.port();
        let (listener, address) = http::listen(wanted)
            .await
            .map_err(|source| StartError::Listen { port, source })?;
        let app_port = AppPort::bind(options.app_port, &reach).await?;
        let has_secrets = has_login || app_port.is_some();
        let trusts_own_machine =
            reach.public_url.is_none() && (!has_secrets || wiber_net::login::is_insecure());
        let keyring = Arc::new(Keyring::new(launcher.data_root.clone()));
        let created = keyring.load_or_create();
        wiber_net::data_root::keep_out_of_git(&launcher.data_root, None);
        let new_login_links = match created {
            Ok(created) => reach.login_links(address, &created),
            // Only warn, because clients on this machine need no token. Creating the tokens fails, for example, with a
            // read-only data root.
            Err(error) if trusts_own_machine => {
                tracing::warn!("logins from other machines may fail: {error}");
                None
            }
            Err(error) => return Err(error.into()),
        };
        Ok(Self {
            commit,
            listener,
            address,
            tls,
            access: http::Access {
                reach,
                keyring,
                own_port: address.port(),
                trusts_own_machine,
            },
            app_port,
            app_queue: options.app_queue,
            new_login_links,
            config,
            launcher,
            open_files,
            ping_interval: Duration::from_secs(options.ping_interval),
            timeouts: Timeouts {
                send: Duration::from_secs(options.send_timeout),
                idle: Duration::from_secs(options.idle_timeout),
            },
        })
    }

    /// Returns the URL of the page for a browser on this machine.
    pub(crate) fn local_url(&self) -> String {
        self.access.reach.local_url(self.address)
    }

    /// Returns the link that logs this machine's operator in, or `None` if they need none.
    pub(crate) fn login_link(&self) -> Option<String> {
        let token = self.access.keyring.token(UserRole::Operate);
        Some(self.link_with(&token.filter(|_| !self.access.trusts_own_machine)?))
    }

    /// Returns a link that logs in once, for opening a browser.
    pub(crate) fn opening_link(&self) -> String {
        self.link_with(&self.access.keyring.new_opening_code())
    }

    fn link_with(&self, token: &str) -> String {
        let public = self.access.reach.public_url.as_ref();
        let url = public.map_or_else(|| self.local_url(), |public| public.url().to_string());
        format!("{url}?token={token}")
    }

    /// Returns the `Connections` of the gateway's own port and of the port for users. The port for users gets three quarters
    /// of the file descriptors.
    fn connections(&self, closing: &CancellationToken) -> (Arc<Connections>, Option<Arc<Connections>>) {
        if let Some(warning) = ConnectionLimits::new(self.open_files).warning(self.open_files) {
            tracing::warn!("{warning}");
        }
        let start = |open_files| {
            let limits = ConnectionLimits::new(open_files);
            let connections = Connections::new(limits, self.timeouts, self.config.limits.max_message_bytes);
            tokio::spawn(
                closing
                    .clone()
                    .run_until_cancelled_owned(connections.clone().sweep_stalled_clients()),
            );
            connections
        };
        let for_users = self.app_port.is_some().then_some(self.open_files / 4 * 3);
        (
            start(self.open_files - for_users.unwrap_or(0)),
            for_users.map(start),
        )
    }

    /// Serves until `closing` is cancelled, then shuts down and returns. If `start_nodes` is given, also starts the nodes of
    /// this machine and sends the result to that channel. Cancels `closing` itself if the gateway is [locked
    /// out](node_login::await_lockout).
    pub(crate) async fn run(
        self,
        closing: CancellationToken,
        start_nodes: Option<oneshot::Sender<NodesStarted>>,
    ) {
        let (connections, of_users) = self.connections(&closing);
        let cluster = Cluster::new(&self.config);
        let recordings = crate::recording::Recordings::start(&cluster);
        let data_root = self.launcher.data_root.clone();
        let notices = Notices::new(self.tls.clone(), &self.launcher.config, &data_root);
        notices.start(cluster.watch_cluster_ids(), &closing);
        let path = self.launcher.config.clone();
        let supervisor = Supervisor::new(&self.config, self.launcher, cluster.clone());
        let client = node_connections::client(&self.config, &connections);
        client.set_witnesses(&self.config.nodes);
        spawn_readers(&self.config, &cluster, &supervisor, client.clone());
        let moves = AddressTracker {
            path,
            cluster: cluster.clone(),
            supervisor: supervisor.clone(),
            client: client.clone(),
        };
        let following = moves.follow(self.config.nodes);
        tokio::spawn(closing.clone().run_until_cancelled_owned(following));
        let faults = Faults {
            cluster: cluster.clone(),
            supervisor: supervisor.clone(),
        };
        let goals = Goals::new(faults.clone(), client.clone(), closing.clone());
        let player = ScenarioPlayer::new(faults, client.clone());
        let messages = Messages::new(&client, cluster.clone(), Connection::new(&connections, None));
        let sockets = Sockets::new(self.ping_interval, closing.clone());
        let app_queue = self.app_queue.start(client.clone(), &closing);
        let await_queue = |patience| closing.run_until_cancelled(await_position(&app_queue, patience));
        if start_nodes.is_none() {
            await_queue(POSITION_BEFORE_SERVING).await;
        }
        let started = self.app_port.zip(of_users).map(|(port, connections)| {
            port.start(GatewayParts {
                client: client.clone(),
                app_queue: app_queue.clone(),
                messages: messages.clone(),
                cluster: cluster.clone(),
                connections,
                sockets: sockets.clone(),
                tls: self.tls.clone(),
                ping_interval: self.ping_interval,
                closing: closing.clone(),
            })
        });
        let (app_figures, people) = started.unzip();
        let state = request::GatewayState {
            app_figures,
            presence: PresenceLookup::new(people, client, messages.feeds.witness.clone()),
            recordings,
            trends: crate::trends::Trends::start(cluster.clone(), &closing),
            sample: crate::sample::Sample::new(&closing).into(),
            notices,
            commit: self.commit,
            goals: goals.clone(),
            player: player.clone(),
            cluster: cluster.clone(),
            supervisor: supervisor.clone(),
            messages,
            data_root,
            leptos: leptos_options(),
            page_files: Arc::new(http::page_files()),
        };
        let reloading = Arc::clone(&self.access.keyring).follow_files();
        tokio::spawn(closing.clone().run_until_cancelled_owned(reloading));
        let audit = self.access.keyring.audit.clone();
        tokio::spawn(http::audit::report_suppressed_refusals(audit.clone()));
        let router = http::router(state, sockets.clone(), &connections, self.access);
        let serving = tokio::spawn(http::serve(
            self.listener,
            self.tls,
            connections,
            router,
            http::Liveness::TcpProbes,
            closing.clone(),
        ));
        supervisor.watch_hosts(start_nodes.is_some());
        if let Some(tell) = start_nodes
            && let Some(started) = closing.run_until_cancelled(supervisor.start_local()).await
        {
            await_queue(POSITION_AFTER_START).await;
            // Ignore the error: the receiver is dropped only during a shutdown.
            let _ = tell.send(started);
        }
        let lockout = node_login::await_lockout(|| cluster.lockout_reason(), || supervisor.has_own_nodes());
        closing.run_until_cancelled(lockout).await;
        closing.cancel();
        tokio::join!(player.end(), goals.wait_until_idle());
        let nodes = async {
            // Close the sockets before stopping the nodes. A closing socket must still reach its node, to say that its
            // worker keeps its jobs.
            sockets.wait().await;
            supervisor.shutdown().await;
        };
        tokio::join!(nodes, async {
            if let Err(error) = serving.await {
                tracing::error!(%error, "the HTTP server task failed");
            }
        });
        audit.end_period();
    }
}
