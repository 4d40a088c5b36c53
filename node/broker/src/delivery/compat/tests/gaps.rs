//! Tests groups on a topic in which records replace each other.

use wiber_protocol::{
    record::Extras,
    topic_op::{TopicAction, TopicSettings},
    upkeep::{ClusterLimits, Upkeep},
};
use wiber_state::GROUP_WINDOW;

use super::*;

fn record(extras: Extras) -> Record {
    Record {
        topic: "t".into(),
        extras: extras.boxed(),
        ..Record::default()
    }
}

impl GroupFixture {
    fn with_keyed_topic() -> Self {
        let mut case = Self::with_records(0);
        case.index += 1;
        let limits = Change::Upkeep(Upkeep::Limits(ClusterLimits::default()));
        case.state.apply(
            LogId {
                term: 1,
                index: case.index,
            },
            100,
            &limits,
        );
        let settings = TopicSettings {
            keep_per_key: Some(1),
            ..TopicSettings::default()
        };
        let topic_op = Some(TopicAction::Create {
            settings: (&settings).into(),
            from_one: false,
        });
        case.apply(vec![record(Extras {
            topic_op,
            ..Extras::default()
        })]);
        case
    }

    fn publish_keys(&mut self, keys: impl IntoIterator<Item = u32>) {
        let of_key = |key: u32| {
            record(Extras {
                key: Some(key.to_string()),
                ..Extras::default()
            })
        };
        self.apply(keys.into_iter().map(of_key).collect());
    }

    fn lag(&self) -> u64 {
        self.group().lag(self.state.topics.offsets("t"))
    }
}

#[test]
fn a_gap_takes_no_place_in_the_window_or_the_state() {
    let mut case = GroupFixture::with_keyed_topic();
    case.publish(1);
    case.publish_keys(vec![0; 5_000]);
    case.publish(2_000);
    assert_eq!(case.lag(), 2_002);
    let member = case.core.join(9_999);
    let offsets: Vec<_> = case.run_delivery_round()[&member]
        .iter()
        .map(|(offset, _)| *offset)
        .collect();
    assert_eq!(
        offsets,
        [1].into_iter()
            .chain(5_001..5_000 + GROUP_WINDOW)
            .collect::<Vec<_>>()
    );
    case.change(GroupAction::Ack {
        offsets: vec![2..=5_001],
    });
    assert_eq!((case.group().outstanding(), case.lag()), (GROUP_WINDOW, 2_001));
    case.ack(1);
    assert_eq!(case.group().next_offset(), 5_002);
}

#[test]
fn a_replaced_record_stays_with_its_member_but_is_not_redelivered() {
    let mut case = GroupFixture::with_keyed_topic();
    let member = case.core.join(1);
    case.publish_keys([0]);
    assert_eq!(case.run_delivery_round()[&member], [(1, 1)]);
    case.publish_keys([0]);
    assert!(case.plan().is_empty());
    case.now += TIMEOUT;
    assert_eq!(case.run_delivery_round()[&member], [(2, 1)]);
    assert_eq!((case.group().next_offset(), case.lag()), (2, 1));
    case.ack(1);
}

#[test]
fn the_state_stays_small_while_keys_change_behind_an_unacknowledged_record() {
    let mut case = GroupFixture::with_keyed_topic();
    let member = case.core.join(9_999);
    case.publish(1);
    case.run_delivery_round();
    for round in 1..=12 {
        case.publish_keys(0..500);
        assert_eq!(case.run_delivery_round()[&member].len(), 500);
        case.change(GroupAction::Ack {
            offsets: vec![2..=1 + round * 500],
        });
        assert!(case.group().outstanding() <= 3 * GROUP_WINDOW);
        assert_eq!(case.lag(), 1);
    }
    case.ack(1);
    assert_eq!(
        (case.group().next_offset(), case.group().outstanding()),
        (6_002, 0)
    );
}
