//! Reports the history of one job, and its worker's answer.

use wiber_protocol::{life::GroupLife, work::LastAnswer, work_op::Receipt};

use crate::{
    Topics,
    consumers::{consumer::Consumer, key::Key},
};

impl Consumer {
    /// Returns the history of the record at `offset` in this consumer.
    pub fn job_history(&self, key: &Key, topics: &Topics, offset: u64) -> GroupLife {
        let source = self.source(key, topics);
        let history = &self.observers.history;

        let own_key = self
            .pending()
            .get(&offset)
            .and_then(|pending| pending.key.as_deref());
        let awaited = source
            .record_key(offset, None)
            .filter(|_| self.backlog.is_skipped_and_waiting(offset, source));
        GroupLife {
            group: key.listed_name(),
            steps: history.steps_of(
                offset,
                source.topic.created_index,
                &history.outdated_errors(key, topics),
            ),
            forgotten_until_ms: history.forgotten_until_ms().map(u64::cast_signed),
            waits_for: awaited.and_then(|key| {
                Some(
                    *self
                        .pending()
                        .iter()
                        .find(|(_, pending)| pending.key.as_ref() == Some(key))?
                        .0,
                )
            }),
            holds_up: own_key.map_or(0, |key| self.backlog.count_waiting_for_key(key, source)),
        }
    }

    /// Returns the offset of the job that published the record at `offset` of `topic`. `created_index` is the log index
    /// at which `topic` was created.
    pub fn producer_of(&self, topic: &str, created_index: u64, offset: u64) -> Option<u64> {
        self.observers.history.producer_of(topic, created_index, offset)
    }

    /// Returns how the delivery with `receipt` was answered, as far as this node knows.
    pub fn last_answer(&self, receipt: Receipt) -> LastAnswer {
        if receipt.consumer == self.id {
            self.observers.answered.answer_to(receipt.delivery)
        } else {
            LastAnswer::Unknown
        }
    }
}
