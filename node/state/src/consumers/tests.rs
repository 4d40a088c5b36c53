//! Tests the decisions of the delivery engine. After each entry, the state is also encoded and restored.

mod deadlines;
mod erasing;
mod fates;
mod history;
mod lanes;
mod letters;
mod order;

use wiber_protocol::{
    group_op::{GroupAction, GroupOp, GroupSettings},
    ids::LogId,
    record::{Batch, Extras, Record},
    rpc::PublishOutcome,
    topic_op::TopicAction,
    upkeep::{ClusterLimits, Upkeep},
    work::{GroupChanges, OnExhausted, Order},
    work_op::{Expiry, Joiner, Letter, Parting, Receipt, Verdict, WorkAction, WorkOp, WorkOutcome},
};

use super::*;
use crate::{Change, Snapshot, State, StateLimits};

const TIMEOUT_MS: u64 = 1_000;
const NACK: Verdict = Verdict::Nack {
    delay_ms: None,
    error: None,
};
const REJECT: Verdict = Verdict::Reject { error: None };

/// A state with the group `g` of the topic `t`.
#[derive(Default)]
struct GroupFixture {
    state: State,
    clock_ms: u64,
}

fn record(topic: &str, extras: Extras) -> Record {
    Record {
        topic: topic.into(),
        extras: extras.boxed(),
        ..Record::default()
    }
}

fn work_record(group: &str, action: WorkAction) -> Record {
    let work_op = Some(Box::new(WorkOp {
        group: group.to_owned(),
        action,
    }));
    record(
        "t",
        Extras {
            work_op,
            ..Extras::default()
        },
    )
}

fn group_op(action: GroupAction) -> GroupOp {
    GroupOp {
        group: "g".to_owned(),
        action,
    }
}

fn full_key(letter: char) -> String {
    format!("{}{letter}", if letter.is_ascii_digit() { "n." } else { "" })
}

fn set_order_by_key(changes: &mut GroupChanges) {
    changes.order = Some(Order::Key);
}

fn expired(expiry: Expiry) -> PublishOutcome {
    PublishOutcome::Work(WorkOutcome::Expired(expiry))
}

impl GroupFixture {
    /// Creates the fixture, and publishes one record for each character of `keys`, like [`Self::publish_keys`].
    fn new(keys: &str, set: impl FnOnce(&mut GroupChanges)) -> Self {
        let mut case = Self::default();
        case.switch_to_format_3();
        case.publish_keys(keys);
        case.configure_group(set);
        case
    }

    fn switch_to_format_3(&mut self) {
        self.change(&Change::Upkeep(Upkeep::Format(3, ClusterLimits::default())));
    }

    fn change(&mut self, change: &Change) -> Vec<PublishOutcome> {
        let index = self.state.next_index().max(1);
        self.state.apply(LogId { term: 1, index }, 1, change).outcomes
    }

    /// Applies `records`. Then imitates the leader, and applies empty entries for as long as a dispatch is due.
    fn apply(&mut self, records: Vec<Record>) -> Vec<PublishOutcome> {
        let clock_ms = self.clock_ms;
        let outcomes = self.change(&Change::Records(Batch { clock_ms, records }));
        for ticks in 0.. {
            if self
                .state
                .consumers
                .next_wake_ms()
                .is_none_or(|wake_ms| wake_ms > clock_ms)
            {
                break;
            }
            assert!(ticks < 100, "the dispatch does not end");
            self.change(&Change::Records(Batch {
                clock_ms,
                records: Vec::new(),
            }));
        }
        let snapshot = Snapshot::decode(&self.state.snapshot().encode().unwrap()).unwrap();
        let restored = State::restore(StateLimits::default(), snapshot, []).unwrap();
        assert_eq!(
            restored.consumers.all_as_changes(),
            self.state.consumers.all_as_changes()
        );
        outcomes
    }

    fn apply_action(&mut self, action: WorkAction) -> PublishOutcome {
        self.apply(vec![work_record("g", action)])[0]
    }

