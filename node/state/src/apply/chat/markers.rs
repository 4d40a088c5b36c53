//! The read markers of log format 6, which are keys of a hidden topic. A deleted conversation loses them, because
//! their keys would keep the two names on disk. In log format 7, they move into the rows of the participants.

use wiber_protocol::{
    chat::{
        conversation::{MARKERS_TOPIC, marked_side, marker_key},
        op::PARTICIPANTS_FORMAT,
    },
    record::Record,
    rpc::PublishOutcome,
};

use crate::{
    State,
    invariant::{CheckResult, Invariant},
};

impl State {
    /// Refuses a read marker whose conversation was deleted after the marker was sent, or that comes after the switch.
    pub(in crate::apply) fn marker_refusal(&self, record: &Record) -> Option<PublishOutcome> {
        if *record.topic != *MARKERS_TOPIC {
            return None;
        }
        let (topic, _) = marked_side(record.extras().key.as_deref()?)?;
        (self.topics.existing(topic).is_none() || self.format.at_least(PARTICIPANTS_FORMAT))
            .then_some(PublishOutcome::NoSuchTopic)
    }

    /// Returns the offset in the hidden topic of the marker of one side of a conversation.
    pub fn old_marker(&self, conversation: &str, side: usize) -> Option<u64> {
        let table = self
            .topics
            .table(MARKERS_TOPIC)
            .filter(|table| table.records() > 0)?;
        Some(table.current_value(&marker_key(conversation, side))?.offset)
    }

    /// Deletes the marker at the offset `record`. Returns false if it has moved already, or its conversation is deleted.
    pub(in crate::apply) fn take_old_marker(&mut self, conversation: &str, side: usize, record: u64) -> bool {
        let exists = self.old_marker(conversation, side) == Some(record);
        if exists {
            self.topics
                .edit_as_cancellation(&MARKERS_TOPIC.into(), |markers| markers.remove_all(&[record]));
        }
        exists
    }

    pub(crate) fn check_markers(&self) -> CheckResult {
        let rows = self
            .topics
            .table(MARKERS_TOPIC)
            .into_iter()
            .flat_map(|table| table.starting_at(0));
        rows.filter_map(|row| marked_side(row.key?))
            .try_for_each(|(topic, _)| {
                Invariant::Markers.require(self.topics.existing(topic).is_some(), &[topic])
            })
    }

    pub(in crate::apply) fn delete_markers(&mut self, conversation: &str) {
        let Some(table) = self.topics.table(MARKERS_TOPIC) else {
            return;
        };
        let of_side = |side| table.versions(&marker_key(conversation, side));
        let mut offsets: Vec<_> = [0, 1].into_iter().flat_map(of_side).collect();
        offsets.sort_unstable();
        if !offsets.is_empty() {
            self.topics
                .edit_as_cancellation(&MARKERS_TOPIC.into(), |markers| markers.remove_all(&offsets));
        }
    }
}
