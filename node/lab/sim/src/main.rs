//! `wiber-sim`: simulates clusters, one seed after the other, until a check fails.

use std::{
    process::ExitCode,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use clap::Parser;
use parking_lot::Mutex;
use wiber_sim::{
    count::{Count, Counters},
    run::{self, MIN_OPERATIONS, Outcome, Plan, catch_panics},
};
use wiber_state::mutant::Mutant;

/// A run with at least this many seeds must trigger every kind of fault and check. A shorter run can miss a rare kind
/// by chance.
const RUNS_THAT_MUST_SHOW_ALL: u64 = 150;

/// Simulate clusters with faults and check their guarantees. Without options, run until stopped or until a check fails
#[derive(Parser)]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
struct Args {
    /// Run only this seed and print its trace
    #[arg(long, conflicts_with_all = ["seeds", "from"])]
    seed: Option<u64>,
    /// Number of seeds to run
    #[arg(long)]
    seeds: Option<u64>,
    /// First seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Restore the data folders of some nodes from earlier copies, instead of all other faults
    #[arg(long)]
    restored: bool,
    /// Fill the disks with records and delete a part of them, instead of all other faults
    #[arg(long, conflicts_with = "restored")]
    filling: bool,
    /// Instead of all other faults, fill the disks with one queue's jobs, and then run those jobs
    #[arg(long, conflicts_with_all = ["restored", "filling"])]
    full_queue: bool,
    /// Run jobs with steps, signals and children, instead of the other workloads
    #[arg(long, conflicts_with_all = ["restored", "filling", "full_queue"])]
    steps: bool,
    /// Bring a queue back from a backup, instead of all other workloads and faults
    #[arg(long, conflicts_with_all = ["restored", "filling", "full_queue", "steps"])]
    restore_queue: bool,
    /// Test job features in all pairwise combinations, instead of running the other workloads
    #[arg(long, conflicts_with_all = ["restored", "filling", "full_queue", "steps", "restore_queue"])]
    pairs: bool,
    /// Let people talk in conversations, instead of running the other workloads
    #[arg(long, conflicts_with_all = ["restored", "filling", "full_queue", "steps", "restore_queue", "pairs"])]
    chat: bool,
    /// Let a gateway follow conversations through long cuts and slow links, instead of running the other workloads
    #[arg(long, conflicts_with_all = ["restored", "filling", "full_queue", "steps", "restore_queue", "pairs", "chat"])]
    gateway: bool,
    /// Let people talk in rooms, block and delete, instead of running the other workloads
    #[arg(long, conflicts_with_all = ["restored", "filling", "full_queue", "steps", "restore_queue", "pairs", "chat", "gateway"])]
    rooms: bool,
    /// Let topics grow while their locators and checkpoints are torn, damaged and out of room, instead of all other workloads
    #[arg(long, conflicts_with_all = ["restored", "filling", "full_queue", "steps", "restore_queue", "pairs", "chat", "gateway", "rooms"])]
    history: bool,
    /// Break this guarantee on purpose, to confirm that a check fails. Some of these bugs show up only in a specific
    /// scenario or test
    #[arg(long, value_parser = wiber_sim::mutants::parser())]
    broken: Option<Mutant>,
    /// Number of threads [default: the number of processors]
    #[arg(long)]
    jobs: Option<usize>,
    /// Stop after this many seconds of real time
    #[arg(long)]
    most_seconds: Option<u64>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    catch_panics();
    match args.seed {
        Some(seed) => run_one_seed(seed, &args),
        None => run_many_seeds(&args),
    }
}

impl Args {
    /// Returns the command-line flag that selected a special scenario, with a leading space. Returns an empty string if
    /// the simulation runs the usual clients.
    fn scenario(&self) -> &'static str {
        match (self.restored, self.filling, self.full_queue) {
            (true, ..) => " --restored",
            (_, true, _) => " --filling",
            (.., true) => " --full-queue",
            _ if self.steps => " --steps",
            _ if self.restore_queue => " --restore-queue",
            _ if self.pairs => " --pairs",
            _ if self.chat => " --chat",
            _ if self.gateway => " --gateway",
            _ if self.rooms => " --rooms",
            _ if self.history => " --history",
            _ => "",
        }
    }
}

fn simulate(plan: Plan, args: &Args) -> Outcome {
    if args.restored {
        run::restored(plan).0
    } else if args.filling {
        run::filling(plan)
    } else if args.full_queue {
        run::full_queue(plan)
    } else if args.steps {
        run::steps(plan)
    } else if args.chat {
        run::chat(plan)
    } else if args.gateway {
        run::gateway(plan)
    } else if args.rooms {
        run::rooms(plan)
    } else if args.history {
        run::history(plan)
    } else if args.pairs {
        run::pairs(plan)
    } else if args.restore_queue {
        run::restore_queue(plan)
    } else {
        run::run(plan)
    }
}

