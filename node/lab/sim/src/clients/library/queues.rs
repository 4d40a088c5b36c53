//! Simulated users of two queues, each with two groups. One queue is declared as a queue. The other starts as a plain
//! topic and is converted. Workers fail, stall and defer jobs, and never complete a job that is marked as stuck. An
//! operator uses every job command.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{sleep, timeout};
use wiber_client::{
    DeferScope, Detailed, Group, GroupChanges, GroupOptions, GroupSetup, JobError, JobQuery, JobState,
    JobsToCancel, JobsToRun, LaneChanges, Letters, NewJob, OnExhausted, Order, Publish, PublishError,
    QUEUE_GROUP, QueueChanges, Rate, RecordDetails, SubscribeStart, TopicAction, TopicChange, TopicChanges,
    TopicError, WorkError, WorkRefusal,
};
use wiber_protocol::settings::Retention;

use super::Program;
use crate::{
    clients::Clients,
    cluster::Cluster,
    say,
    topic_names::{NEVER_MS, QUEUES, STUCK_JOB_KEY},
    wait::until,
    world::oracle::HandOut,
};

const DECLARED_QUEUE: &str = QUEUES[0];
const CONVERTED_QUEUE: &str = QUEUES[1];
/// The second group of each queue. Its order by key is turned on and off during the simulation.
const AUDIT_GROUP: &str = "audit";
const GROUPS: [(&str, &str); 4] = [
    (DECLARED_QUEUE, QUEUE_GROUP),
    (DECLARED_QUEUE, AUDIT_GROUP),
    (CONVERTED_QUEUE, QUEUE_GROUP),
    (CONVERTED_QUEUE, AUDIT_GROUP),
];
const KEYS: [&str; 6] = ["a.1", "a.1", "a.2", "b.1", "b.2", "c"];
const ACK_TIMEOUT_MS: u64 = 300;
const ENDLESS_DELAY: Duration = Duration::from_millis(NEVER_MS);

impl Clients {
    /// Starts the clients. The simulated operator declares the queues after `delay`.
    pub(crate) fn start_queues(cluster: &Cluster, delay: Duration) -> Self {
        let clients = Self::without_tasks(cluster, 3);
        tokio::spawn(clients.publisher(0).run());
        tokio::spawn(clients.reader(0).run());
        tokio::spawn(clients.program("qpub", 0).enqueue());
        for (number, (topic, group)) in (0..).zip(GROUPS) {
            tokio::spawn(Arc::new(clients.program("qwork", number)).serve_queue(topic, group));
        }
        tokio::spawn(clients.program("qop", 0).operate(delay));
        clients
    }
}

impl Program {
    /// Converts `result` to an `Option`. Fails the simulation if the error cannot have been caused by an injected fault
    /// or by the operator.
    pub(super) fn tolerate_queue_error<T>(&self, result: Result<T, WorkError>) -> Option<T> {
        self.clients.count_operation();
        match result {
            Err(WorkError::Cancelled) => None,
            result => self.tolerate_fault_error(result),
        }
    }

    async fn enqueue(self) {
        let queue = self.client.queue(DECLARED_QUEUE);
        for number in (1..).take_while(|_| !self.clients.is_winding_down()) {
            if number % 10 == 0 {
                sleep(self.dice.duration_between(200, 1_000)).await;
            }
            let (id, body) = (format!("job-{number}"), "j".repeat(self.dice.index(1_000)));
            let options = |job: Publish| match (job.id(&id), self.dice.between(0, 100)) {
                (job, 0..3) => job.key(STUCK_JOB_KEY),
                (job, 3..25) => job,
                (job, 25..35) => job
                    .key(self.dice.pick(&KEYS))
                    .ttl(self.dice.duration_between(1, 600)),
                (job, _) => job.key(self.dice.pick(&KEYS)),
            };
            if let Some(topic) = self.pick_priority_queue() {
                self.enqueue_with_priority(topic, options(Publish::new(topic, body)))
                    .await;
                continue;
            }
            let (topic, sent) =
                if self.oracle().has_queue_group(DECLARED_QUEUE, QUEUE_GROUP) && self.dice.permille(500) {
                    (DECLARED_QUEUE, queue.enqueue_with(body, options).await)
                } else {
                    (
                        CONVERTED_QUEUE,
                        self.client
                            .send(&options(Publish::new(CONVERTED_QUEUE, body)))
                            .await,
                    )
                };
            match sent {
                Ok(published) => self
                    .oracle()
                    .record_job_id(topic, published.offset.unwrap_or(0), &id),
                Err(PublishError::Unknown(_) | PublishError::Unavailable(_)) => {}
                Err(error) => self.fail(&format!("{id}: {error}")),
            }
        }
        self.clients.busy.fetch_sub(1, Relaxed);
    }

