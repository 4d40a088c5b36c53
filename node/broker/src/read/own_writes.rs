//! Lets a connection read its own writes on a follower, which learns the result of a write before it applies the write.
//!
//! A message is identified by its Lamport time, because the offsets of a topic can begin at 1 again. Other results do not
//! tell their place in the log. After them, the next read asks the leader for its read index.

use tokio::time::timeout;
use wiber_protocol::rpc::PublishOutcome;

use crate::replica::Replica;

/// Maximum number of topics for which a connection remembers its newest message. The first one is forgotten first.
const MAX_TOPICS: usize = 64;

/// The writes that a connection made through the leader of this node.
#[derive(Default)]
pub struct OwnWrites {
    /// For each topic, the Lamport time of the newest message.
    messages: Vec<(String, u64)>,
    needs_read_index: bool,
}

impl OwnWrites {
    pub fn remember(&mut self, topic: &str, outcome: PublishOutcome) {
        match outcome {
            PublishOutcome::Published { lamport, .. } => self.remember_message(topic, lamport),
            PublishOutcome::Duplicate { .. }
            | PublishOutcome::Delayed
            | PublishOutcome::TopicChanged { .. } => {
                self.needs_read_index = true;
            }
            _ => {}
        }
    }

    fn remember_message(&mut self, topic: &str, lamport: u64) {
        if let Some((_, newest)) = self.messages.iter_mut().find(|(known, _)| known == topic) {
            *newest = lamport;
            return;
        }
        if self.messages.len() == MAX_TOPICS {
            self.messages.remove(0);
        }
        self.messages.push((topic.to_owned(), lamport));
    }

    /// Returns whether the next local read must call [`Self::await_changes`].
    pub fn has_changes(&self) -> bool {
        self.needs_read_index
    }

    /// Waits until this node has applied the writes whose place in the log is unknown.
    pub async fn await_changes(&mut self, replica: &Replica) {
        self.needs_read_index = false;
        // Local reads must work without a leader, too.
        drop(replica.await_read_index().await);
    }

    /// Waits until this node has applied the messages to the requested topics.
    pub async fn await_messages(&self, replica: &Replica, is_requested: impl Fn(&str) -> bool) {
        let requested = self.messages.iter().filter(|(topic, _)| is_requested(topic));
        if let Some(lamport) = requested.map(|(_, lamport)| *lamport).max() {
            drop(timeout(replica.timings.read_index, replica.await_lamport(lamport)).await);
        }
    }
}
