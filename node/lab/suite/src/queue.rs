//! `./dev bench soak-queue`: passes many jobs through a queue while one job is stuck, and fails if the nodes' memory or
//! disk use keeps growing. Also lets many jobs retry or sleep at once, and fails if the nodes become large or slow.
//!
//! Similar checks are in `records.rs`, for ended jobs that the queue keeps, and in `children.rs`, for one job that
//! waits for many children.
#![expect(clippy::cast_precision_loss, reason = "no count comes near 53 bits")]

mod children;
mod records;

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use memchr::memmem;
use wiber_protocol::jobs::{JobCounts, JobList};

use crate::{
    cluster::Cluster, conn::Conn, guard::Guard, home::BenchEnvironment, print_line, topics::send_all,
};

/// The producer sends this many jobs at once. It stays at most two such rounds ahead of the worker.
const JOBS_PER_ROUND: u64 = 10_000;
/// Runs with fewer jobs are not checked for growth. The check compares ten periods of the run. The log is cleaned 64
/// MiB at a time, so in a short run one cleaning would distort a whole period.
const MIN_JOBS_FOR_GROWTH_CHECK: u64 = 10_000_000;
const MAX_GROWTH_FACTOR: f64 = 1.2;
const MAX_MEMORY_MB: f64 = 350.0;
const MAX_JOB_START_MS: f64 = 50.0;
const PROBES: usize = 200;
const MONTH_MS: u64 = 30 * 86_400_000;

/// Send jobs through a queue on a private cluster, and fail if the cluster keeps growing or gets slow
#[derive(Clone, Debug, clap::Args)]
pub(super) struct QueueOptions {
    /// The parts to run [default: all]
    #[arg(value_name = "PART")]
    parts: Vec<Part>,
    /// How many jobs to send through the queue while one job is stuck. Each has its own key
    #[arg(long, default_value_t = 25_000_000)]
    jobs: u64,
    /// The number of jobs that retry at once, and of those that sleep
    #[arg(long, default_value_t = 1_000_000)]
    retrying: u64,
    /// Give each retrying or sleeping job a key of its own, and keep the order of keys
    #[arg(long)]
    retrying_keys: bool,
    /// How many jobs with results to send through a cluster that has the limits of docs/operate/production.md
    #[arg(long, default_value_t = 10_000_000)]
    with_results: u64,
    /// The number of children of one parent
    #[arg(long, default_value_t = 100_000)]
    children: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    Retrying,
    Sleeping,
    Children,
    Stuck,
    Results,
}

/// Runs the queue soak test. Returns a description of each failed check, so an empty list means that the run passed.
pub(super) fn run(options: &QueueOptions, home: &Arc<BenchEnvironment>) -> anyhow::Result<Vec<String>> {
    let guard = Arc::new(Guard::start(home.folder(), Duration::from_hours(2))?);
    let mut wrong = Vec::new();
    for (part, count, limits) in [
        (Part::Retrying, options.retrying, ""),
        (Part::Sleeping, options.retrying, ""),
        (Part::Children, options.children, ""),
        // Limit the number of ended jobs that the nodes keep. Otherwise they keep all jobs of the last minute, which
        // would inflate the measurements early in the run.
        (Part::Stuck, options.jobs, "limits: { max_ended_jobs: 100000 }\n"),
        (Part::Results, options.with_results, records::LIMITS),
    ] {
        if count > 0 && (options.parts.is_empty() || options.parts.contains(&part)) {
            let cluster = Cluster::start(home, guard.clone(), [&[]; 3], false, limits)?;
            let found = match part {
                Part::Retrying | Part::Sleeping => run_postponed_jobs(&cluster, options, part),
                Part::Children => children::join(&cluster, options.children),
                Part::Stuck => run_past_stuck_job(&cluster, options),
                Part::Results => records::run_kept_jobs(&cluster, options),
            };
            wrong.extend(found.with_context(|| cluster.last_error_line())?);
            cluster.end()?;
        }
    }
    Ok(wrong)
}

fn connect(cluster: &Cluster) -> anyhow::Result<Conn> {
    Conn::open(&cluster.nodes()[cluster.await_settled()?])
}

fn ask(conn: &mut Conn, command: &str) -> anyhow::Result<String> {
    conn.ask(&format!("{command}\n"), |_| Ok(()))
}

fn counts(conn: &mut Conn) -> anyhow::Result<JobCounts> {
    let answer = ask(conn, "JOBS q workers --limit 0")?;
    Ok(serde_json::from_str::<JobList>(answer.trim_start_matches("OK jobs "))?.counts)
}

