//! Generates a random log that switches through the log formats and exercises every part of the state. The same seed
//! always produces the same log.

mod chats;
mod jobs;
mod single_jobs;

use wiber_protocol::{
    group_op::{GroupAction, GroupOp, GroupSettings},
    ids::LogId,
    job_op::{JobOp, Terms},
    jobs::{DeferScope, QUEUE_GROUP, QueueChanges},
    pattern::Pattern,
    record::{Batch, Delay, Extras, Record},
    settings::{LaneChanges, Rate, Retention, TopicChanges},
    stream_op::{
        Ack, AckPolicy, ConsumerDefinition, ConsumerOp, ConsumerStart, DeliveryRequest, Fulfilment, Life,
        Rollup, StreamDefinition, StreamMessage, StreamOp, StreamRules, Timing, WorkRules,
    },
    topic_op::{Setting, TopicAction, TopicSettings},
    upkeep::{Chunk, ClusterLimits, Upkeep},
    work::{GroupChanges, OnExhausted, Order},
    work_op::{Joiner, Letter, Parting, Receipt, Verdict, WorkAction, WorkOp},
};

use crate::{Applied, Change, DedupWindow, Key, State, StateLimits, WindowLimits};

const TOPICS: [&str; 3] = ["t", "S", "S"];
const KEYS: [&str; 4] = ["s.a", "s.b", "s.c", "s.d"];
const NAMES: [&str; 2] = ["c", "d"];

pub(super) struct RandomLog {
    pub state: State,
    seed: u64,
    term: u64,
    clock_ms: u64,
    downtime_ms: u64,
    newest_format: u32,
    /// The number of job lanes that the random log uses. 0 unless the log is mostly about jobs.
    lanes: u64,
    /// Whether the log is about conversations and rooms.
    has_chats: bool,
    /// The group that gets most of the operations, if the random log is mostly about jobs.
    pub group: Key,
}

pub(super) fn record(topic: &str, set: impl FnOnce(&mut Extras)) -> Record {
    let mut extras = Extras::default();
    set(&mut extras);
    Record {
        topic: topic.into(),
        node: "n1".into(),
        extras: extras.boxed(),
        ..Record::default()
    }
}

/// Returns the `job_op` of a job with these options, if it needs one.
pub(super) fn terms(priority: i8, max_deliveries: Option<u64>) -> Option<Box<JobOp>> {
    let terms = Terms {
        priority,
        max_deliveries,
        ..Terms::default()
    };
    (terms != Terms::default()).then(|| JobOp::Enqueue(terms).into())
}

pub(super) fn work_record(key: &Key, action: WorkAction) -> Record {
    let group = key.listed_name();
    record(&key.topic, |extras| {
        extras.work_op = Some(Box::new(WorkOp { group, action }));
    })
}

pub(super) fn stream_record(op: StreamOp) -> Record {
    record("S", |extras| extras.stream_op = Some(Box::new(op)))
}

impl RandomLog {
    pub(super) fn new(seed: u64) -> Self {
        let window = WindowLimits { ids: 30, age_ms: 500 };
        let mut state = State::default();
        state.ids.window = DedupWindow::new(window);
        state.limits = StateLimits {
            segment_entries: 25,
            window,
            ..StateLimits::default()
        };
        Self {
            state,
            seed,
            term: 1,
            clock_ms: 0,
            downtime_ms: 0,
            newest_format: u32::MAX,
            lanes: 0,
            has_chats: false,
            group: Key::group("S", "c"),
        }
    }

    /// Begins a log that is mostly about jobs.
    pub(super) fn about_jobs(seed: u64) -> Self {
        let mut log = Self::new(seed);
        log.lanes = log.pick([1, 3, 20]).unwrap();
        log
    }

    /// Like [`Self::about_jobs`], but the jobs belong to a queue. From log format 5 on, a job can have a priority and
    /// its own maximum number of attempts.
    pub(super) fn about_queue(seed: u64) -> Self {
        Self {
            group: Key::group("S", QUEUE_GROUP),
            ..Self::about_jobs(seed)
        }
    }

    /// Begins a log about conversations and rooms.
    pub(super) fn about_chats(seed: u64) -> Self {
        Self {
            has_chats: true,
            ..Self::new(seed)
        }
    }

