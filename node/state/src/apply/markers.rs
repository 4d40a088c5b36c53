//! When a conversation is deleted, deletes its read markers too. Otherwise the markers' keys would keep the two
//! participants' names on disk.
//!
//! Markers exist only from log format 6 on, so older formats are not affected.

use wiber_protocol::{
    conversation::{MARKERS_TOPIC, marked_side, marker_key},
    record::Record,
    rpc::PublishOutcome,
};

use crate::{
    State,
    invariant::{CheckResult, Invariant},
    mutant::{self, Mutant},
};

impl State {
    /// Refuses a read marker whose conversation was deleted after the marker was sent.
    pub(super) fn marker_refusal(&self, record: &Record) -> Option<PublishOutcome> {
        if *record.topic != *MARKERS_TOPIC || mutant::is_broken(Mutant::LateMarkerStored) {
            return None;
        }
        let (topic, _) = marked_side(record.extras().key.as_deref()?)?;
        (self.topics.existing(topic).is_none()).then_some(PublishOutcome::NoSuchTopic)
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

    pub(super) fn delete_markers(&mut self, conversation: &str) {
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
