//! The configuration of a consumer.

mod checks;

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use wiber_protocol::{
    pattern::Pattern,
    settings::{Field, GroupPolicy, Values},
    stream_op::{AckPolicy, ConsumerDefinition, WorkRules},
    work::{OnExhausted, Order},
};

use super::{is_default, parse_pattern, positive_limit, positive_ns_to_ms};
use crate::jetstream::{
    error::{ApiError, require},
    times::Time,
};

const INVALID_CONFIG_CODES: (u16, u16) = (400, 10012);
/// The limit on unacknowledged messages that applies if a consumer's `max_ack_pending` is not positive.
const MAX_ACK_PENDING: u64 = 65_536;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeliverPolicy {
    #[default]
    #[serde(alias = "undefined")]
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
pub struct ConsumerConfig {
    pub durable_name: String,
    pub name: String,
    description: String,
    pub deliver_policy: DeliverPolicy,
    pub opt_start_seq: u64,
    opt_start_time: Option<Time>,
    pub pause_until: Option<Time>,
    ack_policy: AckPolicy,
    ack_wait: i64,
    max_deliver: i64,
    backoff: Vec<i64>,
    pub filter_subject: String,
    filter_subjects: Vec<String>,
    replay_policy: ReplayPolicy,
    sample_freq: String,
    max_ack_pending: i64,
    pub headers_only: bool,
    inactive_threshold: i64,
    pub num_replicas: i64,
    mem_storage: bool,
    metadata: BTreeMap<String, String>,
    pub max_waiting: i64,
    pub max_batch: i64,
    pub max_expires: i64,
    pub max_bytes: i64,
    /// The subject that a push consumer sends its messages to. Empty for a pull consumer.
    pub deliver_subject: String,
    pub deliver_group: String,
    pub flow_control: bool,
    idle_heartbeat: i64,
    #[serde(flatten, skip_serializing_if = "is_default")]
    unknown: Map<String, Value>,
}

/// Maps a metadata key such as `wiber.lanes` to its group setting. Covers only the settings for lanes and limits.
fn lane_setting(key: &str) -> Option<&'static Field> {
    let name = key.strip_prefix("wiber.")?;
    GroupPolicy::FIELDS
        .iter()
        .find(|field| field.name == name && field.is_about_lanes())
}

impl ConsumerConfig {
    pub fn from_definition(definition: &ConsumerDefinition) -> Self {
        super::parse_stored(&definition.config)
    }

    /// Returns the configuration without the fields that have no value, as `nats-server` shows it.
    pub fn to_client_json(&self) -> Value {
        let Value::Object(fields) = json!(self) else {
            unreachable!("a struct becomes an object");
        };
        let mut fields = super::without_defaults(fields);
        fields.entry("num_replicas").or_insert(json!(0));
        fields.into()
    }

    pub fn is_push(&self) -> bool {
        !self.deliver_subject.is_empty()
    }

    /// Returns whether the consumer exists only in the memory of one node. NATS clients create such consumers as
    /// ordered consumers and watchers. Losing one is harmless, because the client recreates it.
    pub fn is_local(&self) -> bool {
        self.ack_policy == AckPolicy::None
            && self.mem_storage
            && self.durable_name.is_empty()
            && self.num_replicas <= 1
    }

    fn sample_percent(&self) -> Option<u64> {
        self.sample_freq.trim_end_matches('%').parse().ok()
    }

    /// Returns whether the consumer replays old messages with the same time gaps as when they were published. This
    /// applies to the messages from before the consumer's creation.
    pub fn replays_at_original_pace(&self) -> bool {
        self.replay_policy == ReplayPolicy::Original
    }

    pub fn heartbeat(&self) -> Option<Duration> {
        positive_limit(self.idle_heartbeat).map(Duration::from_nanos)
    }

    pub fn inactivity_timeout(&self) -> Option<Duration> {
        positive_limit(self.inactive_threshold).map(Duration::from_nanos)
    }

    /// Returns `opt_start_time` in microseconds since the Unix epoch.
    pub fn start_us(&self) -> Option<i64> {
        self.opt_start_time.as_ref().map(|time| time.us)
    }

    /// Returns the time from `now_us` (cluster time) until the consumer's pause ends. Returns `None` if it is not
    /// paused.
    pub fn pause_left(&self, now_us: i64) -> Option<Duration> {
        positive_limit(self.pause_until.as_ref()?.us.saturating_sub(now_us)).map(Duration::from_micros)
    }