fn receipt_of(record: &[u8]) -> anyhow::Result<&str> {
    const KEY: &[u8] = br#""receipt":""#;
    let rest = memmem::rfind(record, KEY).map(|at| &record[at + KEY.len()..]);
    let receipt = rest.and_then(|rest| rest.split(|byte| *byte == b'"').next());
    Ok(str::from_utf8(receipt.context("a job has no receipt")?)?)
}

/// Returns a function that takes a range of numbers, and sends the command `job(number)` for each number.
fn job_sender(
    job: impl Fn(u64) -> String + Sync,
) -> impl Fn(&mut Conn, Range<u64>) -> anyhow::Result<()> + Sync {
    move |conn, numbers| send_all(conn, numbers.end - numbers.start, |at| job(numbers.start + at))
}

/// Passes `jobs` jobs through the queue. `send` enqueues the jobs in rounds. A group member answers each job with the
/// command `answer(receipt)`. Calls `sample` with the number of jobs answered so far.
fn work(
    cluster: &Cluster,
    jobs: u64,
    send: impl Fn(&mut Conn, Range<u64>) -> anyhow::Result<()> + Sync,
    answer: impl Fn(&str) -> String,
    mut sample: impl FnMut(u64) -> anyhow::Result<()> + Send,
) -> anyhow::Result<()> {
    let (mut producer, mut worker, answered) = (connect(cluster)?, connect(cluster)?, &AtomicU64::new(0));
    ask(&mut worker, "WORKER soak --steps")?;
    ask(&mut worker, "WORK q workers --max-in-flight 1024")?;
    let mut produce = || {
        for first in (0..jobs).step_by(usize::try_from(JOBS_PER_ROUND)?) {
            while first > answered.load(Relaxed).saturating_add(JOBS_PER_ROUND) {
                thread::sleep(Duration::from_millis(1));
            }
            send(&mut producer, first..jobs.min(first + JOBS_PER_ROUND))?;
            sample(answered.load(Relaxed))?;
        }
        anyhow::Ok(())
    };
    let mut answer = || {
        let (mut line, mut answers) = (Vec::new(), Vec::new());
        while answered.load(Relaxed) < jobs {
            worker.line(&mut line)?;
            if line.starts_with(b"RECORD ") {
                answers.push(answer(receipt_of(&line)?));
            } else {
                ensure!(line.starts_with(b"OK "), "`{}`", String::from_utf8_lossy(&line));
                answered.fetch_add(1, Relaxed);
            }
            if !worker.has_input() {
                worker.send(&std::mem::take(&mut answers).concat())?;
            }
        }
        Ok(())
    };
    thread::scope(|scope| {
        let producer = scope.spawn(&mut produce);
        let result = answer();
        // Mark all jobs as answered, so that the producer does not wait for a worker that has failed.
        answered.store(u64::MAX, Relaxed);
        producer
            .join()
            .ok()
            .context("the producer has panicked")?
            .and(result)
    })
}

fn message(number: u64, has_key: bool) -> String {
    let key = has_key.then(|| format!(" --key order-{number}"));
    format!("PUBLISH q 64{}\n{number:064}\n", key.unwrap_or_default())
}

/// Returns the resident memory of the largest node.
fn memory_mb(cluster: &Cluster) -> f64 {
    let all = cluster.memory().into_iter().map(|memory| memory.resident);
    all.max().unwrap_or(0) as f64 / 1e6
}

/// Publishes a job, pulls it, and returns the delivery's receipt.
fn start_job(conn: &mut Conn) -> anyhow::Result<String> {
    ask(conn, "PUBLISH q 1 --key alone\nx")?;
    let mut receipt = String::new();
    conn.ask("PULL q workers --wait 10000\n", |line| {
        receipt_of(line).map(|text| text.clone_into(&mut receipt))
    })?;
    Ok(receipt)
}

