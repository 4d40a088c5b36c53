//! Parses the command line and loads the configuration. If the node cannot start, prints the reason in one line to
//! stderr and returns the exit code 2.

use std::{
    fmt::Display,
    io::Write,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{
    CommandFactory as _, FromArgMatches as _, Parser,
    builder::{PossibleValuesParser, TypedValueParser},
    error::ErrorKind,
};
use wiber_protocol::{
    config::{ConfigError, ConfigFile, NodeEntry},
    lock::StartedBy,
    status::ClockFault,
};
use wiber_telemetry::log::LogFormat;

use crate::logging::{self, ConsoleError};

/// The exit code when the node cannot start. If the cause is the command line or the configuration, nothing on disk has
/// changed.
pub(crate) const START_FAILED_EXIT_CODE: u8 = 2;

/// One node of a Wiber cluster.
#[derive(Clone, Debug, Parser)]
#[command(name = "wiber-node")]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct Args {
    /// The node to run: an id from the configuration file
    #[arg(
        long,
        required = false,
        required_unless_present = "id_from_host",
        default_value_if("id_from_host", "true", "")
    )]
    pub id: String,
    /// Take the id from this machine's host name, up to its first dot
    #[arg(long, conflicts_with = "id")]
    id_from_host: bool,
    /// Cluster configuration file
    #[arg(long, value_name = "FILE", default_value = "config/cluster.yaml")]
    pub config: PathBuf,
    /// Folder that contains the nodes' data folders
    #[arg(long, value_name = "FOLDER", default_value = "./.data")]
    pub data_root: PathBuf,
    /// Form a new cluster without this node, which can join later (repeatable)
    #[arg(long, value_name = "ID")]
    pub form_without: Vec<String>,
    /// Rename this node's data folder (nothing is deleted) and rejoin with a copy of the other nodes' data
    #[arg(long, group = "repair", conflicts_with = "form_without")]
    pub rebuild: bool,
    /// Start a new cluster from this node's data, with this node as the only member. Use it when most nodes of the old
    /// cluster are lost for good. Other nodes can then join with --rebuild
    #[arg(long, group = "repair", conflicts_with = "form_without")]
    pub force_new_cluster: bool,
    /// With --rebuild or --force-new-cluster: only change the data folder and exit, so that a service can start the node
    #[arg(long, requires = "repair")]
    pub prepare: bool,
    /// Discard this log entry and all later ones. Acknowledged messages may be lost. Use it if the entry has no intact
    /// copy left, or stops every node. The node's log output names the index, and says whether you also need
    /// --force-new-cluster, which lets intact entries be deleted too
    #[arg(long, value_name = "INDEX", conflicts_with = "rebuild")]
    pub give_up_entry: Option<u64>,
    /// Start with a clock that is ahead of the machine's clock by this much (negative: behind)
    #[arg(long, value_name = "MS", default_value_t = 0.0, allow_negative_numbers = true)]
    pub clock_skew_ms: f64,
    /// Start with a clock that runs faster than the machine's clock by this much (negative: slower)
    #[arg(
        long,
        value_name = "PPM",
        default_value_t = 0.0,
        allow_negative_numbers = true
    )]
    pub clock_drift_ppm: f64,
    /// Allow faults of the network, the disk and the clock to be injected through the admin port
    #[arg(long)]
    pub allow_faults: bool,
    /// What to log, for example `debug` or `info,raft=debug` (default: `RUST_LOG`, else `info`)
    #[arg(long, value_name = "FILTER")]
    pub log: Option<String>,
    /// Format of the log, on standard output and in console.log
    #[arg(
        long,
        env = "WIBER_LOG_FORMAT",
        value_name = "FORMAT",
        value_enum,
        default_value_t
    )]
    pub log_format: LogFormat,
    /// The address on which the NATS ports listen, such as 0.0.0.0 in a container [default: that of the other ports]
    #[arg(long, env = "WIBER_NATS_LISTEN", value_name = "ADDRESS", value_parser = without_port)]
    pub nats_listen: Option<String>,
    /// How long a certificate is valid that the node signs itself. Tests of its renewal shorten this
    #[arg(long, hide = true, default_value_t = crate::security::OWN_CERTIFICATE_LIFETIME.as_secs(), value_parser = clap::value_parser!(u64).range(3..1 << 32))]
    pub certificate_seconds: u64,
    /// Who started this process. When a gateway exits, it stops only the nodes that were started by a gateway
    #[arg(long, hide = true, default_value_t = StartedBy::Hand, value_parser = started_by())]
    pub started_by: StartedBy,
}

fn without_port(text: &str) -> Result<String, &'static str> {
    let host = wiber_protocol::address::host(text).or(text.is_empty().then_some(""));
    host.map(str::to_owned).ok_or(
        "WIBER_NATS_LISTEN takes an address without a port, such as 0.0.0.0; the ports are in cluster.yaml",
    )
}

fn started_by() -> impl TypedValueParser<Value = StartedBy> {
    let words = [StartedBy::Gateway, StartedBy::Hand].map(StartedBy::as_str);
    PossibleValuesParser::new(words).try_map(|word| word.parse::<StartedBy>())
}

