//! The table of a topic's settings.

use super::{
    Discard, Field, Kind, MAX_DESCRIPTION_BYTES, MAX_KEEP_DONE_MS, Retention, Unit, Values, table::settings,
};

const ZERO_LIMIT_ERROR: &str = "a bound of a topic is at least 1; use none for no bound";

settings! {
    {
        /// Records are deleted at this age, in milliseconds of the cluster's running time.
        max_age_ms: Option<u64> = None => {
            tag: 0, option: "max-age", kind: Kind::Limit(Unit::Ms), error: ZERO_LIMIT_ERROR,
            help: "Delete records at this age, such as `1h` or `7d`, or `none`",
            label: "keep for", placeholder: "ever, or 7 d",
        },
        /// The limit of the total size of the message bodies.
        max_bytes: Option<u64> = None => {
            tag: 1, option: "max-bytes", kind: Kind::Limit(Unit::Bytes), error: ZERO_LIMIT_ERROR,
            help: "The limit of the messages' total size, such as `10MiB`, or `none`",
            label: "size limit", placeholder: "none, or 1 GiB",
        },
        /// The limit of the number of records.
        max_records: Option<u64> = None => {
            tag: 2, option: "max-records", kind: Kind::Limit(Unit::Count), error: ZERO_LIMIT_ERROR,
            help: "The limit of the number of records, or `none`",
            label: "message limit", placeholder: "none, or 10,000",
        },
        /// At a limit, `old` deletes the oldest records, and `new` refuses the publish. The default is `old`.
        discard: Discard = Discard::Old => {
            tag: 4, option: "discard", kind: Kind::Choice(&["old", "new"]),
            help: "At a limit, delete the oldest records or refuse new ones",
            label: "when full, refuse new messages and keep the oldest",
        },
        /// Only this many of the newest records of each key are kept.
        keep_per_key: Option<u64> = None => {
            tag: 3, option: "keep-per-key", kind: Kind::Limit(Unit::Count), error: ZERO_LIMIT_ERROR,
            help: "Keep only the newest N records of each key, or `none` for no limit",
            label: "keep per key", placeholder: "all, or 1",
        },
        /// Whether deleting and purging the topic are refused.
        deny_delete: bool = false => {
            tag: 5, option: "deny-delete", kind: Kind::Flag,
            help: "Refuse to delete and to purge the topic",
            label: "protect from purge and delete",
        },
        /// Any text of up to 1,024 bytes.
        description: String = String::new() => {
            tag: 6, option: "description", kind: Kind::Text(MAX_DESCRIPTION_BYTES),
            help: "Any text of up to 1,024 bytes",
            error: "a description has at most 1024 bytes",
        },
        /// With `done`, a record is also deleted when a group has finished it and no other group still needs it.
        retention: Retention = Retention::Limits, since 4 => {
            tag: 7, option: "retention", kind: Kind::Choice(&["limits", "done"]),
            help: "With `done`, delete a record when a group has ended it and no group needs it",
            label: "delete jobs when they are done", error: "the retention is limits or done",
        },
        /// With `retention: done`, a done record stays until it has this age. The default is an hour.
        keep_done_ms: u64 = 3_600_000, since 4 => {
            tag: 8, option: "keep-done", kind: Kind::Number(Unit::Ms, 0..=MAX_KEEP_DONE_MS),
            help: "With `--retention done`, keep a done record until it has this age [default: 1h]",
            label: "keep done jobs for", placeholder: "1 h", error: "done jobs are kept for 0 milliseconds to 10 years",
        },
    }

    /// The settings of a topic. The default keeps all records for ever.
    all TopicSettings;

    /// New settings for a topic. `None` keeps a setting.
    changes TopicChanges;
}
