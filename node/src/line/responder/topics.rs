//! Answers `TOPICS` from the state of this node.

use std::{
    ops::{Bound, ControlFlow},
    sync::Arc,
};

use wiber_protocol::{
    line::{Reply, TopicDetails},
    pattern::Pattern,
};
use wiber_state::{Rate, State};

use super::{Disconnected, FLUSH_BYTES, Responder};

/// A listing releases the state's lock after this many names, so that a search among millions does not delay commits.
const NAMES_PER_LOCK: usize = 2_048;

/// The answer to a `TOPICS` while it is collected.
struct Page<'a> {
    pattern: Option<&'a Pattern>,
    /// The scan continues after this name.
    after: Option<Arc<str>>,
    limit: u64,
    lines: Vec<TopicDetails>,
}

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
        let mut page = Page {
            pattern: pattern.as_ref(),
            after: after.map(Arc::from),
            limit,
            lines: Vec::new(),
        };
        while page.scan(&replica.state.read(), is_requested).is_continue() {
            tokio::task::yield_now().await;
        }
        let mut lines = page.lines;
        let rates = replica.rates.of(lines.iter().map(|line| line.topic.as_str()));
        for (details, rate) in lines.iter_mut().zip(rates) {
            details.line.records_per_s = rate.records_per_s;
            details.line.bytes_per_s = rate.bytes_per_s;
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

impl Page<'_> {
    /// Looks at the next [`NAMES_PER_LOCK`] names. Breaks when the page is complete.
    fn scan(&mut self, state: &State, is_requested: impl Fn(&str) -> bool) -> ControlFlow<()> {
        let prefix = self.pattern.map_or("", Pattern::prefix);
        let is_one_topic = self.pattern.is_some_and(Pattern::is_literal);
        let start = match self.after.as_deref() {
            Some(after) if after >= prefix => Bound::Excluded(after),
            _ => Bound::Included(prefix),
        };
        for (seen, (name, topic)) in (1..).zip(state.topics.starting_at(start)) {
            if topic.exists() && is_requested(name) {
                self.lines.push(state.topic_details(name, topic, Rate::default()));
            }
            if is_one_topic || !name.starts_with(prefix) || self.lines.len() as u64 >= self.limit {
                break;
            }
            if NAMES_PER_LOCK == seen {
                self.after = Some(name.clone());
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    }
}
