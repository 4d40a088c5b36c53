//! Fills the disks of a healthy cluster with the jobs of a queue, and only then starts the workers. The seed chooses
//! the queue's settings, the sizes of jobs and results, the kind of worker, and any concurrent activity. Checks that:
//!
//! - An operator's commands for the queue work on full disks.
//! - Every job ends, even after failing or reconnecting workers have used up the disk reserve.
//! - Each done job has its result, or reports why the result is missing. This is guaranteed
//!   for ten seconds after the job ends.
//! - Publishing resumes without an operator.

mod results;
mod worker;

use std::{
    cell::Cell,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{sleep, timeout};
use wiber_client::{
    Client, Group, GroupChanges, JobsToCancel, JobsToRun, LaneChanges, Letters, OnExhausted, Order, Publish,
    QUEUE_GROUP, QueueChanges, Rate, Schedule, TopicAction, TopicChange,
};
use wiber_protocol::config::Retention;
use wiber_state::WindowLimits;

use self::worker::{ResultSize, WorkerRun};
use crate::{
    clients::{Clients, Wire},
    cluster::Cluster,
    dice::Dice,
    host::ProcessEnd,
    say,
    settings::SMALL_RESERVE_BYTES,
    world::World,
};

const QUEUE: &str = "jobs";
/// The topic of a competing publisher, which uses up any disk space that the queue frees.
const NEIGHBOUR_TOPIC: &str = "logs";
/// A large topic that is never deleted. It forces log cleaning to copy much data in order to free little space, which
/// its usual rules would not allow.
const ARCHIVE_TOPIC: &str = "archive";
const ARCHIVE_RECORDS: usize = 2_000;
const ARCHIVE_RECORD_BYTES: usize = 4_000;
/// One in this many seeds has the `ARCHIVE_TOPIC` topic. These seeds take longer.
const SEEDS_PER_ARCHIVE: u64 = 20;
const KEYS: [&str; 5] = ["a.1", "a.2", "b.1", "b.2", "c"];
/// `STEP_TIMEOUT` limits one request with all its retries. `BACKLOG_TIMEOUT` limits the processing of the whole
/// backlog.
const STEP_TIMEOUT: Duration = Duration::from_mins(1);
const BACKLOG_TIMEOUT: Duration = Duration::from_mins(3);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(7);
const PAUSE: Duration = Duration::from_millis(200);
/// The operator deletes the competing publisher's topic after this time, because dead letters and delayed jobs might
/// need the disk space that it occupies.
const NEIGHBOUR_LIFETIME: Duration = Duration::from_secs(40);
/// In some seeds, the workers spend this long at the start without finishing any job. The writes that they cause use up
/// the emergency disk space that is reserved for workers.
const WASTED_WRITES_DURATION: Duration = Duration::from_secs(6);

/// Creates the cluster of this scenario.
pub(crate) fn cluster(world: &World) -> Cluster {
    let dice = Dice::new(world.seed(), "full queue cluster", 0);
    let size = dice.pick(&[1, 3]);
    let cluster = Cluster::formed_together(world.clone(), size, Retention::default(), WindowLimits::DEFAULT);
    for host in cluster.hosts.iter() {
        // Set the size of the disk's reserved space explicitly, because a group's history must fit into it. The
        // simulated disks are small, but the history is as large as on a real node.
        host.reserve_bytes.store(SMALL_RESERVE_BYTES, Relaxed);
    }
    cluster
}

pub(crate) async fn run(cluster: &Cluster) {
    let dice = Dice::new(cluster.world.seed(), "full queue", 0);
    let client = Clients::without_tasks(cluster, 0).library_client("fullq", 0);
    let scenario = Scenario {
        cluster,
        group: client.group(QUEUE, QUEUE_GROUP),
        client,
        job_bytes: dice.pick(&[100, 700, 2_000]),
        results: dice.pick(&[
            ResultSize::None,
            ResultSize::Small,
            ResultSize::Echo,
            ResultSize::Large,
        ]),
        has_neighbour: dice.permille(400),
        delays: dice.permille(400),
        has_archive: cluster.world.seed().is_multiple_of(SEEDS_PER_ARCHIVE),
        enqueues: !cluster.world.seed().is_multiple_of(3),
        dice,
        jobs: Cell::new(0),
    };
    if let Err(reason) = Box::pin(scenario.check()).await {
        for host in cluster.hosts.iter() {
            let log =
                (host.replica()).map(|of| (of.log().reserved(), of.state().usage(), of.log().segments()));
            say!(cluster.world, "DISK", "{} has {log:?}", host.name);
        }
        cluster.world.fail(reason);
    }
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct Scenario<'a> {
    cluster: &'a Cluster,
    client: Client,
    group: Group,
    dice: Dice,
    job_bytes: usize,
    results: ResultSize,
    has_neighbour: bool,
    has_archive: bool,
    /// Whether some jobs are delayed until the disks are full.
    delays: bool,
    /// Whether jobs are sent with `ENQUEUE`, so that their results are stored with the jobs' details.
    enqueues: bool,
    /// The number of stored jobs.
    jobs: Cell<u64>,
}

/// Retries a request until it succeeds. After a timeout, returns an error that names the action `what`.
async fn retry_until_ok<T, E>(what: &str, request: impl AsyncFn() -> Result<T, E>) -> Result<T, String> {
    let repeated = async {
        loop {
            if let Ok(answer) = request().await {
                return answer;
            }
            sleep(PAUSE).await;
        }
    };
    (timeout(STEP_TIMEOUT, Box::pin(repeated)).await).map_err(|_| format!("the cluster does not {what}"))
}

impl Scenario<'_> {
    async fn check(&self) -> Result<(), String> {
        let (world, dice, settings) = (&self.cluster.world, &self.dice, self.settings());
        say!(
            world,
            "RUN",
            "jobs of {} bytes, results: {:?}, neighbour: {}, delays: {}, enqueues: {}, {settings:?}",
            self.job_bytes,
            self.results,
            self.has_neighbour,
            self.delays,
            self.enqueues
        );
        let declare = async || self.client.declare_queue(QUEUE, settings.clone()).await;
        retry_until_ok("declare a queue", declare).await?;
        retry_until_ok("pause a queue", async || self.group.pause().await).await?;
        let shift = Arc::new(WorkerRun::new(self.cluster, self.results));
        let mut work = Box::pin(shift.clone().work());
        let is_early = dice.permille(300) && !self.has_archive;
        tokio::select! {
            biased;
            failure = &mut work, if is_early => return Err(failure),
            filled = self.fill() => filled?,
        }
        say!(world, "RUN", "the disks are full with {} jobs", self.jobs.get());
        let rest = async {
            self.send_operator_commands(settings.group.lanes > Some(0))
                .await?;
            if !is_early && (dice.permille(500) || self.has_archive) {
                drop(timeout(WASTED_WRITES_DURATION, shift.write_without_progress()).await);
                say!(world, "RUN", "the workers no longer write in vain");
            }
            Ok::<_, String>(())
        };
        let crowd = async {
            if self.has_neighbour {
                drop(timeout(NEIGHBOUR_LIFETIME, self.consume_free_space()).await);
                self.delete(NEIGHBOUR_TOPIC).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            failure = &mut work, if is_early => return Err(failure),
            result = Box::pin(rest) => result?,
        }
        let done = tokio::select! {
            biased;
            failure = work => return Err(failure),
            done = Box::pin(self.await_end(&shift)) => done?,
            never = Box::pin(crowd) => never,
        };
        say!(world, "RUN", "{done} jobs are done");
        if self.enqueues {
            self.check_records(&shift).await?;
        } else {
            self.check_results(done, &shift).await?;
        }
        if self.has_neighbour {
            self.delete(NEIGHBOUR_TOPIC).await;
        }
        if self.has_archive {
            self.delete(ARCHIVE_TOPIC).await;
        }
        let message = Publish::new("later", "x").id("later");
        let publish = async || self.client.send(&message).await;
        retry_until_ok("take messages after its backlog is gone", publish)
            .await
            .map(drop)
    }

    fn settings(&self) -> QueueChanges {
        let (dice, mut changes) = (&self.dice, QueueChanges::default());
        let most = || Some(dice.pick(&[None, Some(1), Some(3)]));
        let rate = || {
            Some(dice.permille(400).then_some(Rate {
                count: 5,
                per_ms: 200,
            }))
        };
        changes.keep_done_ms = dice.pick(&[None, None, Some(0), Some(3_000)]);
        let group = &mut changes.group;
        // Allow practically unlimited deliveries, so that a job becomes dead only when its worker rejects it. The
        // simulated operator can then check for dead jobs less often.
        (group.ack_timeout_ms, group.max_deliveries) = (Some(2_000), Some(1_000_000));
        group.backoff_ms = Some(vec![dice.pick(&[0, 300, 1_500])]);
        if dice.permille(500) {
            group.order = Some(Order::Key);
            group.on_exhausted = Some(dice.pick(&[OnExhausted::DeadLetter, OnExhausted::Hold]));
        }
        (group.lanes, group.max_running, group.rate) = (Some(dice.pick(&[0, 1, 2])), most(), rate());
        if group.lanes > Some(0) {
            (group.lane_max_running, group.lane_rate) = (most(), rate());
        }
        changes
    }

    /// Sends a publish to a random node. Returns `Some(true)` if it is stored, `Some(false)` if a disk is full, and `None`
    /// after any other failure.
    async fn send(&self, command: &str) -> Option<bool> {
        let mut wire = Wire::connect(self.cluster, self.dice.index(self.cluster.hosts.len()))?;
        wire.send(command).await?;
        let answer = wire.read_line(ANSWER_TIMEOUT).await?;
        (answer.starts_with("OK") || answer.contains("disk is full")).then(|| answer.starts_with("OK"))
    }

    async fn fill(&self) -> Result<(), String> {
        let mut disk_bytes = 2 * self.dice.between(200_000, 250_000);
        if self.has_archive {
            let record = Publish::new(ARCHIVE_TOPIC, "a".repeat(ARCHIVE_RECORD_BYTES));
            for _ in 0..ARCHIVE_RECORDS {
                retry_until_ok("take a message", async || self.client.send(&record).await).await?;
            }
            disk_bytes /= 6;
        }
        for host in self.cluster.hosts.iter() {
            host.set_free_bytes(Some(disk_bytes));
        }
        // Wait until the nodes have measured their free disk space.
        sleep(Duration::from_secs(11)).await;
        let fill = async {
            let mut refusals = 0;
            while refusals < 10 {
                let (number, key) = (self.jobs.get() + 1, self.dice.pick(&KEYS));
                let delay = if self.delays && number.is_multiple_of(4) {
                    " --delay 15000"
                } else {
                    ""
                };
                let (verb, result) = match (self.enqueues, self.results) {
                    (true, ResultSize::None) => ("ENQUEUE", " --keep-result 0"),
                    (true, _) => ("ENQUEUE", ""),
                    (false, ResultSize::None) => ("PUBLISH", ""),
                    (false, _) => ("PUBLISH", " --header result-ttl-ms=3600000"),
                };
                let (bytes, body) = (self.job_bytes, "j".repeat(self.job_bytes));
                let command =
                    format!("{verb} {QUEUE} {bytes} --id {number} --key {key}{delay}{result}\n{body}");
                if self.send(&command).await == Some(true) {
                    self.jobs.set(number);
                    refusals = 0;
                } else {
                    refusals += 1;
                    sleep(PAUSE).await;
                }
            }
        };
        (timeout(BACKLOG_TIMEOUT, fill).await).map_err(|_| "the disks do not become full".to_owned())
    }

    /// Publishes to the `NEIGHBOUR_TOPIC` topic whenever the disks have free space. Never returns.
    async fn consume_free_space(&self) {
        let message = format!("PUB {NEIGHBOUR_TOPIC} {}", "n".repeat(1_000));
        loop {
            if self.send(&message).await != Some(true) {
                sleep(PAUSE).await;
            }
        }
    }

    async fn delete(&self, topic: &str) {
        let deletion = TopicChange::new(topic, TopicAction::Delete);
        // Ignore errors. The topic does not exist if no publish to it was ever stored, and any other failure shows
        // later as a disk that stays full.
        drop(Box::pin(self.client.change_topic(&deletion)).await);
    }

    /// Sends an operator's commands while the disks are still full.
    async fn send_operator_commands(&self, has_lanes: bool) -> Result<(), String> {
        let (group, hosts) = (&self.group, &self.cluster.hosts);
        if self.dice.permille(400) {
            hosts[self.dice.index(hosts.len())].end_process(ProcessEnd::PowerLoss);
        }
        let mut changes = QueueChanges::default();
        changes.group.max_deliveries = Some(999_999);
        let declare = async || self.client.declare_queue(QUEUE, changes.clone()).await;
        retry_until_ok("change a full queue", declare).await?;
        let schedule = Schedule::every(QUEUE, Duration::from_hours(24));
        let set = async || self.client.set_schedule(QUEUE, &schedule).await;
        retry_until_ok("set the schedule of a full queue", set).await?;
        let schedules = self.client.queue_schedules(QUEUE);
        let steer = async || {
            schedules.declare(QUEUE, &schedule).await?;
            schedules.pause(QUEUE).await?;
            schedules.resume(QUEUE).await
        };
        retry_until_ok("steer the schedule of a full queue", steer).await?;
        if has_lanes {
            let (mut lane, mut limit) = (LaneChanges::default(), GroupChanges::default());
            (lane.weight, limit.lane_max_running) = (Some(3), Some(Some(2)));
            let set = async || group.set_lane("a", lane.clone()).await;
            retry_until_ok("change a lane of a full queue", set).await?;
            let raise = async || group.set(&limit.clone().into()).await;
            retry_until_ok("change a limit of a full queue", raise).await?;
        }
        let cancel = async || group.cancel(JobsToCancel::Offsets(vec![2])).await;
        retry_until_ok("cancel a job of a full queue", cancel).await?;
        retry_until_ok("resume a full queue", async || group.resume().await).await
    }

    /// Redrives or drops dead letters, and runs deferred jobs, until all jobs have ended. Returns the number of done
    /// jobs.
    async fn await_end(&self, shift: &WorkerRun) -> Result<u64, String> {
        let (group, mut last) = (&self.group, None);
        let end = async {
            loop {
                sleep(5 * PAUSE).await;
                let Ok(Some(queue)) = self.client.find_queue(QUEUE).await else {
                    continue;
                };
                let counts = *last.insert(queue.counts);
                if counts.waiting + counts.running + counts.retrying + counts.dead + queue.scheduled == 0 {
                    return counts;
                }
                // Ignore errors, because the next round repeats the request. Send requests only when needed, because
                // each log entry advances the replicated clock.
                if counts.dead > 0 && self.dice.permille(700) {
                    drop(group.redrive(Letters::All).await);
                } else if counts.dead > 0 {
                    drop(group.drop_dead_letters(Letters::All).await);
                }
                for offset in shift.deferred() {
                    drop(group.run(JobsToRun::Offsets(vec![offset])).await);
                }
            }
        };
        let Ok(counts) = timeout(BACKLOG_TIMEOUT, Box::pin(end)).await else {
            return Err(format!("a queue on full disks is not worked off: {last:?}"));
        };
        // Allow one more job than was counted. The last job might have been stored even though its publish got no
        // answer.
        let ended = counts.done + counts.cancelled;
        if counts.lost > 0 || !(self.jobs.get()..=self.jobs.get() + 1).contains(&ended) {
            return Err(format!("{} jobs have ended as {counts:?}", self.jobs.get()));
        }
        Ok(counts.done)
    }
}
