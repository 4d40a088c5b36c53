//! Runs jobs that return results in a queue with the default settings, and then searches the ended jobs.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail, ensure};
use wiber_protocol::line::JobReply;

use super::{PROBES, QueueOptions, ask, connect, counts, job_sender, memory_mb, work};
use crate::{cluster::Cluster, conn::Conn, print_line};

/// The limits that `docs/operate/production.md` recommends.
pub(super) const LIMITS: &str = "limits: { max_topics: 200000, max_tracked_records: 2000000, max_delayed_records: 100000, max_ended_jobs: 1000000 }\n";
const KEPT_JOBS: u64 = 1_000_000;
const MAX_FIND_MS: f64 = 5.0;
pub(super) const MAX_PAUSE_MS: f64 = 100.0;

/// Returns a job id of the same length as the ids that the libraries make.
fn id(number: u64) -> String {
    format!("job{number:015}")
}

fn timed_ms(conn: &mut Conn, command: &str) -> anyhow::Result<(String, f64)> {
    let began = Instant::now();
    Ok((ask(conn, command)?, began.elapsed().as_secs_f64() * 1e3))
}

pub(super) fn run_kept_jobs(cluster: &Cluster, options: &QueueOptions) -> anyhow::Result<Vec<String>> {
    let (mut conn, jobs, began, mut peak) =
        (connect(cluster)?, options.with_results, Instant::now(), 0.0_f64);
    ask(&mut conn, "QUEUE q")?;
    let job = |number| format!("ENQUEUE q 64 --id {}\n{number:064}\n", id(number));
    let done = |receipt: &str| format!("DONE q 4 --receipt {receipt} --type text/plain\nsent\n");
    work(cluster, jobs, job_sender(job), done, |_| {
        peak = peak.max(memory_mb(cluster));
        Ok(())
    })?;
    ensure!(counts(&mut conn)?.done == jobs, "not all jobs are done");
    let (rate, memory) = (jobs as f64 / began.elapsed().as_secs_f64(), memory_mb(cluster));
    print_line(format_args!(
        "{jobs} jobs with results at {rate:.0} a second, none refused: a node has {memory:.0} MB, and {peak:.0} MB at the peak"
    ));

    let (kept, mut times_ms) = (jobs.min(KEPT_JOBS), Vec::new());
    for probe in 0..PROBES as u64 {
        let (answer, ms) = timed_ms(
            &mut conn,
            &format!(
                "JOB q {}",
                id(jobs - 1 - probe * 77 % PROBES as u64 * (kept - kept / 20) / PROBES as u64)
            ),
        )?;
        ensure!(
            answer.contains(r#""result":"sent""#),
            "a kept job lacks its result: {answer}"
        );
        times_ms.push(ms);
    }
    times_ms.sort_by(f64::total_cmp);
    let (median, slowest, began) = (times_ms[PROBES / 2], times_ms[PROBES - 1], Instant::now());
    let pause_ms = slowest_ms(vec![connect(cluster)?], "PUB beside x", || search_all(&mut conn))?;
    print_line(format_args!(
        "among {kept} kept jobs, one is found in {median:.1} ms, the slowest of {PROBES} in {slowest:.1} ms; \
         a search of all takes {:.1} s, and the slowest publish meanwhile {pause_ms:.1} ms",
        began.elapsed().as_secs_f64()
    ));
    let slow = (median > MAX_FIND_MS).then(|| format!("finding a job takes {median:.1} ms"));
    let held = (pause_ms > MAX_PAUSE_MS).then(|| format!("a search has held a node for {pause_ms:.0} ms"));
    Ok(slow
        .into_iter()
        .chain(held)
        .filter(|_| kept == KEPT_JOBS)
        .collect())
}

fn search_all(conn: &mut Conn) -> anyhow::Result<()> {
    let mut next = Some(String::new());
    while let Some(option) = next {
        let answer = ask(conn, &format!("SEARCH q --find nowhere{option}"))?;
        let Some(JobReply::Page(page)) = JobReply::parse(&answer) else {
            bail!("`{answer}`")
        };
        next = page.next.map(|next| format!(" --next {next}"));
    }
    Ok(())
}

/// Sends a command on each connection again and again while `task` runs. Returns the time of the slowest answer.
pub(super) fn slowest_ms(
    mut conns: Vec<Conn>,
    command: &str,
    task: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<f64> {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let asker = scope.spawn(|| {
            let mut longest = 0.0_f64;
            while !is_done.load(Relaxed) {
                for conn in &mut conns {
                    longest = longest.max(timed_ms(conn, command)?.1);
                }
                thread::sleep(Duration::from_millis(1));
            }
            Ok(longest)
        });
        let result = task();
        is_done.store(true, Relaxed);
        result.and(asker.join().ok().context("the asking thread has panicked")?)
    })
}
