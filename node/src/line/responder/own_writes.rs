//! Lets a connection read its own writes on a follower, which learns the result of a write before it applies the write.
//!
//! A message is identified by its Lamport time, because the offsets of a topic can begin at 1 again. Other results do not
//! tell their place in the log. After them, the next read asks the leader for its read index.

use tokio::time::timeout;
use wiber_protocol::rpc::PublishOutcome;

use super::{Disconnected, Responder};
use crate::replica::Replica;

/// Maximum number of topics for which a connection remembers its newest message. The first one is forgotten first.
const MAX_TOPICS: usize = 64;

/// The writes that a connection made through the leader of this node.
#[derive(Default)]
pub(super) struct OwnWrites {
    /// For each topic, the Lamport time of the newest message.
    messages: Vec<(String, u64)>,
    needs_read_index: bool,
}

impl OwnWrites {
    pub(super) fn remember(&mut self, topic: &str, outcome: PublishOutcome) {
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
}

impl Responder {
    /// Waits until this node has applied the connection's writes whose place in the log is unknown.
    pub(super) async fn await_own_changes(&mut self) -> Result<(), Disconnected> {
        if std::mem::take(&mut self.own_writes.needs_read_index)
            && let Some(replica) = self.clients.replica.get()
        {
            self.flush().await?;
            // Local reads must work without a leader, too.
            drop(timeout(replica.timings.read_index, replica.await_read_index()).await);
        }
        Ok(())
    }

    /// Waits until this node has applied the connection's messages to `topic`.
    pub(super) async fn await_own_writes(&self, replica: &Replica, topic: &str) {
        self.await_all_own_writes(replica, |written| written == topic)
            .await;
    }

    /// Like [`Self::await_own_writes`], but waits for all topics that `is_requested` selects.
    pub(super) async fn await_all_own_writes(&self, replica: &Replica, is_requested: impl Fn(&str) -> bool) {
        let newest = self
            .own_writes
            .messages
            .iter()
            .filter_map(|(topic, lamport)| is_requested(topic).then_some(*lamport))
            .max();
        if let Some(lamport) = newest {
            drop(timeout(replica.timings.read_index, replica.await_lamport(lamport)).await);
        }
    }
}
