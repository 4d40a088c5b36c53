//! Tests random histories of a group: every record ends up either acknowledged or as a dead letter.

use proptest::prelude::*;

use super::*;

/// A random event in a group.
#[derive(Clone, Debug)]
enum RandomEvent {
    Publish(u64),
    Join(usize),
    Leave(usize),
    /// Acknowledges a record that a member holds. The number selects the record.
    Ack(usize),
    Nack(usize),
    Wait(u64),
    /// Plans the next deliveries, then commits the plan. With `Some`, a member acknowledges a record between the two
    /// steps.
    Round(Option<usize>),
    /// Replaces the coordinator, as a change of leader would. The new coordinator does not know which member holds
    /// which record.
    NewLeader,
    Purge(u64),
}

fn random_event() -> impl Strategy<Value = RandomEvent> {
    prop_oneof![
        3 => (1..20_u64).prop_map(RandomEvent::Publish),
        2 => (1..6_usize).prop_map(RandomEvent::Join),
        1 => any::<usize>().prop_map(RandomEvent::Leave),
        6 => any::<usize>().prop_map(RandomEvent::Ack),
        3 => any::<usize>().prop_map(RandomEvent::Nack),
        2 => (1..1_500_u64).prop_map(RandomEvent::Wait),
        9 => prop::option::of(any::<usize>()).prop_map(RandomEvent::Round),
        1 => Just(RandomEvent::NewLeader),
        1 => (1..30_u64).prop_map(RandomEvent::Purge),
    ]
}

/// The test's own list of which member holds which record.
#[derive(Default)]
struct DeliveryModel {
    members: BTreeMap<MemberId, usize>,
    /// Maps each offset to `(number of its newest delivery attempt, member that holds it now)`.
    last: BTreeMap<u64, (u32, Option<MemberId>)>,
}

impl DeliveryModel {
    fn held(&self) -> Vec<(u64, MemberId)> {
        let held = self.last.iter();
        held.filter_map(|(offset, (_, member))| Some((*offset, (*member)?)))
            .collect()
    }

    fn pick_held_record(&self, place: usize) -> Option<(u64, MemberId)> {
        let held = self.held();
        (!held.is_empty()).then(|| held[place % held.len()])
    }

    fn record_assignments(
        &mut self,
        assignments: &BTreeMap<MemberId, Vec<DeliveredRecord>>,
        group: &GroupState,
    ) {
        for (member, delivered) in assignments {
            for DeliveredRecord { offset, delivery } in delivered {
                let before = self.last.get(offset).map_or(0, |(number, _)| *number);
                assert!(*delivery > before, "{offset}: {delivery} after {before}");
                assert!(*delivery <= MAX_DELIVERIES, "{offset} for the {delivery}th time");
                assert!(!group.is_done(*offset), "{offset} is done");
                self.last.insert(*offset, (*delivery, Some(*member)));
            }
        }
    }

    fn check(&self, core: &Coordinator) {
        for (member, max) in &self.members {
            assert!(
                core.held_count(*member) <= *max,
                "{member} holds {}",
                core.held_count(*member)
            );
        }
    }
}

proptest! {
    #[test]
    fn every_record_is_acknowledged_or_becomes_a_dead_letter_and_no_finished_record_is_redelivered(
        steps in prop::collection::vec(random_event(), 1..120)
    ) {
        let mut case = GroupFixture::with_records(5);
        let mut ledger = DeliveryModel::default();
        for step in steps {
            match step {
                RandomEvent::Publish(records) => case.publish(records),
                RandomEvent::Join(max) => {
                    ledger.members.insert(case.core.join(max), max);
                }
                RandomEvent::Leave(at) => {
                    if let Some(member) = ledger.members.keys().nth(at % ledger.members.len().max(1)).copied() {
                        ledger.members.remove(&member);
                        case.core.leave(member);
                    }
                }
                RandomEvent::Ack(at) => {
                    if let Some((offset, _)) = ledger.pick_held_record(at) {
                        case.ack(offset);
                    }
                }
                RandomEvent::Nack(at) => {
                    if let Some((offset, member)) = ledger.pick_held_record(at) {
                        case.core.nack(member, offset);
                    }
                }
                RandomEvent::Wait(ms) => case.now += Duration::from_millis(ms),
                RandomEvent::Round(acked) => {
                    let plan = case.plan();
                    let is_too_early = |(_, failure): &(DeliveredRecord, Option<DeliveryFailure>)| failure.is_none() && case.now < TIMEOUT;
                    prop_assert!(!plan.dead_letters.iter().any(is_too_early), "{:?}", plan.dead_letters);
                    if let Some((offset, _)) = acked.and_then(|at| ledger.pick_held_record(at)) {
                        case.ack(offset);
                    }
                    case.commit(&plan);
                    let assignments = case.deliver(&plan);
                    ledger.record_assignments(&assignments, case.group());
                }
                RandomEvent::NewLeader => {
                    case.core = Coordinator::default();
                    case.now = Duration::ZERO;
                    ledger.members.clear();
                    for _ in 0..100 {
                        // Use up the first 100 member ids, so that new members do not get the ids of old ones.
                        let id = case.core.join(0);
                        case.core.leave(id);
                    }
                }
                RandomEvent::Purge(more) => {
                    let end = case.state.topics.high_watermark("t") + 1;
                    case.log_start_offset = (case.log_start_offset + more).min(end);
                }
            }
            ledger.check(&case.core);
        }
        // Finally, one member acknowledges every record that it receives. Then the group must have no records left.
        let member = case.core.join(7);
        for _ in 0..1_000 {
            case.now += TIMEOUT;
            let plan = case.plan();
            case.commit(&plan);
            let assignments = case.deliver(&plan);
            ledger.record_assignments(&assignments, case.group());
            for delivered in assignments.into_values().flatten() {
                case.ack(delivered.offset);
            }
            if case.group().next_offset() > case.state.topics.high_watermark("t") {
                break;
            }
        }
        prop_assert_eq!(case.group().next_offset(), case.state.topics.high_watermark("t") + 1);
        prop_assert_eq!(case.group().outstanding(), 0);
        let view = GroupFixture::view(&case.state, case.log_start_offset);
        case.core.end_finished_deliveries(case.now, view);
        prop_assert_eq!(case.core.held_count(member), 0);
    }
}
