//! Tests the coordinator against a replicated state in memory, without clock or network.

mod dead_letters;
mod events;
mod gaps;
mod histories;
mod leaders;
mod members;

use std::{collections::BTreeMap, time::Duration};

use wiber_protocol::{
    group_op::{GroupAction, GroupOp, GroupSettings},
    ids::LogId,
    record::{Batch, Record},
    rpc::PublishOutcome,
};
use wiber_state::{Change, GroupState, State};

use super::{
    coordinator::{Coordinator, DeliveryFailure, GroupView, Plan},
    ids::{DeliveredRecord, MemberId},
};

const TIMEOUT: Duration = Duration::from_secs(1);
const MAX_DELIVERIES: u32 = 3;

/// A group with its replicated state and its coordinator.
struct GroupFixture {
    state: State,
    index: u64,
    log_start_offset: u64,
    core: Coordinator,
    now: Duration,
}

impl GroupFixture {
    fn with_records(records: u64) -> Self {
        let mut case = Self {
            state: State::default(),
            index: 0,
            log_start_offset: 1,
            core: Coordinator::default(),
            now: Duration::ZERO,
        };
        case.publish(records);
        case.change(GroupAction::Create {
            next_offset: 1,
            settings: GroupSettings {
                ack_timeout_ms: 1_000,
                max_deliveries: MAX_DELIVERIES,
            },
        });
        case
    }

    fn apply(&mut self, records: Vec<Record>) -> Vec<PublishOutcome> {
        self.index += 1;
        let at = LogId {
            term: 1,
            index: self.index,
        };
        let batch = Batch { clock_ms: 0, records };
        self.state.apply(at, 100, &Change::Records(batch)).outcomes
    }

    fn publish(&mut self, records: u64) {
        let record = || Record {
            topic: "t".into(),
            ..Record::default()
        };
        self.apply((0..records).map(|_| record()).collect());
    }

    fn change(&mut self, action: GroupAction) -> PublishOutcome {
        let topic = match action {
            GroupAction::DeadLetter { .. } => "dead.t.g",
            _ => "t",
        };
        let op = GroupOp {
            group: "g".to_owned(),
            action,
        };
        let record = Record {
            topic: topic.into(),
            group_op: Some(op),
            ..Record::default()
        };
        self.apply(vec![record]).remove(0)
    }

    fn ack(&mut self, offset: u64) {
        let outcome = self.change(GroupAction::Ack {
            offsets: vec![offset..=offset],
        });
        assert_eq!(outcome, PublishOutcome::GroupChanged, "ack of {offset}");
    }

    /// Tells the coordinator of an acknowledgement that is not applied yet.
    fn expect_ack(&mut self, offsets: std::ops::RangeInclusive<u64>) {
        let view = Self::view(&self.state, self.log_start_offset);
        self.core.expect_ack(offsets, view);
    }

    fn group(&self) -> &GroupState {
        self.state.groups.get("t", "g").expect("the group")
    }

    fn view(state: &State, log_start_offset: u64) -> GroupView<'_> {
        let mut topic = state.topics.offsets("t");
        topic.log_start_offset = log_start_offset;
        GroupView {
            group: state.groups.get("t", "g").expect("the group"),
            topic,
        }
    }

    fn plan(&mut self) -> Plan {
        let view = Self::view(&self.state, self.log_start_offset);
        self.core.end_finished_deliveries(self.now, view);
        self.core.plan(self.now, view, |_| true)
    }

    /// Applies a plan to the replicated state, as a real node does through the log.
    fn commit(&mut self, plan: &Plan) {
        if let Some((_, last)) = plan.skip {
            self.change(GroupAction::Skip {
                next_offset: last + 1,
            });
        }
        for offset in &plan.abandoned {
            self.ack(*offset);
        }
        if !plan.deliver.is_empty() {
            let offsets = plan.uncounted_ranges();
            let outcome = self.change(GroupAction::Deliver { offsets });
            assert_eq!(outcome, PublishOutcome::GroupChanged);
        }
        for (delivered, _) in &plan.dead_letters {
            self.change(GroupAction::DeadLetter {
                topic: "t".to_owned(),
                offset: delivered.offset,
            });
        }
    }

    /// Assigns the records of a committed plan, and sends them.
    fn deliver(&mut self, plan: &Plan) -> BTreeMap<MemberId, Vec<DeliveredRecord>> {
        let assignments = self.assign(plan);
        for record in assignments.values().flatten() {
            self.core.history.unsent.remove(*record);
        }
        assignments
    }

    fn assign(&mut self, plan: &Plan) -> BTreeMap<MemberId, Vec<DeliveredRecord>> {
        let view = Self::view(&self.state, self.log_start_offset);
        self.core.deliver(self.now, view, &plan.deliver)
    }

    /// Runs one round of deliveries. Returns the offset and the delivery attempt of each record that a member received.
    fn run_delivery_round(&mut self) -> BTreeMap<MemberId, Vec<(u64, u32)>> {
        let plan = self.plan();
        self.commit(&plan);
        let assignments = self.deliver(&plan);
        let pair = |delivered: &DeliveredRecord| (delivered.offset, delivered.delivery);
        assignments
            .into_iter()
            .map(|(id, delivered)| (id, delivered.iter().map(pair).collect()))
            .collect()
    }
}
