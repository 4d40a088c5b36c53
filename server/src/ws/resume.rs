//! Checks that the position of a reconnecting client still refers to the same records.
//!
//! Offsets restart at 1 in a new cluster. They can also restart when a topic is deleted and created again. So the
//! client sends two values along with its position: the cluster's id, and a log index from the time when its offsets
//! were valid. If the topic was created after that log index, the topic's offsets have restarted.

use std::{sync::Arc, time::Duration};

use async_stream::stream;
use futures_util::{Stream, StreamExt as _};
use tokio::time::sleep;
use wiber_client::{
    LineError, Restart, Subscribe, SubscribeStart,
    tails::{EndError, TopicEnd},
};
use wiber_feeds::{Event, Reader, Record};
use wiber_protocol::line::OriginLine;

use super::frame::{Frame, Gap};
use crate::{
    messages::Messages,
    request::{ApiError, TextRule},
};

/// The wait before the gateway asks the nodes about a topic again.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(super) const CLUSTER_ID_RULE: TextRule = ("the id from the event `connected`", |id| {
    !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_hexdigit())
});

/// The cluster and the log index that a client's saved position belongs to.
#[derive(Clone, Default)]
pub(super) struct Origin {
    pub cluster: Option<String>,
    /// The cluster's log index when the client last saw the topic, or 0 if it never has. Used to check that the
    /// client's offsets are still valid.
    pub log_index: u64,
}

impl Origin {
    /// Builds an `Origin` from the request parameters `cluster` and `log_index`.
    pub(super) fn new(cluster: Option<String>, log_index: Option<u64>) -> Result<Self, ApiError> {
        if cluster.is_none() && log_index.is_some() {
            return Err(ApiError::invalid(
                "`log_index` needs the `cluster` of the frame `connected`.",
            ));
        }
        Ok(Self {
            cluster,
            log_index: log_index.unwrap_or(0),
        })
    }

    /// Returns true if the nodes have reported a cluster id that differs from the client's.
    pub(super) fn is_replaced(&self, messages: &Messages) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|id| messages.is_of_cluster(id) == Some(false))
    }

    fn has_restarted(&self, now: OriginLine) -> bool {
        // A missing topic counts as deleted only if the node has reached the client's log index. A lagging node may not
        // have applied the topic's creation yet.
        let is_forgotten = now.applied_index >= self.log_index;
        self.log_index > 0
            && now
                .created_index
                .map_or(is_forgotten, |created| created > self.log_index)
    }
}

pub(super) enum Item {
    Record(Arc<Record>),
    /// Any frame other than a record.
    Other(Box<Frame>),
}

/// A client's subscription, and where it begins.
pub(super) struct Resumption {
    pub messages: Messages,
    pub pattern: String,
    pub subscribe: Subscribe,
    pub start: SubscribeStart,
    pub origin: Origin,
}

impl Resumption {
    /// Returns all records of `pattern`, without a filter.
    pub(super) fn unfiltered(
        messages: Messages,
        pattern: String,
        start: SubscribeStart,
        origin: Origin,
    ) -> Self {
        Self {
            messages,
            subscribe: Subscribe::new(&pattern),
            pattern,
            start,
            origin,
        }
    }

    /// Returns the stream of records and notices. The stream ends only if the client's cluster has been replaced by
    /// another one.
    pub(super) fn follow(mut self) -> Result<impl Stream<Item = Item> + Send, LineError> {
        let mut reader = self.reader()?;
        if self.origin.cluster.is_some()
            && matches!(self.start, SubscribeStart::From(2..) | SubscribeStart::After(1..))
        {
            reader.note_resumed();
        }
        Ok(stream! {
            let mut is_checked = false;
            while let Some(event) = reader.next().await {
                let frame = match event {
                    Event::Record(record) => {
                        self.origin.log_index = self.origin.log_index.max(record.log_index);
                        yield Item::Record(record);
                        continue;
                    }
                    Event::Live => Box::new(Frame::Live),
                    Event::Notice(notice) => Box::new(Frame::from(*notice)),
                };
                // Notices are rare, so their future is boxed to save memory in idle sockets.
                let Some(frames) = Box::pin(self.process_notice(frame, &mut reader, &mut is_checked)).await else { return };
                for frame in frames.into_iter().map(Box::new) {
                    yield Item::Other(frame);
                }
            }
        })
    }

