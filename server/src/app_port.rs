//! The port for applications' users. It speaks Centrifugo's client protocol: a channel is a topic, and a publication is a record.
//!
//! | module | what it does |
//! |---|---|
//! | [`routes`], [`socket`] | accept a WebSocket, and move its frames |
//! | [`strangers`] | limit the sockets that have not shown a token |
//! | [`session`], [`cursor`] | run a socket's commands, and deliver its subscriptions |
//! | [`store`] | the only way to the cluster. Each method takes the [`user`] |
//! | [`roster`], [`mailbox`] | find the sockets for presence, typing, news and removals |
//! | [`news`], [`room_followers`] | tell users of changes in their conversations and rooms |
//! | [`keys`], [`token`], [`rights`], [`limits`] | who a user is, and what that user may do |
//! | [`check`] | ask the backend before a user's record is stored |
//! | [`warnings`] | tell the operator once that a token may not do what its author expects |
//! | [`wire`], [`payload`], [`position`], [`refusal`] | the protocol's messages, data, epochs and codes |

mod check;
mod cursor;
mod keys;
mod limits;
mod mailbox;
mod news;
mod port;
mod publication;
mod refusal;
mod rights;
mod room_followers;
mod roster;
mod routes;
mod session;
mod socket;
mod store;
mod strangers;
mod token;
mod user;
mod wakeups;
mod warnings;
mod wire;

use std::{
    io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use wiber_client::Client;

use self::{
    check::Check,
    keys::Keys,
    limits::Limits,
    port::Port,
    roster::Roster,
    store::{Policy, Store},
    strangers::Strangers,
};
use crate::{
    app_figures::AppFigures,
    app_queue::AppQueueBegun,
    cluster::Cluster,
    connections::Connections,
    http,
    messages::Messages,
    people::People,
    reach::{Https, ReachOptions},
    ws::Sockets,
};

#[derive(Debug, clap::Args)]
#[expect(clippy::struct_field_names, reason = "the fields are named like their flags")]
pub(crate) struct AppPortOptions {
    /// Open this port for the users of an application, who connect with Centrifugo's SDKs
    #[arg(
        long,
        env = "WIBER_APP_PORT",
        value_name = "PORT",
        requires = "app_secret_file"
    )]
    app_port: Option<u16>,
    /// File with the keys that verify users' tokens: either HMAC secrets, one per line, or public keys (PEM)
    #[arg(
        long,
        env = "WIBER_APP_SECRET_FILE",
        hide_env_values = true,
        value_name = "FILE",
        requires = "app_port"
    )]
    app_secret_file: Option<PathBuf>,
    /// IP address of the port for users [default: that of --bind]
    #[arg(long, env = "WIBER_APP_BIND", value_name = "ADDRESS", requires = "app_port")]
    app_bind: Option<IpAddr>,
    /// Accept only tokens with this `aud` [default: only tokens without one]
    #[arg(long, env = "WIBER_APP_AUDIENCE", value_name = "NAME", requires = "app_port")]
    app_audience: Option<String>,
    /// Change a per-user limit (repeatable). The defaults: sockets=20, subscriptions=500, messages=20 (a second),
    /// reads=100 (a second), size=65536 (bytes), conversations=60 (new ones an hour), bytes (stored a day:
    /// a hundredth of the free disk space)
    #[arg(
        long,
        env = "WIBER_APP_LIMIT",
        value_name = "NAME=NUMBER",
        value_delimiter = ',',
        requires = "app_port"
    )]
    app_limit: Vec<String>,
    /// Let only users with the right `hst` recover missed messages. With `=false`, every subscriber can read a channel's
    /// whole past
    #[arg(
        long,
        env = "WIBER_APP_RECOVERY_NEEDS_HISTORY",
        value_name = "true|false",
        num_args = 0..=1,
        action = clap::ArgAction::Set,
        default_value = "true",
        default_missing_value = "true",
        hide_possible_values = true,
        value_parser = clap::builder::BoolishValueParser::new()
    )]
    app_recovery_needs_history: bool,
    /// Post each message, edit and reaction of a user to this URL before it is stored. 2xx accepts it, and 403 refuses it
    #[arg(long, env = "WIBER_APP_CHECK", value_name = "URL", value_parser = check::parse_url, requires_all = ["app_port", "app_check_secret_file"])]
    app_check: Option<url::Url>,
    /// File with the secrets that sign the requests of --app-check as in Standard Webhooks, one per line
    #[arg(
        long,
        env = "WIBER_APP_CHECK_SECRET_FILE",
        hide_env_values = true,
        value_name = "FILE",
        requires = "app_check"
    )]
    app_check_secret_file: Option<PathBuf>,
    /// Send the requests of --app-check through this HTTP proxy
    #[arg(
        long,
        env = "WIBER_APP_CHECK_PROXY",
        hide_env_values = true,
        value_name = "URL",
        requires = "app_check"
    )]
    app_check_proxy: Option<url::Url>,
    /// Let users report messages. Each report becomes a job of this queue, with all versions of the message
    #[arg(long, env = "WIBER_APP_REPORTS", value_name = "QUEUE", value_parser = crate::app_queue::parse_name, requires = "app_port")]
    app_reports: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum AppPortError {
    #[error("{0}")]
    Limit(String),
    #[error("cannot use --app-secret-file {0}")]
    Keys(io::Error),
    #[error("cannot use {0}")]
    Check(io::Error),
    #[error("cannot listen on {0} for users: {1} (see --app-port and --app-bind)")]
    Listen(SocketAddr, io::Error),
}

