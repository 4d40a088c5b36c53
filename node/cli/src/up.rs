//! `wiber up`: runs a gateway and its nodes in the current folder, until the user stops them.
//!
//! The command prepares a configuration and starts `wiber-gateway --start-nodes`. While it runs, the other commands find
//! the cluster from any folder.

mod browser;
mod claims;
mod gateway;
mod setup;
mod temporary;

use std::{
    ffi::OsString,
    path::{Path, PathBuf, absolute},
    process::ExitCode,
};

use anyhow::{Context as _, bail};
use clap::Args;
use wiber_protocol::config::MAX_PORT;

use self::claims::ClaimedResources;
use crate::{
    exit::usage_error,
    exit_codes,
    nodes::{
        self,
        running::{self, RunningCluster},
    },
    output::warn,
    runtime,
};

#[derive(Clone, Debug, Args)]
#[command(after_help = concat!(
    "Examples:\n  wiber up\n  wiber up --port 3000 --no-open\n  wiber up --temporary\n\n",
    exit_codes!("the normal way to stop it", "if the gateway or all nodes failed", goes_on)
))]
pub(crate) struct UpOptions {
    /// The cluster's configuration file [default: `WIBER_CONFIG`, config/cluster.yaml or cluster.yaml, else a new
    /// config/cluster.yaml with three nodes]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Folder that contains the nodes' data folders
    #[arg(long, env = "NODE_DATA_ROOT", value_name = "FOLDER", default_value = nodes::DEFAULT_DATA_ROOT)]
    data_root: PathBuf,
    /// The port of the page; 0 takes any free one [default: the first free one from 8080]
    #[arg(long, env = "GATEWAY_PORT")]
    port: Option<u16>,
    /// The first node's port in a new configuration [default: the first free one of 9101, 9111, …]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_PORT - 2)))]
    node_port: Option<u16>,
    /// Do not open the page in a browser
    #[arg(long)]
    no_open: bool,
    /// Start a private cluster for tests, on free ports. It prints the lines `WIBER_ADDR=…`, `NATS_URL=…` and `WIBER_URL=…`.
    /// The cluster and its data are gone when this command or its parent ends
    #[arg(long, conflicts_with_all = ["config", "node_port"])]
    temporary: bool,
    /// Be the process that owns a temporary cluster, until stdin is closed
    #[arg(long, hide = true)]
    keeper: bool,
    #[command(flatten)]
    gateway: GatewayArgs,
}

/// The options that are passed on. The gateway checks their values.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Options of the gateway")]
struct GatewayArgs {
    /// The address to listen on
    #[arg(long, value_name = "ADDRESS")]
    bind: Option<OsString>,
    /// The URL at which users reach the gateway, for example through a proxy
    #[arg(long, value_name = "URL")]
    public_url: Option<OsString>,
    /// Serve HTTPS with this certificate chain (PEM)
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<OsString>,
    /// The private key of the certificate (PEM)
    #[arg(long, value_name = "FILE")]
    tls_key: Option<OsString>,
    /// Open this port for the users of an application; 0 takes any free one
    #[arg(long, value_name = "PORT")]
    app_port: Option<u16>,
    /// The secrets that sign the users' tokens [default: app.secret in the data folder, which is made if it is missing]
    #[arg(long, env = "WIBER_APP_SECRET_FILE", value_name = "FILE")]
    app_secret_file: Option<PathBuf>,
    /// With `=false`, users recover a channel's past even without the right to its history
    #[arg(long, value_name = "true|false", num_args = 0..=1, default_missing_value = "true")]
    app_recovery_needs_history: Option<OsString>,
    /// Add a job to this queue for each message of a conversation or a room
    #[arg(long, value_name = "NAME")]
    app_queue: Option<OsString>,
    /// Also add jobs for edits, reactions and deletions, named by their kind
    #[arg(long)]
    app_events: bool,
    /// Ask this URL before a user's message is stored
    #[arg(long, value_name = "URL")]
    app_check: Option<OsString>,
    /// The secrets that sign the requests of --app-check
    #[arg(long, value_name = "FILE")]
    app_check_secret_file: Option<OsString>,
    /// Add a job to this queue for each report of a user
    #[arg(long, value_name = "QUEUE")]
    app_reports: Option<OsString>,
    /// The format of the logs: text or json
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<OsString>,
    /// Allow the Faults page to cut links, slow disks and make clocks wrong
    #[arg(long)]
    allow_faults: bool,
    /// Any other options of wiber-gateway
    #[arg(last = true, value_name = "OPTION")]
    more: Vec<OsString>,
}

