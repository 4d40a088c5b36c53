//! Checks the configuration of a consumer and fills in its defaults. The errors and the order of the checks match
//! `nats-server`.

use std::time::Duration;

use wiber_protocol::stream_op::AckPolicy;

use super::{ConsumerConfig, DeliverPolicy, INVALID_CONFIG_CODES};
use crate::jetstream::{
    config::{
        MAX_CONFIG_BYTES, MAX_CONFIG_DESCRIPTION_BYTES, MIN_DURATION_NS, Retention, SECOND_NS, StreamConfig,
        is_name, parse_pattern, positive_limit, refuse_correction, refuse_negative_replicas, refuse_unknown,
        take_unknown,
    },
    error::{ApiError, require, require_with},
    times::duration_text,
};

/// The upper bounds for a consumer's `max_waiting` and `max_ack_pending`. `MAX_WAITING` equals a node's total limit of
/// waiting pulls. `MAX_ACK_PENDING` equals the cluster's total limit of pending messages.
const MAX_WAITING: i64 = 100_000;
const MAX_ACK_PENDING: i64 = 1_000_000;
const MAX_FILTERS: usize = 256;

impl ConsumerConfig {
    /// Removes the settings that Wiber does not know or support, and returns their names.
    pub(crate) fn take_unknown(&mut self) -> Vec<String> {
        take_unknown(&mut self.unknown)
    }

    pub fn refuse_unknown(&mut self) -> Result<(), ApiError> {
        refuse_unknown(&self.take_unknown(), INVALID_CONFIG_CODES)
    }

    /// Checks a client's configuration for a consumer of `stream`, and fills in the defaults.
    pub fn validate_and_complete(
        mut self,
        stream: &StreamConfig,
        is_pedantic: bool,
    ) -> Result<Self, ApiError> {
        self.refuse_unknown()?;
        require(
            self.sample_freq.is_empty() || self.sample_percent().is_some(),
            (400, 10095),
            "failed to parse consumer sampling configuration: expected a percentage such as 50%",
        )?;
        self.metadata
            .retain(|key, _| !matches!(key.as_str(), "_nats.level" | "_nats.req.level" | "_nats.ver"));
        self.pause_until.take_if(|time| !time.is_set());
        self.fill_defaults(stream, is_pedantic)?;
        self.check_values(stream)?;
        if self.is_push() {
            self.check_push(stream)?;
        } else {
            self.check_pull(stream)?;
        }
        self.check_limits(stream)?;
        self.check_filters()?;
        self.check_start()?;
        require(
            self.idle_heartbeat > 0 || !self.flow_control,
            (400, 10108),
            "consumer with flow control also needs heartbeats",
        )?;

        self.rules()?;
        require(
            self.to_client_json().to_string().len() <= MAX_CONFIG_BYTES,
            INVALID_CONFIG_CODES,
            "a consumer's configuration has at most 16 KiB",
        )?;
        Ok(self)
    }

    pub fn check_work_queue(&self, stream: &StreamConfig) -> Result<(), ApiError> {
        if stream.retention == Retention::WorkQueue {
            require(
                self.ack_policy == AckPolicy::Explicit,
                (400, 10098),
                "workqueue stream requires explicit ack",
            )?;
            require(
                self.deliver_policy == DeliverPolicy::All,
                (400, 10101),
                "consumer must be deliver all on workqueue stream",
            )?;
        }
        Ok(())
    }

