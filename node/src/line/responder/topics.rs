//! Answers `TOPICS` from the state of this node.

use wiber_protocol::{
    line::{Reply, TopicLine},
    pattern::Pattern,
};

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
        self.await_all_own_writes(&replica, is_requested).await;
        let mut lines: Vec<TopicLine> = {
            let state = replica.state.read();
            let topics = state.topics.iter().filter(|(name, _)| is_requested(name));
            let mut topics: Vec<_> = topics.collect();
            topics.sort_unstable_by_key(|(name, _)| *name);
            topics.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
            let line = |(name, topic): (&str, &crate::state::Topic)| TopicLine {
                topic: name.to_owned(),
                high_watermark: topic.high_watermark,
                log_start_offset: topic.log_start_offset,
                bytes: topic.bytes(),
                ..TopicLine::default()
            };
            topics.into_iter().map(line).collect()
        };
        let rates = replica.rates.of(lines.iter().map(|line| line.topic.as_str()));
        for (line, rate) in lines.iter_mut().zip(rates) {
            line.records_per_s = rate.records_per_s;
            line.bytes_per_s = rate.bytes_per_s;
            line.write(&mut self.out);
            if self.out.len() >= FLUSH_BYTES {
                self.flush().await?;
            }
        }
        let count = lines.len() as u64;
        Reply::TopicsEnd { count }.write(&mut self.out);
        Ok(())
    }
}
