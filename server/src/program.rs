//! The program `wiber-gateway`: parses the command line and runs the gateway.

use std::{io::Write as _, path::PathBuf, process::ExitCode};

use clap::{CommandFactory as _, FromArgMatches as _, Parser};

use crate::{
    gateway::{Gateway, GatewayOptions},
    lifetime::{Lifetime, LifetimeOptions},
    reach::{ReachOptions, TokenCommand, announce_tokens},
};
use wiber_net::open_files;
use wiber_telemetry::log::LogFormat;

/// The exit code when the gateway cannot start because of invalid arguments, an invalid configuration or a port that is
/// in use. Nothing on disk has changed.
const STARTUP_ERROR: u8 = 2;

/// The gateway of a Wiber cluster: serves its web page and HTTP API, and supervises its nodes.
#[derive(Debug, Parser)]
#[command(name = "wiber-gateway")]
struct Args {
    /// Configuration file of the cluster
    #[arg(long, value_name = "FILE", default_value = "config/cluster.yaml")]
    config: PathBuf,
    /// Port to listen on (requests from other machines need a token)
    #[arg(long, env = "GATEWAY_PORT", default_value_t = 8080)]
    port: u16,
    #[command(flatten)]
    reach: ReachOptions,
    #[command(flatten)]
    tokens: TokenCommand,
    /// Directory that contains the data directory of each node
    #[arg(
        long,
        env = "NODE_DATA_ROOT",
        value_name = "FOLDER",
        default_value = "./.data"
    )]
    data_root: PathBuf,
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
    log_format: LogFormat,
    /// Start the nodes with --allow-faults, so that the Faults page can cut links, slow disks and make clocks wrong
    #[arg(long, env = "WIBER_ALLOW_FAULTS", value_parser = clap::builder::FalseyValueParser::new())]
    allow_faults: bool,
    /// Start a node again, after a growing pause, if this gateway had started it and it fails
    #[arg(long, env = "WIBER_RESTART_NODES", value_parser = clap::builder::FalseyValueParser::new())]
    restart_nodes: bool,
    #[command(flatten)]
    lifetime: LifetimeOptions,
}

/// Runs the program, which was built from `commit`.
pub fn main(commit: &'static str) -> anyhow::Result<ExitCode> {
    let command = Args::command().version(wiber_protocol::version_line(commit));
    // For `./dev package`.
    if std::env::args_os().skip(1).eq(["--write-man-pages"]) {
        clap_mangen::generate_to(command, ".")?;
        return Ok(ExitCode::SUCCESS);
    }
    let args = match (command.try_get_matches()).and_then(|matches| Args::from_arg_matches(&matches)) {
        Ok(args) => args,
        Err(error) if error.use_stderr() => {
            // Prints only the first paragraph of clap's text: the error without the usage and the tips.
            let text = error.to_string();
            let first = text.split("\n\n").next().unwrap_or_default();
            let words: Vec<&str> = first.trim_start_matches("error: ").split_whitespace().collect();
            eprintln!("wiber-gateway: {} (see --help)", words.join(" "));
            return Ok(ExitCode::from(STARTUP_ERROR));
        }
        Err(help) => help.exit(),
    };
    let _log = crate::logging::install(args.log_format)?;
    match args.tokens.run(&args.data_root, &args.reach, args.port) {
        Ok(None) => {}
        Ok(Some(links)) => {
            writeln!(std::io::stdout(), "{links}")?;
            return Ok(ExitCode::SUCCESS);
        }
        Err(error) => {
            eprintln!("wiber-gateway: {error}");
            return Ok(ExitCode::from(STARTUP_ERROR));
        }
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let code = runtime.block_on(run(args, commit))?;
    // Does not wait for the remaining tasks, because some never end, such as the readers of the nodes' event streams.
    runtime.shutdown_background();
    Ok(code)
}

async fn run(args: Args, commit: &'static str) -> anyhow::Result<ExitCode> {
    let options = GatewayOptions {
        commit,
        config: args.config,
        data_root: args.data_root,
        port: args.port,
        reach: args.reach,
        node_binary: args.node_binary,
        log_format: args.log_format,
        allow_faults: args.allow_faults,
        restart_nodes: args.restart_nodes,
        open_files: open_files::raise_limit(),
    };
    let lifetime = Lifetime::new()?;
    let gateway = match Gateway::bind(options).await {
        Ok(gateway) => gateway,
        Err(error) => {
            writeln!(std::io::stderr(), "wiber-gateway: {error}")?;
            return Ok(ExitCode::from(STARTUP_ERROR));
        }
    };

    let (url, links) = (gateway.local_url(), gateway.new_login_links().map(str::to_owned));
    let first_line = format!("Wiber: {url}");
    crate::logging::print(move || {
        // An error is ignored, because standard output may be closed.
        let _ = writeln!(std::io::stdout(), "{first_line}");
        if let Some(links) = links {
            announce_tokens(&links, args.log_format == LogFormat::Json);
        }
    })
    .await;
    lifetime.run(gateway, args.lifetime).await
}