    fn fill_defaults(&mut self, stream: &StreamConfig, is_pedantic: bool) -> Result<(), ApiError> {
        let correct = |is_needed: bool, text: &str| refuse_correction(is_pedantic && is_needed, text);
        for (name, value, least) in [
            ("max_deliver", &mut self.max_deliver, -1),
            ("max_waiting", &mut self.max_waiting, 0),
            ("max_ack_pending", &mut self.max_ack_pending, -1),
            ("max_batch", &mut self.max_batch, 0),
            ("max_expires", &mut self.max_expires, 0),
            ("max_bytes", &mut self.max_bytes, 0),
            ("idle_heartbeat", &mut self.idle_heartbeat, 0),
            ("inactive_threshold", &mut self.inactive_threshold, 0),
        ] {
            correct(
                *value < least,
                &format!(
                    "{name} must {}",
                    if least == 0 {
                        "not be negative"
                    } else {
                        "be set to -1"
                    }
                ),
            )?;
            *value = least.max(*value);
        }
        let (or, limits) = (
            |value: &mut i64, default| *value = if *value == 0 { default } else { *value },
            stream.consumer_limits,
        );
        for (name, value, limit) in [
            (
                "max_ack_pending",
                &mut self.max_ack_pending,
                limits.max_ack_pending,
            ),
            (
                "inactive_threshold",
                &mut self.inactive_threshold,
                limits.inactive_threshold,
            ),
        ] {
            correct(
                *value == 0 && limit > 0,
                &format!("{name} must be set if it's configured in stream limits"),
            )?;
            or(value, limit);
        }
        or(&mut self.max_deliver, -1);
        if self.durable_name.is_empty() {
            or(&mut self.inactive_threshold, 5 * SECOND_NS);
        }
        if !self.is_push() {
            or(&mut self.max_waiting, 512);
        }
        if self.ack_policy != AckPolicy::None {
            or(&mut self.ack_wait, 30 * SECOND_NS);
            or(&mut self.max_ack_pending, 1_000);
        }
        let first = self.backoff.first().copied().unwrap_or(self.ack_wait);
        correct(
            std::mem::replace(&mut self.ack_wait, first) != first,
            "first backoff value has to equal batch AckWait",
        )
    }

    fn check_values(&self, stream: &StreamConfig) -> Result<(), ApiError> {
        require(
            !self.name.contains(['/', '\\']),
            (400, 10127),
            "Consumer name can not contain path separators",
        )?;
        let text =
            "a consumer name has 1 to 249 bytes, without white space, '.', '*', '>' or path separators";
        require(self.name.is_empty() || is_name(&self.name), (400, 10103), text)?;
        require(
            self.num_replicas <= stream.num_replicas,
            (400, 10126),
            "consumer config replica count exceeds parent stream",
        )?;
        refuse_negative_replicas(self.num_replicas)?;
        require(
            self.backoff.iter().all(|ns| *ns >= 0),
            (400, 10184),
            "consumer backoff needs to be positive",
        )?;
        require(
            self.ack_wait >= 0,
            (400, 10183),
            "consumer ack wait needs to be positive",
        )?;
        let has_attempts =
            positive_limit(self.max_deliver).is_none_or(|max| max >= self.backoff.len() as u64);
        require(
            has_attempts,
            (400, 10116),
            "max deliver is required to be > length of backoff values",
        )?;
        require(
            self.description.len() <= MAX_CONFIG_DESCRIPTION_BYTES,
            (400, 10107),
            "consumer description is too long, maximum allowed is 4096",
        )
    }

