//! Checks that no copy of a call takes effect after the call has succeeded, and that exactly the revoked connections are refused.
//!
//! Unlike the nodes, the oracle forgets no revocation.

use std::collections::BTreeSet;

use wiber_protocol::{
    record::{Batch, Record},
    revocation::{ConnectionName, Sender},
    rpc::PublishOutcome,
    work_op::WorkAction,
};

use super::Oracle;
use crate::{count::Count, settings::STATE_LIMITS, topic_names::CALL_COUNTER_TOPIC, world::World};

#[derive(Default)]
pub(super) struct Revocations {
    names: BTreeSet<ConnectionName>,
    /// The log index of each revocation of a name.
    indexes: Vec<u64>,
    /// The numbers of the calls that have returned success.
    succeeded: BTreeSet<u64>,
    /// The highest number of a call that has taken effect.
    last_call: u64,
}

impl Revocations {
    /// Checks the records of the entry `index`. Removes the records that are irrelevant to the other checks from `batch` and
    /// `outcomes`.
    pub(super) fn check_and_filter_batch(
        &mut self,
        world: &World,
        index: u64,
        batch: &mut Batch,
        outcomes: &mut Vec<PublishOutcome>,
    ) {
        let all = std::mem::take(&mut batch.records)
            .into_iter()
            .zip(std::mem::take(outcomes));
        (batch.records, *outcomes) = all
            .filter(|(record, outcome)| !self.check_record(world, index, record, *outcome))
            .unzip();
    }

    fn check_record(&mut self, world: &World, index: u64, record: &Record, outcome: PublishOutcome) -> bool {
        let is_refused = outcome == PublishOutcome::SenderRevoked;
        match record.sender {
            Some(sender) if self.names.contains(&sender.name) => {
                world.count(Count::LateCopy);
                if !is_refused {
                    world.fail(format!(
                        "entry {index} applies a record of a revoked connection: {record:?}"
                    ));
                }
            }
            Some(sender) if is_refused && self.may_be_forgotten(sender) => world.count(Count::OldConnection),
            _ if is_refused => world.fail(format!(
                "entry {index} refuses a connection that is not revoked: {record:?}"
            )),
            _ => {}
        }
        if let Some(revocation) = &record.extras().revocation {
            self.names.extend(&revocation.names);
            self.indexes.extend(revocation.names.iter().map(|_| index));
            return true;
        }
        if *record.topic == *CALL_COUNTER_TOPIC && !is_refused {
            self.call_applied(world, index, record);
        }
        is_refused || *record.topic == *CALL_COUNTER_TOPIC
    }

    /// Returns whether this connection may have been revoked without the nodes still knowing it. That needs a
    /// revocation after the connection was opened, and more revocations than the nodes remember.
    fn may_be_forgotten(&self, sender: Sender) -> bool {
        self.indexes.len() > STATE_LIMITS.revoked_names && self.indexes.last() > Some(&sender.opened_index)
    }

    /// Checks that no copy of a successful call takes effect after a later call. Calls are sequential: each begins
    /// after the previous one has returned.
    fn call_applied(&mut self, world: &World, index: u64, record: &Record) {
        let number = match record.extras().work_op.as_ref().map(|op| &op.action) {
            Some(WorkAction::Define { changes, .. }) => changes.max_deliveries.unwrap_or(0),
            _ => return world.fail(format!("no client has sent {record:?}")),
        };
        world.count(Count::CallApplied);
        if number < self.last_call && self.succeeded.contains(&number) {
            world.fail(format!(
                "a copy of call {number} takes effect in entry {index}, after the call had succeeded and call {} had followed",
                self.last_call
            ));
        }
        self.last_call = self.last_call.max(number);
    }
}

impl Oracle {
    pub fn call_succeeded(&self, number: u64) {
        self.0.lock().revocations.succeeded.insert(number);
    }
}