    fn has_priorities(&self) -> bool {
        self.world().settings().has_priorities
    }

    /// Randomly decides whether the next job gets a priority. If so, returns the queue for that job.
    fn pick_priority_queue(&self) -> Option<&'static str> {
        let topic = (self.has_priorities() && self.dice.permille(600))
            .then(|| self.dice.pick(&[DECLARED_QUEUE, CONVERTED_QUEUE]))?;
        self.oracle().has_queue_group(topic, QUEUE_GROUP).then_some(topic)
    }

    async fn enqueue_with_priority(&self, topic: &str, message: Publish) {
        let mut job = NewJob::from(message)
            .keep_result(Duration::ZERO)
            .priority(self.dice.pick(&[-2, -1, 0, 1, 2]));
        if self.dice.permille(400) {
            job = job.max_deliveries(self.dice.pick(&[1, 4, 7]));
        }
        match self.client.enqueue(topic, job).await {
            Ok(_) | Err(PublishError::Unknown(_) | PublishError::Unavailable(_)) => {}
            // This refusal is expected: order by key is sometimes turned on for this queue, and the queue then refuses
            // priorities.
            Err(error) if topic == CONVERTED_QUEUE && error.to_string().contains("bad_priority") => {}
            Err(error) => self.fail(&format!("a job with a priority: {error}")),
        }
    }

    /// Processes the queue's jobs, cycling through three methods: pulling, joining the group, and the library's worker
    /// loop. Each worker is dropped while it is still running jobs.
    async fn serve_queue(self: Arc<Self>, topic: &str, name: &str) {
        until(|| self.oracle().has_queue_group(topic, name)).await;
        let group = self.client.group(topic, name);
        let pull = async || loop {
            let pulled = group.pull(self.dice.pick(&[1, 5]), Duration::from_secs(1)).await;
            for job in self.tolerate_queue_error(pulled).unwrap_or_default() {
                self.do_job(&group, name, &job).await;
            }
        };
        let take = async || {
            let options = GroupOptions::new().max_in_flight(self.dice.pick(&[1, 5]));
            let join = || {
                self.client
                    .join(topic, name, options)
                    .expect("the names are valid")
            };
            let mut member = join();
            while let Some(event) = member.next_detailed().await {
                if let Detailed::Record(job) = event {
                    if self.should_crash_on(&job) {
                        self.report_queue_delivery(name, &job);
                        member = join();
                        continue;
                    }
                    if self.dice.permille(100) {
                        // Stop the group member but keep working on the job. This simulates a gateway that shuts down
                        // while its worker keeps running.
                        let handle = member.handle();
                        tokio::select! {
                            biased;
                            _ = handle.stop(job.receipt.clone(), true) => {}
                            () = async { while member.next().await.is_some() {} } => {}
                        }
                        member = join();
                    }
                    self.do_job(&group, name, &job).await;
                }
            }
        };
        let handler = |job: RecordDetails| {
            let (is_stuck, whim) = (self.report_queue_delivery(name, &job), self.pick_job_behaviour());
            async move {
                sleep(Duration::from_millis(if whim % 10 == 9 { 800 } else { whim })).await;
                match whim {
                    _ if is_stuck => Err(JobError::defer(ENDLESS_DELAY)),
                    0..80 => Ok(()),
                    80..90 => Err(JobError::retry("not now")),
                    94..97 => Err(JobError::defer_lane(Duration::from_millis(whim))),
                    90..94 => Err(JobError::defer(Duration::from_millis(whim))),
                    _ => Err(JobError::defer_group(Duration::from_millis(whim))),
                }
            }
        };
        loop {
            let turn = async {
                match self.dice.between(0, 3) {
                    0 if name == QUEUE_GROUP => {
                        let worker = self.client.queue(topic).worker().parallel(3).on_event(drop);
                        worker.run(&handler).await.map_err(|error| error.to_string())?;
                    }
                    1 => take().await,
                    _ => pull().await,
                }
                Ok::<_, String>(())
            };
            if let Ok(ended) = timeout(self.dice.duration_between(500, 4_000), Box::pin(turn)).await {
                return self.fail(&format!("a worker has ended: {ended:?}"));
            }
        }
    }

    /// Returns whether the worker simulates a crash on this job by closing its connection. Some jobs crash their worker
    /// twice, and the cluster must then isolate them.
    fn should_crash_on(&self, job: &RecordDetails) -> bool {
        self.world().settings().has_lanes && job.offset.is_multiple_of(5) && job.delivery < Some(3)
    }

    /// Reports a delivery to the simulation's checker (the oracle). Returns whether the job has the key
    /// `STUCK_JOB_KEY`.
    fn report_queue_delivery(&self, group: &str, job: &RecordDetails) -> bool {
        let (offset, delivery) = (job.offset, job.delivery.unwrap_or(0));
        say!(
            self.world(),
            self.name,
            "offset {offset}, attempt {delivery}, {:?}",
            job.receipt
        );
        let (topic, group) = (job.topic.clone(), group.to_owned());
        self.oracle().record_job_id(&topic, offset, &job.id);
        self.oracle().record_delivery(
            HandOut {
                topic,
                group,
                offset,
                delivery,
            },
            &self.name,
        );
        job.key.as_deref() == Some(STUCK_JOB_KEY)
    }

    async fn do_job(&self, group: &Group, name: &str, job: &RecordDetails) {
        let (is_stuck, whim) = (self.report_queue_delivery(name, job), self.pick_job_behaviour());
        let receipt = job.receipt.as_deref().unwrap_or_default();
        // Sometimes choose a delay so long that only the operator's `run` command ends it.
        let delay = if self.dice.permille(100) {
            ENDLESS_DELAY
        } else {
            self.dice.duration_between(0, 400)
        };
        sleep(Duration::from_millis(whim)).await;
        self.tolerate_queue_error(match whim {
            _ if is_stuck => group.defer(receipt, ENDLESS_DELAY, DeferScope::Job).await,
            _ if is_stuck => group.nack(receipt, Some(ENDLESS_DELAY), None).await,
            68..72 => group.defer(receipt, delay, DeferScope::Lane).await,
            60..68 => group.defer(receipt, delay, DeferScope::Job).await,
            72..75 => group.defer(receipt, delay, DeferScope::Group).await,
            75..85 => {
                group
                    .nack(receipt, (whim < 80).then_some(delay), Some("not now"))
                    .await
            }
            85..92 => group.reject(receipt, Some("never")).await,
            92..97 => {
                self.tolerate_queue_error(group.extend(receipt).await);
                sleep(self.dice.duration_between(0, 2 * ACK_TIMEOUT_MS)).await;
                group.ack(receipt).await
            }
            97.. => Ok(()),
            _ => group.ack(receipt).await,
        });
    }

    /// Acts as the operator: sets up the queues step by step, and sends random job commands meanwhile. At the end of
    /// the simulation, unblocks all jobs so that they can run.
    async fn operate(self, delay: Duration) {
        let this = Arc::new(self);
        let steering = this.clone();
        tokio::spawn(async move { steering.send_operator_commands().await });
        until(|| this.oracle().queue_end(CONVERTED_QUEUE) >= 5).await;
        let start = this.dice.pick(&[SubscribeStart::New, SubscribeStart::Beginning]);
        this.create_audit(CONVERTED_QUEUE, start).await;
        sleep(delay).await;
        this.declare(DECLARED_QUEUE).await;
        this.create_audit(DECLARED_QUEUE, SubscribeStart::Beginning).await;
        let declares_first = this.dice.permille(300);
        for declares in [declares_first, !declares_first] {
            sleep(this.dice.duration_between(200, 2_000)).await;
            let mut changes = TopicChanges::default();
            (changes.retention, changes.keep_done_ms) = (Some(Retention::Done), Some(this.keep_done_ms()));
            if declares {
                this.declare(CONVERTED_QUEUE).await;
            }
            while !declares
                && !this
                    .change_queue_topic(CONVERTED_QUEUE, TopicAction::Set(changes.values()))
                    .await
            {}
        }
        this.clients.busy.fetch_sub(1, Relaxed);
    }

    fn keep_done_ms(&self) -> u64 {
        self.dice.pick(&[0, 0, 500, 2_000])
    }

    fn group_settings(&self) -> GroupChanges {
        let mut changes = GroupChanges::default();
        // With lanes, allow five attempts instead of three. A job that has crashed two workers then still has attempts
        // left for ordinary failures.
        let attempts = if self.world().settings().has_lanes { 5 } else { 3 };
        (changes.ack_timeout_ms, changes.max_deliveries) = (Some(ACK_TIMEOUT_MS), Some(attempts));
        changes.backoff_ms = Some(vec![0, self.dice.between(40, 120)]);
        changes
    }

    async fn create_audit(&self, topic: &str, start: SubscribeStart) {
        let setup = GroupSetup::from(self.group_settings()).start(start);
        while self
            .tolerate_queue_error(self.client.group(topic, AUDIT_GROUP).set(&setup).await)
            .is_none()
        {
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn declare(&self, topic: &str) {
        let mut changes = QueueChanges::default();
        (changes.group, changes.keep_done_ms) = (self.group_settings(), Some(self.keep_done_ms()));
        // If the simulation uses priorities, `DECLARED_QUEUE` is never ordered by key, and the other queue switches
        // ordering on and off at random.
        let is_unordered = if topic == DECLARED_QUEUE {
            self.world().settings().has_priorities
        } else {
            self.has_priorities() && self.dice.permille(600)
        };
        let (order, on_exhausted) = if is_unordered {
            (Order::None, OnExhausted::DeadLetter)
        } else {
            (
                Order::Key,
                self.dice.pick(&[OnExhausted::DeadLetter, OnExhausted::Hold]),
            )
        };
        (changes.group.order, changes.group.on_exhausted) = (Some(order), Some(on_exhausted));
        while self
            .tolerate_queue_error(self.client.declare_queue(topic, changes.clone()).await)
            .is_none()
        {
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Applies `op` to the topic. Returns true if the change was confirmed, and false if its outcome is unknown or the
    /// cluster was unavailable. Any other error fails the simulation.
    pub(super) async fn change_queue_topic(&self, topic: &str, op: TopicAction) -> bool {
        self.send_topic_change(&TopicChange::new(topic, op)).await
    }

    pub(super) async fn send_topic_change(&self, change: &TopicChange) -> bool {
        let changed = self.client.change_topic(change).await;
        if let Err(error) = &changed
            && !matches!(error, TopicError::Unknown(_) | TopicError::Unavailable(_))
        {
            self.fail(&error.to_string());
        }
        changed.is_ok()
    }

    async fn send_operator_commands(&self) {
        loop {
            sleep(self.dice.duration_between(20, 200)).await;
            let (topic, name) = self.dice.pick(&GROUPS);
            let group = self.client.group(topic, name);
            if !self.oracle().has_queue_group(topic, name) {
                continue;
            }
            if !self.clients.is_winding_down() {
                if self.world().settings().has_lanes && self.dice.permille(300) {
                    self.change_lanes(&group).await;
                }
                self.send_random_command(&group, topic, name).await;
            } else if self.oracle().open_job().is_some() {
                self.tolerate_queue_error(group.resume().await);
                if self.world().settings().has_lanes {
                    self.unpause_lanes(&group).await;
                }
                self.tolerate_queue_error(group.run(JobsToRun::All).await);
                self.tolerate_queue_error(group.redrive(Letters::All).await);
            }
        }
    }

    async fn change_lanes(&self, group: &Group) {
        let dice = &self.dice;
        let most = || Some(dice.pick(&[None, None, Some(1), Some(2)]));
        let rate = || {
            Some(dice.permille(400).then(|| Rate {
                count: dice.between(1, 4),
                per_ms: dice.pick(&[100, 500]),
            }))
        };
        if dice.permille(600) {
            let mut changes = GroupChanges::default();
            (changes.lanes, changes.max_running, changes.rate) =
                (Some(dice.pick(&[0, 1, 1, 2, 2])), most(), rate());
            if changes.lanes > Some(0) {
                (changes.lane_max_running, changes.lane_rate) = (most(), rate());
            }
            self.tolerate_queue_error(group.set(&changes.into()).await);
        } else {
            let mut changes = LaneChanges::default();
            (changes.weight, changes.paused) = (Some(dice.pick(&[1, 3])), Some(dice.permille(200)));
            (changes.max_running, changes.rate) = (most(), rate());
            self.set_lane(group, dice.pick(&["a", "b", "c", "a.1"]), changes)
                .await;
        }
        self.tolerate_queue_error(group.lanes(None, 9).await);
    }

    /// Resumes all paused lanes, so that every job can end.
    /// The settings `lanes` and `max_running` stay on, to test that they block no job.
    async fn unpause_lanes(&self, group: &Group) {
        let lanes = self
            .tolerate_queue_error(group.lanes(None, 9).await)
            .unwrap_or_default()
            .lanes;
        for paused in lanes.iter().filter(|lane| lane.settings.paused) {
            let mut changes = LaneChanges::default();
            changes.paused = Some(false);
            self.set_lane(group, &paused.lane, changes).await;
        }
    }

    async fn set_lane(&self, group: &Group, lane: &str, changes: LaneChanges) {
        // `BadSettings` is expected if the group does not have this lane.
        match group.set_lane(lane, changes).await {
            Err(WorkError::Refused(WorkRefusal::BadSettings, _)) => {}
            set => _ = self.tolerate_queue_error(set),
        }
    }

    async fn send_random_command(&self, group: &Group, topic: &str, name: &str) {
        let (dice, end) = (&self.dice, self.oracle().queue_end(topic));
        let recent = || end.saturating_sub(dice.between(0, 12)) + 1;
        let offsets = |count| (0..count).map(|_| recent()).collect();
        let (key, mut limit) = (dice.pick(&KEYS).to_owned(), TopicChanges::default());
        limit.max_records = Some(dice.pick(&[None, None, Some(4), Some(12)]));
        let verb = dice.between(0, 24);
        say!(self.world(), self.name, "verb {verb} for {name} of {topic}");
        match verb {
            0..2 => {
                self.tolerate_queue_error(group.pause().await);
                sleep(dice.duration_between(50, 500)).await;
                self.tolerate_queue_error(group.resume().await);
                self.tolerate_queue_error(
                    group
                        .dismiss(&[wiber_client::Harm::Lost, wiber_client::Harm::Behind])
                        .await,
                );
            }
            2..5 => _ = self.tolerate_queue_error(group.run(JobsToRun::Offsets(offsets(12))).await),
            5..7 => _ = self.tolerate_queue_error(group.run(JobsToRun::All).await),
            7..10 => _ = self.tolerate_queue_error(group.cancel(JobsToCancel::Offsets(offsets(3))).await),
            10 => _ = self.tolerate_queue_error(group.cancel(JobsToCancel::Key(key)).await),
            11..14 => _ = self.tolerate_queue_error(group.redrive(Letters::All).await),
            14 => _ = self.tolerate_queue_error(group.drop_dead_letters(Letters::All).await),
            15 => {
                _ = self
                    .change_queue_topic(
                        topic,
                        TopicAction::Purge {
                            before: Some(recent()),
                            key: None,
                        },
                    )
                    .await;
            }
            16 => {
                _ = self
                    .change_queue_topic(
                        topic,
                        TopicAction::Purge {
                            before: None,
                            key: Some(key),
                        },
                    )
                    .await;
            }
            17 | 18 => {
                _ = self
                    .change_queue_topic(topic, TopicAction::Set(limit.values()))
                    .await;
            }
            19 if name == QUEUE_GROUP => self.declare(topic).await,
            19 | 21 if name == AUDIT_GROUP => {
                let mut changes = GroupChanges::default();
                changes.order = Some(dice.pick(&[Order::Key, Order::None]));
                self.tolerate_queue_error(group.set(&changes.into()).await);
            }
            20 => _ = self.tolerate_queue_error(self.client.queues().await),
            _ => {
                let (committed, mut query) = (self.oracle().committed_entry_count(), JobQuery::default());
                query.state = dice.permille(500).then(|| dice.pick(&JobState::ALL));
                if let Some(list) = self.tolerate_queue_error(group.jobs(query).await) {
                    self.oracle().record_job_list(topic, name, committed, &list);
                }
            }
        }
    }
}
