//! `wiber up --temporary`: a private cluster for tests. Its processes and files are removed when the command ends.
//!
//! A killed process cannot clean up, so the work is split between two processes. The command only watches its parent
//! and its signals. A second process, the *keeper*, runs the cluster, and discards it when the pipe from the command
//! closes. If the keeper is killed too, the next `wiber up --temporary` discards the folder.

use std::{
    env,
    fs::{self, DirBuilder, File, TryLockError},
    io::{self, Write as _},
    os::unix::{
        fs::{DirBuilderExt as _, MetadataExt as _},
        process::parent_id,
    },
    path::Path,
    process::{ExitCode, Stdio},
    time::Duration,
};

use anyhow::{Context as _, bail};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child, Command},
    sync::oneshot,
    time::sleep,
};
use wiber_protocol::{
    config::NodeEntry,
    lock::{LOCK_FILE, LockHolder},
};

use super::{UpOptions, claims::ClaimedResources, gateway, setup};
use crate::{end::ShutdownSignals, output::warn};

const FOLDER_PREFIX: &str = "wiber-temporary-";
const CONFIG: &str = "cluster.yaml";
const GATEWAY_LOG: &str = "gateway.log";
const POLL: Duration = Duration::from_millis(20);
/// Environment variables that describe another cluster, and so must not apply to the temporary one.
const FOREIGN_VARIABLES: &str = "WIBER_USER WIBER_PASSWORD WIBER_PASSWORD_FILE WIBER_TLS_CA WIBER_TLS_CERT WIBER_TLS_KEY \
                                 WIBER_PUBLIC_URL WIBER_NATS_LISTEN WIBER_RESTART_NODES";

/// Returns the ids that change when the program that started this one exits: the parent's process id and, under `npx`,
/// the grandparent's as a `PPid:` line. The latter is needed because the parent is then a shell that outlives `npx`.
fn parent_ids() -> (u32, Option<String>) {
    let next = || {
        let status = fs::read_to_string(format!("/proc/{}/status", parent_id())).ok()?;
        Some(status.lines().find(|line| line.starts_with("PPid:"))?.to_owned())
    };
    let is_below_npx =
        env::var_os("npm_lifecycle_script").is_some_and(|script| script.to_string_lossy().contains("wiber"));
    (parent_id(), is_below_npx.then(next).flatten())
}

/// Starts the *keeper*, a second process that runs the cluster. Stops it on a signal, or when this command's parent
/// process exits.
pub(super) async fn run() -> anyhow::Result<ExitCode> {
    let (parents, mut end) = (
        parent_ids(),
        ShutdownSignals::new().context("cannot wait for signals")?,
    );
    let mut keeper = Command::new(env::current_exe().context("cannot find this program")?)
        .args(["up", "--keeper"])
        .args(env::args_os().skip_while(|word| word != "up").skip(1))
        .stdin(Stdio::piped())
        .process_group(0)
        .spawn()
        .context("cannot start the cluster")?;
    let pipe = keeper.stdin.take();
    end.run_until_signal(async {
        while parent_ids() == parents && matches!(keeper.try_wait(), Ok(None)) {
            sleep(POLL).await;
        }
    })
    .await;
    drop(pipe);
    let status = keeper.wait().await?;
    discard_abandoned().await;
    Ok(ExitCode::from(u8::from(!status.success())))
}

/// Runs a cluster until stdin is closed, and discards it.
pub(super) async fn run_keeper(binary: &Path, options: &UpOptions) -> anyhow::Result<ExitCode> {
    let (mut end, mut claims) = (
        ShutdownSignals::new().context("cannot wait for signals")?,
        ClaimedResources::default(),
    );
    let (text, config) = setup::temporary_config(&mut claims)?;
    let folder = env::temp_dir().join(format!("{FOLDER_PREFIX}{:016x}", rand::random::<u64>()));
    let cannot_create = || format!("cannot create {}; set TMPDIR to another folder", folder.display());
    DirBuilder::new()
        .mode(0o700)
        .create(&folder)
        .with_context(cannot_create)?;
    let start = || {
        let lock = File::open(&folder)?;
        lock.lock()?;
        // Write the configuration file only after locking the folder. Another `wiber up --temporary` discards any
        // unlocked folder that contains this file, because it looks abandoned.
        fs::write(folder.join(CONFIG), text)?;
        let mut command = gateway::command(
            binary,
            options,
            (&folder.join(CONFIG), &folder),
            options.port.unwrap_or(0),
        )?;
        for name in FOREIGN_VARIABLES.split(' ') {
            command.env_remove(name);
        }
        command
            .env("WIBER_BIND", "127.0.0.1")
            .stderr(File::create(folder.join(GATEWAY_LOG))?);
        anyhow::Ok((lock, command.spawn()?))
    };
    let (_lock, mut child) = match start() {
        Ok(started) => started,
        Err(error) => {
            discard(&folder).await;
            return Err(error).with_context(|| format!("cannot start {}", binary.display()));
        }
    };
    let served = end.run_until_signal(async {
        tokio::select! {
            () = await_stdin_closed() => Ok(()),
            served = announce(&mut child, options, &config.nodes, &folder) => served,
        }
    });
    let served = served.await.unwrap_or(Ok(()));
    // Kill the nodes, because an orderly stop would take a second. A node that has not locked its folder yet is missed
    // here, but the gateway stops it.
    kill_nodes(&folder).await;
    let ended = child.wait().await;
    discard(&folder).await;
    served.and(
        ended
            .map(|_| ExitCode::SUCCESS)
            .context("cannot wait for the gateway"),
    )
}