fn run_one_seed(seed: u64, args: &Args) -> ExitCode {
    let plan = Plan {
        seed,
        broken: args.broken,
        is_kept: true,
    };
    let outcome = simulate(plan, args);
    print!("{}", outcome.trace);
    print_summary(&outcome.counters);
    println!(
        "seed {seed}: {} lines, hash {:016x}, {:.1} s simulated",
        outcome.trace_lines,
        outcome.trace_hash,
        outcome.simulated.as_secs_f64()
    );
    match outcome.failure {
        Some(failure) => {
            println!("FAILED: {failure}");
            ExitCode::FAILURE
        }
        None => ExitCode::SUCCESS,
    }
}

/// The progress and the results that all threads share.
struct Shared {
    next: AtomicU64,
    done: AtomicU64,
    stop: AtomicBool,
    counters: Counters,
    /// For each counter, how many seeds incremented it at least once.
    seeds: Counters,
    failed: Mutex<Option<(u64, String)>>,
}

fn run_many_seeds(args: &Args) -> ExitCode {
    let shared = Shared {
        next: AtomicU64::new(args.from),
        done: AtomicU64::new(0),
        stop: AtomicBool::new(false),
        counters: Counters::default(),
        seeds: Counters::default(),
        failed: Mutex::new(None),
    };
    let end = args
        .seeds
        .map_or(u64::MAX, |seeds| args.from.saturating_add(seeds));
    let jobs = args
        .jobs
        .or_else(|| std::thread::available_parallelism().ok().map(usize::from))
        .unwrap_or(1);
    let started = Stopwatch::start();
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| run_seeds_in_thread(&shared, args, end, &started));
        }
    });
    let done = shared.done.load(Relaxed);
    println!("{:>12} {:>8}", "times", "seeds");
    for count in Count::ALL {
        println!(
            "{:>12} {:>8}  {}",
            shared.counters.get(*count),
            shared.seeds.get(*count),
            count.text()
        );
    }
    println!(
        "{done} seeds from {} in {:.1} s",
        args.from,
        started.elapsed().as_secs_f64()
    );
    if let Some((seed, failure)) = shared.failed.lock().take() {
        let scenario = args.scenario();
        println!("FAILED: seed {seed}: {failure}\nreplay: ./dev sim{scenario} --seed {seed}");
        return ExitCode::FAILURE;
    }
    let zeros = shared
        .counters
        .zero_counter_names(args.scenario().strip_prefix(" --"));
    if done >= RUNS_THAT_MUST_SHOW_ALL && !zeros.is_empty() {
        println!(
            "FAILED: these faults or checks never occurred, so the run does not cover them: {}",
            zeros.join("; ")
        );
        return ExitCode::FAILURE;
    }
    if let Some(seeds) = args.seeds.filter(|seeds| done < *seeds) {
        // The time limit ended the program early. This is a failure only if too few seeds were simulated.
        println!("the time was over after {done} of {seeds} seeds (--most-seconds)");
        if done < RUNS_THAT_MUST_SHOW_ALL {
            println!(
                "FAILED: at least {RUNS_THAT_MUST_SHOW_ALL} seeds must run; give --most-seconds more time"
            );
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

fn run_seeds_in_thread(shared: &Shared, args: &Args, end: u64, started: &Stopwatch) {
    let most = args.most_seconds.map_or(Duration::MAX, Duration::from_secs);
    while !shared.stop.load(Relaxed) && started.elapsed() < most {
        let seed = shared.next.fetch_add(1, Relaxed);
        if seed >= end {
            return;
        }
        let plan = Plan {
            seed,
            broken: args.broken,
            is_kept: false,
        };
        let outcome = simulate(plan, args);
        shared.counters.merge(&outcome.counters);
        for count in Count::ALL {
            shared.seeds.add_many(*count, outcome.counters.get(*count).min(1));
        }
        if let Some(failure) = failure_reason(&outcome, args) {
            shared.stop.store(true, Relaxed);
            let mut failed = shared.failed.lock();
            if failed.as_ref().is_none_or(|(known, _)| seed < *known) {
                *failed = Some((seed, failure));
            }
        }
        let done = shared.done.fetch_add(1, Relaxed) + 1;
        if done.is_multiple_of(100) {
            println!("{done} seeds, {:.1} s", started.elapsed().as_secs_f64());
        }
    }
}

fn failure_reason(outcome: &Outcome, args: &Args) -> Option<String> {
    let operations = outcome.counters.get(Count::Operations);
    outcome.failure.clone().or_else(|| {
        (operations < MIN_OPERATIONS && args.scenario().is_empty()).then(|| {
            format!("only {operations} operations were completed, but at least {MIN_OPERATIONS} are required")
        })
    })
}

fn print_summary(counters: &Counters) {
    for count in Count::ALL {
        println!("{:>12}  {}", counters.get(*count), count.text());
    }
}

/// Measures real time for the messages that the program prints. The simulation itself never reads real time.
struct Stopwatch(std::time::Instant);

impl Stopwatch {
    #[allow(clippy::disallowed_methods, reason = "the printed texts show real time")]
    fn start() -> Self {
        Self(std::time::Instant::now())
    }

    fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}