fn run_past_stuck_job(cluster: &Cluster, options: &QueueOptions) -> anyhow::Result<Vec<String>> {
    let (mut conn, jobs, began) = (connect(cluster)?, options.jobs, Instant::now());
    ask(&mut conn, "QUEUE q --order key --keep-done 0")?;
    let stuck = start_job(&mut conn)?;
    ask(
        &mut conn,
        &format!("NACK q workers --receipt {stuck} --delay {MONTH_MS}"),
    )?;
    let mut peaks = [[0.0_f64; 2]; 10];
    let (job, ack) = (
        |number| message(number, true),
        |receipt: &str| format!("ACK q workers --receipt {receipt}\n"),
    );
    work(cluster, jobs, job_sender(job), ack, |done| {
        // Ignore errors, because cleaning can delete a file while it is measured. The next sample follows in a moment.
        let disk = ["log", "index"].map(|folder| cluster.disk_bytes(folder).unwrap_or(0));
        let now = [memory_mb(cluster), disk.iter().sum::<u64>() as f64 / 1e6];
        let tenth = &mut peaks[usize::try_from(done.min(jobs - 1) * 10 / jobs)?];
        *tenth = [tenth[0].max(now[0]), tenth[1].max(now[1])];
        Ok(())
    })?;
    let (rate, counts) = (jobs as f64 / began.elapsed().as_secs_f64(), counts(&mut conn)?);
    print_line(format_args!("{jobs} jobs at {rate:.0} a second: {counts:?}"));
    ensure!(
        (counts.done, counts.retrying) == (jobs, 1),
        "the counts are wrong"
    );
    let mut wrong = Vec::new();
    for (at, name) in ["memory", "disk"].into_iter().enumerate() {
        let all = peaks.map(|tenth| tenth[at]);
        print_line(format_args!("peaks of {name} in each tenth: {all:.0?} MB"));
        if jobs >= MIN_JOBS_FOR_GROWTH_CHECK && all[9] > MAX_GROWTH_FACTOR * all[1] {
            wrong.push(format!("the {name} grew from {:.0} to {:.0} MB", all[1], all[9]));
        }
    }
    Ok(wrong)
}

/// Postpones all jobs by a month, and checks the cost. With `Part::Sleeping`, each job sleeps while it waits for a
/// signal. Otherwise each job fails and waits for its retry.
fn run_postponed_jobs(cluster: &Cluster, options: &QueueOptions, part: Part) -> anyhow::Result<Vec<String>> {
    let (mut conn, jobs, mut peak) = (connect(cluster)?, options.retrying, 0.0_f64);
    let (before, order) = (
        memory_mb(cluster),
        if options.retrying_keys { "key" } else { "none" },
    );
    ask(
        &mut conn,
        &format!("QUEUE q --order {order} --backoff {MONTH_MS}"),
    )?;
    let state = if part == Part::Sleeping {
        "sleeping"
    } else {
        "retrying"
    };
    let answer = |receipt: &str| match part {
        Part::Sleeping => format!("STEP q 0 --receipt {receipt} --wait signed --timeout {MONTH_MS}\n\n"),
        _ => format!("NACK q workers --receipt {receipt} --error the%20provider%20is%20down\n"),
    };
    let job = |number| message(number, options.retrying_keys);
    work(cluster, jobs, job_sender(job), answer, |_| {
        peak = peak.max(memory_mb(cluster));
        Ok(())
    })?;
    ensure!(counts(&mut conn)?.retrying == jobs, "not all jobs are {state}");
    let mut times_ms = Vec::new();
    let watch = Duration::from_millis((jobs / 200).clamp(200, 5_000));
    for _ in 0..PROBES {
        let began = Instant::now();
        let receipt = start_job(&mut conn)?;
        times_ms.push(began.elapsed().as_secs_f64() * 1e3);
        ask(&mut conn, &format!("ACK q workers --receipt {receipt}"))?;
        thread::sleep(watch / u32::try_from(PROBES)?);
    }
    let processor_time = || cluster.processor_times().into_iter().sum::<Duration>();
    let used = processor_time();
    thread::sleep(watch);
    let idle = 100.0 * processor_time().saturating_sub(used).div_duration_f64(watch);
    times_ms.sort_by(f64::total_cmp);
    let (after, median, longest) = (memory_mb(cluster), times_ms[PROBES / 2], times_ms[PROBES - 1]);
    print_line(format_args!(
        "{jobs} {state} jobs: a node has {after:.0} MB, {before:.0} MB before, and {peak:.0} MB at the peak; \
         a new job starts in {median:.1} ms, the slowest of {PROBES} in {longest:.1} ms; at rest, all nodes take {idle:.1} % of a core"
    ));
    let large =
        (after - before > MAX_MEMORY_MB).then(|| format!("the {state} jobs take {:.0} MB", after - before));
    let slow = (longest > MAX_JOB_START_MS && jobs >= 1_000_000)
        .then(|| format!("a job took {longest:.0} ms to start"));
    Ok(large.into_iter().chain(slow).collect())
}