impl Args {
    /// Returns the clock fault to inject when the node starts, from `--clock-skew-ms` and `--clock-drift-ppm`.
    pub(crate) fn clock_fault(&self) -> ClockFault {
        ClockFault {
            skew_ms: Some(self.clock_skew_ms),
            drift_ppm: Some(self.clock_drift_ppm),
        }
    }
}

/// Why a node cannot start with the given command line and configuration, in one line.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error("{0}")]
    Usage(String),
    #[error("cannot read the configuration {}: {source}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("{option}: unknown node `{id}`; {} defines {}", config.display(), known.join(", "))]
    UnknownNode {
        option: &'static str,
        id: String,
        config: PathBuf,
        known: Vec<String>,
    },
    #[error("--log: {0}")]
    Log(#[from] ConsoleError),
    #[error("--clock-skew-ms, --clock-drift-ppm: {0}")]
    Clock(String),
    #[error("--form-without: `{id}` is this node; only other nodes can be left out")]
    WithoutItself { id: String },
    #[error("--rebuild: `{id}` is the only node, so no other node has a copy of its data")]
    RebuildAlone { id: String },
}

/// Parses the command line. Returns an exit code if the process must end: after `--help` and `--version`, or after a
/// usage error, which is printed in one line.
pub(crate) fn parse(commit: &str) -> Result<Args, ExitCode> {
    let command = Args::command().version(wiber_protocol::version_line(commit));
    // A hidden option with which `./dev package` generates the man pages.
    if std::env::args_os().skip(1).eq(["--write-man-pages"]) {
        let written = clap_mangen::generate_to(command, ".");
        return Err(written.map_or_else(start_error, |()| ExitCode::SUCCESS));
    }
    let parsed = command
        .try_get_matches()
        .and_then(|matches| Args::from_arg_matches(&matches));
    let mut args = parsed.map_err(|error| match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => match error.print() {
            Ok(()) => ExitCode::SUCCESS,
            Err(_) => ExitCode::FAILURE,
        },
        _ => start_error(usage_line(&error)),
    })?;
    if args.id_from_host {
        let system = rustix::system::uname();
        args.id = system
            .nodename()
            .to_string_lossy()
            .chars()
            .take_while(|sign| *sign != '.')
            .collect();
    }
    Ok(args)
}

/// Prints the reason for a failed start in exactly one line to stderr, and returns the exit code.
pub(crate) fn start_error(reason: impl Display) -> ExitCode {
    print_to_stderr(reason);
    ExitCode::from(START_FAILED_EXIT_CODE)
}

/// Prints one line to stderr, which needs no logging to be set up.
pub(super) fn print_to_stderr(text: impl Display) {
    let line = format!("wiber-node: {}\n", one_line(&text.to_string()));
    // Ignore an error: if stderr is closed, there is no other place to print the line.
    let _ = std::io::stderr().write_all(line.as_bytes());
}

/// Reads the cluster configuration and finds this node in it. All options are checked here, before anything on disk
/// changes.
pub(crate) fn read_config(args: &Args) -> Result<(ConfigFile, NodeEntry), StartError> {
    args.log.as_deref().map(logging::check_filter).transpose()?;
    args.clock_fault().check().map_err(StartError::Clock)?;
    let path = &args.config;
    let bytes = std::fs::read(path).map_err(|source| StartError::Read {
        path: path.clone(),
        source,
    })?;
    let config = ConfigFile::parse_bytes(&bytes, &path.display().to_string())?;
    let own = find(
        &config,
        path,
        if args.id_from_host {
            "--id-from-host"
        } else {
            "--id"
        },
        &args.id,
    )?
    .clone();
    for id in &args.form_without {
        find(&config, path, "--form-without", id)?;
        if *id == args.id {
            return Err(StartError::WithoutItself { id: id.clone() });
        }
    }
    if args.rebuild && config.nodes.len() == 1 {
        return Err(StartError::RebuildAlone { id: args.id.clone() });
    }
    Ok((config, own))
}

fn find<'a>(
    config: &'a ConfigFile,
    path: &Path,
    option: &'static str,
    id: &str,
) -> Result<&'a NodeEntry, StartError> {
    config.node(id).ok_or_else(|| StartError::UnknownNode {
        option,
        id: id.to_owned(),
        config: path.to_owned(),
        known: config.nodes.iter().map(|node| node.id.clone()).collect(),
    })
}

/// Returns the first paragraph of clap's error message. The other paragraphs only explain the usage.
fn usage_line(error: &clap::Error) -> StartError {
    let text = error.to_string();
    let first = text.split("\n\n").next().unwrap_or_default();
    let line = wiber_protocol::text::without_logins(&one_line(first.trim_start_matches("error: ")));
    StartError::Usage(format!("{line} (see --help)"))
}

