//! Simulates a cluster for one seed. First, clients work while faults are injected. Then all faults end, and the final
//! checks follow.

use std::{
    cell::{Cell, RefCell},
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use tokio::{
    runtime::RngSeed,
    time::{Instant, sleep, timeout},
};
use wiber_protocol::config::{NetworkKind, Retention};
use wiber_state::{
    WindowLimits,
    mutant::{self, Mutant},
};

use crate::{
    cleaning,
    clients::{Clients, GATEWAY_FAULT_PHASE_DURATION},
    cluster::Cluster,
    count::{Count, Counters},
    dice::Dice,
    faults::Faults,
    filling, firewall, full_disk, full_queue, full_work_queue, fuzz, history, hung_disk,
    network::Noise,
    process, restore_queue, restored, say,
    settings::{Nats, Settings, Sweeps},
    settle,
    steady::check_progress,
    step_faults, stuck_follower,
    wait::{PROGRESS_TIMEOUT, until},
    world::World,
};

/// The clients complete at least this many operations, even if the faults end earlier.
pub const MIN_OPERATIONS: u64 = 500;
/// How long faults are injected, in simulated time.
const FAULT_PHASE_DURATION: Duration = Duration::from_secs(10);
/// How long healthy machines may take to form a cluster.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(20);
/// One of this many seeds of [`run`] simulates [`rooms`].
const SEEDS_PER_ROOMS: u64 = 12;

/// The settings of a simulation.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub seed: u64,
    pub broken: Option<Mutant>,
    /// Whether to keep the text of the trace, with the nodes' log messages.
    pub is_kept: bool,
}

/// The result of a simulation.
#[derive(Debug)]
pub struct Outcome {
    /// The first failed check, or a panic. `None` if the simulation passed.
    pub failure: Option<String>,
    pub counters: Counters,
    pub trace_hash: u64,
    pub trace_lines: u64,
    pub trace: String,
    pub simulated: Duration,
    /// True if all memory of the simulation was freed when it ended.
    pub is_freed: bool,
}

thread_local! {
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
    static IS_RUNNING: Cell<bool> = const { Cell::new(false) };
}

/// Installs a panic hook. If a simulated node panics, its simulation fails with the text of the panic.
pub fn catch_panics() {
    let otherwise = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if !IS_RUNNING.get() {
            return otherwise(panic);
        }
        let text = format!("{} panicked: {panic}", process::current_node_name());
        PANIC.with_borrow_mut(|kept| _ = kept.get_or_insert(text));
    }));
}

/// Simulates a cluster with clients and faults, and checks its guarantees.
pub fn run(plan: Plan) -> Outcome {
    if plan.seed % SEEDS_PER_ROOMS == SEEDS_PER_ROOMS - 1 && plan.broken.is_none() {
        return rooms(plan);
    }
    run_in(plan, async |world| run_full_simulation(world).await)
}

/// Like [`run`], with clients that use steps, signals and children.
pub fn steps(plan: Plan) -> Outcome {
    in_own_thread(move || {
        run_with(Settings::with_steps(plan.seed), plan, async |world| {
            run_full_simulation(world).await;
        })
    })
}

/// Like [`run`], with clients that test pairs of job features together.
pub fn pairs(plan: Plan) -> Outcome {
    run_with(Settings::with_pairs(plan.seed), plan, async |world| {
        run_full_simulation(world).await;
    })
}

/// Like [`run`], with people who talk in conversations.
pub fn chat(plan: Plan) -> Outcome {
    in_own_thread(move || {
        run_with(Settings::with_chat(plan.seed), plan, async |world| {
            run_full_simulation(world).await;
        })
    })
}

/// Like [`chat`], with a gateway that follows the conversations through long faults.
pub fn gateway(plan: Plan) -> Outcome {
    in_own_thread(move || {
        run_with(Settings::with_gateway(plan.seed), plan, async |world| {
            run_full_simulation(world).await;
        })
    })
}