    fn apply_legacy_action(&mut self, action: GroupAction) -> PublishOutcome {
        self.apply(vec![Record {
            group_op: Some(group_op(action)),
            ..record("t", Extras::default())
        }])[0]
    }

    fn configure_group(&mut self, set: impl FnOnce(&mut GroupChanges)) -> PublishOutcome {
        let mut changes = GroupChanges::default();
        changes.ack_timeout_ms = Some(TIMEOUT_MS);
        set(&mut changes);
        self.apply_action(WorkAction::Define {
            start: Some(1),
            changes,
        })
    }

    /// Publishes one record for each character of `keys`, with that character as its key. `-` means no key, and a digit
    /// such as `1` means the key `n.1`.
    fn publish_keys(&mut self, keys: &str) {
        let keyed = |key: char| {
            record(
                "t",
                Extras {
                    key: (key != '-').then(|| full_key(key)),
                    ..Extras::default()
                },
            )
        };
        self.apply(keys.chars().map(keyed).collect());
    }

    fn purge(&mut self, before: u64) {
        let topic_op = Some(TopicAction::Purge {
            before: Some(before),
            key: None,
        });
        self.apply(vec![record(
            "t",
            Extras {
                topic_op,
                ..Extras::default()
            },
        )]);
    }

    fn wait(&mut self, ms: u64) {
        self.clock_ms += ms;
        self.apply(Vec::new());
    }

    fn group(&self) -> &Consumer {
        self.state.consumers.get(&Key::group("t", "g")).unwrap()
    }

    fn join(&mut self, token: u64, max_in_flight: u64) {
        self.apply_action(WorkAction::Join(Joiner {
            token,
            max_in_flight,
            limit: u64::MAX,
            extends: false,
            address: None,
        }));
    }

    fn crash(&mut self, token: u64) {
        self.apply_action(WorkAction::Leave {
            token,
            parting: Parting::Left { sent: u64::MAX },
        });
    }

    /// Returns `(offset, attempt)` for each record that the member or pull `token` holds.
    fn held_records(&self, token: u64) -> Vec<(u64, u64)> {
        let grants = self
            .group()
            .holder(token)
            .into_iter()
            .flat_map(|holder| self.group().held_deliveries(holder, 0));
        grants.map(|grant| (grant.offset, grant.attempt)).collect()
    }

    fn receipt(&self, offset: u64) -> Receipt {
        Receipt {
            consumer: self.group().id,
            offset,
            delivery: self.group().pending()[&offset].delivery,
        }
    }

    fn answer(&mut self, offset: u64, verdict: Verdict) {
        let timeout_ms = self.group().attempt_deadline_ms(1, 0);
        let outcome = self.apply_action(WorkAction::Answer {
            receipt: self.receipt(offset),
            verdict,
        });
        assert_eq!(outcome, PublishOutcome::Work(WorkOutcome::Done(timeout_ms)));
    }

    /// Writes the dead letters that are due, and returns the offsets of their originals.
    fn write_dead_letters(&mut self) -> Vec<u64> {
        let offsets: Vec<_> = self
            .group()
            .due_letters(self.clock_ms)
            .map(|due_letter| due_letter.offset)
            .collect();
        for &offset in &offsets {
            let key = self.group().pending()[&offset].key.as_deref().map(str::to_owned);
            let group_op = Some(group_op(GroupAction::DeadLetter {
                topic: "t".to_owned(),
                offset,
            }));
            self.apply(vec![Record {
                group_op,
                ..record(
                    "dead.t.g",
                    Extras {
                        key,
                        ..Extras::default()
                    },
                )
            }]);
        }
        offsets
    }

    fn redrive_or_drop(&mut self, redrives: bool, dead_offset: u64, offset: u64) -> PublishOutcome {
        let scope = self.state.topics.get("dead.t.g").unwrap().created_index;
        self.apply_action(WorkAction::Settle {
            redrives,
            scope,
            letters: vec![Letter { dead_offset, offset }],
        })
    }
}

