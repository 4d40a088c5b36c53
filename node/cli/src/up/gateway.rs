//! Runs the gateway as a child of `wiber up`.
//!
//! The gateway stops its nodes and exits when its stdin closes. Stdin closes whenever `wiber up` ends, even by SIGKILL.
//! The gateway runs in its own process group, so that the terminal's signals reach only `wiber up`.

use std::{
    env,
    io::{self, IsTerminal as _, Write as _},
    path::{Path, PathBuf},
    process::{ExitCode, Stdio},
};

use anyhow::{Context as _, bail};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{ChildStdout, Command},
    signal::unix::SignalKind,
};
use wiber_net::signals;

use super::{UpOptions, browser};
use crate::{
    end::{Interrupt, ShutdownSignals},
    exit,
    nodes::running::RunningCluster,
};

const NAME: &str = "wiber-gateway";
/// The prefix of the line that the gateway prints when its nodes are ready.
pub(super) const READY_LINE_PREFIX: &str = "Nodes: ";
/// The prefix of a line with two links that log in: a lasting one, and one that works once. The gateway prints it if it
/// asks its own machine for a token. It must reach no log.
const LOGIN_LINE_PREFIX: &str = "Login: ";
/// Maximum size of the output that is held back until the nodes are ready. More output is printed at once.
const MAX_HELD_BYTES: usize = 16 << 10;

/// Returns the path of the gateway's executable. Looks in this program's folder first, then in `PATH`.
pub(super) fn find() -> anyhow::Result<PathBuf> {
    let beside = env::current_exe().map(|own| own.with_file_name(NAME));
    let path = env::var_os("PATH").unwrap_or_default();
    let mut places = beside
        .into_iter()
        .chain(env::split_paths(&path).map(|folder| folder.join(NAME)));
    places.find(|place| place.is_file()).context(
        "wiber-gateway is neither beside this program nor in PATH; install wiber-gateway and wiber-node, too",
    )
}

pub(super) fn command(
    binary: &Path,
    options: &UpOptions,
    (config, data_root): (&Path, &Path),
    port: u16,
) -> anyhow::Result<Command> {
    let mut command = Command::new(binary);
    command
        .args(["--start-nodes", "--until-stdin-closes"])
        .env("GATEWAY_PORT", port.to_string())
        .env(
            wiber_protocol::status::FAULTS_KEY_VARIABLE,
            format!("{:032x}", rand::random::<u128>()),
        )
        .arg("--config")
        .arg(config)
        .arg("--data-root")
        .arg(data_root)
        .args(options.gateway.command_line_args(data_root)?)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .process_group(0);
    Ok(command)
}

/// Runs the gateway until it ends, or until a signal arrives.
pub(super) async fn run(
    binary: &Path,
    options: &UpOptions,
    cluster: &RunningCluster,
    port: u16,
    nats: &str,
) -> anyhow::Result<ExitCode> {
    let mut end = ShutdownSignals::new().context("cannot wait for signals")?;
    signals::ignore(SignalKind::user_defined1(), "SIGUSR1", crate::output::warn)?;
    signals::ignore(SignalKind::user_defined2(), "SIGUSR2", crate::output::warn)?;
    let mut child = command(binary, options, (&cluster.config, &cluster.data_root), port)?
        .spawn()
        .with_context(|| format!("cannot start {}", binary.display()))?;
    let stdout = child.stdout.take().context("the gateway has no stdout")?;
    let secret = options.gateway.app_secret(&cluster.data_root)?;
    let secret = secret.map(|file| format!("Secret for users' tokens: {}\n", file.display()));
    let ports = secret.unwrap_or_default() + nats;
    let relayed = end
        .run_until_signal(relay(stdout, options, cluster, &ports))
        .await;
    drop(child.stdin.take());
    let mut again = Interrupt::new().context("cannot wait for signals")?;
    let Some(status) = again.run_until_ctrl_c(child.wait()).await.transpose()? else {
        return Ok(exit::report_interruption(
            "the gateway is still stopping the nodes",
        ));
    };
    relayed.transpose().context("cannot read the gateway's output")?;
    match status.code() {
        // Only pass the exit code on, because the gateway has already printed the reason for any error.
        Some(code) => Ok(u8::try_from(code).map_or(ExitCode::FAILURE, ExitCode::from)),
        None => bail!(
            "the gateway ended ({status}); its nodes still run, and the next `wiber up` takes them over"
        ),
    }
}

/// Prints the gateway's output until the gateway ends. Holds back the gateway's address until the cluster can be used.
async fn relay(
    stdout: ChildStdout,
    options: &UpOptions,
    cluster: &RunningCluster,
    ports: &str,
) -> io::Result<()> {
    let mut lines = BufReader::new(stdout).lines();
    let mut held = String::new();
    let mut login = None;
    while held.len() < MAX_HELD_BYTES {
        let Some(line) = lines.next_line().await? else {
            // The gateway exited before its nodes were ready. Print its buffered output, which explains the failure or
            // answers an option such as `--show-tokens`.
            //
            // Output that starts with the gateway's address is not printed, because that address no longer works.
            if !held.starts_with("Wiber: ") {
                show(&held);
            }
            return Ok(());
        };
        if let Some(links) = line.strip_prefix(LOGIN_LINE_PREFIX) {
            login = links
                .split_once(' ')
                .map(|(lasting, once)| (lasting.to_owned(), once.to_owned()));
            continue;
        }
        held.extend([&line, "\n"]);
        if line.starts_with(READY_LINE_PREFIX) {
            break;
        }
    }
    show(&format!(
        "{held}{ports}Configuration: {}\nData: {}\nIn another terminal, try: wiber pub lobby hello\nCtrl-C stops the cluster and keeps its data.\n",
        cluster.config.display(),
        cluster.data_root.display()
    ));
    if let Some((lasting, _)) = &login {
        show_login(lasting, &cluster.data_root);
    }
    let plain = held.split_whitespace().find(|word| word.starts_with("http"));
    // Open no browser for a public URL, because its proxy may not run yet.
    if !options.no_open
        && options.gateway.public_url.is_none()
        && let Some(url) = login.as_ref().map(|(_, once)| once.as_str()).or(plain)
    {
        browser::open(url);
    }
    while let Some(line) = lines.next_line().await? {
        show(&(line + "\n"));
    }
    Ok(())
}

/// Prints `link` to a terminal. Without one, prints how to get it.
fn show_login(link: &str, data_root: &Path) {
    let text = format!("Dashboard: {link}\n");
    if io::stdout().is_terminal() {
        show(&text);
    } else if io::stderr().is_terminal() {
        // Ignore the error, as for stdout.
        let _ = io::stderr().write_all(text.as_bytes());
    } else {
        let token = data_root.join("operate.token");
        show(&format!(
            "The dashboard asks for the token in {}\n",
            token.display()
        ));
    }
}

fn show(text: &str) {
    // Ignore the error, so that the cluster keeps running if stdout is closed.
    let _ = io::stdout().write_all(text.as_bytes());
}