/// Like [`run`], with rooms, blocks, deleted messages, two gateways, and a job for each message.
pub fn rooms(plan: Plan) -> Outcome {
    in_own_thread(move || {
        run_with(Settings::with_rooms(plan.seed), plan, async |world| {
            run_full_simulation(world).await;
        })
    })
}

/// Simulates restoring a queue from a backup, like `wiber restore --topic`.
pub fn restore_queue(plan: Plan) -> Outcome {
    in_own_thread(move || {
        run_with(Settings::with_restores(plan.seed), plan, async |world| {
            let cluster = restore_queue::cluster(world);
            cluster.start_unwatched();
            if timeout(FORMATION_TIMEOUT, until(|| cluster.has_formed()))
                .await
                .is_err()
            {
                return world.fail("the cluster did not form in time".to_owned());
            }
            restore_queue::run(&cluster).await;
        })
    })
}

/// Runs a simulation in a new thread, so that it cannot affect later simulations. A simulation can make deletions run
/// in tiny steps, and that setting stays on for the rest of its thread's life.
fn in_own_thread(simulate: impl FnOnce() -> Outcome + Send + 'static) -> Outcome {
    std::thread::spawn(simulate)
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Sends the sessions in `corpus`, and `sessions` random mutations of them, to a healthy cluster.
pub fn fuzz(seed: u64, corpus: &[Vec<u8>], sessions: u64) -> Outcome {
    let make = |world: &World| Cluster::new(world.clone(), 3);
    run_healthy(seed, make, async |cluster| {
        for bytes in corpus {
            fuzz::replay(cluster, bytes).await;
        }
        fuzz::run(cluster, corpus, sessions).await;
    })
}

/// Restores the data folders of some nodes from earlier copies. Also returns whether two nodes ended with different
/// histories.
pub fn restored(plan: Plan) -> (Outcome, bool) {
    let has_conflict = Cell::new(false);
    let outcome = run_in(plan, async |world| {
        let dice = Dice::new(world.seed(), "restored size", 0);
        let size = dice.pick(&[3, 3, 5]);
        let retention = Retention {
            // Deletes records as soon as possible.
            max_bytes: dice.permille(400).then_some(1),
            ..Retention::default()
        };
        let cluster = Cluster::formed_together(world.clone(), size, retention, WindowLimits::DEFAULT);
        world.oracle().expects_forgotten_votes();
        cluster.start_unwatched();
        if timeout(FORMATION_TIMEOUT, until(|| cluster.has_formed()))
            .await
            .is_err()
        {
            return world.fail("the cluster did not form in time".to_owned());
        }
        has_conflict.set(restored::run(&cluster, retention).await);
    });
    (outcome, has_conflict.get())
}

/// Fills the disks with records, and deletes a part of them.
pub fn filling(plan: Plan) -> Outcome {
    run_in(plan, async |world| {
        let cluster = filling::cluster(world);
        cluster.start_unwatched();
        if timeout(FORMATION_TIMEOUT, until(|| cluster.has_formed()))
            .await
            .is_err()
        {
            return world.fail("the cluster did not form in time".to_owned());
        }
        filling::run(&cluster).await;
    })
}

/// Lets topics grow while the files that find their records are damaged.
pub fn history(plan: Plan) -> Outcome {
    run_in(plan, async |world| {
        let cluster = history::cluster(world);
        cluster.start_unwatched();
        if timeout(FORMATION_TIMEOUT, until(|| cluster.has_formed()))
            .await
            .is_err()
        {
            return world.fail("the cluster did not form in time".to_owned());
        }
        // A power loss can tear a node's last entry while another node is being rebuilt.
        tokio::spawn(crate::directed::give_up_torn_entries(cluster.clone()));
        history::run(&cluster).await;
    })
}

/// Fills the disks with the jobs of a queue, and then processes all the jobs.
pub fn full_queue(plan: Plan) -> Outcome {
    run_in(plan, async |world| {
        let cluster = full_queue::cluster(world);
        cluster.start_unwatched();
        if timeout(FORMATION_TIMEOUT, until(|| cluster.has_formed()))
            .await
            .is_err()
        {
            return world.fail("the cluster did not form in time".to_owned());
        }
        full_queue::run(&cluster).await;
    })
}

/// Calls `what` with a healthy cluster of `size` nodes. Retention deletes nothing.
pub fn with_healthy_cluster(seed: u64, size: u16, what: impl AsyncFnOnce(&Cluster)) -> Outcome {
    let make = |world: &World| {
        Cluster::formed_together(world.clone(), size, Retention::default(), WindowLimits::DEFAULT)
    };
    run_healthy(seed, make, what)
}

/// Calls `what` with a healthy cluster of `size` nodes, configured with the given `network` setting. Every frame
/// between two nodes takes `distance_ms`, and every disk sync takes up to `sync_ms`.
pub fn with_distant_cluster(
    seed: u64,
    network: NetworkKind,
    size: u16,
    (distance_ms, sync_ms): (u64, u64),
    what: impl AsyncFnOnce(&Cluster),
) -> Outcome {
    let make = |world: &World| {
        let (retention, window) = (Retention::default(), WindowLimits::DEFAULT);
        let cluster = Cluster::formed_together_on(network, world.clone(), size, retention, window);
        cluster.network.set_noise(Noise {
            distance_ms,
            ..Noise::default()
        });
        for host in cluster.hosts.iter() {
            host.sync_ms.store(sync_ms, std::sync::atomic::Ordering::Relaxed);
        }
        cluster
    };
    run_healthy(seed, make, what)
}

/// Creates a cluster with `make`, waits until it has formed, and calls `what` with it. Does not check the nodes' logs,
/// because the oracle does not know the messages that `what` publishes.
fn run_healthy(seed: u64, make: impl FnOnce(&World) -> Cluster, what: impl AsyncFnOnce(&Cluster)) -> Outcome {
    let plan = Plan {
        seed,
        broken: None,
        is_kept: false,
    };
    run_in(plan, async |world| {
        let cluster = make(world);
        cluster.start_unwatched();
        if timeout(FORMATION_TIMEOUT, until(|| cluster.has_formed()))
            .await
            .is_err()
        {
            return world.fail("the cluster did not form in time".to_owned());
        }
        what(&cluster).await;
    })
}

/// Calls `what` in a new simulation. The simulation ends when `what` returns or a check fails.
pub fn run_in(plan: Plan, what: impl AsyncFnOnce(&World)) -> Outcome {
    run_with(Settings::from_seed(plan.seed), plan, what)
}

fn run_with(settings: Settings, plan: Plan, what: impl AsyncFnOnce(&World)) -> Outcome {
    mutant::set_active_mutant(plan.broken);
    PANIC.with_borrow_mut(Option::take);
    IS_RUNNING.set(true);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(RngSeed::from_bytes(&plan.seed.to_le_bytes()))
        .build()
        .expect("a runtime without I/O needs no system resources");
    let world = {
        let _inside = runtime.enter();
        World::new(settings, plan.seed, plan.broken, plan.is_kept)
    };
    if world.settings().steps.or(world.settings().chat) == Some(Sweeps::Tiny) {
        mutant::use_tiny_steps();
    }
    let _printed = plan.is_kept.then(|| crate::printed::install(&world));
    let simulated = runtime.block_on(async {
        let start = Instant::now();
        tokio::select! {
            biased;
            () = world.failed() => {}
            () = what(&world) => {}
        }
        start.elapsed()
    });
    // If a node has panicked, report only the panic, because it probably caused the failed check.
    let panic = PANIC.with_borrow_mut(Option::take);
    if let Some(panic) = &panic {
        let _inside = runtime.enter();
        say!(world, "ORACLE", "{panic}");
    }
    drop(runtime);
    IS_RUNNING.set(false);
    mutant::set_active_mutant(None);
    let (trace_hash, trace_lines, trace) = world.trace();
    let counters = Counters::default();
    counters.merge(world.counters());
    Outcome {
        failure: panic.or_else(|| world.failure()),
        counters,
        trace_hash,
        trace_lines,
        trace,
        simulated,
        is_freed: world.is_unshared(),
    }
}

async fn run_full_simulation(world: &World) {
    let dice = Dice::new(world.seed(), "run", 0);
    let size = world.settings().nodes;
    let cluster = Cluster::new(world.clone(), size);
    if world.settings().clocks_are_ahead {
        for host in cluster.hosts.iter() {
            host.clock.jump(60_000_000);
        }
    }
    step_faults::shrink_reserve(&cluster);
    cluster.start();
    if timeout(FORMATION_TIMEOUT, until(|| cluster.has_formed()))
        .await
        .is_err()
    {
        return world.fail("the cluster did not form in time".to_owned());
    }
    say!(
        world,
        "RUN",
        "{size} nodes have formed a cluster, without node {:?}",
        cluster.latecomer
    );
    if let Some(late) = cluster.latecomer {
        world.count(Count::FormedWithout);
        let (host, delay) = (cluster.hosts[late].clone(), dice.duration_between(0, 5_000));
        tokio::spawn(async move {
            sleep(delay).await;
            host.allow_restart();
        });
    }
    if world.settings().nats == Some(Nats::FullWorkQueue) {
        return full_work_queue::run(&cluster).await;
    }
    // Start fewer general clients beside the topic clients, so that all simulations take about equally long.
    let clients = match world.settings().has_topic_clients {
        _ if world.settings().nats == Some(Nats::Shop) => Clients::start_shop(&cluster),
        _ if world.settings().nats.is_some() => Clients::start_nats(&cluster),
        _ if let Some(delay) = world.settings().workers_after => Clients::start_workers(&cluster, delay),
        _ if let Some(delay) = world.settings().queues_after => Clients::start_queues(&cluster, delay),
        _ if world.settings().tasks.is_some() => Clients::start_tasks(&cluster),
        _ if !world.settings().pairs.is_empty() => Clients::start_pairs(&cluster),
        _ if world.settings().steps.is_some() => Clients::start_steps(&cluster),
        _ if world.settings().has_rooms => Clients::start_rooms(&cluster),
        _ if world.settings().chat.is_some() => Clients::start_chat(&cluster),
        true => Clients::start(&cluster, dice.between(1, 3), 1),
        false => Clients::start(&cluster, dice.between(2, 6), 2),
    };
    let faults = tokio::spawn(Faults::new(&clients).run());
    let erases = world.seed().is_multiple_of(3);
    let duration = if world.settings().has_gateway {
        GATEWAY_FAULT_PHASE_DURATION
    } else {
        FAULT_PHASE_DURATION
    };
    let erasure = async {
        sleep(duration / 2).await;
        cleaning::erase(&cluster).await;
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = sleep(duration) => {}
        () = erasure, if erases => {}
        () = cleaning::crash_leaders_during_cleaning(cluster.clone()), if world.settings().interrupts_cleaning => {}
    }
    faults.abort();
    heal(&cluster, &clients, &dice).await;
    if erases {
        cleaning::check_erasure(&cluster).await;
    }
}

/// Runs some of the scenes that inject one fault into a healthy cluster.
async fn run_single_faults(cluster: &Cluster, clients: &Clients, dice: &Dice) {
    let world = &cluster.world;
    if let Some(Nats::StuckFollower(cause)) = world.settings().nats {
        stuck_follower::run(cluster, clients, cause).await;
    }
    if dice.permille(250) {
        firewall::run(cluster, clients).await;
    }
    if world.settings().steps.is_some() {
        Box::pin(step_faults::run(cluster, clients)).await;
    } else if dice.permille(250) {
        full_disk::run(cluster, clients, dice).await;
    }
    let hanging = Dice::new(world.seed(), "hung disk", 0);
    if hanging.permille(100)
        || mutant::is_broken(Mutant::HungDiskUnnoticed)
        || mutant::is_broken(Mutant::HungLeaderStays)
    {
        hung_disk::run(cluster, clients, &hanging).await;
    }
}

/// Ends the faults and runs the final checks. Sometimes one node stays down at first, to check that the others make
/// progress without it.
async fn heal(cluster: &Cluster, clients: &Clients, dice: &Dice) {
    let world = &cluster.world;
    let was_ahead = cluster.is_cluster_time_ahead();
    // Do not stop a node while another is rejoining with an empty disk, because a majority might need all the others.
    let absent = (dice.permille(500) && cluster.may_lose_a_node()).then(|| dice.index(cluster.hosts.len()));
    if let Some(absent) = absent {
        let host = &cluster.hosts[absent];
        host.held_down.store(true, std::sync::atomic::Ordering::Relaxed);
        host.end_process(crate::host::ProcessEnd::PowerLoss);
        until(|| !host.is_running()).await;
    }
    cluster.network.unblock_all();
    cluster.network.set_noise(Noise::default());
    for (index, host) in cluster.hosts.iter().enumerate() {
        host.hurry.store(true, std::sync::atomic::Ordering::Relaxed);
        if Some(index) != absent {
            cluster.heal_host(host);
        }
    }
    tokio::spawn(crate::directed::give_up_torn_entries(cluster.clone()));
    tokio::spawn(crate::directed::update_blank_nodes(cluster.clone()));
    say!(world, "RUN", "faults ended, except for node {absent:?}");
    if timeout(PROGRESS_TIMEOUT, check_progress(cluster, clients, absent))
        .await
        .is_err()
    {
        return world.fail(format!(
            "a publish was not acknowledged within {} s after the faults ended",
            PROGRESS_TIMEOUT.as_secs()
        ));
    }
    if timeout(PROGRESS_TIMEOUT, clients.get_reply()).await.is_err() {
        return world.fail(format!(
            "a request got no reply within {} s after the faults ended",
            PROGRESS_TIMEOUT.as_secs()
        ));
    }
    cluster.heal();
    // Wait for any membership change to end. The scenarios below need a stable leader, and the operator might still be
    // removing the current leader.
    if timeout(PROGRESS_TIMEOUT, until(|| !cluster.is_changing.load(Relaxed)))
        .await
        .is_err()
    {
        return world.fail("a change of the members did not end after the faults".to_owned());
    }
    say!(world, "RUN", "all faults ended");
    // A gateway's people write too little for these scenes.
    if !world.settings().has_gateway {
        run_single_faults(cluster, clients, dice).await;
    }
    let least = if world.settings().has_gateway {
        world.counters().get(Count::Operations) + 10
    } else {
        MIN_OPERATIONS
    };
    let enough = until(|| world.counters().get(Count::Operations) >= least);
    if timeout(PROGRESS_TIMEOUT, enough).await.is_err() {
        return world.fail(format!(
            "too few operations {} s after the faults ended",
            PROGRESS_TIMEOUT.as_secs()
        ));
    }
    clients
        .winding_down
        .store(true, std::sync::atomic::Ordering::Relaxed);
    if timeout(
        PROGRESS_TIMEOUT,
        until(|| clients.busy.load(std::sync::atomic::Ordering::Relaxed) == 0),
    )
    .await
    .is_err()
    {
        return world.fail(format!(
            "publishers still wait for answers {} s after the faults ended",
            PROGRESS_TIMEOUT.as_secs()
        ));
    }
    settle::run(cluster, clients, was_ahead).await;
}