    /// Parses the `wiber.*` keys of the metadata. Returns `(group settings, whether the consumer has dead letters)`.
    pub fn rules(&self) -> Result<(GroupPolicy, bool), ApiError> {
        let (mut settings, mut dead_letters, mut needs_letters) = (GroupPolicy::DEFAULT, None, false);
        for (key, value) in self.metadata.iter().filter(|(key, _)| key.starts_with("wiber.")) {
            match (key.as_str(), value.as_str()) {
                ("wiber.order", word) if let Ok(order) = word.parse() => settings.order = order,
                ("wiber.dead_letters", "true" | "false") => dead_letters = Some(value == "true"),
                ("wiber.on_exhausted", word) if let Ok(then) = word.parse() => {
                    (settings.on_exhausted, needs_letters) = (then, true);
                }
                (key, text) if let Some(field) = lane_setting(key) => {
                    let parsed = field.kind.parse(text, |_, number| number.trim().parse().ok());
                    let valid = parsed
                        .or_else(|| serde_json::from_str(text).ok())
                        .filter(|value| field.kind.accepts(value));
                    let refusal = || {
                        ApiError::new(
                            INVALID_CONFIG_CODES.0,
                            INVALID_CONFIG_CODES.1,
                            format!("invalid metadata {key}: {text}; {}", field.error),
                        )
                    };
                    settings = settings.with(&Values(vec![(field, valid.ok_or_else(refusal)?)]));
                }
                _ => {
                    let known = "wiber.order (key, none), wiber.dead_letters (true, false), wiber.on_exhausted (dead_letter, hold), \
                                 wiber.lanes, wiber.max_running, wiber.rate, wiber.lane_max_running and wiber.lane_rate";
                    return Err(ApiError::new(
                        INVALID_CONFIG_CODES.0,
                        INVALID_CONFIG_CODES.1,
                        format!("invalid metadata {key}: {value}; Wiber knows {known}"),
                    ));
                }
            }
        }
        let text = "wiber.on_exhausted needs dead letters: remove wiber.dead_letters, or set it to true";
        require(
            !(needs_letters && dead_letters == Some(false)),
            INVALID_CONFIG_CODES,
            text,
        )?;
        let has_dead_letters = needs_letters || dead_letters == Some(true);
        require(
            settings.order == Order::Key || settings.on_exhausted != OnExhausted::Hold,
            INVALID_CONFIG_CODES,
            "wiber.on_exhausted hold needs wiber.order key",
        )?;
        let is_explicit =
            self.ack_policy == AckPolicy::Explicit || (settings.order == Order::None && !has_dead_letters);
        require(
            is_explicit,
            INVALID_CONFIG_CODES,
            "order by key and dead letters need the ack policy explicit",
        )?;
        let has_limits = settings.max_running.is_some() || settings.rate.is_some();
        let text = "lanes and limits need the ack policy explicit";
        require(
            self.ack_policy == AckPolicy::Explicit || !(has_limits || settings.lanes > 0),
            INVALID_CONFIG_CODES,
            text,
        )?;
        let text = "wiber.lane_max_running and wiber.lane_rate need wiber.lanes";
        require(
            settings.lanes > 0 || (settings.lane_max_running.is_none() && settings.lane_rate.is_none()),
            INVALID_CONFIG_CODES,
            text,
        )?;
        Ok((settings, has_dead_letters))
    }

    pub fn subjects(&self) -> impl Iterator<Item = &str> {
        let single = Some(&self.filter_subject).filter(|subject| !subject.is_empty());
        single
            .into_iter()
            .chain(&self.filter_subjects)
            .map(String::as_str)
    }

    pub(crate) fn hide_subjects(&mut self) {
        let single = Some(&mut self.filter_subject).filter(|subject| !subject.is_empty());
        wiber_protocol::text::hide(single.into_iter().chain(&mut self.filter_subjects));
    }

    pub fn definition(&self, now_us: i64) -> ConsumerDefinition {
        let pause_ms = self.pause_left(now_us).map_or(0, |left| {
            left.as_secs() * 1_000 + u64::from(left.subsec_millis()) + 1
        });
        let timeouts = if self.backoff.is_empty() {
            &[self.ack_wait][..]
        } else {
            &self.backoff
        };
        let filters = self
            .subjects()
            .filter(|subject| *subject != ">")
            .filter_map(parse_pattern);
        let mut timeouts_ms = timeouts.iter().map(|ns| positive_ns_to_ms(*ns).unwrap_or(1));
        let (mut settings, has_dead_letters) = self.rules().unwrap_or_default();
        settings.ack_timeout_ms = timeouts_ms.next().unwrap_or(1);
        settings.max_deliveries = positive_limit(self.max_deliver).unwrap_or(0);
        ConsumerDefinition {
            settings,
            filters: filters.collect::<Vec<Pattern>>(),
            ack_policy: self.ack_policy,
            later_timeouts_ms: timeouts_ms.collect(),
            max_pending: positive_limit(self.max_ack_pending).unwrap_or(MAX_ACK_PENDING),
            inactive_ms: positive_ns_to_ms(self.inactive_threshold),
            is_push: self.is_push(),
            rules: WorkRules {
                pause_ms,
                sample_percent: self.sample_percent().unwrap_or(0).min(100),
                has_dead_letters,
            },
            config: self.to_client_json().to_string(),
        }
    }
}