/// The port with valid settings and an open listener, ready to [start](Self::start).
pub(crate) struct AppPort {
    listener: TcpListener,
    /// The URL for a client on this machine.
    pub(crate) url: String,
    keys: Keys,
    limits: Limits,
    policy: Policy,
}

/// The parts of the gateway that the port works with.
pub(crate) struct GatewayParts {
    pub client: Client,
    pub app_queue: AppQueueBegun,
    pub messages: Messages,
    pub cluster: Cluster,
    /// The port has its own connection limits, so that users cannot use up the backend's connections or memory.
    pub connections: Arc<Connections>,
    pub sockets: Sockets,
    pub tls: Option<Https>,
    /// The ping interval of the gateway's other WebSockets.
    pub ping_interval: Duration,
    pub closing: CancellationToken,
}

impl AppPort {
    /// Returns `None` if the options ask for no port.
    pub(crate) async fn bind(
        options: AppPortOptions,
        reach: &ReachOptions,
    ) -> Result<Option<Self>, AppPortError> {
        let Some((port, path)) = options.app_port.zip(options.app_secret_file) else {
            return Ok(None);
        };
        let limits = Limits::from_overrides(&options.app_limit).map_err(AppPortError::Limit)?;
        let keys = Keys::load_and_watch(path, options.app_audience).map_err(AppPortError::Keys)?;
        let check = options
            .app_check
            .zip(options.app_check_secret_file)
            .map(|(url, secrets)| Check::new(url, options.app_check_proxy, secrets));
        let policy = Policy {
            recovery_needs_history: options.app_recovery_needs_history,
            check: check.transpose().map_err(AppPortError::Check)?,
            reports: options.app_reports,
        };
        let wanted = SocketAddr::new(options.app_bind.unwrap_or(reach.listen_address(port).ip()), port);
        let (listener, address) = http::listen(wanted)
            .await
            .map_err(|error| AppPortError::Listen(wanted, error))?;
        let url = format!(
            "{}://{}{}",
            reach.scheme().replace("http", "ws"),
            crate::reach::locally_reachable(address),
            routes::SOCKET_PATH
        );
        Ok(Some(Self {
            listener,
            url,
            keys,
            limits,
            policy,
        }))
    }

    /// Serves users until the gateway closes.
    pub(crate) fn start(self, parts: GatewayParts) -> (Arc<AppFigures>, Arc<People>) {
        let figures = Arc::new(AppFigures::new(self.policy.reports.clone()));
        let max_sockets = parts.connections.limits.waiting;
        figures.max_sockets.store(max_sockets, Relaxed);
        let port = Arc::new_cyclic(|port: &Weak<Port>| {
            let port = port.clone();
            let counted_port = port.clone();
            let people = People::start(
                parts.client.clone(),
                parts.messages.feeds.witness.clone(),
                move |page| {
                    counted_port
                        .upgrade()
                        .map_or_else(Vec::new, |port| port.store.room_followers.uncounted(page))
                },
                move |event| {
                    if let Some(port) = port.upgrade() {
                        port.roster.dispatch_event(&port.store, &event);
                    }
                },
            );
            Port {
                keys: self.keys,
                store: Store::new(
                    parts.messages,
                    parts.client,
                    (people.into(), parts.app_queue),
                    parts.cluster,
                    figures.clone(),
                    self.policy,
                ),
                roster: Roster::new(self.limits, figures.clone()).into(),
                strangers: Strangers::new(max_sockets),
                // Ping users less often than the gateway's other WebSockets, because each ping wakes a phone. With the
                // default interval, this gives 25 s, as in Centrifugo.
                ping_s: (parts.ping_interval * 5 / 3)
                    .as_secs()
                    .try_into()
                    .unwrap_or(u32::MAX),
                closing: parts.closing.clone(),
            }
        });
        let upkeep = port.clone().run_maintenance();
        tokio::spawn(parts.closing.clone().run_until_cancelled_owned(upkeep));
        let health = port.clone().watch_health();
        tokio::spawn(parts.closing.clone().run_until_cancelled_owned(health));
        let people = port.store.people.clone();
        let router = routes::router(port, parts.sockets);
        tokio::spawn(http::serve(
            self.listener,
            parts.tls,
            parts.connections,
            router,
            http::Liveness::OwnPings,
            parts.closing,
        ));
        (figures, people)
    }
}