    /// Returns the key of the group `name` of `topic`. The first name in [`NAMES`] is a placeholder for the name of
    /// [`Self::group`].
    fn group_named(&self, topic: &str, name: &str) -> Key {
        Key::group(topic, if name == NAMES[0] { &self.group.name } else { name })
    }

    /// Limits the log to the formats up to `newest_format`, which must be 4 or later.
    pub(super) fn up_to_format(self, newest_format: u32) -> Self {
        Self {
            newest_format,
            ..self
        }
    }

    /// Applies one more entry.
    pub(super) fn step(&mut self) -> Applied {
        let change = self.next_change();
        self.apply(&change)
    }

    pub(super) fn next_change(&mut self) -> Change {
        if self.has_chats {
            return self.change_of_chats();
        }
        match self.state.next_index() {
            30 => Change::Upkeep(Upkeep::Limits(ClusterLimits::default())),
            130 => Change::Upkeep(Upkeep::Format(3, ClusterLimits::default())),
            600 => Change::Upkeep(Upkeep::Format(4, ClusterLimits::default())),
            610 => Change::Upkeep(Upkeep::Policy(wiber_protocol::upkeep::Policy {
                max_age_ms: Some(7),
                max_bytes: None,
                max_message_bytes: 9,
            })),
            800 if self.newest_format >= 5 => Change::Upkeep(Upkeep::Format(5, ClusterLimits::default())),
            1_100 if self.newest_format >= 6 => Change::Upkeep(Upkeep::Format(6, ClusterLimits::default())),
            1_500 if self.newest_format >= 7 => Change::Upkeep(Upkeep::Format(7, ClusterLimits::default())),
            1_900 if self.newest_format >= 8 => Change::Upkeep(Upkeep::Format(8, ClusterLimits::default())),
            1_000 if self.group.is_queue() && self.newest_format >= 5 => {
                Change::Upkeep(Upkeep::MaxEndedJobs(1 + self.random_below(100)))
            }
            30.. if self.one_in(40)
                && let Some(step) = self.upkeep() =>
            {
                Change::Upkeep(step)
            }
            _ => Change::Records(self.batch()),
        }
    }

    pub(super) fn apply(&mut self, change: &Change) -> Applied {
        let (term, index) = (self.term, self.state.next_index());
        self.state.apply(LogId { term, index }, 100, change)
    }

    /// Returns a number below `end`, by the generator `SplitMix64`.
    pub(super) fn random_below(&mut self, end: u64) -> u64 {
        self.seed = self.seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.seed ^ (self.seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end.max(1)
    }

    pub(super) fn one_in(&mut self, count: u64) -> bool {
        self.random_below(count) == 0
    }

    /// With a probability of 1 in `count`, returns a random number from 1 to `most`. Otherwise returns `None`.
    fn sometimes(&mut self, count: u64, most: u64) -> Option<u64> {
        self.one_in(count).then(|| 1 + self.random_below(most))
    }

    pub(super) fn pick<T>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let mut items: Vec<_> = items.into_iter().collect();
        let at = usize::try_from(self.random_below(items.len() as u64)).unwrap();
        (at < items.len()).then(|| items.swap_remove(at))
    }

    fn random_recent_offset(&mut self, topic: &str) -> u64 {
        self.state
            .topics
            .next_offset(topic)
            .saturating_sub(self.random_below(12))
            .max(1)
    }

    fn upkeep(&mut self) -> Option<Upkeep> {
        let last_index = self.state.index.segments().next()?.last.index;
        let first_index = self.state.upkeep.chunks.uncleaned;
        self.pick([
            Upkeep::Expire { last_index },
            Upkeep::Cut { last_index },
            Upkeep::Erase,
            Upkeep::CancelErase,
            Upkeep::Seal,
            Upkeep::Chunk(Chunk {
                first_index,
                last_index,
                records: Vec::new(),
            }),
        ])
    }