#[test]
fn the_switch_keeps_the_position_and_the_attempts_of_a_group() {
    let mut case = GroupFixture::default();
    case.publish_keys("-----");
    case.apply_legacy_action(GroupAction::Create {
        next_offset: 1,
        settings: GroupSettings::default(),
    });
    case.apply_legacy_action(GroupAction::Deliver { offsets: vec![1..=4] });
    case.apply_legacy_action(GroupAction::Deliver { offsets: vec![2..=2] });
    case.apply_legacy_action(GroupAction::Ack {
        offsets: vec![1..=1, 3..=3],
    });
    assert_eq!(
        case.configure_group(set_order_by_key),
        PublishOutcome::NeedsFormat(3)
    );
    case.switch_to_format_3();
    case.join(1, 10);
    assert_eq!(case.held_records(1), [(2, 3), (4, 2), (5, 1)]);
}

#[test]
fn a_receipt_expires_with_a_redelivery_a_seek_and_a_new_group() {
    let mut case = GroupFixture::new("-", |_| {});
    case.join(1, 1);
    let remake = |case: &mut GroupFixture| {
        case.apply_legacy_action(GroupAction::Delete);
        case.configure_group(|_| {});
        case.join(1, 1);
    };
    let changes: [(fn(&mut GroupFixture), _); 4] = [
        (remake, Expiry::Remade),
        (|case| case.answer(1, NACK), Expiry::Redelivered),
        (
            |case| _ = case.apply_legacy_action(GroupAction::Seek { next_offset: 1 }),
            Expiry::Redelivered,
        ),
        (|case| case.answer(1, Verdict::Ack), Expiry::Done),
    ];
    for (change, expiry) in changes {
        let receipt = case.receipt(1);
        change(&mut case);
        let before = case.group().clone();
        for verdict in [Verdict::Ack, NACK, Verdict::Extend, REJECT] {
            assert_eq!(
                case.apply_action(WorkAction::Answer { receipt, verdict }),
                expired(expiry)
            );
        }
        assert_eq!(*case.group(), before);
    }
}

#[test]
fn a_publish_touches_no_idle_group_and_their_number_is_limited() {
    let mut case = GroupFixture::new("", |_| {});
    let mut apply = |records| case.change(&Change::Records(Batch { clock_ms: 0, records }));
    let define = |number: usize| {
        work_record(
            &number.to_string(),
            WorkAction::Define {
                start: Some(1),
                changes: GroupChanges::default(),
            },
        )
    };
    let outcomes = apply((0..MAX_CONSUMERS).map(define).collect());
    assert_eq!(
        outcomes[MAX_CONSUMERS - 2..],
        [
            PublishOutcome::Work(WorkOutcome::Created),
            PublishOutcome::TooManyGroups
        ]
    );
    apply(vec![record("t", Extras::default())]);
    assert_eq!(
        (
            case.state.consumers.changed_count(),
            case.state.consumers.next_wake_ms()
        ),
        (0, None)
    );
}

#[test]
fn a_topic_with_many_groups_is_deleted_in_steps() {
    let mut case = GroupFixture::new("-", |_| {});
    let define = WorkAction::Define {
        start: Some(1),
        changes: GroupChanges::default(),
    };
    case.apply(
        (0..40)
            .map(|name| work_record(&name.to_string(), define.clone()))
            .collect(),
    );
    let outcome = case.apply(vec![record(
        "t",
        Extras {
            topic_op: Some(TopicAction::Delete),
            ..Extras::default()
        },
    )])[0];
    assert!(
        matches!(outcome, PublishOutcome::Sweeping { removed: 1, .. }),
        "{outcome:?}"
    );
    case.wait(0);
    case.wait(0);
    assert!(case.state.consumers.is_empty() && case.state.topics.existing("t").is_none());
}
