//! Lets a connection read its own writes on a follower. The leader can return a write's result before the follower has
//! applied the write, so the next read has to wait.
//!
//! After a publish, it waits until the follower has applied the message's Lamport time. The offset would not do,
//! because a topic's offsets can restart at 1. Other writes return no log position, so the read waits for everything
//! that the leader has committed.

use parking_lot::Mutex;
use tokio::time::timeout;
use wiber_protocol::rpc::PublishOutcome;

use crate::replica::{Replica, leader::Leader};

/// Maximum number of topics for which a connection remembers its newest message. At the limit, the oldest topic is
/// dropped, and its Lamport time is merged into `of_other_topics`.
const MAX_TOPICS: usize = 64;

/// The writes of one connection that this node has forwarded to the leader.
#[derive(Default)]
pub struct OwnWrites(Mutex<Writes>);

#[derive(Default)]
struct Writes {
    /// For each topic, the Lamport time of the newest message.
    messages: Vec<(String, u64)>,
    /// The highest Lamport time that was dropped from `messages`. Its topic is forgotten, so reads of all topics wait
    /// until this node has applied that time.
    of_other_topics: Option<u64>,
    needs_read_index: bool,
}

impl Writes {
    fn remember_message(&mut self, topic: &str, lamport: u64) {
        if let Some((_, newest)) = self.messages.iter_mut().find(|(known, _)| known == topic) {
            *newest = lamport;
            return;
        }
        if self.messages.len() == MAX_TOPICS {
            self.of_other_topics = self.of_other_topics.max(Some(self.messages.remove(0).1));
        }
        self.messages.push((topic.to_owned(), lamport));
    }
}

impl OwnWrites {
    /// Records the topic and the outcome of each write, so that later reads can wait for these writes.
    pub(crate) fn remember<'a>(&self, written: impl Iterator<Item = (&'a str, &'a PublishOutcome)>) {
        let mut writes = self.0.lock();
        for (topic, outcome) in written {
            match *outcome {
                PublishOutcome::Published { lamport, .. } => writes.remember_message(topic, lamport),
                PublishOutcome::Duplicate { .. }
                | PublishOutcome::Delayed
                | PublishOutcome::GroupChanged
                | PublishOutcome::Work(_)
                | PublishOutcome::Job(_)
                | PublishOutcome::TopicChanged { .. } => {
                    writes.needs_read_index = true;
                }
                _ => {}
            }
        }
    }

    /// Notes a write whose log position will not be known. On a follower, the connection's next read then waits until
    /// the node has caught up with the leader, so that the read sees this write.
    pub(crate) fn expect_change(&self, replica: &Replica) {
        if matches!(replica.leader(), Leader::Other { .. }) {
            self.0.lock().needs_read_index = true;
        }
    }

    /// Lets the next read see this connection's own writes, even those whose log position is unknown. If there are any,
    /// waits until this node has applied everything that the leader has committed.
    pub(crate) async fn await_changes(&self, replica: &Replica) {
        if std::mem::take(&mut self.0.lock().needs_read_index) {
            // Ignore a failure, because local reads must also work without a leader.
            drop(replica.await_read_index().await);
        }
    }

    /// Waits until this node has applied the messages that this connection published to the topics selected by
    /// `is_requested`. Returns without an error after a timeout.
    pub(crate) async fn await_messages(&self, replica: &Replica, is_requested: impl Fn(&str) -> bool) {
        let newest = {
            let writes = self.0.lock();
            let requested = writes.messages.iter().filter(|(topic, _)| is_requested(topic));
            requested
                .map(|(_, lamport)| *lamport)
                .max()
                .max(writes.of_other_topics)
        };
        if let Some(lamport) = newest {
            drop(timeout(replica.timings.read_index, replica.await_lamport(lamport)).await);
        }
    }
}