    fn batch(&mut self) -> Batch {
        self.clock_ms += self.random_below(40);
        if self.one_in(50) {
            self.term += 1;
            self.downtime_ms += self.random_below(300);
        }
        let mut records = Vec::new();
        for _ in 0..self.random_below(6) {
            if self.has_chats {
                records.extend(self.record_of_chats());
                continue;
            }
            if self.lanes > 0 {
                records.extend(self.records_of_jobs());
                continue;
            }
            let topic = self.pick(TOPICS).unwrap();
            if self.state.log_format() >= 4 && self.one_in(6) {
                records.extend(self.format_4_request(topic));
            }
            match self.random_below(30) {
                0..10 => records.push(self.message(topic)),
                10 => records.extend(self.topic_change(topic)),
                11 => records.extend(self.stream_change()),
                12 => records.extend(self.group_change(topic)),
                13..16 => records.extend(self.membership(topic)),
                16..20 => records.extend(self.consumer_change()),
                20..26 => records.extend(self.answer(topic).unwrap_or_default()),
                26..29 => records.extend(self.dead_letter(topic)),
                _ => records.extend(self.leader_task()),
            }
        }
        let synchronised = !self.one_in(3);
        for record in &mut records {
            record.corrected_us = (self.clock_ms + self.downtime_ms).cast_signed() * 1_000;
            record.synchronised = synchronised;
        }
        Batch {
            clock_ms: self.clock_ms,
            records,
        }
    }

    fn message(&mut self, topic: &str) -> Record {
        let has_extras = self.state.is_format_2();
        let message = record(topic, |extras| {
            extras.key = self
                .pick(KEYS)
                .filter(|_| has_extras && !self.one_in(5))
                .map(Into::into);
            extras.ttl_ms = self.sometimes(8, 500).filter(|_| has_extras);
            if topic == "S" && extras.key.is_some() && !self.one_in(4) {
                let timing = Timing {
                    life: self.pick(Life::ALL).unwrap(),
                    due_us: self.sometimes(2, 1_000).map(u64::cast_signed),
                    ..Timing::default()
                };
                extras.stream_message = Some(StreamMessage {
                    rollup: self
                        .pick([Rollup::Subject, Rollup::All])
                        .filter(|_| self.one_in(40)),
                    timing: self.one_in(6).then(|| timing.into()),
                    ..StreamMessage::default()
                });
            } else if has_extras {
                extras.ends_key = extras.key.is_some() && self.one_in(15);
                extras.delay = self.sometimes(10, 100).map(Delay::ForMs);
            }
        });
        let body = vec![0; usize::try_from(self.random_below(30)).unwrap()].into();
        let id = format!("{topic}{}", self.random_below(150));
        Record {
            id,
            client_id: self.one_in(2),
            body,
            ..message
        }
    }

    /// Returns a request that log format 4 has added.
    fn format_4_request(&mut self, topic: &str) -> Option<Record> {
        let name = self.pick(NAMES)?;
        let key = self.pick([self.group_named(topic, name), Key::nats(topic, name)])?;
        let offsets = vec![self.random_recent_offset(topic), self.random_recent_offset(topic)];
        let action = match self.random_below(13) {
            11 => WorkAction::Dismiss {
                harms: vec![self.pick(wiber_protocol::progress::Harm::ALL)?.1],
            },
            12 => WorkAction::Settle {
                redrives: self.one_in(2),
                scope: 0,
                letters: offsets
                    .into_iter()
                    .map(wiber_protocol::work_op::Letter::given_up)
                    .collect(),
            },
            8 | 9 => {
                let (start, mut changes) = (None, GroupChanges::default());
                changes.lanes = self.pick([0, 1, 2, 2]);
                (changes.max_running, changes.rate) = (Some(self.sometimes(3, 4)), Some(self.rate()));
                if changes.lanes > Some(0) {
                    (changes.lane_max_running, changes.lane_rate) =
                        (Some(self.sometimes(3, 2)), Some(self.rate()));
                }
                WorkAction::Define { start, changes }
            }
            10 => {
                let (lane, mut changes) = (self.pick(KEYS)?.to_owned(), LaneChanges::default());
                (changes.weight, changes.paused) = (self.sometimes(2, 4), Some(self.one_in(4)));
                WorkAction::SetLane { lane, changes }
            }
            0 => WorkAction::Declare(QueueChanges::default()),
            1 => {
                let mut changes = TopicChanges::default();
                changes.retention = self.pick([Retention::Done, Retention::Done, Retention::Limits]);
                changes.keep_done_ms = self.pick([0, 300]);
                return Some(record(topic, |extras| {
                    extras.topic_op = Some(TopicAction::Set(changes.values()));
                }));
            }
            2 => WorkAction::Run {
                offsets,
                resumes: self.one_in(2),
            },
            3 => {
                let (start, mut changes) = (None, GroupChanges::default());
                changes.paused = Some(self.one_in(4));
                WorkAction::Define { start, changes }
            }
            4 | 5 => WorkAction::Cancel { offsets },
            _ => {
                let group = self.state.consumers.get(&key)?;
                let grant = group.last_delivery(group.open_records().next()?.0)?;
                let receipt = Receipt {
                    consumer: group.receipt_id(),
                    offset: grant.offset,
                    delivery: grant.sequence,
                };
                let (delay_ms, scope) = (self.random_below(100), self.pick(DeferScope::ALL)?.1);
                WorkAction::Answer {
                    receipt,
                    verdict: Verdict::Defer { delay_ms, scope },
                }
            }
        };
        Some(work_record(&key, action))
    }

