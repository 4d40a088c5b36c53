//! Builds the request that changes a topic, and the text that tells the user its consequence.

use serde_json::{Map, Value};
use wiber_api::words::{bytes, group_digits};
use wiber_protocol::{
    line::TopicDetails,
    settings::{Retention, TopicSettings},
    topic_op::Discard,
};

use crate::{
    group::message_count_text,
    ui::parts::text_if,
    ui::values::{exact_size, exact_span},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) method: &'static str,
    /// The path of the request, relative to the topic's API path.
    pub(super) path: &'static str,
    pub(super) body: Option<Map<String, Value>>,
    pub(super) consequence: String,
}

pub(super) fn delete(topic: &TopicDetails) -> Plan {
    let delayed = topic
        .delayed
        .map_or_default(|count| format!(", {} for later delivery", message_count_text(count)));
    Plan {
        method: "DELETE",
        path: "",
        body: None,
        consequence: format!(
            "This deletes the topic on every node: {} ({}){delayed}, its settings and its consumer groups. It cannot be undone.",
            message_count_text(topic.records),
            bytes(topic.bytes)
        ),
    }
}

/// Plans a purge. The purge stops at the topic's current end, so messages that arrive later survive. It never deletes
/// more than the dialog announced.
pub(super) fn purge(topic: &TopicDetails, before: Option<u64>, key: &str) -> Plan {
    let end = topic.high_watermark + 1;
    let before = before.map_or(end, |before| before.min(end));
    let mut body = Map::new();
    body.insert("before".to_owned(), before.into());
    let which = if key.is_empty() {
        let is_exact = before == end || topic.log_start_offset + topic.records == end;
        let count = before.saturating_sub(topic.log_start_offset).min(topic.records);
        format!(
            "{}{} of {}, all",
            if is_exact { "" } else { "up to " },
            group_digits(count),
            message_count_text(topic.records)
        )
    } else {
        body.insert("key".to_owned(), key.into());
        format!("every message of the key “{key}”")
    };
    Plan {
        method: "POST",
        path: "/purge",
        body: Some(body),
        consequence: format!(
            "This deletes {which} below offset {}. Consumer groups skip the deleted messages. It cannot be undone.",
            group_digits(before)
        ),
    }
}

/// Plans a change of settings, which creates the topic if it does not exist. Sends only the changed settings, because
/// sending a setting from a newer log format would raise the cluster's log format.
pub(super) fn settings(topic: Option<&TopicDetails>, new: &TopicSettings) -> Plan {
    let as_map = |settings: &TopicSettings| match serde_json::to_value(settings) {
        Ok(Value::Object(map)) => map,
        _ => Map::new(),
    };
    let old = topic.and_then(|topic| topic.settings.as_ref());
    let (mut body, before) = (as_map(new), as_map(&old.cloned().unwrap_or_default()));
    body.retain(|name, value| before.get(name) != Some(value));
    // If nothing has changed, send the description anyway, because the request must contain at least one setting.
    if body.is_empty() {
        body.insert("description".to_owned(), new.description.clone().into());
    }
    let mut sentences = topic.map_or_default(|topic| data_loss_warnings(topic, new));
    if sentences.is_empty() {
        sentences.push("No message is deleted now.".to_owned());
    }
    if old.is_none() {
        sentences
            .push("The cluster’s retention will never apply to this topic: only these limits do.".to_owned());
    }
    Plan {
        method: if topic.is_some() { "PATCH" } else { "PUT" },
        path: "",
        body: Some(body),
        consequence: sentences.join(" "),
    }
}

fn data_loss_warnings(topic: &TopicDetails, new: &TopicSettings) -> Vec<String> {
    let (max_records, max_bytes) = (
        new.max_records.filter(|max| *max < topic.records),
        new.max_bytes.filter(|max| *max < topic.bytes),
    );
    let mut sentences = Vec::new();
    if new.discard == Discard::Old {
        sentences.extend(max_records.map(|max| {
            format!(
                "This deletes the oldest {} now.",
                message_count_text(topic.records - max)
            )
        }));
        sentences.extend(max_bytes.map(|max| {
            format!(
                "The oldest messages are deleted until {} remain.",
                exact_size(max)
            )
        }));
    } else if max_records.or(max_bytes).is_some() {
        sentences.push("The topic is over this limit, so it will refuse new messages.".to_owned());
    }
    sentences.extend(
        new.max_age_ms
            .map(|ms| format!("Messages older than {} are deleted.", exact_span(ms))),
    );
    sentences.extend(new.keep_per_key.map(|count| {
        format!(
            "Of each key, all but the newest {} are deleted.",
            message_count_text(count)
        )
    }));
    if new.retention == Retention::Done {
        let age = text_if(
            new.keep_done_ms > 0,
            format!(" and it is {} old", exact_span(new.keep_done_ms)),
        );
        sentences.push(format!(
            "A message is deleted when a group has ended it, if no group needs it{age}."
        ));
    }
    sentences
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(records: u64) -> TopicDetails {
        let mut topic = TopicDetails::default();
        (topic.log_start_offset, topic.high_watermark, topic.records) = (11, 30, records);
        topic.settings = Some(TopicSettings::default());
        topic
    }

    #[test]
    fn a_purge_counts_exactly_only_without_gaps_and_spares_later_messages() {
        assert!(
            purge(&topic(20), Some(16), "")
                .consequence
                .contains("deletes 5 of 20")
        );
        assert!(
            purge(&topic(9), Some(16), "")
                .consequence
                .contains("up to 5 of 9")
        );
        assert_eq!(purge(&topic(9), None, "").body.unwrap()["before"], 31);
    }

    #[test]
    fn a_lower_limit_says_what_it_deletes_and_changes_no_other_setting() {
        let mut new = TopicSettings::DEFAULT;
        new.max_records = Some(5);
        let plan = settings(Some(&topic(20)), &new);
        assert!(plan.consequence.contains("oldest 15"));
        assert_eq!(plan.body.unwrap().len(), 1);
    }

    #[test]
    fn an_unchanged_form_and_a_new_topic_name_no_setting_of_a_newer_log_format() {
        for topic in [None, Some(TopicDetails::default()), Some(topic(20))] {
            let body = settings(topic.as_ref(), &TopicSettings::DEFAULT).body.unwrap();
            assert_eq!(body.keys().collect::<Vec<_>>(), ["description"]);
        }
    }
}
