//! Encodes the topics that have changed, for the file of an index segment.

use bytes::{BufMut, Bytes, BytesMut};
use wiber_protocol::codec::put_bytes;

use super::Topics;
use crate::{ListedTopic, Topic, topic::EncodingBaseline};

/// Encodes the changes to a topic. `topic` is `None` if the topic was deleted and the state has since forgotten it.
pub(crate) fn put_topic(out: &mut BytesMut, name: &str, topic: Option<&Topic>, since: EncodingBaseline) {
    put_bytes(out, name.as_bytes());
    out.put_u8(u8::from(topic.is_some()));
    if let Some(topic) = topic {
        topic.put(out, since);
    }
}

/// The topics' part of a sealed index segment.
#[derive(Default)]
pub(crate) struct SealedTopics {
    pub changes: Bytes,
    /// The rows of the table `runs`.
    pub runs: Vec<(u32, u64)>,
    /// The topics with records in the segment, sorted by name.
    pub listed: Vec<ListedTopic>,
}

impl Topics {
    /// Returns the number of topics that changed since the last index segment was sealed.
    pub(crate) fn changed_count(&self) -> usize {
        self.changed.len()
    }

    /// Finishes the topics' part of the current index segment.
    ///
    /// `rounded_ms` is the replicated clock's time, for [`Topic::set_newest_span_time`]. It is set only in log format
    /// 1.
    pub(crate) fn seal(&mut self, since: EncodingBaseline, rounded_ms: Option<u64>) -> SealedTopics {
        let mut changed = std::mem::take(&mut self.changed);
        changed.sort_unstable();
        changed.dedup();
        let mut out = BytesMut::new();
        let mut sealed = SealedTopics::default();
        for name in changed {
            let Some(topic) = self.by_name.get_mut(&name) else {
                put_topic(&mut out, &name, None, since);
                continue;
            };
            if let Some(clock_ms) = rounded_ms {
                topic.set_newest_span_time(clock_ms);
            }
            let range = topic.seal_runs(since.segment, &mut sealed.runs);
            put_topic(&mut out, &name, Some(topic), since);
            topic.mark_saved();
            sealed.listed.extend(range.map(|range| ListedTopic {
                name,
                range,
                last_offset: topic.high_watermark,
            }));
        }
        sealed.changes = out.freeze();
        sealed
    }
}