/// Waits until stdin is closed. Reads on a plain thread, because Tokio's stdin reader would keep the runtime from
/// ending.
async fn await_stdin_closed() {
    let (sender, closed) = oneshot::channel::<()>();
    std::thread::spawn(move || drop((io::copy(&mut io::stdin(), &mut io::sink()), sender)));
    drop(closed.await);
}

/// Prints the addresses when the nodes are ready. Fails when the gateway ends.
async fn announce(
    child: &mut Child,
    options: &UpOptions,
    nodes: &[NodeEntry],
    folder: &Path,
) -> anyhow::Result<()> {
    let mut lines = BufReader::new(child.stdout.take().context("the gateway has no stdout")?).lines();
    let (mut url, mut app) = (String::new(), String::new());
    while let Some(line) = lines.next_line().await? {
        if let Some(own) = line.strip_prefix("Wiber: ") {
            own.clone_into(&mut url);
        } else if let Some(own) = line.strip_prefix("Wiber for users: ")
            && let Some(file) = options.gateway.app_secret(folder)?
        {
            app = format!(
                "WIBER_APP_URL={own}\nWIBER_APP_SECRET_FILE={}\nWIBER_TOKEN_FILE={}\n",
                file.display(),
                folder.join("operate.token").display()
            );
        } else if line.starts_with(gateway::READY_LINE_PREFIX) {
            let list = |of: fn(&NodeEntry) -> Option<String>| {
                nodes.iter().filter_map(of).collect::<Vec<_>>().join(",")
            };
            let addresses = list(|node| Some(node.address(node.port)));
            let nats = list(|node| Some(format!("nats://{}", node.address(node.nats?))));
            let text = format!("WIBER_ADDR={addresses}\nNATS_URL={nats}\nWIBER_URL={url}\n{app}");
            io::stdout()
                .write_all(text.as_bytes())
                .context("cannot print the addresses")?;
        }
    }
    let status = child.wait().await?;
    let log = fs::read_to_string(folder.join(GATEWAY_LOG))?;
    let cause = wiber_panics::exit_cause(Some(status), &log);
    bail!(
        "the gateway has ended: {}",
        cause.unwrap_or_else(|| status.to_string())
    )
}

fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Kills the nodes that use a folder, and waits until they have exited.
async fn kill_nodes(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path().join(LOCK_FILE);
        let holder = || serde_json::from_slice::<LockHolder>(&fs::read(&path).ok()?).ok();
        while is_locked(&path)
            && let Some(pid) = holder().and_then(|holder| Pid::from_raw(holder.pid.cast_signed()))
            && kill_process(pid, Signal::KILL).is_ok()
        {
            sleep(POLL / 4).await;
        }
    }
}

async fn discard(folder: &Path) {
    kill_nodes(folder).await;
    if let Err(error) = fs::remove_dir_all(folder)
        && error.kind() != io::ErrorKind::NotFound
    {
        warn(&format!("cannot delete {}: {error}", folder.display()));
    }
}

/// Discards this user's temporary clusters that are left over because the process that ran them (the keeper) was
/// killed.
async fn discard_abandoned() {
    for entry in fs::read_dir(env::temp_dir()).into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_name().to_string_lossy().starts_with(FOLDER_PREFIX)
            && entry
                .metadata()
                .is_ok_and(|found| found.is_dir() && found.uid() == geteuid().as_raw())
            && path.join(CONFIG).exists()
            && !is_locked(&path)
        {
            discard(&path).await;
        }
    }
}