    fn rate(&mut self) -> Option<Rate> {
        let count = self.sometimes(3, 3)?;
        Some(Rate {
            count,
            per_ms: 1 + self.random_below(300),
        })
    }

    fn topic_change(&mut self, topic: &str) -> Option<Record> {
        let delayed = self
            .state
            .delayed
            .of_topic(topic, "")
            .next()
            .map(|(id, _)| id.to_owned());
        let op = match self.random_below(12) {
            0 => TopicAction::Delete,
            1 => TopicAction::Create {
                settings: TopicSettings::default(),
                from_one: true,
            },
            2..4 => TopicAction::Purge {
                before: Some(self.random_recent_offset(topic)),
                key: self.pick(KEYS).filter(|_| self.one_in(2)).map(Into::into),
            },
            4..7 => TopicAction::Cancel { id: delayed? },
            _ => TopicAction::set(vec![
                Setting::MaxAgeMs(self.sometimes(3, 2_000)),
                Setting::MaxRecords(self.sometimes(3, 40)),
                Setting::MaxBytes(self.sometimes(5, 900)),
                Setting::KeepPerKey(self.sometimes(4, 3)),
            ]),
        };
        Some(record(topic, |extras| extras.topic_op = Some(op)))
    }

    fn stream_change(&mut self) -> Option<Record> {
        let old = self
            .state
            .streams
            .get("S")
            .map(|old| (old.revision, old.definition.clone()));
        Some(stream_record(match self.random_below(6) {
            0 => StreamOp::Tick,
            1 => StreamOp::DeleteMessage {
                offset: self.random_recent_offset("S"),
            },
            2 => StreamOp::Purge {
                filter: Pattern::new(self.pick(KEYS)?).ok().filter(|_| self.one_in(2)),
                before: self.random_recent_offset("S"),
                keep: self.random_below(3),
            },
            _ => {
                let is_new_format = self.state.log_format() >= 3;
                let by_interest = is_new_format && self.one_in(3);
                let definition = StreamDefinition {
                    subjects: ["s.>", "$JS.EVENT.>"]
                        .map(|subject| Pattern::new(subject).unwrap())
                        .into(),
                    duplicate_window_ms: self.random_below(1_500),
                    is_work_queue: !by_interest && self.one_in(4),
                    rules: StreamRules {
                        by_interest,
                        by_cluster_time: is_new_format,
                        has_markers: is_new_format,
                        republishes: is_new_format,
                        ..StreamRules::default()
                    },
                    ..StreamDefinition::default()
                };
                let topic = self.state.topics.get("S");
                StreamOp::Define {
                    definition,
                    settings: topic.and_then(|topic| topic.settings()).map_or_else(
                        TopicSettings::default,
                        |of| TopicSettings {
                            retention: TopicSettings::DEFAULT.retention,
                            keep_done_ms: TopicSettings::DEFAULT.keep_done_ms,
                            ..of.clone()
                        },
                    ),
                    first_offset: 0,
                    replaces: old.map_or(0, |(revision, _)| revision),
                }
            }
        }))
    }

    fn group_change(&mut self, topic: &str) -> Option<Record> {
        let (name, offset) = (self.pick(NAMES)?, self.random_recent_offset(topic));
        let action = match self.random_below(12) {
            0 => GroupAction::Delete,
            1 => GroupAction::Seek { next_offset: offset },
            2 => GroupAction::Ack {
                offsets: vec![offset..=offset + 1],
            },
            3..7 if self.state.log_format() < 3 => GroupAction::Deliver {
                offsets: vec![offset..=offset + 1],
            },
            _ if self.state.log_format() < 3 => GroupAction::Create {
                next_offset: offset,
                settings: GroupSettings {
                    ack_timeout_ms: 200,
                    max_deliveries: 2,
                },
            },
            _ => {
                let mut changes = GroupChanges::default();
                (changes.ack_timeout_ms, changes.max_deliveries) =
                    (Some(50 + self.random_below(400)), self.sometimes(1, 4));
                changes.order = self.pick([Order::None, Order::Key, Order::Key]);
                changes.on_exhausted = self.pick([OnExhausted::DeadLetter, OnExhausted::Hold]);
                changes.keys = self.pick([">", ">", "s.*", "s.a"]).map(Into::into);
                return Some(work_record(
                    &Key::group(topic, name),
                    WorkAction::Define {
                        start: Some(offset),
                        changes,
                    },
                ));
            }
        };
        Some(Record {
            group_op: Some(GroupOp {
                group: name.into(),
                action,
            }),
            ..record(topic, |_| ())
        })
    }

