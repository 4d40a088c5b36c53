//! The names and constants that the oracle shares with the clients of topics with settings.

/// A topic that keeps the newest records of each key.
pub(crate) const TABLE_TOPIC: &str = "own.set.table";

/// Has `max_bytes` and `max_records`.
pub(crate) const SIZE_LIMITED_TOPIC: &str = "own.set.bounded";

/// Has `max_age`.
pub(crate) const MAX_AGE_TOPIC: &str = "own.set.aging";

/// A topic that is deleted and created again, with and without settings.
pub(crate) const RECREATED_TOPIC: &str = "own.any.reused";

/// Has no settings, so the cluster's retention applies.
pub(crate) const NO_SETTINGS_TOPIC: &str = "own.any.bare";

/// A topic that keeps its few records forever, so log cleaning copies them again and again.
pub(crate) const CHAT_TOPIC: &str = "dm:ada:bob";

/// The topics of the clients that use settings, keys and times to live. Only these topics have gaps in their offsets.
pub(crate) const TOPICS_WITH_GAPS: [&str; 6] = [
    TABLE_TOPIC,
    SIZE_LIMITED_TOPIC,
    MAX_AGE_TOPIC,
    RECREATED_TOPIC,
    NO_SETTINGS_TOPIC,
    CHAT_TOPIC,
];

/// Where the people of `--chat` talk. One of them also writes to herself.
pub(crate) const CONVERSATIONS: [&str; 4] = ["dm:eve:max", "dm:eve:zoe", "dm:max:zoe", "dm:eve:eve"];
/// The people of `--rooms`, and their conversations and rooms. Both lists are sorted.
pub(crate) const PEOPLE: [&str; 4] = ["ann", "ben", "cem", "dia"];
pub(crate) const CHANNELS: [&str; 5] = ["dm:ann:ben", "dm:ann:cem", "room.a", "room.b", "room.late"];
/// The queue that gets a job for each message in these channels.
pub(crate) const APP_QUEUE: &str = "heard";

/// A delay that is longer than any simulation.
pub(crate) const NEVER_MS: u64 = 3_600_000;
/// Two queues. The first is declared as a queue, and the second starts as a plain topic and is converted.
pub(crate) const QUEUES: [&str; 2] = ["queue.new", "queue.old"];
/// The queue of the clients that refer to jobs by id.
pub(crate) const TASKS: &str = "tasks";
/// The queues whose jobs have steps and children. The producer uses the first.
pub(crate) const FLOW_QUEUES: [&str; 2] = ["flows", "parts"];
/// The simulation tests features in pairs, and each pair gets one of these queues.
pub(crate) const PAIRS: [&str; 11] = [
    "pair0", "pair1", "pair2", "pair3", "pair4", "pair5", "pair6", "pair7", "pair8", "pair9", "pair10",
];
/// The key that marks a job as stuck. Workers never complete jobs with this key.
pub(crate) const STUCK_JOB_KEY: &str = "stuck";
/// The topic that holds the workers' jobs. The workers' group has order by key.
pub(crate) const JOBS: &str = "work.jobs";
/// The runs of schedules.
pub(crate) const SCHEDULE_RUNS_TOPIC: &str = "work.runs";
/// Two queues without workers. Both have a schedule with the same name.
pub(crate) const SCHEDULED_QUEUES: [&str; 2] = ["cron.a", "cron.b"];
/// A topic that tracks which numbered call was applied last. Call N sets `max_deliveries` of the topic's group to N.
/// The topic has no records.
pub(crate) const CALL_COUNTER_TOPIC: &str = "once.calls";
/// Begins the names of the rooms that are imported. Their client compares each with its export.
pub(crate) const MOVED_PREFIX: &str = "moved.";

pub const TOPICS: [&str; 3] = ["in.alpha", "in.beta", "out.gamma"];
