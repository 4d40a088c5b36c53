//! Checks the revocation of connections. Once a call has succeeded, no late copy of the call must take effect. The
//! nodes must refuse the records of revoked connections, and accept those of other connections.
//!
//! The nodes remember a limited number of revocations, but the oracle remembers all.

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
    /// The log index at which each connection was revoked.
    indexes: Vec<u64>,
    /// The numbers of the calls that have returned success.
    succeeded: BTreeSet<u64>,
    /// The highest number of a call that has taken effect.
    last_call: u64,
}

impl Revocations {
    /// Checks the records of the entry `index`. Then removes revocations, refused records and the records of
    /// `CALL_COUNTER_TOPIC` from `batch` and `outcomes`, because the other checks do not need them.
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

    /// Returns whether the nodes are allowed to refuse this connection even if it was never revoked.
    ///
    /// The nodes remember only a limited number of revocations. Once they have forgotten some, any connection opened
    /// before the last revocation might be a revoked one.
    fn may_be_forgotten(&self, sender: Sender) -> bool {
        self.indexes.len() > STATE_LIMITS.revoked_names && self.indexes.last() > Some(&sender.opened_index)
    }

    /// Checks that a delayed duplicate of a successful call never takes effect after a later call. Each call begins
    /// after the previous one has returned, so their order is known.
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