    fn membership(&mut self, topic: &str) -> Option<Record> {
        let (key, token) = (Key::group(topic, self.pick(NAMES)?), self.random_below(4));
        let sent = self.pick([0, u64::MAX, u64::MAX])?;
        let action = match self.random_below(10) {
            0..4 => WorkAction::Join(Joiner {
                token,
                max_in_flight: 1 + self.random_below(4),
                limit: u64::MAX,
                extends: self.one_in(4),
                address: None,
            }),
            4..6 => WorkAction::Pull {
                token: 4 + self.random_below(1_000),
                max: self.random_below(4),
            },
            6 => WorkAction::Drain { token },
            8 if self.state.log_format() >= 4 => WorkAction::Leave {
                token,
                parting: self.pick([Parting::Detached { sent }, Parting::Excused])?,
            },
            7 => WorkAction::Leave {
                token,
                parting: Parting::Dismissed { sent },
            },
            _ => WorkAction::Leave {
                token,
                parting: Parting::Left { sent },
            },
        };
        Some(work_record(&key, action))
    }

    fn consumer_change(&mut self) -> Option<Record> {
        let (name, offset) = (self.pick(NAMES)?, self.random_recent_offset("S"));
        let old = self.state.consumers.nats_consumer("S", name);
        let (replaces, policy) = (
            old.map_or(0, |old| old.revision),
            old.map(|old| old.definition.ack_policy),
        );
        let pending: Vec<_> = old.iter().flat_map(|old| old.open_records()).collect();
        let op = match self.random_below(if replaces == 0 { 1 } else { 40 }) {
            0..3 => {
                // An existing consumer keeps its acknowledgement policy. Only a consumer with explicit acknowledgements
                // can have order by key or dead letters.
                let ack_policy = policy.or(self.pick([
                    AckPolicy::None,
                    AckPolicy::All,
                    AckPolicy::Explicit,
                    AckPolicy::Explicit,
                ]))?;
                let has_rules = ack_policy == AckPolicy::Explicit && self.state.log_format() >= 3;
                let (by_key, has_dead_letters) = (has_rules && self.one_in(2), has_rules && self.one_in(2));
                let mut definition = ConsumerDefinition {
                    filters: Pattern::new(self.pick(KEYS)?)
                        .ok()
                        .filter(|_| self.one_in(3))
                        .into_iter()
                        .collect(),
                    ack_policy,
                    max_pending: 10,
                    rules: WorkRules {
                        has_dead_letters,
                        ..WorkRules::default()
                    },
                    ..ConsumerDefinition::default()
                };
                let settings = &mut definition.settings;
                (settings.ack_timeout_ms, settings.max_deliveries) =
                    (50 + self.random_below(300), self.sometimes(1, 3)?);
                definition.inactive_ms = self.sometimes(4, 2_000);
                if has_rules && self.state.log_format() >= 4 {
                    (settings.lanes, settings.max_running, settings.rate) =
                        (self.random_below(3), self.sometimes(3, 4), self.rate());
                }
                if by_key {
                    settings.order = Order::Key;
                }
                if by_key && has_dead_letters && self.one_in(2) {
                    settings.on_exhausted = OnExhausted::Hold;
                }
                ConsumerOp::Define {
                    definition,
                    start: ConsumerStart {
                        offset,
                        newest_below: 0,
                    },
                    replaces,
                    stream_revision: self.state.streams.get("S")?.revision,
                }
            }
            3 => ConsumerOp::Delete,
            4 => ConsumerOp::Reset { offset, replaces },
            5..24 => ConsumerOp::Deliver(DeliveryRequest {
                revision: replaces,
                skip_to: 0,
                count: 1 + self.random_below(5),
                receiver: 0,
            }),
            _ => {
                let (offset, attempt) = self.pick(pending).unwrap_or((offset, 1));
                let ack = self.pick([
                    Ack::Done,
                    Ack::Done,
                    Ack::Terminate,
                    Ack::Retry(0),
                    Ack::Retry(50),
                    Ack::InProgress,
                    Ack::Unsent(attempt),
                ])?;
                ConsumerOp::Acknowledge(vec![(offset, ack)])
            }
        };
        Some(stream_record(StreamOp::Consumer(name.into(), op)))
    }

