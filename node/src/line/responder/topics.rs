//! Answers `TOPICS` from the state of this node.

use wiber_protocol::{line::Reply, pattern::Pattern};

use super::{Disconnected, FLUSH_BYTES, Responder};

impl Responder {
    /// Answers `TOPICS`: lists the topics that match `pattern`, sorted by name. Only names that sort after `after` are
    /// listed.
    pub(super) async fn topics(
        &mut self,
        pattern: Option<&str>,
        after: Option<&str>,
        limit: u64,
    ) -> Result<(), Disconnected> {
        let Some(replica) = self.replica() else {
            return Ok(());
        };
        self.await_caught_up(&replica).await?;
        let pattern = pattern.and_then(|pattern| Pattern::new(pattern).ok());
        let is_requested = |name: &str| {
            after.is_none_or(|after| name > after)
                && self.rights.lists(name)
                && pattern.as_ref().is_none_or(|pattern| pattern.matches(name))
        };
        self.own_writes.await_messages(&replica, is_requested).await;
        let lines = replica.topics(pattern.as_ref(), after, limit, is_requested).await;
        for details in &lines {
            details.write(&mut self.out);
            if self.out.len() >= FLUSH_BYTES {
                self.flush().await?;
            }
        }
        let count = lines.len() as u64;
        Reply::TopicsEnd { count }.write(&mut self.out);
        Ok(())
    }
}
