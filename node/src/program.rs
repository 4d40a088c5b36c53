//! The program `wiber-node`: prepares a node on the real machine, and runs it until a signal stops it.

mod cli;
mod rebuild;

use std::{os::unix::process::parent_id, process::ExitCode, sync::Arc, time::Duration};

use rand::Rng;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use wiber_broker::{
    Start, Timings,
    clock::{Clock, ClusterClock, FalseClock, Lamport, SystemClock},
    new_cluster,
    platform::machine::{Machine, machine_id},
};
use wiber_folder::{
    atomic_file::OsFiles,
    data_dir::{self, DataDir},
    identity::{Identity, member},
    origin,
};
use wiber_net::{
    login, open_files,
    ports::{Ports, unreachable_warning},
};
use wiber_protocol::{
    config::{ConfigFile, NodeEntry},
    lock::StartedBy,
};
use wiber_state::StateLimits;
use wiber_storage::{LogOptions, Stamp};
use wiber_time::clock_sync::Own;

use crate::{
    logging::{self, ConsoleGuard},
    nats,
    node::{self, Serving, connection_limits::ConnectionLimits},
    program::cli::Args,
    security::{Access, TlsTransport, open_warning},
};

/// Runs the program, which was built from `commit`.
pub fn main(commit: &'static str) -> ExitCode {
    let args = match cli::parse(commit) {
        Ok(args) => args,
        Err(code) => return code,
    };
    let open_files = open_files::raise_limit();
    let (start, serving, _folder, _console) = match prepare(&args, commit) {
        Ok(prepared) => prepared,
        Err(error) => return cli::start_error(error),
    };
    let limits = ConnectionLimits::new(open_files);
    if let Some(warning) = limits.warning(open_files) {
        tracing::warn!(target: "node", "{warning}");
    }
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        builder.worker_threads(worker_threads());
    }
    let runtime = match builder.enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return cli::start_error(error),
    };
    let name = start.own.name.clone();
    // `spawn` runs the node on a worker thread. On the main thread, the node would be slower, because every wake-up
    // would switch threads.
    let ended = runtime.block_on(runtime.spawn(run(start, serving, limits, args.started_by)));
    match ended.map_err(anyhow::Error::from).flatten() {
        Ok(()) => {
            tracing::info!(target: "node", "{name} stopped");
            ExitCode::SUCCESS
        }
        Err(error) => {
            tracing::error!(target: "node", "{name} stopped with an error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns the number of worker threads: half the number of processors, from 1 to 8. More threads would be slower,
/// because messages would pass between threads more often.
fn worker_threads() -> usize {
    let processors = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    (processors / 2).clamp(1, 8)
}

type Prepared = (Start, Serving, DataDir, ConsoleGuard);

/// Runs the steps of the node's start that can fail. Steps that change nothing on disk come first.
fn prepare(args: &Args, commit: &'static str) -> anyhow::Result<Prepared> {
    let (file, own_entry) = cli::read_config(args)?;
    let access = Access::load(&file, &args.config, &own_entry)?;

    let machine = machine(args, &access);
    let mut ports = Ports::bind(&own_entry)?;
    let nats_listen = args.nats_listen.as_deref().filter(|address| !address.is_empty());
    let taken = ports.bind_nats(&own_entry, nats_listen, file.nats.optional)?;
    let (config, spec) = (file.cluster(), own_entry.spec());
    let false_clock = Arc::new(FalseClock::new(Arc::new(SystemClock::new())));
    if args.clock_skew_ms != 0.0 || args.clock_drift_ppm != 0.0 {
        false_clock.inject(args.clock_fault());
    }
    let clock: Arc<dyn Clock> = false_clock.clone();
    let now_us = clock.wall_us();
    let aside = if args.rebuild {
        rebuild::check(&args.data_root, &spec, &config)?;
        data_dir::set_aside(&args.data_root, &args.id, now_us)?
    } else {
        None
    };
    let folder = DataDir::open(
        &args.data_root,
        &args.id,
        args.started_by,
        spec.admin_port(),
        now_us,
    )?;
    let mut rng = rand::rng();
    let mut identity = Identity::load_or_create(&folder.identity_path(), &args.id, &mut rng, &OsFiles)?;
    let lamport = Arc::new(Lamport::open(&folder.lamport_path(), OsFiles)?);
    let console = logging::install(
        &folder.console_path(),
        &args.id,
        args.log_format,
        args.log.as_deref(),
        clock.clone(),
    )?;
    tracing::info!(
        target: "node",
        pid = std::process::id(),
        identity = %identity.raft_id,
        %commit,
        "starting node {} on {}:{}", args.id, spec.host, spec.port
    );
    let warnings = warnings(&file, &own_entry, &ports, &taken)?;
    for warning in warnings.iter().chain(&machine.transport.warnings()) {
        tracing::warn!(target: "node", "{warning}");
    }
    if let Some(injected) = false_clock.injected() {
        let (skew_ms, drift_ppm) = (injected.skew_ms, injected.drift_ppm);
        tracing::warn!(target: "clock", "clock fault injected: {skew_ms:+} ms, {drift_ppm:+} ppm");
    }
    if let Some(aside) = aside {
        tracing::warn!(target: "node", "renamed the old data folder to {}; rejoining as a new member", aside.display());
    }
    if args.force_new_cluster {
        identity = new_cluster::force(identity, &spec, &config, &folder, args.give_up_entry, &mut rng)?;
    } else {
        identity.allow_new_cluster(&folder.identity_path(), &OsFiles)?;
    }
    origin::check(folder.path(), &identity, &config)?;
    let own = Own {
        name: args.id.clone(),
        machine: machine_id(),
        run: rng.next_u64(),
    };
    let serving = Serving {
        nats: nats::Info::of(&file, &own_entry, &ports, identity.raft_id),
        ports,
        nats_access: access.for_nats(&file),
        access,
        host_names: vec![spec.host.clone(), own_entry.host],
    };
    let start = Start {
        commit,
        machine,
        config,
        cluster_limits: file.limits.of_cluster(),
        timings: Timings::of(file.network),
        own: member(&spec),
        warnings,
        form_without: args.form_without.clone(),
        join_only: args.rebuild,
        given_up_entry: args.give_up_entry,
        identity,
        identity_path: folder.identity_path(),
        log_dir: folder.log_dir(),
        log_options: LogOptions::new(Stamp::default()),
        index_dir: folder.index_dir(),
        state_limits: StateLimits::default(),
        first_log_format: args.first_log_format,
        lamport,
        clock: Arc::new(ClusterClock::new(clock, own).with_faults(false_clock, args.allow_faults)),
        run_seed: rng.next_u64(),
    };
    Ok((start, serving, folder, console))
}

fn machine(args: &Args, access: &Access) -> Machine {
    let mut machine = Machine::real();
    if let Some(security) = &access.security {
        login::install(security.connector());
        machine.transport = Arc::new(TlsTransport::new(security.clone()));
    }
    if args.allow_faults {
        machine.allow_faults();
    }
    machine
}

/// Returns what is doubtful about the addresses on which the node listens. Other programs have its `taken` ports.
fn warnings(
    file: &ConfigFile,
    own: &NodeEntry,
    ports: &Ports,
    taken: &[u16],
) -> std::io::Result<Vec<String>> {
    let unreachable = unreachable_warning(own, ports, &file.cluster().nodes);
    let open = open_warning(file, &own.id, ports.client.local_addr()?.ip());
    let nats = ports
        .nats
        .as_ref()
        .or(ports.nats_websocket.as_ref())
        .unwrap_or(&ports.client)
        .local_addr()?;
    let open = open.or_else(|| open_warning(file, &own.id, nats.ip()));
    let taken = taken.iter().map(|port| format!("{} runs without its NATS port {port}, which another program has; stop that program and restart the node, or change the port in cluster.yaml", own.id));
    Ok(unreachable.into_iter().chain(open).chain(taken).collect())
}

/// After SIGUSR2, NATS clients have this long to move to another node.
const DRAIN_TIME: Duration = Duration::from_secs(10);
/// The node waits this long before it stops, so that its NATS clients get the lame duck notice.
const NOTICE_TIME: Duration = Duration::from_millis(50);

async fn run(
    start: Start,
    serving: Serving,
    limits: ConnectionLimits,
    started_by: StartedBy,
) -> anyhow::Result<()> {
    let stop = CancellationToken::new();
    let stopping = stop.clone();
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let mut hangup = wiber_net::hangup::Hangup::new()?;
    let mut quit = signal(SignalKind::quit())?;
    wiber_net::signals::ignore(SignalKind::user_defined1(), "SIGUSR1")?;
    let parent = parent_id();
    let hung_up = async move {
        hangup.recv().await;
        // If a gateway crashes while its node is frozen, the kernel sends SIGHUP and SIGCONT to the node's orphaned
        // process group. The node must outlive the gateway.
        if started_by == StartedBy::Gateway && parent_id() != parent {
            tracing::warn!(target: "node", "ignored one SIGHUP, because the gateway that started this node has ended");
            hangup.recv().await;
        }
    };
    let nats = serving.nats.clone();
    let mut drain = signal(SignalKind::user_defined2())?;
    tokio::spawn(async move {
        let mut signalled = std::pin::pin!(async {
            tokio::select! {
                () = hung_up => {}
                _ = terminate.recv() => {}
                _ = quit.recv() => {}
                _ = interrupt.recv() => {}
            }
        });
        let drains = tokio::select! {
            () = &mut signalled => false,
            _ = drain.recv() => true,
        };
        if nats.is_configured {
            nats.lame_duck.cancel();
            if drains {
                tracing::info!(target: "nats", "lame duck mode: told the NATS clients to leave, stopping in {DRAIN_TIME:?}");
                // SIGTERM, SIGINT or SIGHUP ends the wait early.
                drop(tokio::time::timeout(DRAIN_TIME, signalled).await);
            }
            nats.last_call.cancel();
            tokio::time::sleep(NOTICE_TIME).await;
        }
        stopping.cancel();
    });
    node::run(start, serving, limits, stop).await
}