    fn check_push(&self, stream: &StreamConfig) -> Result<(), ApiError> {
        let subject = parse_pattern(&self.deliver_subject).ok_or(ApiError::new(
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
        // A consumer without acknowledgements must not set `max_ack_pending`. A value equal to the stream's limit does
        // not count as set, because consumers inherit it from the stream.
        let has_own_limit =
            self.max_ack_pending > 0 && self.max_ack_pending != stream.consumer_limits.max_ack_pending;
        require(
            !has_own_limit || self.ack_policy != AckPolicy::None,
            (400, 10082),
            "consumer requires ack policy for max ack pending",
        )?;
        let beat = self.idle_heartbeat;
        require(
            beat == 0 || beat >= MIN_DURATION_NS,
            (400, 10083),
            "consumer idle heartbeat needs to be >= 100ms",
        )
    }

    fn check_pull(&self, stream: &StreamConfig) -> Result<(), ApiError> {
        let is_acknowledged = self.ack_policy != AckPolicy::None || stream.retention != Retention::WorkQueue;
        require(
            is_acknowledged,
            (400, 10084),
            "consumer in pull mode requires explicit ack policy on workqueue stream",
        )?;
        require(
            self.max_waiting <= MAX_WAITING,
            (400, 10087),
            "Wiber does not support a max_waiting over 100000",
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
        require(
            !(1..SECOND_NS / 1_000).contains(&self.max_expires),
            (400, 10115),
            "consumer max request expires needs to be >= 1ms",
        )
    }

    /// Fails if the consumer exceeds the stream's `consumer_limits`.
    pub fn check_limits(&self, stream: &StreamConfig) -> Result<(), ApiError> {
        let limits = stream.consumer_limits;
        let most = Some(limits.max_ack_pending)
            .filter(|most| (1..MAX_ACK_PENDING).contains(most))
            .unwrap_or(MAX_ACK_PENDING);
        require_with(
            self.max_ack_pending <= most,
            (400, 10121),
            format_args!("consumer max ack pending exceeds system limit of {most}"),
        )?;
        let Some(longest) = positive_limit(limits.inactive_threshold).map(Duration::from_nanos) else {
            return Ok(());
        };
        require_with(
            self.inactivity_timeout() <= Some(longest),
            (400, 10153),
            format_args!(
                "consumer inactive threshold exceeds system limit of {}",
                duration_text(longest)
            ),
        )
    }

    fn check_filters(&self) -> Result<(), ApiError> {
        let has_one_form = self.filter_subject.is_empty() || self.filter_subjects.is_empty();
        require(
            has_one_form,
            (400, 10136),
            "consumer cannot have both FilterSubject and FilterSubjects specified",
        )?;
        require(
            self.filter_subjects.len() <= MAX_FILTERS,
            INVALID_CONFIG_CODES,
            "a consumer has at most 256 filters",
        )?;
        require(
            !self.subjects().any(str::is_empty),
            (400, 10139),
            "consumer filter in FilterSubjects cannot be empty",
        )?;
        let filters: Option<Vec<_>> = self.subjects().map(parse_pattern).collect();
        let filters = filters.ok_or(ApiError::new(500, 10052, "invalid subject"))?;
        let is_needed = |subject| filters.iter().filter(|filter| filter.covers(subject)).count() == 1;
        require(
            self.subjects().all(is_needed),
            (400, 10138),
            "consumer subject filters cannot overlap",
        )
    }

    fn check_start(&self) -> Result<(), ApiError> {
        let (has_sequence, has_time) = (self.opt_start_seq > 0, self.opt_start_time.is_some());
        let (by_sequence, by_time) = (
            self.deliver_policy == DeliverPolicy::ByStartSequence,
            self.deliver_policy == DeliverPolicy::ByStartTime,
        );
        let policy = serde_json::json!(self.deliver_policy)
            .as_str()
            .unwrap_or_default()
            .replace('_', " ");
        for (is_wrong, fault) in [
            (by_sequence && !has_sequence, "sequence is not set"),
            (by_time && !has_time, "time is not set"),
            (by_time && has_sequence, "start sequence is also set"),
            (!by_sequence && has_sequence, "sequence is also set"),
            (!by_time && has_time, "time is also set"),
        ] {
            require_with(
                !is_wrong,
                (400, 10094),
                format_args!("consumer delivery policy is deliver {policy}, but optional start {fault}"),
            )?;
        }
        Ok(())
    }

    /// Checks that an update from `old` to this configuration is allowed. `is_bound` says whether the consumer has a
    /// subscriber.
    pub fn check_update(&self, old: &Self, is_bound: bool) -> Result<(), ApiError> {
        const FORBIDDEN_UPDATE_CODES: (u16, u16) = (500, 10012);
        for (is_same, what) in [
            (self.deliver_policy == old.deliver_policy, "deliver policy"),
            (self.mem_storage == old.mem_storage, "storage type"),
            (self.opt_start_seq == old.opt_start_seq, "start sequence"),
            (self.opt_start_time == old.opt_start_time, "start time"),
            (self.ack_policy == old.ack_policy, "ack policy"),
            (self.replay_policy == old.replay_policy, "replay policy"),
            (self.idle_heartbeat == old.idle_heartbeat, "heart beats"),
            (self.flow_control == old.flow_control, "flow control"),
            (self.is_local() == old.is_local(), "storage type"),
        ] {
            require_with(
                is_same,
                FORBIDDEN_UPDATE_CODES,
                format_args!("{what} can not be updated"),
            )?;
        }
        if self.deliver_subject != old.deliver_subject {
            require(
                old.is_push(),
                FORBIDDEN_UPDATE_CODES,
                "can not update pull consumer to push based",
            )?;
            require(
                self.is_push(),
                FORBIDDEN_UPDATE_CODES,
                "can not update push consumer to pull based",
            )?;
            require(!is_bound, (400, 10013), "consumer name already in use")?;
        }
        require(
            self.max_waiting == old.max_waiting,
            FORBIDDEN_UPDATE_CODES,
            "max waiting can not be updated",
        )
    }
}
