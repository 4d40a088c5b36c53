//! The table of a group's settings. A NATS consumer has the same settings.

use super::{
    ACK_TIMEOUT_MS, Field, Kind, MAX_DELIVERIES, OnExhausted, Order, RATE_ERROR, Rate, Share, Unit, Values,
    table::settings,
};

settings! {
    {
        /// A job runs again if its worker does not answer within this time. The default is 30,000.
        ack_timeout_ms: u64 = 30_000 => {
            tag: 0, option: "ack-timeout", kind: Kind::Number(Unit::Ms, ACK_TIMEOUT_MS), needs_manage: false,
            help: "Run a job again if its worker does not answer within this time, such as `10s` [default: unchanged; 30s if new]",
            error: "the ack timeout is 100 to 86400000 milliseconds",
        },
        /// A job is dead after this many attempts. The default is 10 for a queue, and 5 for a consumer group.
        max_deliveries: u64 = 5 => {
            tag: 1, option: "max-deliveries", kind: Kind::Number(Unit::Count, MAX_DELIVERIES), needs_manage: false,
            help: "A job is dead after this many attempts [default: unchanged; 10 for a new queue, 5 for a new group]",
            error: "max_deliveries is the number of attempts: 1 to 1000000",
        },
        /// Up to 32 retry delays: the first applies after the first failed attempt, the second after the second, and so on.
        /// The last delay repeats. By default, the delays of a queue grow from 1 s to 1 h, and a consumer group has none.
        backoff_ms: Vec<u64> = Vec::new() => {
            tag: 2, option: "backoff", kind: Kind::Delays, needs_manage: false,
            help: "The delays after the first and further failures, such as `1s,10s,1m`; the last one repeats. `none` removes them",
            error: "a backoff is a list of up to 32 delays, each from 0 to 2592000000 milliseconds",
        },
        order: Order = Order::None => {
            tag: 3, option: "order", kind: Kind::Choice(&["key", "none"]),
            help: "With `key`, the jobs of a key run one after the other",
            error: "the order is key or none",
        },
        on_exhausted: OnExhausted = OnExhausted::DeadLetter => {
            tag: 4, option: "on-exhausted", kind: Kind::Choice(&["dead_letter", "hold"]),
            help: "With `hold`, a dead job parks its key until it is retried or cancelled",
            error: "on_exhausted is dead_letter or hold",
        },
        /// Only the jobs whose keys match this pattern run. The other jobs count as cancelled. `>` stands for all jobs, and is
        /// shown as `null`.
        keys: Option<String> as String = None => {
            tag: 5, option: "keys", kind: Kind::Keys,
            help: "Run only the jobs whose keys match this pattern; the others count as cancelled. `>` stands for all jobs",
            error: "keys is a pattern of 1 to 256 bytes, in which > must be the last part",
        },
        /// Each backoff delay is lengthened by up to this fraction, so that jobs that failed together are not retried
        /// together. The default is 0.25 for a queue, and 0 for a consumer group.
        jitter: Share = Share::ZERO, since 4 => {
            tag: 6, option: "jitter", kind: Kind::Share, needs_manage: false,
            help: "Lengthen each delay of the backoff by up to this share of it, such as `0.25`",
            error: "the jitter is a number from 0 to 1",
        },
        /// From this attempt on, the backoff delay also applies to a job that timed out or lost its worker. The default is 3
        /// for a queue, and `null` (never) for a consumer group.
        backoff_crashes_from: Option<u64> = None, since 4 => {
            tag: 7, option: "backoff-crashes-from", kind: Kind::Limit(Unit::Count), needs_manage: false,
            help: "From this attempt on, a job that timed out or lost its worker waits for the backoff, too; `none` for never",
            error: "backoff_crashes_from is an attempt from 1 up, or none",
        },
        /// During a pause, no job starts. Running jobs end as usual.
        paused: bool = false, since 4 => {
            tag: 8, option: "paused", kind: Kind::Flag,
            help: "Start no job; running jobs end as usual",
        },
        /// The number of leading dot-separated parts of a job's key that form its lane. Lanes share the workers. The default
        /// is 0.
        lanes: u64 = 0, since 4 => {
            tag: 9, option: "lanes", kind: Kind::Number(Unit::Count, 0..=4),
            help: "Share the workers between lanes: a job's lane is the first N dot-separated parts of its key. 0 for no lanes",
            error: "lanes is the number of a key's parts that name its lane: 0 to 4",
        },
        /// All workers together hold at most this many jobs.
        max_running: Option<u64> = None, since 4 => {
            tag: 10, option: "max-running", kind: Kind::Limit(Unit::Count),
            help: "Run at most this many jobs at once, over all workers; `none` for no limit",
            error: "max_running is a number from 1 up, or none; to start no jobs, use a pause",
        },
        /// The rate limit for starting jobs. Every attempt counts.
        rate: Option<Rate> = None, since 4 => {
            tag: 11, option: "rate", kind: Kind::Rate,
            help: "Start at most this many jobs in a time, over all workers, such as `10/s` or `500/15m`; `none` for no limit",
            error: RATE_ERROR,
        },
        /// Like `max_running`, for each lane.
        lane_max_running: Option<u64> = None, since 4 => {
            tag: 12, option: "lane-max-running", kind: Kind::Limit(Unit::Count),
            help: "Like --max-running, for each lane",
            error: "lane_max_running is a number from 1 up, or none",
        },
        /// Like `rate`, for each lane.
        lane_rate: Option<Rate> = None, since 4 => {
            tag: 13, option: "lane-rate", kind: Kind::Rate,
            help: "Like --rate, for each lane",
            error: RATE_ERROR,
        },
    }

    /// All settings of a queue, a group or a NATS consumer.
    all GroupPolicy;

    /// New settings for a queue or group. A setting that is `None` stays unchanged. For a new queue or group, it gets
    /// its default.
    changes GroupChanges;

    answer
    /// The settings of a consumer group.
    GroupConfig {
        pub topic: String,
        pub group: String,
        /// Whether this request has created the group. An existing group ignores the requested start.
        pub created: bool,
        /// The lowest offset that is not acknowledged.
        pub next_offset: u64,
    }
}

impl Field {
    /// Returns whether this setting of a group is about its lanes or limits.
    pub fn is_about_lanes(&self) -> bool {
        self.name.starts_with("lane") || matches!(self.name, "max_running" | "rate")
    }
}

impl GroupChanges {
    /// Returns whether the change requires the `manage` right, because it can make a group skip, repeat or reorder
    /// records. Any member is allowed to set the timeouts.
    pub fn needs_manage(&self) -> bool {
        self.values().0.iter().any(|(field, _)| field.needs_manage)
    }
}
