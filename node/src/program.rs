//! The program `wiber-node`: prepares a node on the real machine, and runs it until a signal stops it.

mod cli;
mod own_name;
mod rebuild;
mod signals;
mod threads;

use std::{process::ExitCode, sync::Arc, time::Duration};

use rand::Rng;
use tokio_util::sync::CancellationToken;
use wiber_broker::{
    ExpectedCluster, NotOpened, Start, Timings,
    clock::{Clock, ClusterClock, FalseClock, Lamport, SystemClock},
    new_cluster,
    platform::{
        machine::{Machine, machine_id},
        memory,
    },
};
use wiber_folder::{
    atomic_file::OsFiles,
    data_dir::{self, DataDir},
    identity::{Identity, member_from_spec},
    known_cluster::KnownCluster,
    origin, unstarted,
};
use wiber_net::{
    login::is_insecure,
    open_files,
    ports::{Ports, unreachable_warning},
};
use wiber_protocol::{
    config::{ClusterConfig, ConfigFile, NodeEntry, NodeSpec},
    lock::StartedBy,
    upkeep::{NEWEST_LOG_FORMAT, PIN_VARIABLE, parse_pin},
};
use wiber_storage::{LogOptions, Stamp};
use wiber_time::clock_sync::ClockIdentity;

use crate::{
    logging::{self, ConsoleGuard},
    nats,
    node::{self, PortContext, connection_limits::ConnectionLimits},
    program::{cli::Args, signals::Signals},
    reload::Settings,
    security::{Access, TlsTransport, check_exposure},
};

const UNDONE_REMOVALS_WARNING: &str = "if log entries are lost, their removals of users are undone, and those users' tokens \
    work again: repeat any recent `wiber users remove` and `wiber users erase` (docs/operate/recovery.md#removed-users)";

/// Runs the program, which was built from `commit`.
pub fn main(commit: &'static str) -> ExitCode {
    wiber_panics::record("wiber-node");
    let args = match cli::parse(commit) {
        Ok(args) => args,
        Err(code) => return code,
    };
    run(&args, commit).unwrap_or_else(cli::start_error)
}

/// Runs the node until it stops. Returns an error if the node does not start.
fn run(args: &Args, commit: &'static str) -> anyhow::Result<ExitCode> {
    let open_files = open_files::raise_limit();
    let (file, own) = cli::read_config(args)?;
    let threads = threads::Threads::start()?;
    let runtime = &threads.handle;
    let mut signals = runtime.block_on(async { Signals::new(args.started_by) })?;
    let signal = runtime.block_on(async {
        tokio::select! {
            name = signals.next() => Some(name),
            () = own_name::await_own_host_name(own.listen_host()) => None,
        }
    });
    if let Some(name) = signal {
        cli::print_to_stderr(format!("stopped because of {name}"));
        return Ok(ExitCode::SUCCESS);
    }
    let preparing = runtime.spawn(signals::exit_on_early_signal());
    let (start, serving, folder, _console) = prepare(args, commit, file, own)?;
    preparing.abort();
    if args.prepare {
        data_dir::chown_to_service_user(folder.path())?;
        tracing::info!(target: "node", "{} is prepared: start it as usual", args.id);
        return Ok(ExitCode::SUCCESS);
    }
    let limits = ConnectionLimits::new(open_files);
    if let Some(warning) = limits.warning(open_files) {
        tracing::warn!(target: "node", "{warning}");
    }

    let name = start.own.name.clone();
    let stop = CancellationToken::new();
    let (signalled, stopping) = (signals.await_stop(serving.nats.clone()), stop.clone());
    runtime.spawn(async move {
        signalled.await;
        stopping.cancel();
    });
    // `spawn` runs the node on a worker thread. On the main thread, the node would be slower, because every wake-up
    // would switch threads.
    let ended = runtime.block_on(runtime.spawn(node::run(start, serving, limits, stop)));
    let ended = ended.map_err(anyhow::Error::from).flatten();
    signals::exit_soon(match &ended {
        Ok(()) => 0,
        Err(error) if error.is::<NotOpened>() => cli::START_FAILED_EXIT_CODE,
        Err(_) => 1,
    });
    match ended {
        Ok(()) => {
            tracing::info!(target: "node", "{name} stopped");
            Ok(ExitCode::SUCCESS)
        }
        Err(error) => {
            tracing::error!(target: "node", "{name} stopped with an error: {error:#}");
            if error.is::<NotOpened>() {
                Err(error)
            } else {
                // A gateway looks for the cause of an exit on stderr.
                if args.started_by == StartedBy::Gateway {
                    cli::print_to_stderr(format!("{error:#}"));
                }
                Ok(ExitCode::FAILURE)
            }
        }
    }
}

