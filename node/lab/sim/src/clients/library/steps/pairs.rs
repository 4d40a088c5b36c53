//! Tests two features together on one job. Each pair of features has its own queue. A `FeaturePairRun` acts as that
//! queue's producer and operator.
//!
//! It keeps the queue's main job running while it starts the first feature, and then the second. After each, it waits
//! until the log or an answer shows the effect. So faults can delay the test, but cannot prevent it. If the first
//! feature makes the job wait for child jobs, the second feature acts on a child.

mod handler;

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use tokio::time::sleep;
use wiber_client::{
    GroupChanges, GroupSetup, NewJob, OnDuplicate, OnExhausted, Order, QUEUE_GROUP, QueueChanges, Rate,
    TopicAction, WorkError, WorkRefusal,
};
use wiber_protocol::settings::TopicSettings;

use super::{PAUSE, handler::ACK_TIMEOUT_MS, is_expected_error};
use crate::{
    clients::{Clients, TIMEOUT, library::Program},
    cluster::Cluster,
    count::Count,
    feature::{Feature, Pair},
    say,
    topic_names::PAIRS,
    wait::until,
    world::oracle::{AwaitedInput, JobInLog},
};

/// The ids of the main job and of its first child.
const MAIN_JOB_ID: &str = "main";
const CHILD_JOB_ID: &str = "child";
/// Used both as the key and as the unique name of the test's jobs.
const KEY_AND_UNIQUE_NAME: &str = "k";

struct FeaturePairRun {
    program: Program,
    queue: &'static str,
    pair: Pair,
    /// How many features of the pair have begun.
    begun: AtomicUsize,
    /// Whether the handler must reject its job, so that the dead job blocks its key.
    rejects: AtomicBool,
    /// Whether the handlers may end.
    is_over: AtomicBool,
}

impl Clients {
    pub(crate) fn start_pairs(cluster: &Cluster) -> Self {
        let clients = Self::without_tasks(cluster, 1);
        tokio::spawn(clients.publisher(0).run());
        for ((number, queue), pair) in (0..).zip(PAIRS).zip(&cluster.world.settings().pairs) {
            let meeting = FeaturePairRun {
                program: clients.flow_program("pair", number, true),
                queue,
                pair: *pair,
                begun: AtomicUsize::new(0),
                rejects: AtomicBool::new(false),
                is_over: AtomicBool::new(false),
            };
            tokio::spawn(meeting.run());
        }
        clients
    }
}

impl FeaturePairRun {
    async fn run(self) {
        let program = &self.program;
        sleep(program.dice.duration_between(0, 6_000)).await;
        self.declare().await;
        self.limit_versions().await;
        tokio::select! {
            biased;
            () = Box::pin(self.start_both_features()) => {}
            () = Box::pin(self.serve()) => {}
            () = Box::pin(self.serve()) => {}
        }
        while !program.change_flows(self.queue, TopicAction::Delete).await {
            sleep(PAUSE).await;
        }
        program.world().count(Count::PairEnded);
    }

    async fn start_both_features(&self) {
        let (program, [first, second]) = (&self.program, self.pair);
        self.configure(first).await;
        let priority = i8::from(first == Feature::Priority);
        self.enqueue(vec![self.job(MAIN_JOB_ID).priority(priority)]).await;
        self.await_job(MAIN_JOB_ID, |job| job.has_run).await;
        Box::pin(self.begin(first)).await;
        if second.needs_handler() {
            self.let_handler_run().await;
        }
        self.configure(second).await;
        Box::pin(self.begin(second)).await;
        say!(program.world(), program.name, "{first:?} has met {second:?}");
        program.world().count(Count::PairMet);
        if self.has(Feature::FullDisk) {
            self.let_handler_run().await;
        } else {
            self.enqueue_competing_jobs(first, "late").await;
        }
        sleep(program.dice.duration_between(0, 4 * ACK_TIMEOUT_MS)).await;
        self.is_over.store(true, Relaxed);
        self.drain_queue().await;
    }

    fn has(&self, feature: Feature) -> bool {
        self.pair.contains(&feature)
    }

