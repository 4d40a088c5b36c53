//! Measures the hardware's limit (the *floor*): the speed of the disk and of the loopback interface without a cluster.

use std::{
    fmt,
    fs::File,
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    os::unix::fs::FileExt as _,
    path::Path,
    sync::Barrier,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow};
use serde::Serialize;
use wiber_cli::bench::Latencies;

use super::home::NODES;

const FLUSHES: usize = 500;
const BLOCK_BYTES: usize = 4096;
const ROUND_TRIPS: usize = 5_000;
const PING_BYTES: usize = 256;
const CHUNK_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct HardwareFloor {
    /// The median time to append 4 KiB and call `fdatasync`.
    pub(super) flush_us: f64,
    pub(super) flush_p99_us: f64,
    /// The median time of a round of concurrent flushes. In a round, one writer per node overwrites 4 KiB and calls
    /// `fdatasync`. The slowest writer determines the round's time.
    pub(super) shared_flush_us: f64,
    /// The median round trip of 256 bytes over the loopback interface, between two threads.
    pub(super) round_trip_us: f64,
    /// The throughput of a sequential write in MB/s, including a final `fdatasync`.
    pub(super) write_mb_per_s: f64,
}

impl HardwareFloor {
    pub(super) fn measure(folder: &Path, write_bytes: usize) -> anyhow::Result<Self> {
        let flushes = measure_flushes(folder).context("measuring flushes")?;
        Ok(Self {
            flush_us: flushes.p50_us(),
            flush_p99_us: flushes.p99_us(),
            shared_flush_us: measure_concurrent_flushes(folder)
                .context("measuring flushes of several writers")?,
            round_trip_us: measure_round_trips().context("measuring the loopback")?.p50_us(),
            write_mb_per_s: measure_sequential_write(folder, write_bytes).context("measuring writes")?,
        })
    }

    /// The minimum time to commit a message: one flush to disk and two network round trips.
    pub(super) fn commit_us(&self) -> f64 {
        self.flush_us + 2.0 * self.round_trip_us
    }

    /// The disk throughput for each of the three nodes, in MB/s.
    pub(super) fn per_node_mb_per_s(&self) -> f64 {
        self.write_mb_per_s / 3.0
    }
}

impl fmt::Display for HardwareFloor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "floor: 4 KiB + fdatasync {:.0} µs (p99 {:.0}), {:.0} µs for {NODES} writers at once, loopback round trip {:.1} µs, sequential write {:.0} MB/s",
            self.flush_us, self.flush_p99_us, self.shared_flush_us, self.round_trip_us, self.write_mb_per_s
        )
    }
}

fn measure_flushes(folder: &Path) -> anyhow::Result<Latencies> {
    let path = folder.join("floor-flushes");
    let mut file = File::create(&path)?;
    let block = [0x5a; BLOCK_BYTES];
    let mut latencies = Latencies::default();
    for _ in 0..FLUSHES {
        let began = Instant::now();
        file.write_all(&block)?;
        file.sync_data()?;
        latencies.add(began.elapsed(), 1);
    }
    std::fs::remove_file(path)?;
    Ok(latencies)
}

/// Runs many rounds of concurrent flushes, with one writer per node. A round's time is the time of its slowest flush.
/// Returns the median round time in microseconds. Like a node, each writer overwrites zeros that it has written in
/// advance.
fn measure_concurrent_flushes(folder: &Path) -> anyhow::Result<f64> {
    const SHARED_FLUSHES: usize = 4 * FLUSHES;
    let paths: Vec<_> = (0..NODES)
        .map(|at| folder.join(format!("floor-shared-{at}")))
        .collect();
    let prepare = |path| {
        let mut file = File::create(path)?;
        // Write the zeros block by block. A single large write would make the page cache use large pages, and each
        // flush would then cost more.
        (0..SHARED_FLUSHES).try_for_each(|_| file.write_all(&[0; BLOCK_BYTES]))?;
        file.sync_all().map(|()| file)
    };
    let files = paths.iter().map(prepare).collect::<std::io::Result<Vec<_>>>()?;
    let start = Barrier::new(files.len());
    let write = |file: &File| {
        let flush = |at: usize| {
            let began = Instant::now();
            file.write_all_at(&[0x5a; BLOCK_BYTES], (at * BLOCK_BYTES) as u64)?;
            file.sync_data().map(|()| began.elapsed())
        };
        // A writer must not stop after an error, because the other writers wait for it at the start of each round.
        let round = |at| {
            start.wait();
            flush(at)
        };
        (0..SHARED_FLUSHES).map(round).collect::<Vec<_>>()
    };
    let mut slowest = vec![Duration::ZERO; SHARED_FLUSHES];
    thread::scope(|scope| {
        let writers: Vec<_> = files.iter().map(|file| scope.spawn(|| write(file))).collect();
        for writer in writers {
            let times = writer.join().map_err(|_| anyhow!("a writer ended early"))?;
            for (slowest, time) in slowest.iter_mut().zip(times) {
                *slowest = time?.max(*slowest);
            }
        }
        anyhow::Ok(())
    })?;
    paths.iter().try_for_each(std::fs::remove_file)?;
    slowest.sort_unstable();
    Ok(slowest[SHARED_FLUSHES / 2].as_secs_f64() * 1e6)
}

fn measure_round_trips() -> anyhow::Result<Latencies> {
    let listener = TcpListener::bind(("127.0.0.1", 0))?;
    let address = listener.local_addr()?;
    let echo = thread::spawn(move || -> std::io::Result<()> {
        let (mut stream, _) = listener.accept()?;
        stream.set_nodelay(true)?;
        let mut ping = [0; PING_BYTES];
        for _ in 0..ROUND_TRIPS {
            stream.read_exact(&mut ping)?;
            stream.write_all(&ping)?;
        }
        Ok(())
    });
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    let mut ping = [0x5a; PING_BYTES];
    let mut latencies = Latencies::default();
    for _ in 0..ROUND_TRIPS {
        let began = Instant::now();
        stream.write_all(&ping)?;
        stream.read_exact(&mut ping)?;
        latencies.add(began.elapsed(), 1);
    }
    echo.join().map_err(|_| anyhow!("the echo ended early"))??;
    Ok(latencies)
}

#[expect(
    clippy::cast_precision_loss,
    reason = "a file has fewer than 53 bits of bytes"
)]
fn measure_sequential_write(folder: &Path, bytes: usize) -> anyhow::Result<f64> {
    let path = folder.join("floor-writes");
    let mut file = File::create(&path)?;
    let chunk = vec![0x5a; CHUNK_BYTES];
    let began = Instant::now();
    for _ in 0..bytes / CHUNK_BYTES {
        file.write_all(&chunk)?;
    }
    file.sync_data()?;
    let took = began.elapsed();
    std::fs::remove_file(path)?;
    Ok((bytes / CHUNK_BYTES * CHUNK_BYTES) as f64 / took.as_secs_f64() / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_floor_is_measured_in_the_given_folder_and_leaves_no_file() {
        let folder = tempfile::tempdir().unwrap();
        let floor = HardwareFloor::measure(folder.path(), 4 << 20).unwrap();
        assert!(floor.flush_us > 0.0 && floor.round_trip_us > 0.0 && floor.write_mb_per_s > 0.0);
        assert!(floor.commit_us() > floor.flush_us && floor.shared_flush_us > 0.0);
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
