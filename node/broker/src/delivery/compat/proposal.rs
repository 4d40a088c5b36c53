//! Takes the deliveries and dead letters that a group's coordinator has planned, and writes them to the log.

use std::sync::Arc;

use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    record::Record,
};
use wiber_state::{DueDeadLetter, State, Topic};

use super::{
    Key,
    coordinator::{GroupView, Plan},
};
use crate::{
    delivery::letter::dead_letter,
    replica::Replica,
    write::{PublishResult, Stamper},
};

/// Maximum total size of the dead letters in one write to the log. The rest wait for a later write.
const DEAD_LETTER_BYTES: usize = 256 << 10;

/// Takes the deliveries and dead letters that one group's coordinator has planned, and writes them to the log.
#[derive(Clone)]
pub(super) struct Proposer {
    pub replica: Arc<Replica>,
    pub stamper: Arc<Stamper>,
    pub term: u64,
    pub key: Key,
    /// The [`generation`] of the group's topic: how many times a topic of that name has been deleted.
    pub generation: u64,
}

/// A plan of deliveries and dead letters that was proposed to the log, and the result of its commit.
pub(super) struct SubmittedPlan {
    pub plan: Plan,
    pub result: PublishResult,
    /// For each dead letter in the submission, the offset of its original record. The dead letters come last in the
    /// submission.
    pub dead_letters: Vec<u64>,
    /// True if a dead letter is missing because its original record could not be read.
    pub is_missing_dead_letters: bool,
}

/// Returns how many times a topic of this name has been deleted.
pub(super) fn generation(state: &State, topic: &str) -> u64 {
    state.topics.get(topic).map_or(0, Topic::generation)
}

impl Proposer {
    /// Returns whether the group's topic was deleted since this proposer was created. The result stays true even if the
    /// topic and the group were created again under the same names.
    pub(super) fn is_outdated(&self, state: &State) -> bool {
        generation(state, &self.key.0) > self.generation
    }

    /// Returns the replicated state of the group and its topic. `None` if the group was deleted.
    pub(super) fn view<'a>(&self, state: &'a State) -> Option<GroupView<'a>> {
        let (topic, group) = &self.key;
        let group = state
            .groups
            .get(topic, group)
            .filter(|_| !self.is_outdated(state))?;
        Some(GroupView {
            group,
            topic: state.topics.offsets(topic),
        })
    }

    pub(super) async fn propose(self, plan: Plan) -> SubmittedPlan {
        let mut records = Vec::new();
        if let Some((_, last)) = plan.skip {
            let next_offset = last + 1;
            records.push(self.build_op_record(GroupAction::Skip { next_offset }));
        }
        if !plan.abandoned.is_empty() {
            let offsets = plan.abandoned.iter().map(|offset| *offset..=*offset).collect();
            records.push(self.build_op_record(GroupAction::Ack { offsets }));
        }
        if !plan.deliver.is_empty() {
            // Commit the `Deliver` action even if `offsets` is empty, which means that no attempt is left to count. The
            // commit proves that this node is still the leader before it sends the records.
            let offsets = plan.uncounted_ranges();
            records.push(self.build_op_record(GroupAction::Deliver { offsets }));
        }
        let is_missing_dead_letters = self.add_dead_letters(&plan, &mut records).await;
        let dead_letters = records
            .iter()
            .filter_map(|record| match record.group_op.as_ref()?.action {
                GroupAction::DeadLetter { offset, .. } => Some(offset),
                _ => None,
            })
            .collect();
        let result = if records.is_empty() || self.is_outdated(&self.replica.state.read()) {
            PublishResult::Committed(Vec::new())
        } else {
            self.replica.publisher.commit(self.term, records).await
        };
        SubmittedPlan {
            plan,
            result,
            dead_letters,
            is_missing_dead_letters,
        }
    }

    fn build_op_record(&self, action: GroupAction) -> Record {
        let op = GroupOp {
            group: self.key.1.to_string(),
            action,
        };
        let moment = self.stamper.moment();
        self.stamper.group_op(&moment, self.key.0.clone(), op)
    }

    /// Adds the plan's dead letters to `records`, until their bodies reach [`DEAD_LETTER_BYTES`]. Skips those whose
    /// original record is deleted. Returns `true` if it had to stop because an original could not be read.
    async fn add_dead_letters(&self, plan: &Plan, records: &mut Vec<Record>) -> bool {
        let (topic, group) = &self.key;
        let mut bytes = 0;
        for (delivered, failure) in &plan.dead_letters {
            let original = match self.replica.fetch(topic, delivered.offset, 1, 1).await {
                Ok(page) => page.into_iter().next(),
                Err(crate::read::fetch::FetchError::OutOfRange { .. }) => continue,
                Err(error) => {
                    let offset = delivered.offset;
                    tracing::error!(target: "storage", "cannot move offset {offset} of {topic} to the dead-letter topic: {error}");
                    return true;
                }
            };
            let Some(original) = original.filter(|original| original.offset == delivered.offset) else {
                continue;
            };
            bytes += original.record.body.len();
            let due_letter = DueDeadLetter {
                offset: delivered.offset,
                attempts: delivered.delivery.into(),
                failure: *failure,
                error: None,
            };
            let key = wiber_state::Key::group(topic.clone(), group.clone());
            records.push(dead_letter(&self.stamper, &key, &original.record, &due_letter));
            if bytes >= DEAD_LETTER_BYTES {
                break;
            }
        }
        false
    }
}
