//! Turns a complete atomic batch into records. The conversion can take long, so it yields to other tasks after each
//! message.

use std::{collections::BTreeSet, sync::Arc};

use wiber_protocol::{pattern::Pattern, record::Record, stream_op::Rollup};
use wiber_state::MAX_WILDCARD_KEYS;

use crate::{
    clock::Moment,
    jetstream::{
        error::{ApiError, require},
        stream_target::{MessageDraft, StreamTarget},
    },
    platform::pauses::yield_if_slice_used,
    session::Session,
};

/// Limits the total [`Pattern::cost`] of matching a batch's wildcards against the stored subjects. A batch is applied
/// in one step, without a pause, so a batch above this limit is refused.
const MAX_WILDCARD_COST: u64 = 24 << 20;

/// An atomic batch whose last message has arrived.
pub(super) struct Commit {
    pub target: Arc<StreamTarget>,
    pub id: String,
    pub drafts: Vec<MessageDraft<'static>>,
    pub moment: Moment,
    pub reply: String,
}

impl Commit {
    /// Checks the messages, and returns their records.
    pub(super) async fn records(&mut self, session: &Session) -> Result<Vec<Record>, ApiError> {
        let count = self.drafts.len();
        let (mut records, mut subjects, mut cost) = (Vec::with_capacity(count), BTreeSet::new(), 0);
        for draft in std::mem::take(&mut self.drafts) {
            let draft = self.target.check_in_batch(draft, &subjects, &session.rights)?;
            cost += self.wildcard_cost(&draft, session);
            let text = "the wildcards in the expectations and rollups of the batch cover too many subjects: split the batch";
            require(cost <= MAX_WILDCARD_COST, (400, 10003), text)?;
            subjects.insert(draft.subject.to_string());
            let mut record = self
                .target
                .build_record(draft, session.broker.stamper(), &self.moment);
            record.extras.get_or_insert_default().with_next = records.len() + 1 < count;
            records.push(record);
            yield_if_slice_used().await;
        }
        Ok(records)
    }

    fn wildcard_cost(&self, draft: &MessageDraft<'_>, session: &Session) -> u64 {
        let cost_of = |subjects: &Pattern| {
            let replica = session.broker.replica().filter(|_| !subjects.is_literal())?;
            let state = replica.state();
            let keys = state
                .topics
                .get(&self.target.name)?
                .keys_with_filter_prefix(subjects, None);
            Some(keys.take(MAX_WILDCARD_KEYS).count() as u64 * subjects.cost())
        };
        let expected = draft
            .rules
            .expect_subject
            .as_ref()
            .and_then(|(subjects, _)| cost_of(subjects));
        let rolled_up = (draft.rules.rollup == Some(Rollup::Subject))
            .then(|| cost_of(&Pattern::new(&draft.subject).ok()?));
        // A rollup (a message that replaces the earlier ones of its subject) costs double, because it visits both the
        // matching keys and their records.
        expected.unwrap_or(0) + 2 * rolled_up.flatten().unwrap_or(0)
    }
}