    fn reader(&self) -> Result<Reader, LineError> {
        self.messages.reader(&self.subscribe.clone().start(self.start))
    }

    /// Handles a notice, which is any frame other than a record. Returns the frames to send to the client, or `None` if
    /// the cluster was replaced.
    ///
    /// `is_checked` is true once the reader can detect by itself that the topic's offsets have restarted.
    async fn process_notice(
        &mut self,
        mut frame: Box<Frame>,
        reader: &mut Reader,
        is_checked: &mut bool,
    ) -> Option<Vec<Frame>> {
        match reader.cluster() {
            Some(now) if *self.origin.cluster.get_or_insert_with(|| now.to_owned()) != now => return None,
            // Also check for a replaced cluster while the reader is not yet connected. The reader could otherwise wait
            // forever, because a new cluster might never reach the client's Lamport time.
            None if self.origin.is_replaced(&self.messages) => return None,
            _ => {}
        }
        let mut frames = Vec::new();
        match &mut *frame {
            Frame::Skipped(gap) => {
                self.start = SubscribeStart::From(gap.to);
                if gap.detail.is_some() {
                    (self.origin.log_index, *is_checked) = (0, false);
                }
            }
            Frame::Connected {
                next_offset,
                cluster,
                log_index,
                ..
            } => {
                if let Some(next_offset) = *next_offset
                    && !*is_checked
                    && let Some(end) = self.topic_end(reader.topic_end().cloned()).await
                {
                    if self.origin.has_restarted(end.origin) {
                        (self.origin.log_index, self.start) = (0, SubscribeStart::From(1));
                        *reader = self
                            .reader()
                            .expect("each subscription to one topic can start at an offset");
                        let detail = Some(Restart::Topic.to_string());
                        return Some(vec![Frame::Skipped(Gap {
                            from: None,
                            to: 1,
                            detail,
                        })]);
                    }
                    frames.extend(self.adopt_topic(&end, next_offset).map(Frame::Skipped));
                }
                *is_checked = true;
                *cluster = self.origin.cluster.clone().or_else(|| self.messages.cluster_id());
                *log_index = next_offset.map(|_| self.origin.log_index);
            }
            _ => {}
        }
        frames.push(*frame);
        Some(frames)
    }

    /// Updates the client's position to refer to the topic as it is now (`end`).
    ///
    /// Returns a gap if the client might have missed deleted records: it resumed by Lamport time, and delivery starts
    /// right after a deletion. The nodes cannot know for sure, because they do not keep the Lamport times of deleted
    /// records.
    fn adopt_topic(&mut self, end: &TopicEnd, next_offset: u64) -> Option<Gap> {
        if end.origin.created_index.is_some() {
            self.origin.log_index = self.origin.log_index.max(end.origin.applied_index);
        }
        let follows_deletion = next_offset > 1 && next_offset == end.log_start_offset;
        (follows_deletion && matches!(self.start, SubscribeStart::After(1..))).then_some(Gap {
            from: None,
            to: next_offset,
            detail: None,
        })
    }

    /// Returns the topic's end, or `None` if the nodes are from the first release and do not support this request. That
    /// is harmless, because on those nodes a topic's offsets never start over.
    async fn topic_end(&self, known: Option<TopicEnd>) -> Option<TopicEnd> {
        if known.is_some() {
            return known;
        }
        loop {
            match self.messages.topic_end(&self.pattern).await {
                Ok(end) => return Some(end),
                Err(EndError::Refused(_)) => return None,
                Err(EndError::Unavailable(_)) => sleep(RETRY_INTERVAL).await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_has_reached_the_clients_entry_proves_a_restart() {
        for (log_index, created_index, applied_index, expected) in [
            (10, Some(10), 20, false),
            (10, Some(11), 20, true),
            (10, None, 9, false),
            (10, None, 20, true),
            (0, Some(11), 20, false),
        ] {
            let now = OriginLine {
                created_index,
                applied_index,
                now_us: 0,
            };
            assert_eq!(
                Origin {
                    cluster: None,
                    log_index
                }
                .has_restarted(now),
                expected,
                "{log_index} {now:?}"
            );
        }
    }
}
