//! Guards a restore of topics against two mistakes: restoring a moment after the topic was deleted, and deleting data that
//! the backup does not contain.

use std::{collections::BTreeMap, sync::Arc};

use anyhow::ensure;
use wiber_client::{Consistency, Read, ReadFrom};
use wiber_protocol::{config::NodeSpec, rpc::PublishOutcome, topic_op::TopicAction};
use wiber_state::{Address, Change, Export, State};

use super::spool::Spool;
use crate::{backup::time_text, output::warn, topic};

/// For each requested topic, `(log index, time)` of the last deletion that removed records from it.
#[derive(Default)]
pub(super) struct Deletions(BTreeMap<Arc<str>, (u64, i64)>);

impl Deletions {
    pub(super) fn observe_entry(
        &mut self,
        topics: &[String],
        log_index: u64,
        change: &Change,
        outcomes: &[PublishOutcome],
    ) {
        let Change::Records(batch) = change else { return };
        for (record, outcome) in batch.records.iter().zip(outcomes) {
            if let PublishOutcome::TopicChanged { removed: 1.. } | PublishOutcome::Sweeping { .. } = outcome
                && record.extras().topic_op == Some(TopicAction::Delete)
                && topics.iter().any(|name| **name == *record.topic)
            {
                self.0
                    .insert(record.topic.clone(), (log_index, record.corrected_us));
            }
        }
    }

    /// Refuses to restore the topic `name` from a moment after its deletion. If the topic had new messages by that
    /// moment, only warns. An empty topic of the same name does not count, because workers recreate a deleted queue by
    /// themselves.
    ///
    /// If the restore `replaces` the present topic, also refuses a moment at which the topic was empty.
    pub(super) fn check(&self, state: &State, name: &str, replaces: bool) -> anyhow::Result<()> {
        let (topic, has_delayed) = (state.topics.existing(name), state.delayed.count_in(name) > 0);
        if let Some(&(index, time_us)) = self.0.get(name) {
            let hint = format!(
                "{name} was deleted before that moment, at {}; --before-entry {index} restores what it had then",
                time_text(time_us)
            );
            ensure!(
                has_delayed || topic.is_some_and(|of| of.last_log_index > index),
                hint
            );
            warn(&hint);
        }
        let is_empty = !has_delayed && topic.is_some_and(|of| of.records() == 0);
        ensure!(
            !(is_empty && replaces),
            "{name} is empty at that moment, so it replaces nothing; name another moment, or delete the present topic and leave out --replace"
        );
        Ok(())
    }
}

/// A deleted queue leaves its dead-letter and result topics behind. Allows the restore to replace each of them, but
/// only if the backup contains that topic's newest record.
pub(super) async fn compare_leftovers(
    nodes: &[NodeSpec],
    export: &mut Export,
    spool: &mut Spool,
) -> anyhow::Result<()> {
    let client = topic::client(nodes.to_vec());
    for (old, new) in export.companion_topics() {
        let read = Read::new(&*new, ReadFrom::Last)
            .limit(1)
            .consistency(Consistency::Strong);
        let (page, state) = (client.read_page(&read).await?, export.state());
        if let Some(newest) = page.records.last()
            && state
                .topics
                .get(&old)
                .and_then(|of| of.next_stored(newest.offset))
                == Some(newest.offset)
            && spool.load(&old, Address::Offset(newest.offset), state)?.id == newest.id
        {
            export.allow_replacing(new, page.high_watermark, newest.log_index);
        }
    }
    Ok(())
}
