//! Detects that a reader's position is no longer valid: the cluster was replaced, or the topic's offsets restarted at
//! 1.
//!
//! A reader remembers its cluster id, and a log index at which its topic existed. If a node reports that the topic was
//! created after that index, the topic must have been deleted and created again.

use wiber_protocol::line::{OriginLine, RecordDetails, SubscribeStart};

use crate::dialer::ClusterId;

/// The reason why a reader's earlier offsets no longer refer to the same records; see [`crate::Subscription::restart`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Restart {
    /// The client's addresses lead to a new cluster, for example after a restore.
    #[error("the cluster {old} was replaced by the new cluster {new}, which may lack earlier records")]
    Cluster {
        /// The id of the earlier cluster.
        old: String,
        /// The id of the new cluster.
        new: String,
    },
    /// The topic was deleted, and its offsets began at 1 again.
    #[error("the topic was deleted, and its offsets began at 1 again")]
    Topic,
}

/// The cluster and the topic that a reader's position refers to.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origin {
    is_pattern: bool,
    cluster: Option<ClusterId>,
    /// The index of the log entry that created the topic. The topic's offsets began at 1 there.
    created_index: Option<u64>,
    /// The highest log index at which this topic is known to have existed. A topic created after this index is a
    /// different topic with the same name.
    seen_index: Option<u64>,
    /// The newest cluster time that the reader has seen, in microseconds since the Unix epoch.
    seen_us: Option<i64>,
}

impl Origin {
    pub(crate) fn new(is_pattern: bool) -> Self {
        Self {
            is_pattern,
            ..Self::default()
        }
    }

    /// Forgets the cluster and the topic. Called when the reader has no position.
    pub(crate) fn clear(&mut self) {
        *self = Self::new(self.is_pattern);
    }

    /// Forgets the topic. Called when the topic's offsets have begun at 1 again.
    pub(crate) fn clear_topic(&mut self) {
        (self.created_index, self.seen_index) = (None, None);
    }

    /// Compares a node's cluster id and its answer to `ORIGIN` with the stored values, and then stores the new values.
    /// `cluster` or `line` is `None` if the node is too old to report it.
    ///
    /// Returns `None` if the reader's position is still valid. Otherwise returns the kind of restart, and the position
    /// where the reader should continue. All records from that position on are new to the reader.
    pub(crate) fn detect_restart(
        &mut self,
        cluster: Option<&ClusterId>,
        line: Option<OriginLine>,
    ) -> Option<(Restart, SubscribeStart)> {
        let restart = match (&self.cluster, cluster) {
            (Some(old), Some(new)) if old != new => {
                let (old, new) = (old.to_string(), new.to_string());
                // Continue after the newest cluster time that the reader has seen, because records published in the new
                // cluster are newer. If the new cluster's clock is behind that time, start at the beginning instead.
                let seen_us = self
                    .seen_us
                    .filter(|us| line.is_none_or(|line| line.now_us > *us));
                let start = seen_us.map_or(SubscribeStart::Beginning, |us| SubscribeStart::Since(us + 1));
                self.clear();
                Some((Restart::Cluster { old, new }, start))
            }
            _ if line.is_some_and(|line| self.has_restarted(line)) => {
                self.clear_topic();
                Some((Restart::Topic, SubscribeStart::Beginning))
            }
            _ => None,
        };
        self.cluster = cluster.cloned().or(self.cluster.take());
        if let Some(line) = line {
            self.update_from_line(line);
        }
        restart
    }

    /// Returns whether `line` shows that the reader's topic was deleted: the node has a newer topic with this name, or
    /// no longer has the topic at all.
    pub(crate) fn has_restarted(&self, line: OriginLine) -> bool {
        self.seen_index.is_some_and(|seen| match line.created_index {
            Some(created) => created > seen,
            // The node does not have the topic, but might just be lagging. The topic existed at log index `seen`, so it
            // was deleted if the node has applied that index. A `seen` of 0 proves nothing: all topics from log format
            // 1 report 0 as their creation index.
            None => seen > 0 && line.applied_index >= seen,
        })
    }

    /// Returns whether `line` comes from a lagging node that still has an earlier, deleted topic with the same name.
    pub(crate) fn is_outdated(&self, cluster: Option<&ClusterId>, line: OriginLine) -> bool {
        cluster == self.cluster.as_ref()
            && line.created_index.is_some()
            && line.created_index < self.created_index
    }

    pub(crate) fn update_from_line(&mut self, line: OriginLine) {
        self.seen_us = self.seen_us.max(Some(line.now_us));
        if !self.is_pattern {
            self.created_index = self.created_index.max(line.created_index);
            self.seen_index = self.seen_index.max(line.created_index);
        }
    }

    pub(crate) fn update_from_record(&mut self, record: &RecordDetails) {
        self.seen_us = self.seen_us.max(Some(record.corrected_us));
        if !self.is_pattern {
            self.seen_index = self.seen_index.max(Some(record.log_index));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin_line(created_index: Option<u64>, applied_index: u64, now_us: i64) -> OriginLine {
        OriginLine {
            created_index,
            applied_index,
            now_us,
        }
    }

    #[test]
    fn a_node_that_lags_is_no_sign_of_a_restart() {
        let (mut origin, cluster) = (Origin::new(false), "a".into());
        assert_eq!(
            origin.detect_restart(Some(&cluster), Some(origin_line(Some(10), 20, 0))),
            None
        );
        assert!(!origin.has_restarted(origin_line(None, 9, 0)));
        assert!(!origin.has_restarted(origin_line(Some(3), 9, 0)));
        assert!(origin.is_outdated(Some(&cluster), origin_line(Some(3), 9, 0)));
        assert!(origin.has_restarted(origin_line(Some(30), 30, 0)));
        assert!(
            origin.has_restarted(origin_line(None, 30, 0)),
            "deleted and forgotten"
        );
    }

    #[test]
    fn a_new_cluster_is_read_from_its_start_if_its_clock_is_behind() {
        let mut origin = Origin::new(true);
        let mut start = |cluster: &str, now_us| {
            let restart = origin.detect_restart(Some(&cluster.into()), Some(origin_line(None, 1, now_us)));
            restart.map(|(_, start)| start)
        };
        assert_eq!(start("a", 100), None);
        assert_eq!(start("b", 200), Some(SubscribeStart::Since(101)));
        assert_eq!(start("c", 150), Some(SubscribeStart::Beginning));
    }

    /// A subscriber that moves to a lagging node must not begin again at offset 1 just because that node lacks the
    /// topic.
    #[test]
    fn a_node_that_does_not_have_a_topic_of_format_1_yet_proves_no_restart() {
        let line = |created_index, applied_index| OriginLine {
            created_index,
            applied_index,
            now_us: 0,
        };
        let mut origin = Origin::new(false);
        origin.update_from_line(line(Some(0), 90));
        assert!(!origin.has_restarted(line(None, 3)));
        assert!(origin.has_restarted(line(Some(95), 99)));
    }
}
