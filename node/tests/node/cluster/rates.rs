//! Tests that a queue never exceeds its rate limit, as measured by the log's replicated clock. The workers use all
//! nodes, and the test kills leaders.

use std::{
    fs, io,
    net::SocketAddr,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    thread,
    time::Duration,
};

use bytes::{Buf as _, Bytes};
use wiber_protocol::{entry::Entry, ids::LogId};
use wiber_state::{Change, Key, State};

use crate::support::{TIMEOUT, cluster::Cluster, conn::Conn, wait_for};

/// Acknowledges jobs as a member, until the connection fails.
fn run_worker(node: SocketAddr, done: &AtomicU64) -> io::Result<()> {
    let mut conn = Conn::connect(node)?;
    let mut line = conn.try_ask("WORK q workers --max-in-flight 1024")?;
    while !line.starts_with("ERR") && !line.starts_with("ENDED") {
        if let Some((_, rest)) = line.split_once(r#""receipt":""#) {
            let receipt = rest.split('"').next().unwrap_or_default();
            conn.try_send(format!("ACK q workers --receipt {receipt}\n").as_bytes())?;
            done.fetch_add(1, Relaxed);
        }
        line = conn.try_line()?;
    }
    Ok(())
}

/// Replays the log of a stopped node. Returns the time of each delivery, as measured by the replicated clock.
fn delivery_times(cluster: &Cluster, at: usize) -> Vec<u64> {
    const SEGMENT_HEADER_BYTES: usize = 128;
    const FRAME_HEADER_BYTES: usize = 48;
    let files = fs::read_dir(cluster.node_folder(at).join("log")).expect("a log");
    let mut files: Vec<_> = files.map(|file| file.expect("a file").path()).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));
    files.sort();
    let (mut state, mut times) = (State::default(), Vec::new());
    for path in files {
        let mut rest = Bytes::from(fs::read(path).expect("a segment")).split_off(SEGMENT_HEADER_BYTES);
        while rest.starts_with(b"WFRM") {
            let mut header = rest.split_to(FRAME_HEADER_BYTES).split_off(4);
            let (len, index, term) = (
                header.get_u32_le() as usize,
                header.get_u64_le(),
                header.get_u64_le(),
            );
            let entry = Entry::decode(rest.split_to(len.next_multiple_of(8)).slice(..len)).expect("an entry");
            state.apply(
                LogId { term, index },
                len as u64,
                &Change::decode(&entry).expect("a change"),
            );
            let group = state.consumers.get(&Key::group("q", "workers"));
            let delivered = group.map_or(0, |group| group.progress.delivered.0);
            times.resize(usize::try_from(delivered).expect("a count"), state.clock_ms);
        }
    }
    times
}

/// Runs workers under three successive leaders, for about `seconds` each. Returns the fraction of `rate` that they
/// reached.
#[expect(clippy::cast_precision_loss, reason = "the numbers are small")]
fn reached_rate_fraction(rate: usize, seconds: usize) -> f64 {
    let mut cluster = Cluster::start(3);
    cluster.await_answer(0, &format!("QUEUE q --lanes 1 --rate {rate}/1000"), "OK queue");
    let jobs = (3 * seconds + 4) * rate;
    for first in (0..jobs).step_by(1_000) {
        let numbers = first..jobs.min(first + 1_000);
        let lines: Vec<_> = numbers
            .map(|n| format!("PUBLISH q 1 --id {n} --key k{}.{n}\nx\n", n % 7))
            .collect();
        wait_for("the jobs are stored", TIMEOUT, || {
            let mut conn = Conn::connect(cluster.address(cluster.leader()?)).ok()?;
            conn.try_send(lines.concat().as_bytes()).ok()?;
            lines
                .iter()
                .all(|_| conn.try_line().is_ok_and(|line| line.starts_with("OK ")))
                .then_some(())
        });
    }
    let (done, has_ended) = (&AtomicU64::new(0), &AtomicBool::new(false));
    let last = thread::scope(|scope| {
        for node in [0, 1, 2].map(|at| cluster.address(at)) {
            scope.spawn(move || {
                while !has_ended.load(Relaxed) {
                    // Ignore connection errors, because the node is killed from time to time.
                    drop(run_worker(node, done));
                    thread::sleep(Duration::from_millis(20));
                }
            });
        }
        let served = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for round in 1..=3 {
                let count = (round * seconds * rate) as u64;
                wait_for("the jobs are done", TIMEOUT, || {
                    (done.load(Relaxed) > count).then_some(())
                });
                if round < 3 {
                    let leader = cluster.wait_for_leader();
                    cluster.kill(leader);
                    cluster.start_node(leader);
                }
            }
            cluster.wait_for_leader()
        }));
        has_ended.store(true, Relaxed);
        cluster.kill_all();
        served.expect("three leaders have served")
    });
    let times = delivery_times(&cluster, last);
    assert!(times.len() > 3 * seconds * rate);
    let shortest_ms = times.windows(rate + 1).map(|run| run[rate] - run[0]).min();
    assert!(
        shortest_ms > Some(1_000),
        "{rate} and one more deliveries within {shortest_ms:?} ms"
    );
    let whole = (times.len() - 1) / rate;
    let share = whole as f64 * 1_000.0 / (times[whole * rate] - times[0]) as f64;
    println!(
        "at {rate} a second: {} deliveries, {:.1} % of the rate",
        times.len(),
        100.0 * share
    );
    share
}

/// The test always checks that the rate is not exceeded. Set `WIBER_RATE_SECONDS` for a longer run that also checks
/// that the workers reach 90% of the rate. This second check is optional because it can fail on a busy machine.
#[test]
fn no_second_of_the_log_has_more_deliveries_than_the_rate() {
    let seconds = std::env::var("WIBER_RATE_SECONDS")
        .ok()
        .map(|text| text.parse().unwrap());
    for rate in [5, 5_000] {
        let share = reached_rate_fraction(rate, seconds.unwrap_or(1));
        assert!(seconds.is_none() || share >= 0.9, "{share}");
    }
}