/// Replaces each run of white space and control characters, including line ends, with a single space.
fn one_line(text: &str) -> String {
    text.split(|c: char| c.is_whitespace() || c.is_control())
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str =
        "nodes:\n  - {id: n1, host: 127.0.0.1, port: 9101}\n  - {id: n2, host: 127.0.0.1, port: 9102}\n";

    fn args(words: &[&str]) -> Args {
        Args::try_parse_from([&["wiber-node"], words].concat()).unwrap()
    }

    fn read(config: &str, words: &[&str]) -> Result<NodeEntry, String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cluster.yaml");
        std::fs::write(&path, config).unwrap();
        let path = path.display().to_string();
        let args = args(&[words, &["--config", &path]].concat());
        read_config(&args)
            .map(|(_, spec)| spec)
            .map_err(|e| e.to_string().replace(&path, "cluster.yaml"))
    }

    #[test]
    fn only_the_id_is_required() {
        let args = args(&["--id", "n1"]);
        assert_eq!(args.config, Path::new("config/cluster.yaml"));
        assert_eq!(args.data_root, Path::new("./.data"));
        assert_eq!(args.started_by, StartedBy::Hand);
        assert!(args.form_without.is_empty());
    }

    #[test]
    fn the_options_that_the_gateway_passes_are_parsed() {
        let args = args(&[
            "--id",
            "n1",
            "--started-by",
            "gateway",
            "--form-without",
            "n2",
            "--form-without",
            "n3",
        ]);
        assert_eq!(args.started_by, StartedBy::Gateway);
        assert_eq!(args.form_without, ["n2", "n3"]);
    }

    #[test]
    fn a_usage_error_is_reported_in_one_line() {
        let check = |words: &[&str], expected: &str| {
            let error = Args::try_parse_from([&["wiber-node"], words].concat()).unwrap_err();
            assert_eq!(usage_line(&error).to_string(), expected);
        };
        check(
            &[],
            "the following required arguments were not provided: --id <ID> (see --help)",
        );
        check(
            &["--id", "n1", "--colour"],
            "unexpected argument '--colour' found (see --help)",
        );
        check(
            &["--id", "n1", "--started-by", "cron"],
            "invalid value 'cron' for '--started-by <STARTED_BY>' [possible values: gateway, hand] (see --help)",
        );
    }

    #[test]
    fn a_clock_fault_is_given_in_milliseconds_and_ppm() {
        let args = args(&[
            "--id",
            "n1",
            "--clock-skew-ms",
            "-40",
            "--clock-drift-ppm",
            "30.5",
        ]);
        let fault = args.clock_fault();
        assert_eq!((fault.skew_ms, fault.drift_ppm), (Some(-40.0), Some(30.5)));
        let error = read(CONFIG, &["--id", "n1", "--clock-drift-ppm", "5000"]).unwrap_err();
        assert_eq!(
            error,
            "--clock-skew-ms, --clock-drift-ppm: drift_ppm must be from -1000 to 1000, not 5000"
        );
    }

    #[test]
    fn the_node_is_found_in_the_configuration() {
        assert_eq!(read(CONFIG, &["--id", "n2"]).unwrap().port, 9102);
    }

    #[test]
    fn an_unknown_id_is_reported_with_the_defined_ids() {
        let error = read(CONFIG, &["--id", "n9"]).unwrap_err();
        assert_eq!(error, "--id: unknown node `n9`; cluster.yaml defines n1, n2");
        let error = read(CONFIG, &["--id", "n1", "--form-without", "n7"]).unwrap_err();
        assert_eq!(
            error,
            "--form-without: unknown node `n7`; cluster.yaml defines n1, n2"
        );
        let error = read(CONFIG, &["--id", "n1", "--form-without", "n1"]).unwrap_err();
        assert_eq!(
            error,
            "--form-without: `n1` is this node; only other nodes can be left out"
        );
    }

    #[test]
    fn the_only_node_cannot_be_rebuilt() {
        let only = "nodes:\n  - {id: n1, host: 127.0.0.1, port: 9101}\n";
        let error = read(only, &["--id", "n1", "--rebuild"]).unwrap_err();
        assert_eq!(
            error,
            "--rebuild: `n1` is the only node, so no other node has a copy of its data"
        );
        assert!(read(CONFIG, &["--id", "n1", "--rebuild"]).is_ok());
    }

    #[test]
    fn an_invalid_log_filter_is_rejected_by_read_config() {
        let error = read(CONFIG, &["--id", "n1", "--log", "raft=loud"]).unwrap_err();
        assert!(
            error.starts_with("--log: `raft=loud` is not a valid log filter"),
            "{error}"
        );
    }

    #[test]
    fn a_configuration_error_names_the_file_and_line() {
        let error = read(
            "nodes:\n  - {id: n1, host: 127.0.0.1, port: 0}\n",
            &["--id", "n1"],
        )
        .unwrap_err();
        assert!(error.starts_with("cluster.yaml:2: "), "{error}");
        let error = read_config(&args(&["--id", "n1", "--config", "no/such.yaml"]))
            .unwrap_err()
            .to_string();
        assert!(
            error.starts_with("cannot read the configuration no/such.yaml: "),
            "{error}"
        );
    }

    #[test]
    fn line_ends_and_control_characters_are_removed_from_a_reason() {
        assert_eq!(one_line("a\n  b\u{1b}[31m\tc\r\n"), "a b [31m c");
    }
}