    /// Returns the id of the job that `feature` acts on.
    fn target_job_id(&self, feature: Feature) -> &'static str {
        if self.pair == [Feature::Join, feature] {
            CHILD_JOB_ID
        } else {
            MAIN_JOB_ID
        }
    }

    /// Returns a job with the options of the two features under test. The job's result will equal its data.
    fn job(&self, id: &str) -> NewJob {
        let padding = ".".repeat(match (self.has(Feature::FullDisk), id) {
            (false, _) => 0,
            // Make the child's result so large that it rarely fits into the disk reserve.
            (true, CHILD_JOB_ID) => 600_000,
            (true, _) => 600,
        });
        let job = NewJob::new(format!("{id}{padding}"))
            .id(id)
            .key(KEY_AND_UNIQUE_NAME);
        self.pair.iter().fold(job, |job, feature| match feature {
            Feature::Unique => job.unique(KEY_AND_UNIQUE_NAME),
            Feature::Replace => job.unique(KEY_AND_UNIQUE_NAME).on_duplicate(OnDuplicate::Replace),
            Feature::Priority => job.priority(-1),
            Feature::Limits => job.keep_result(Duration::ZERO),
            _ => job,
        })
    }

    /// Begins a feature, and waits for its effect.
    async fn begin(&self, feature: Feature) {
        let (program, id) = (&self.program, self.target_job_id(feature));
        say!(
            program.world(),
            program.name,
            "begins {feature:?} in {}",
            self.queue
        );
        self.begun.fetch_add(1, Relaxed);
        match feature {
            Feature::Step => self.await_job(id, |job| job.values > 0).await,
            Feature::Join => self.await_job(CHILD_JOB_ID, |job| job.has_run).await,
            Feature::Signal => self.await_job(id, |job| job.waits > 0).await,
            Feature::HeldKeys => {
                self.rejects.store(true, Relaxed);
                self.await_job(id, |job| job.need == Some(AwaitedInput::Operator))
                    .await;
                self.rejects.store(false, Relaxed);
            }
            Feature::Timeout => {
                let before = self.job_in_log(id).timeouts;
                self.await_job(id, |job| job.timeouts > before).await;
            }
            Feature::FullDisk => {
                program.world().count(Count::PairAwaitsFullDisk);
                until(|| program.clients.cluster.is_full()).await;
            }
            Feature::Cancel => {
                let job = program
                    .client
                    .job(self.queue, program.dice.pick(&[id, MAIN_JOB_ID]));
                while program.tolerate_flow_error(job.cancel().await).is_none() {
                    sleep(PAUSE).await;
                }
            }
            // These features show their effect through competing jobs; see `enqueue_competing_jobs`.
            Feature::Unique | Feature::Replace | Feature::Priority | Feature::Order | Feature::Limits => {}
        }
        self.enqueue_competing_jobs(feature, "early").await;
    }

    /// Enqueues extra jobs, so that `feature` has something to drop, replace, sort or hold back.
    async fn enqueue_competing_jobs(&self, feature: Feature, round: &str) {
        let [one, other] = ["a", "b"].map(|letter| format!("{round}-{feature:?}-{letter}"));
        let plain = |id: &str| NewJob::new(id.to_owned()).id(id).key(KEY_AND_UNIQUE_NAME);
        let jobs = match feature {
            Feature::Unique => vec![self.job(&one).on_duplicate(OnDuplicate::Keep)],
            Feature::Replace => vec![self.job(&one), self.job(&other)],
            Feature::Priority => vec![plain(&one).priority(-2), plain(&other).priority(2)],
            Feature::Order | Feature::HeldKeys | Feature::Limits => vec![plain(&one), plain(&other)],
            _ => return,
        };
        self.enqueue(jobs).await;
    }

    /// Gets the main job's handler running again if the first feature stopped it: signals the job if it is asleep, and
    /// retries it if it is dead.
    async fn let_handler_run(&self) {
        if self.pair == [Feature::HeldKeys, Feature::Signal] {
            self.program.signal_flow(self.queue, MAIN_JOB_ID.to_owned()).await;
        }
        while let Some(need @ (AwaitedInput::Signal | AwaitedInput::Operator)) =
            self.job_in_log(MAIN_JOB_ID).need
        {
            self.unblock_job(MAIN_JOB_ID.to_owned(), need).await;
        }
    }

    /// Signals and retries the queue's jobs until all have ended.
    async fn drain_queue(&self) {
        loop {
            self.program.clients.cluster.run_oracle_checks();
            let mut jobs = self.program.oracle().open_flows();
            jobs.retain(|(queue, ..)| *queue == self.queue);
            let first = jobs
                .into_iter()
                .min_by_key(|(.., need)| *need == AwaitedInput::Nothing);
            let Some((_, id, need)) = first else { return };
            self.unblock_job(id, need).await;
        }
    }

    async fn unblock_job(&self, id: String, need: AwaitedInput) {
        let (program, job) = (&self.program, self.program.client.job(self.queue, &id));
        match need {
            AwaitedInput::Nothing => {}
            AwaitedInput::Signal => program.signal_flow(self.queue, id).await,
            AwaitedInput::Operator => {
                // If the cluster skips the retry, there is a deadlock: a second job has taken the dead job's unique
                // name, and is waiting for the key that the dead job blocks. Cancel the dead job to break it.
                if program
                    .tolerate_flow_error(job.retry().await)
                    .is_some_and(|of| of.skipped > 0)
                {
                    program.tolerate_flow_error(job.cancel().await);
                }
            }
        }
        sleep(PAUSE).await;
    }

    fn job_in_log(&self, id: &str) -> JobInLog {
        self.program.oracle().job_in_log(self.queue, id)
    }

    async fn await_job(&self, id: &str, holds: impl Fn(JobInLog) -> bool) {
        until(|| holds(self.job_in_log(id))).await;
    }

    async fn enqueue(&self, jobs: Vec<NewJob>) {
        let program = &self.program;
        let jobs: Vec<_> = jobs.into_iter().map(|job| job.to(self.queue)).collect();
        while let Err(refused) = Box::pin(program.client.send_batch(&jobs, TIMEOUT)).await {
            if is_expected_error(&refused.error) {
                sleep(PAUSE).await;
            } else if self.is_ordered() && refused.to_string().contains("bad_priority") {
                return program.world().count(Count::PriorityRefused);
            } else {
                return program.fail(&format!("{:?}: {refused}", self.pair));
            }
        }
    }

    fn is_ordered(&self) -> bool {
        self.pair.into_iter().any(Feature::is_ordered)
    }

    async fn declare(&self) {
        let (program, mut changes) = (&self.program, QueueChanges::default());
        changes.keep_done_ms = Some(program.dice.pick(&[0, 600_000]));
        let group = &mut changes.group;
        (group.ack_timeout_ms, group.max_deliveries) = (Some(ACK_TIMEOUT_MS), Some(1_000));
        (group.backoff_ms, group.lanes) = (Some(vec![0]), Some(program.dice.pick(&[0, 1])));
        while (program.tolerate_queue_error(program.client.declare_queue(self.queue, changes.clone()).await))
            .is_none()
        {
            sleep(PAUSE).await;
        }
    }

    /// Returns whether the test can safely set `keep_per_key` on the queue. That is safe only if no jobs other than the
    /// main job and its children use their key.
    fn limits_versions(&self) -> bool {
        self.has(Feature::Join) && (self.has(Feature::Signal) || self.has(Feature::Timeout))
    }

    async fn limit_versions(&self) {
        let (program, mut policy) = (&self.program, TopicSettings::DEFAULT);
        if self.limits_versions() {
            policy.keep_per_key = Some(program.dice.pick(&[1, 2, 3]));
            while !program
                .change_flows(self.queue, TopicAction::Set(policy.chosen()))
                .await
            {
                sleep(PAUSE).await;
            }
        }
    }

    /// Changes the queue's settings for `feature`. If the test also uses child jobs, sometimes turns `order: key` off
    /// again afterwards.
    async fn configure(&self, feature: Feature) {
        let (program, mut changes) = (&self.program, GroupChanges::default());
        match feature {
            Feature::Order => changes.order = Some(Order::Key),
            Feature::HeldKeys => {
                (changes.order, changes.on_exhausted) = (Some(Order::Key), Some(OnExhausted::Hold));
            }
            Feature::Limits => {
                let rate = Rate {
                    count: 1,
                    per_ms: 100,
                };
                (changes.max_running, changes.rate) = (Some(Some(1)), Some(Some(rate)));
            }
            _ => {}
        }
        self.change_group_settings(changes).await;
        let ends_order = match self.pair {
            [Feature::Join, _] => false,
            [first, _] => feature == Feature::Join && first.is_ordered() && program.dice.permille(500),
        };
        if ends_order {
            let mut changes = GroupChanges::default();
            (changes.order, changes.on_exhausted) = (Some(Order::None), Some(OnExhausted::DeadLetter));
            self.change_group_settings(changes).await;
        }
    }

    /// Changes the group's settings. The deadline is long, because a request that timed out could take effect late and
    /// undo the next change.
    async fn change_group_settings(&self, changes: GroupChanges) {
        if changes == GroupChanges::default() {
            return;
        }
        let (program, setup) = (&self.program, GroupSetup::from(changes));
        let group = (program.client.group(self.queue, QUEUE_GROUP)).deadline(Duration::from_mins(1));
        loop {
            match group.set(&setup).await {
                Ok(_) => return,
                Err(WorkError::Refused(WorkRefusal::BadSettings, _)) if self.pair[0] == Feature::Join => {
                    return program.world().count(Count::OrderRefused);
                }
                failed => _ = program.tolerate_flow_error(failed),
            }
            sleep(PAUSE).await;
        }
    }
}