    /// Returns a random answer of a worker for one of the records that it is processing. An acknowledgement may come
    /// with the job's result, in one atomic batch.
    fn answer(&mut self, topic: &str) -> Option<Vec<Record>> {
        let key = Key::group(topic, self.pick(NAMES)?);
        let group = self.state.consumers.get(&key)?;
        let held = group
            .members()
            .flat_map(|member| group.held_deliveries(member, 0));
        let receipts: Vec<_> = held
            .map(|grant| Receipt {
                consumer: group.id,
                offset: grant.offset,
                delivery: grant.sequence,
            })
            .collect();
        let (receipt, nack) = (
            self.pick(receipts)?,
            Verdict::Nack {
                delay_ms: self.sometimes(2, 100),
                error: None,
            },
        );
        let verdict = self.pick([
            Verdict::Ack,
            Verdict::Ack,
            nack,
            Verdict::Extend,
            Verdict::Reject { error: None },
            Verdict::Unsent,
        ])?;
        let is_finish = verdict == Verdict::Ack && self.one_in(3);
        let mut answer = work_record(&key, WorkAction::Answer { receipt, verdict });
        answer.extras.as_mut()?.with_next = is_finish;
        Some(
            [answer]
                .into_iter()
                .chain(is_finish.then(|| self.message("t")))
                .collect(),
        )
    }

    /// Returns a random operation on a dead letter: storing one that is due, or redriving or dropping one.
    fn dead_letter(&mut self, topic: &str) -> Option<Record> {
        let name = self.pick(NAMES)?;
        let key = self.pick([
            self.group_named(topic, name),
            self.group_named(topic, name),
            Key::nats(topic, name),
        ])?;
        let consumer = self
            .state
            .consumers
            .get(&key)
            .filter(|consumer| consumer.definition.rules.has_dead_letters)?;
        let (due, parked) = (
            consumer.due_letters(self.clock_ms).next(),
            consumer.parked_jobs().next().map(|(letter, _)| letter),
        );
        let Some(offset) = due.map(|due| due.offset) else {
            // Cap the offset at the topic's high watermark, because the broker never redrives an offset that has not
            // been assigned yet.
            let any = Letter {
                dead_offset: self.random_recent_offset(&key.dead_topic()),
                offset: self
                    .random_recent_offset(topic)
                    .min(self.state.topics.high_watermark(topic)),
            };
            let scope = self.state.topics.get(&key.dead_topic())?.created_index;
            return Some(work_record(
                &key,
                WorkAction::Settle {
                    redrives: !self.one_in(3),
                    scope,
                    letters: vec![parked.unwrap_or(any)],
                },
            ));
        };
        let row = self
            .state
            .topics
            .get(topic)
            .and_then(|topic| topic.table()?.get(offset));
        let action = GroupAction::DeadLetter {
            topic: topic.into(),
            offset,
        };
        Some(Record {
            group_op: Some(GroupOp {
                group: key.listed_name(),
                action,
            }),
            ..record(&key.dead_topic(), |extras| {
                extras.key = row.and_then(|row| row.key()).map(Into::into);
                let own = row.filter(|_| key.is_queue()).map_or_default(|row| row.terms);
                extras.job_op = terms(own.priority, own.max_attempts.map(|max| max.get().into()));
            })
        })
    }

    fn leader_task(&mut self) -> Option<Record> {
        let (&(_, kind, number), task) = self.state.streams.tasks.by_due_time().next()?;
        let timing = Timing {
            fulfils: Some(Fulfilment {
                kind,
                number,
                serial: task.serial,
            }),
            ..Timing::default()
        };
        let message = StreamMessage {
            timing: Some(timing.into()),
            ..StreamMessage::default()
        };
        Some(record("S", |extras| {
            (extras.key, extras.stream_message) = (Some("s.task".into()), Some(message));
        }))
    }
}
