//! The node's log output. It goes to stdout and to `<data-root>/<id>/logs/console.log`, which the dashboard shows. A
//! line looks like this: `12:03:04.567  INFO raft leads term 7`.
//!
//! Each log statement in a library can log only one event every 5 seconds. Otherwise the Raft engine would fill the log
//! after a peer has failed.

mod file;
mod layer;
mod output;
#[cfg(test)]
mod tests;

use std::{io, path::Path, sync::Arc};

use tracing_subscriber::{EnvFilter, layer::SubscriberExt, util::SubscriberInitExt};
use wiber_broker::clock::Clock;
use wiber_telemetry::log::{LogFormat, colours_allowed, shows_colours};

use self::{
    file::RotatingFile,
    layer::LogLayer,
    output::{Output, Style},
};

/// The log filter if neither `--log` nor `RUST_LOG` is given.
const DEFAULT_FILTER: &str = "info";
/// The log levels of libraries. A log filter that names a library overrides its level. The Raft engine's warnings are
/// off, because the engine repeats them every second while a peer is unreachable. `openraft::raft` is off entirely,
/// because it logs only that the engine has stopped, even after a clean stop.
const LIBRARY_LOG_LEVELS: &str = "openraft=error,openraft::raft=off,hyper=warn,hyper_util=warn,axum=warn,tower=warn,tokio_util=warn,mio=warn";

/// Why logging could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum ConsoleError {
    #[error("cannot open the log file: {0}")]
    Io(#[from] io::Error),
    #[error("`{filter}` is not a valid log filter: {reason}")]
    Filter { filter: String, reason: String },
    #[error("logging is already set up in this process")]
    Installed,
}

/// Keeps the output threads running. Dropping the guard waits up to a second for each output to write its queued lines.
#[derive(Debug)]
pub struct ConsoleGuard {
    /// Kept only to be dropped: dropping an output writes its queued lines.
    _outputs: Vec<Output>,
}

/// Starts the log of this process, which records its `tracing` events and its panics. `filter` (from `--log`) takes
/// precedence over `RUST_LOG`, which takes precedence over the default.
pub fn install(
    path: &Path,
    node: &str,
    format: LogFormat,
    filter: Option<&str>,
    clock: Arc<dyn Clock>,
) -> Result<ConsoleGuard, ConsoleError> {
    let environment = std::env::var("RUST_LOG")
        .ok()
        .filter(|text| !text.trim().is_empty());
    let filter = filter
        .map(str::to_owned)
        .or(environment)
        .unwrap_or_else(|| DEFAULT_FILTER.to_owned());
    let filter = parse_filter(&filter)?;
    let style = |coloured| match format {
        LogFormat::Text => Style::Text { coloured },
        LogFormat::Json => Style::Json {
            node: node.to_owned(),
        },
    };
    let outputs = vec![
        output::start("log-file", RotatingFile::open(path)?, style(colours_allowed()))?,
        output::start("log-stdout", io::stdout(), style(shows_colours(&io::stdout())))?,
    ];
    let queues = outputs.iter().map(Output::queue).collect();
    tracing_subscriber::registry()
        .with(filter)
        .with(LogLayer::new(queues, clock))
        .try_init()
        .map_err(|_| ConsoleError::Installed)?;
    print_panics();
    Ok(ConsoleGuard { _outputs: outputs })
}

/// Returns an error if the log filter `filter` is invalid. Does not start logging.
pub fn check_filter(filter: &str) -> Result<(), ConsoleError> {
    parse_filter(filter).map(drop)
}

fn parse_filter(filter: &str) -> Result<EnvFilter, ConsoleError> {
    let refused = |e: tracing_subscriber::filter::ParseError| ConsoleError::Filter {
        filter: filter.to_owned(),
        reason: e.to_string(),
    };
    // A line for each commit suits the clusters of `wiber up` and `./dev run`, which set this variable.
    let is_playground = std::env::var_os(wiber_protocol::status::FAULTS_KEY_VARIABLE).is_some();
    let commits = if is_playground { "" } else { "commits=off," };
    EnvFilter::builder()
        .parse(format!(
            "{LIBRARY_LOG_LEVELS},{commits}{},{filter}",
            wiber_telemetry::audit::AUDIT_FILTER
        ))
        .map_err(refused)
}

/// Installs a panic hook that writes panics to the log. A node that the gateway has started has no terminal, so its
/// panics would otherwise be invisible.
fn print_panics() {
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        tracing::error!(target: "node", "{panic}");
        default(panic);
    }));
}
