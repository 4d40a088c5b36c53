//! Conversations in log format 6, where a [read marker is a record](crate::read::old_markers), and gateways of 0.4.0.

use std::collections::BTreeMap;

use wiber_protocol::{
    chat::{
        conversation::{MARKERS_TOPIC, Mark, marker_key, side_of},
        op::PARTICIPANTS_FORMAT,
    },
    topic_op::Discard,
};

use super::hidden::{HiddenTopic, KeyWrite, NotStored};
use crate::{
    platform::pauses::yield_if_slice_used,
    refusal::Unavailable,
    replica::Replica,
    session::{AccessError, Session},
};

const MARKERS: HiddenTopic = HiddenTopic {
    name: MARKERS_TOPIC,
    share_of_tracked: 4,
    discard: Discard::Old,
};

impl Session {
    /// Makes one attempt to move markers in the hidden topic. Returns `None` if another change got in between.
    pub(super) async fn mark_in_hidden_topic(
        &self,
        replica: &Replica,
        marks: &[Mark],
    ) -> Result<Option<Vec<u64>>, NotStored> {
        let (mut offsets, mut writes) = (BTreeMap::new(), Vec::new());
        for mark in marks {
            let highest = offsets.entry((&mark.topic, &mark.person)).or_insert(0);
            *highest = mark.offset.max(*highest);
        }
        for ((topic, person), offset) in &mut offsets {
            yield_if_slice_used().await;
            let markers = replica.old_markers(topic).await?;
            let state = replica.await_complete_state().await?;
            let (Some(side), Some(found)) = (side_of(topic, person), state.topics.existing(topic)) else {
                *offset = 0;
                continue;
            };
            let read = markers[side].map_or(0, |marker| marker.read_in(found.created_index));
            *offset = (*offset).min(found.high_watermark).max(read);
            if *offset > read {
                writes.push(KeyWrite {
                    key: marker_key(topic, side),
                    replaces: markers[side].map(|marker| marker.record),
                    body: format!("{} {offset}", found.created_index),
                });
            }
        }
        let is_done = replica.log_format.current() < PARTICIPANTS_FORMAT
            && (writes.is_empty() || self.write_hidden(replica, &MARKERS, writes).await?);
        Ok(is_done.then(|| {
            marks
                .iter()
                .map(|mark| offsets[&(&mark.topic, &mark.person)])
                .collect()
        }))
    }

    /// Notes whether a relayed text comes from a gateway of 0.4.0.
    pub(crate) fn note_relayed(&self, text: &str) {
        if let (Some(from), Some(replica)) = (self.from, self.broker.replica.get()) {
            (replica.log_format.old_gateways).note_relayed(from.ip(), self.user(), text);
        }
    }

    /// In log format 7, refuses a session with the address and the login of a running gateway of 0.4.0.
    pub(super) async fn refuse_old_gateway(&self) -> Result<(), AccessError> {
        let replica = self.broker.serving_replica()?;
        if let Some(address) = self.from.map(|from| from.ip())
            && replica.log_format.current() >= PARTICIPANTS_FORMAT
            && (replica.log_format.old_gateways)
                .has(replica.started, address, self.user())
                .await
        {
            return Err(Unavailable::OutOfService(format!(
                "the gateway of 0.4.0 at {address} cannot serve users in log format 7; upgrade that gateway"
            ))
            .into());
        }
        Ok(())
    }
}