type PreparedNode = (Start, PortContext, DataDir, ConsoleGuard);

/// Runs the steps of the node's start that can fail. Steps that change nothing on disk come first.
fn prepare(
    args: &Args,
    commit: &'static str,
    file: ConfigFile,
    own_entry: NodeEntry,
) -> anyhow::Result<PreparedNode> {
    let pinned_log_format = parse_pin(std::env::var_os(PIN_VARIABLE))?;
    let access = Access::new(Duration::from_secs(args.certificate_seconds));
    access.load(&file, &args.config, &own_entry)?;
    let memory_limit = memory::Limit::parse(std::env::var_os(memory::LIMIT_VARIABLE).as_deref())?;
    let mut machine = machine(args, &access);
    let mut ports = Ports::bind(&own_entry)?;
    let nats_listen = args.nats_listen.as_deref().filter(|address| !address.is_empty());
    let taken = ports.bind_nats(&own_entry, nats_listen, file.nats.optional)?;
    let address = widest_address(&ports, &own_entry)?;
    check_exposure(&file, &args.id, address, is_insecure())?;
    let (config, spec) = (file.cluster(), own_entry.spec());
    let false_clock = system_clock(args);
    let clock: Arc<dyn Clock> = false_clock.clone();
    let (folder, aside) = open_folder(args, &spec, &config, clock.wall_us())?;
    wiber_net::data_root::keep_out_of_git(&args.data_root, Some(&args.id));
    let mut rng = rand::rng();
    let identity = Identity::load_or_create(&folder.identity_path(), &args.id, &mut rng, &OsFiles)?;
    check_cluster(&file, &identity, &folder)?;
    let known_cluster = KnownCluster::of_node(&args.data_root, &args.id);
    let expected_cluster = expected_cluster(&file, &identity, &known_cluster)?;
    let lamport = Arc::new(Lamport::open(&folder.lamport_path(), OsFiles)?);
    let console = logging::install(
        &folder.console_log_path(),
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
    if let Some(pin) = pinned_log_format {
        tracing::info!(target: "node", "{PIN_VARIABLE} allows log formats up to {pin}; the newest is {NEWEST_LOG_FORMAT}");
    }
    let warnings = warnings(&file, &own_entry, &ports, &taken);
    for warning in &warnings {
        tracing::warn!(target: "node", "{warning}");
    }
    log_unusual_start(&false_clock, aside.as_deref());
    let identity = repair(args, identity, &spec, &config, &folder)?;
    origin::check(folder.path(), &identity, &config)?;
    let own = ClockIdentity {
        name: args.id.clone(),
        machine: machine_id(),
        run: rng.next_u64(),
    };
    let clock = Arc::new(ClusterClock::new(clock, own).with_faults(false_clock, args.allow_faults));
    machine.memory = memory_limit.map(|limit| fit_memory(limit, &config, &spec, clock.clone()));
    let mut log_options = LogOptions::new(Stamp::default());
    log_options.hot_tail_bytes = memory::cache_bytes(log_options.hot_tail_bytes);

    let start = Start {
        commit,
        machine,
        config,
        file: file.summary(),
        expected_cluster,
        timings: Timings::for_network(file.network),
        own: member_from_spec(&spec),
        warnings,
        form_without: args.form_without.clone(),
        join_only: args.rebuild,
        given_up_entry: args.give_up_entry,
        identity,
        identity_path: folder.identity_path(),
        log_dir: folder.log_dir(),
        log_options,
        index_dir: folder.index_dir(),
        state_limits: wiber_broker::StateLimits::default(),
        pinned_log_format,
        lamport,
        clock,
        run_seed: rng.next_u64(),
    };
    let nats_host = nats_listen.unwrap_or(own_entry.listen_host()).to_owned();
    let serving = PortContext {
        nats: nats::Info::from_config(&file, &own_entry, &ports, start.identity.raft_id),
        settings: Settings {
            path: args.config.clone(),
            address,
            file,
            own: own_entry,
            access,
        },
        ports,
        nats_host,
        known_cluster,
    };
    Ok((start, serving, folder, console))
}

/// Carries out `--force-new-cluster`, and warns if the options give log entries up.
fn repair(
    args: &Args,
    mut identity: Identity,
    spec: &NodeSpec,
    config: &ClusterConfig,
    folder: &DataDir,
) -> anyhow::Result<Identity> {
    let old_cluster = identity.cluster_id;
    if args.force_new_cluster {
        let entry = args.give_up_entry;
        identity = new_cluster::force_new_cluster(
            identity,
            spec,
            config,
            folder,
            entry,
            args.prepare,
            &mut rand::rng(),
        )?;
    } else {
        identity.allow_new_cluster(&folder.identity_path(), &OsFiles)?;
    }
    if identity.cluster_id != old_cluster || args.give_up_entry.is_some() {
        tracing::warn!(target: "node", "{UNDONE_REMOVALS_WARNING}");
    }
    Ok(identity)
}

/// `aside` is where `--rebuild` has moved the old data folder.
fn log_unusual_start(clock: &FalseClock, aside: Option<&std::path::Path>) {
    if let Some(injected) = clock.injected_fault() {
        let skew_ms = injected.skew_ms;
        let drift_ppm = injected.drift_ppm;
        tracing::warn!(target: "clock", "clock fault injected: {skew_ms:+} ms, {drift_ppm:+} ppm");
    }
    if let Some(aside) = aside {
        tracing::warn!(target: "node", "renamed the old data folder to {}; rejoining as a new member", aside.display());
    }
}

/// Sizes the node's caches for `limit`, and returns the gauge of its memory.
fn fit_memory(
    limit: memory::Limit,
    config: &ClusterConfig,
    own: &NodeSpec,
    clock: Arc<ClusterClock>,
) -> memory::MemoryGauge {
    // No other node has answered yet, so only their hosts tell which ones share this machine.
    limit.fit_caches(config.nodes.iter().filter(|node| node.host == own.host).count());
    limit.gauge(move || clock.nodes_on_own_machine())
}

/// Returns the machine's clock, with the fault that the flags ask for.
fn system_clock(args: &Args) -> Arc<FalseClock> {
    let false_clock = Arc::new(FalseClock::new(Arc::new(SystemClock::new())));
    if args.clock_skew_ms != 0.0 || args.clock_drift_ppm != 0.0 {
        false_clock.inject(args.clock_fault());
    }
    false_clock
}

/// Locks the data folder. If `--rebuild` has moved the old folder aside, also returns that folder's new path.
fn open_folder(
    args: &Args,
    spec: &NodeSpec,
    config: &ClusterConfig,
    now_us: i64,
) -> anyhow::Result<(DataDir, Option<std::path::PathBuf>)> {
    let path = args.data_root.join(&args.id);
    if let Some(target) = path.read_link().ok().filter(|_| !path.exists()) {
        anyhow::bail!(
            "{} is a link to {}, which is missing; mount that disk, or create the folder",
            path.display(),
            target.display()
        );
    }
    // With `--prepare`, skip `resolve_unused_restore`, because it can block waiting for other nodes. The normal start
    // that follows `--prepare` calls it instead.
    let is_restored = !args.prepare
        && unstarted::resolve_unused_restore(&args.data_root, spec, config, now_us, cli::print_to_stderr)?;
    let aside = if args.rebuild && !is_restored {
        rebuild::check(&args.data_root, spec, config)?;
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
    anyhow::ensure!(
        folder.identity_path().exists() || !folder.log_dir().join("vote").exists(),
        "{} is missing beside the log; {}",
        folder.identity_path().display(),
        data_dir::REBUILD_ADVICE
    );
    Ok((folder, aside))
}

/// Fails if the data folder belongs to a different cluster than `cluster_id` in `cluster.yaml`. The check applies only
/// to a cluster that was founded from empty folders. A restored cluster always has a new id, so its nodes only log a
/// warning about the mismatch.
fn check_cluster(file: &ConfigFile, identity: &Identity, folder: &DataDir) -> anyhow::Result<()> {
    let founding = identity
        .founding
        .as_ref()
        .filter(|_| identity.continued_log.is_none());
    if let Some((expected, found)) = file.expected_cluster().zip(identity.cluster_id)
        && founding.is_some_and(|founding| founding.members.contains_key(&identity.raft_id))
    {
        anyhow::ensure!(
            expected == found,
            "{} belongs to the cluster {found}, but cluster.yaml names {expected}; check the volume and --data-root, or \
             correct `cluster_id`",
            folder.path().display()
        );
    }
    Ok(())
}

/// Returns the cluster that the node belongs to even with an empty folder. Fails if no other node could have its data.
fn expected_cluster(
    file: &ConfigFile,
    identity: &Identity,
    known: &KnownCluster,
) -> anyhow::Result<Option<ExpectedCluster>> {
    if let Some(id) = file.expected_cluster() {
        return Ok(Some(ExpectedCluster::Configured(id)));
    }
    let Some(id) = known.read()?.filter(|_| identity.cluster_id.is_none()) else {
        return Ok(None);
    };
    let expected = ExpectedCluster::Remembered(id, known.data_root.clone());
    anyhow::ensure!(file.nodes.len() > 1, expected.refusal());
    Ok(Some(expected))
}

fn machine(args: &Args, access: &Access) -> Machine {
    let mut machine = Machine::real();
    if access.security().is_some() {
        machine.transport = Arc::new(TlsTransport::new(access.clone()));
    }
    if args.allow_faults || std::env::var_os(wiber_protocol::status::FAULTS_KEY_VARIABLE).is_some() {
        machine.prepare_faults(args.allow_faults);
    }
    machine
}

/// Returns warnings about the addresses on which the node listens. `taken` lists the node's ports that other programs
/// already use.
fn warnings(file: &ConfigFile, own: &NodeEntry, ports: &Ports, taken: &[u16]) -> Vec<String> {
    let unreachable = unreachable_warning(own, ports, &file.cluster().nodes);

    let taken = taken.iter().map(|port| format!("{} runs without its NATS port {port}, which another program has; stop that program and restart the node, or change the port in cluster.yaml", own.id));
    unreachable.into_iter().chain(taken).collect()
}

/// See [`Settings::address`].
fn widest_address(ports: &Ports, own: &NodeEntry) -> std::io::Result<std::net::IpAddr> {
    let client = ports.client.local_addr()?;
    let mut addresses = wiber_net::names::known(own.listen_host());
    addresses.push(client);
    for listener in [&ports.nats, &ports.nats_websocket, &ports.nats_monitor]
        .into_iter()
        .flatten()
    {
        addresses.push(listener.local_addr()?);
    }
    let open = addresses
        .iter()
        .find(|address| !address.ip().to_canonical().is_loopback());
    Ok(open.unwrap_or(&client).ip())
}
