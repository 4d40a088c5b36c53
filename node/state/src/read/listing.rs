//! Describes topics and consumer groups for listings.

use wiber_protocol::{
    line::{GroupDetails, TopicDetails},
    settings::Retention,
};

use crate::{GroupState, RowTable, State, Topic};

/// A topic's throughput, in records and in body bytes per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Rate {
    pub records_per_s: f64,
    pub bytes_per_s: f64,
}

impl State {
    pub fn topic_details(&self, name: &str, topic: &Topic, rate: Rate) -> TopicDetails {
        let retention = match topic.settings() {
            _ if self.streams.deletes_consumed(name) && self.streams.keeps_by_interest(name) => {
                Some("interest")
            }
            _ if self.streams.deletes_consumed(name) => Some("work_queue"),
            Some(settings) if settings.retention == Retention::Done => Some("done"),
            _ => None,
        };
        TopicDetails {
            topic: name.to_owned(),
            high_watermark: topic.high_watermark,
            log_start_offset: topic.log_start_offset,
            bytes: topic.bytes(),
            records_per_s: rate.records_per_s,
            bytes_per_s: rate.bytes_per_s,
            records: topic.records(),
            keys: topic.table().map(RowTable::key_count).filter(|keys| *keys > 0),
            delayed: Some(self.delayed.count_in(name)).filter(|delayed| *delayed > 0),
            settings: topic.settings().cloned(),
            retention: retention.map(str::to_owned),
        }
    }

    /// Describes a group of log format 1 or 2 for a listing. The number of members is left unset.
    pub fn group_line(&self, topic: &str, name: &str, group: &GroupState) -> GroupDetails {
        GroupDetails {
            topic: topic.to_owned(),
            group: name.to_owned(),
            next_offset: group.next_offset(),
            outstanding: group.outstanding(),
            lag: group.lag(self.topics.offsets(topic)),
            redelivered: group.redelivered(),
            dead_letters: group.dead_letters(),
            ack_timeout_ms: group.settings.ack_timeout_ms,
            max_deliveries: group.settings.max_deliveries,
            ..GroupDetails::default()
        }
    }

    /// Describes the groups that use log format 1 or 2. Includes only those whose topic `is_requested` accepts.
    pub fn group_lines(&self, is_requested: impl Fn(&str) -> bool) -> Vec<GroupDetails> {
        let all = self.groups.iter().filter(|(topic, ..)| is_requested(topic));
        all.map(|(topic, name, group)| self.group_line(topic, name, group))
            .collect()
    }
}