impl GatewayArgs {
    /// Returns the file of token secrets, if `--app-port` is given. Creates the default file if it is missing.
    fn app_secret(&self, data_root: &Path) -> anyhow::Result<Option<PathBuf>> {
        let file = || {
            self.app_secret_file
                .clone()
                .map_or_else(|| crate::token::ensure_secret(data_root), Ok)
        };
        self.app_port.map(|_| file()).transpose()
    }

    fn command_line_args(&self, data_root: &Path) -> anyhow::Result<Vec<OsString>> {
        let mut words = Vec::new();
        for (option, value) in [
            ("--bind", &self.bind),
            ("--public-url", &self.public_url),
            ("--tls-cert", &self.tls_cert),
            ("--tls-key", &self.tls_key),
            ("--log-format", &self.log_format),
            ("--app-queue", &self.app_queue),
            ("--app-check", &self.app_check),
            ("--app-check-secret-file", &self.app_check_secret_file),
            ("--app-reports", &self.app_reports),
            ("--app-recovery-needs-history", &self.app_recovery_needs_history),
            ("--app-port", &self.app_port.map(|port| port.to_string().into())),
            ("--app-secret-file", &self.app_secret(data_root)?.map(Into::into)),
        ] {
            words.extend(value.iter().flat_map(|value| [option.into(), value.clone()]));
        }
        words.extend(self.allow_faults.then(|| "--allow-faults".into()));
        words.extend(self.app_events.then(|| "--app-events".into()));
        words.extend_from_slice(&self.more);
        Ok(words)
    }
}

pub(crate) fn run(options: &UpOptions) -> anyhow::Result<ExitCode> {
    let (binary, mut claims) = (gateway::find().map_err(usage_error)?, ClaimedResources::default());
    if options.keeper {
        return runtime::block_on(temporary::run_keeper(&binary, options));
    }
    if options.temporary {
        return runtime::block_on(temporary::run());
    }
    let (cluster, nats) = prepare(options, &mut claims).map_err(usage_error)?;
    let port = options.port.unwrap_or_else(|| setup::gateway_port(&mut claims));
    let registration = cluster.register();
    if let Err(error) = &registration {
        warn(&format!("{error}; in other folders, commands need --config"));
    }
    runtime::block_on(gateway::run(&binary, options, &cluster, port, &nats))
}

/// Claims the data folder and the ports, and finds or writes the configuration. Returns the cluster's description and
/// the output lines that list its NATS addresses.
fn prepare(options: &UpOptions, claims: &mut ClaimedResources) -> anyhow::Result<(RunningCluster, String)> {
    let folder = std::env::current_dir().context("cannot find the current folder")?;
    let data_root = options
        .data_root
        .canonicalize()
        .or_else(|_| absolute(&options.data_root))?;
    let has_same_data =
        |up: &RunningCluster| *up.data_root.canonicalize().as_ref().unwrap_or(&up.data_root) == data_root;
    if let Some(other) = running::list().into_iter().find(has_same_data) {
        bail!(
            "`wiber up` already runs with the data in {} (process {}); for a second cluster, use another folder",
            data_root.display(),
            other.pid
        );
    }
    if !claims.claim_folder(&data_root) {
        bail!(
            "`wiber up` already runs with the data in {}; for a second cluster, use another folder",
            data_root.display()
        );
    }
    let (config, taken) = setup::config(options, claims)?;
    let nats = setup::nats_lines(&config, &data_root, &taken)?;
    let cluster = RunningCluster {
        pid: std::process::id(),
        folder,
        config: absolute(config)?,
        data_root,
    };
    Ok((cluster, nats))
}
