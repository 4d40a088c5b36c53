//! The configuration of a consumer.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use wiber_protocol::{
    pattern::Pattern,
    stream_op::{AckPolicy, ConsumerDefinition, WorkRules},
};

use super::{
    MAX_CONFIG_BYTES, SECOND, SHORTEST_TIME, StreamConfig, have_overlap, is_default, is_name, limit, millis,
    pattern, refuse_unknown, stream::Retention,
};
use crate::nats::jetstream::error::{ApiError, require};

const INVALID: (u16, u16) = (400, 10012);
/// The highest `max_ack_pending`. A consumer without a limit of its own has this one.
const MAX_ACK_PENDING: i64 = 65_536;
const MAX_WAITING: i64 = 10_000;
const MAX_FILTERS: usize = 256;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::nats) enum DeliverPolicy {
    #[default]
    All,
    Last,
    New,
    ByStartSequence,
    ByStartTime,
    LastPerSubject,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ReplayPolicy {
    #[default]
    Instant,
    Original,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::nats) struct ConsumerConfig {
    pub durable_name: String,
    pub name: String,
    description: String,
    pub deliver_policy: DeliverPolicy,
    pub opt_start_seq: u64,
    opt_start_time: String,
    ack_policy: AckPolicy,
    ack_wait: i64,
    max_deliver: i64,
    backoff: Vec<i64>,
    pub filter_subject: String,
    filter_subjects: Vec<String>,
    replay_policy: ReplayPolicy,
    max_ack_pending: i64,
    pub headers_only: bool,
    inactive_threshold: i64,
    num_replicas: u64,
    mem_storage: bool,
    metadata: BTreeMap<String, String>,
    pub max_waiting: i64,
    pub max_batch: i64,
    pub max_expires: i64,
    pub max_bytes: i64,
    /// Empty for a pull consumer.
    pub deliver_subject: String,
    pub deliver_group: String,
    pub flow_control: bool,
    idle_heartbeat: i64,
    #[serde(flatten, skip_serializing_if = "is_default")]
    unknown: Map<String, Value>,
}

impl ConsumerConfig {
    pub(in crate::nats) fn stored(definition: &ConsumerDefinition) -> Self {
        super::stored(&definition.config)
    }

    /// Returns the configuration without the fields that have no value, as `nats-server` shows it.
    pub(in crate::nats) fn shown(&self) -> Value {
        let Value::Object(fields) = json!(self) else {
            unreachable!("a struct becomes an object");
        };
        let mut fields = super::without_defaults(fields);
        fields.entry("num_replicas").or_insert(json!(0));
        fields.into()
    }

    pub(in crate::nats) fn is_push(&self) -> bool {
        !self.deliver_subject.is_empty()
    }

    /// Returns whether the consumer lives only in the memory of one node. Clients configure their ordered consumers and
    /// watchers like this, and create them again when they are lost.
    pub(in crate::nats) fn is_local(&self) -> bool {
        self.ack_policy == AckPolicy::None
            && self.mem_storage
            && self.durable_name.is_empty()
            && self.num_replicas <= 1
    }

    pub(in crate::nats) fn heartbeat(&self) -> Option<Duration> {
        limit(self.idle_heartbeat).map(Duration::from_nanos)
    }

    pub(in crate::nats) fn inactive_time(&self) -> Option<Duration> {
        limit(self.inactive_threshold).map(Duration::from_nanos)
    }

    /// Returns `opt_start_time` in microseconds since the Unix epoch.
    pub(in crate::nats) fn start_us(&self) -> Option<i64> {
        Some(
            chrono::DateTime::parse_from_rfc3339(&self.opt_start_time)
                .ok()?
                .timestamp_micros(),
        )
    }

    /// Checks a client's configuration for a consumer of `stream`, and fills in the defaults.
    pub(in crate::nats) fn complete(mut self, stream: &StreamConfig) -> Result<Self, ApiError> {
        self.unknown
            .retain(|key, value| key != "priority_policy" || *value != "none");
        refuse_unknown(&self.unknown, INVALID)?;
        let is_instant = self.replay_policy == ReplayPolicy::Instant;
        require(
            is_instant,
            INVALID,
            "Wiber does not support the replay policy original",
        )?;
        self.metadata.retain(|key, _| !key.starts_with("_nats."));
        let or = |value: &mut i64, default| *value = if *value == 0 { default } else { *value };
        let limits = stream.consumer_limits;
        or(&mut self.max_deliver, -1);
        or(&mut self.inactive_threshold, limits.inactive_threshold);
        or(&mut self.max_ack_pending, limits.max_ack_pending);
        if self.durable_name.is_empty() {
            or(&mut self.inactive_threshold, 5 * SECOND);
        }
        if self.ack_policy != AckPolicy::None {
            or(&mut self.ack_wait, 30 * SECOND);
            or(&mut self.max_ack_pending, 1_000);
        }
        self.ack_wait = self.backoff.first().copied().unwrap_or(self.ack_wait);
        if self.is_push() {
            self.check_push(stream)?;
        } else {
            or(&mut self.max_waiting, 512);
            require(
                (1..=MAX_WAITING).contains(&self.max_waiting),
                (400, 10087),
                "consumer max waiting needs to be positive, and at most 10000",
            )?;
            require(
                self.idle_heartbeat == 0,
                (400, 10088),
                "consumer idle heartbeat requires a push based consumer",
            )?;
            require(
                !self.flow_control,
                (400, 10089),
                "consumer flow control requires a push based consumer",
            )?;
        }
        self.check_limits(stream)?;
        self.check_selection()?;
        self.rules()?;
        Ok(self)
    }

    fn check_push(&self, stream: &StreamConfig) -> Result<(), ApiError> {
        let subject = pattern(&self.deliver_subject).ok_or(ApiError::new(
            400,
            10112,
            "invalid push consumer deliver subject",
        ))?;
        require(
            subject.is_literal(),
            (400, 10079),
            "consumer deliver subject has wildcards",
        )?;
        let is_stored = stream.patterns().iter().any(|stored| stored.overlaps(&subject));
        require(!is_stored, (400, 10081), "consumer deliver subject forms a cycle")?;
        require(
            self.max_waiting == 0,
            (400, 10080),
            "consumer in push mode can not set max waiting",
        )?;
        let beat = self.idle_heartbeat;
        require(
            beat == 0 || beat >= SHORTEST_TIME,
            (400, 10083),
            "consumer idle heartbeat needs to be >= 100ms",
        )?;
        require(
            beat > 0 || !self.flow_control,
            (400, 10108),
            "consumer with flow control also needs heartbeats",
        )
    }

    fn check_limits(&self, stream: &StreamConfig) -> Result<(), ApiError> {
        let text =
            "a consumer name has 1 to 249 bytes, without white space, '.', '*', '>' or path separators";
        require(self.name.is_empty() || is_name(&self.name), (400, 10103), text)?;
        let most = Some(stream.consumer_limits.max_ack_pending).filter(|most| *most > 0);
        let most = most.map_or(MAX_ACK_PENDING, |most| most.min(MAX_ACK_PENDING));
        if self.max_ack_pending > most {
            return Err(ApiError::new(
                400,
                10121,
                format!("consumer max ack pending exceeds system limit of {most}"),
            ));
        }
        let longest = stream.consumer_limits.inactive_threshold;
        let is_within = longest <= 0 || self.inactive_threshold <= longest;
        require(
            is_within,
            (400, 10153),
            "consumer inactive threshold exceeds the limit of the stream",
        )?;
        let times = self
            .backoff
            .iter()
            .chain([&self.ack_wait, &self.inactive_threshold]);
        require(
            times.min() >= Some(&0),
            INVALID,
            "the times of a consumer must not be negative",
        )?;
        let has_attempts = limit(self.max_deliver).is_none_or(|max| max >= self.backoff.len() as u64);
        require(
            has_attempts,
            (400, 10116),
            "max deliver is required to be > length of backoff values",
        )?;
        let is_replicated = self.num_replicas <= stream.num_replicas;
        require(
            is_replicated,
            (400, 10126),
            "consumer config replica count exceeds parent stream",
        )?;
        if stream.retention == Retention::WorkQueue {
            require(
                self.ack_policy == AckPolicy::Explicit,
                (400, 10098),
                "workqueue stream requires explicit ack",
            )?;
            let is_all = self.deliver_policy == DeliverPolicy::All;
            require(
                is_all,
                (400, 10101),
                "consumer must be deliver all on workqueue stream",
            )?;
        }
        let is_small = self.shown().to_string().len() <= MAX_CONFIG_BYTES;
        require(is_small, INVALID, "a consumer's configuration has at most 16 KiB")
    }

    fn check_selection(&self) -> Result<(), ApiError> {
        let has_one_form = self.filter_subject.is_empty() || self.filter_subjects.is_empty();
        require(
            has_one_form,
            (400, 10136),
            "consumer cannot have both FilterSubject and FilterSubjects specified",
        )?;
        require(
            self.filter_subjects.len() <= MAX_FILTERS,
            INVALID,
            "a consumer has at most 256 filters",
        )?;
        let filters: Option<Vec<_>> = self.subjects().map(pattern).collect();
        let filters = filters.ok_or(ApiError::new(500, 10052, "invalid subject"))?;
        require(
            !have_overlap(&filters),
            (400, 10138),
            "consumer subject filters cannot overlap",
        )?;
        let by_sequence = self.deliver_policy == DeliverPolicy::ByStartSequence;
        let text = "opt_start_seq and the deliver policy by_start_sequence need each other";
        require(by_sequence == (self.opt_start_seq > 0), (400, 10094), text)?;
        let by_time = self.deliver_policy == DeliverPolicy::ByStartTime;
        let is_consistent = if by_time {
            self.start_us().is_some()
        } else {
            self.opt_start_time.is_empty()
        };
        require(
            is_consistent,
            (400, 10094),
            "the deliver policy by_start_time, and no other, needs an opt_start_time such as 2026-01-02T03:04:05Z",
        )
    }

    /// Fails if the consumer must not change from `old` to this configuration.
    pub(in crate::nats) fn check_update(&self, old: &Self) -> Result<(), ApiError> {
        let forbidden = [
            (self.durable_name != old.durable_name, "durable name"),
            (self.deliver_policy != old.deliver_policy, "deliver policy"),
            (
                self.mem_storage != old.mem_storage || self.is_local() != old.is_local(),
                "storage type",
            ),
            (self.opt_start_seq != old.opt_start_seq, "start sequence"),
            (self.start_us() != old.start_us(), "start time"),
            (self.ack_policy != old.ack_policy, "ack policy"),
            (self.idle_heartbeat != old.idle_heartbeat, "heart beats"),
            (self.flow_control != old.flow_control, "flow control"),
            (self.is_push() != old.is_push(), "push or pull mode"),
            (self.max_waiting != old.max_waiting, "max waiting"),
        ];
        match forbidden.into_iter().find(|(is_changed, _)| *is_changed) {
            Some((_, what)) => Err(ApiError::new(500, 10012, format!("{what} can not be updated"))),
            None => Ok(()),
        }
    }

    /// Returns the settings that Wiber reads from the metadata.
    pub(in crate::nats) fn rules(&self) -> Result<WorkRules, ApiError> {
        let (mut rules, mut dead_letters) = (WorkRules::default(), None);
        for (key, value) in self.metadata.iter().filter(|(key, _)| key.starts_with("wiber.")) {
            match (key.as_str(), value.as_str()) {
                ("wiber.order", "key" | "none") => rules.by_key = value == "key",
                ("wiber.dead_letters", "true" | "false") => dead_letters = Some(value == "true"),
                ("wiber.on_exhausted", "hold" | "dead_letter") => {
                    (rules.holds, rules.has_dead_letters) = (value == "hold", true);
                }
                _ => {
                    let known = "wiber.order (key, none), wiber.dead_letters (true, false) and wiber.on_exhausted (dead_letter, hold)";
                    return Err(ApiError::new(
                        INVALID.0,
                        INVALID.1,
                        format!("invalid metadata {key}: {value}; Wiber knows {known}"),
                    ));
                }
            }
        }
        let text = "wiber.on_exhausted needs dead letters: remove wiber.dead_letters, or set it to true";
        require(
            !(rules.has_dead_letters && dead_letters == Some(false)),
            INVALID,
            text,
        )?;
        rules.has_dead_letters |= dead_letters == Some(true);
        require(
            rules.by_key || !rules.holds,
            INVALID,
            "wiber.on_exhausted hold needs wiber.order key",
        )?;
        let is_explicit = self.ack_policy == AckPolicy::Explicit || rules == WorkRules::default();
        require(
            is_explicit,
            INVALID,
            "order by key and dead letters need the ack policy explicit",
        )?;
        Ok(rules)
    }

    pub(in crate::nats) fn subjects(&self) -> impl Iterator<Item = &str> {
        let single = Some(&self.filter_subject).filter(|subject| !subject.is_empty());
        single
            .into_iter()
            .chain(&self.filter_subjects)
            .map(String::as_str)
    }

    pub(in crate::nats) fn definition(&self) -> ConsumerDefinition {
        let timeouts = if self.backoff.is_empty() {
            &[self.ack_wait][..]
        } else {
            &self.backoff
        };
        let filters = self
            .subjects()
            .filter(|subject| *subject != ">")
            .filter_map(pattern);
        ConsumerDefinition {
            filters: filters.collect::<Vec<Pattern>>(),
            ack_policy: self.ack_policy,
            ack_timeouts_ms: timeouts.iter().map(|ns| millis(*ns).unwrap_or(1)).collect(),
            max_deliveries: limit(self.max_deliver),
            max_pending: limit(self.max_ack_pending).unwrap_or(MAX_ACK_PENDING.unsigned_abs()),
            inactive_ms: millis(self.inactive_threshold),
            is_push: self.is_push(),
            rules: self.rules().unwrap_or_default(),
            config: self.shown().to_string(),
        }
    }
}
