//! Moves read markers, which say how far a person has read in a conversation.
//!
//! A marker is a record of [`MARKERS_TOPIC`]. Its key is `<side> <topic>`, where the side (0 or 1) picks one of the
//! conversation's two people. Its body is `<origin> <offset>`. The origin changes when the topic's offsets restart.

use std::collections::BTreeMap;

use wiber_protocol::{
    conversation::{MARKERS_TOPIC, Mark, marker_key, side_of},
    topic_op::Discard,
};

use super::{
    ConversationExtent,
    hidden::{HiddenTopic, KeyWrite, MAX_WRITE_ATTEMPTS, NotStored},
};
use crate::{
    platform::pauses::yield_if_slice_used,
    session::{ReadError, Session},
};

const MARKERS: HiddenTopic = HiddenTopic {
    name: MARKERS_TOPIC,
    share_of_tracked: 4,
    discard: Discard::Old,
};

/// Returns the offset that is stored in the `body` of a read marker, which says how far a person has read. Returns 0 if
/// the topic's offsets have restarted since the marker was written.
pub(super) fn offset_in(body: &[u8], origin: u64) -> u64 {
    let offset = body.strip_prefix(format!("{origin} ").as_bytes());
    offset
        .and_then(|offset| str::from_utf8(offset).ok()?.parse().ok())
        .unwrap_or(0)
}

impl Session {
    /// Moves read markers in one commit, and returns the resulting offset of each marker. A marker never moves
    /// backwards or past the end of its topic.
    ///
    /// The user needs the right to read the topics, as for an acknowledgement. An error does not mean that nothing
    /// changed: some of the markers might have moved.
    pub async fn mark_read(&self, marks: &[Mark]) -> Result<Vec<u64>, NotStored> {
        let mut offsets = BTreeMap::new();
        for mark in marks {
            self.check_reader(&mark.topic).map_err(ReadError::from)?;
            let highest = offsets.entry((&mark.topic, &mark.person)).or_insert(0);
            *highest = mark.offset.max(*highest);
        }
        for _ in 0..MAX_WRITE_ATTEMPTS {
            let replica = self.strong_replica().await.map_err(ReadError::from)?;
            let mut writes = Vec::new();
            for ((topic, person), offset) in &mut offsets {
                yield_if_slice_used().await;
                let found = ConversationExtent::with_markers(&replica, topic)
                    .await
                    .map_err(ReadError::from)?;
                let (Some(side), Some((extent, read))) = (side_of(topic, person), found) else {
                    *offset = 0;
                    continue;
                };
                *offset = (*offset).min(extent.high_watermark).max(read[side]);
                if *offset > read[side] {
                    writes.push(KeyWrite {
                        key: marker_key(topic, side),
                        replaces: extent.markers[side],
                        body: format!("{} {offset}", extent.origin),
                    });
                }
            }
            if writes.is_empty() || self.write_hidden(&replica, &MARKERS, writes).await? {
                return Ok(marks
                    .iter()
                    .map(|mark| offsets[&(&mark.topic, &mark.person)])
                    .collect());
            }
        }
        Err(NotStored::Unconfirmed)
    }
}
