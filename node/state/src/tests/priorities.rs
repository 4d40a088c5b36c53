//! Tests the priorities of a queue's jobs, and their own limits of attempts.

mod model;

use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    jobs::QUEUE_GROUP,
    record::{Batch, Record},
    settings::{GroupChanges, Rate},
    topic_op::TopicAction,
    upkeep::Upkeep,
    work_op::{Letter, Receipt, Verdict, WorkAction},
};

use super::{
    random_log::{record, terms, work_record},
    *,
};
use crate::{Consumer, Key};

const NACK: Verdict = Verdict::Nack {
    delay_ms: None,
    error: None,
};

/// A state in log format 5 with a group of the topic `t`.
struct Queue {
    state: State,
    key: Key,
    clock_ms: u64,
}

fn job(key: Option<&str>, priority: i8, max_deliveries: Option<u64>) -> Record {
    record("t", |extras| {
        (extras.key, extras.job_op) = (key.map(Into::into), terms(priority, max_deliveries));
    })
}

impl Queue {
    fn new(set: impl FnOnce(&mut GroupChanges)) -> Self {
        let mut queue = Self {
            state: State::default(),
            key: Key::group("t", QUEUE_GROUP),
            clock_ms: 0,
        };
        queue.change(&Change::Upkeep(Upkeep::Format(5, ClusterLimits::default())));
        queue.configure_group(set);
        queue
    }

    fn change(&mut self, change: &Change) {
        let index = self.state.next_index().max(1);
        self.state.apply(LogId { term: 1, index }, 1, change);
    }

    /// Applies `records` as one entry. Then applies empty entries until no more work is due. Returns the total number
    /// of entries.
    fn commit(&mut self, mut records: Vec<Record>) -> u64 {
        let clock_ms = self.clock_ms;
        let entries = (1..1_000).find(|_| {
            let records = std::mem::take(&mut records);
            self.change(&Change::Records(Batch { clock_ms, records }));
            let times = [self.state.consumers.next_wake_ms(), self.state.next_work_ms()];
            times.into_iter().flatten().all(|ms| ms > clock_ms)
        });
        entries.expect("the work ends")
    }

    fn restart(&mut self) {
        self.change(&Change::Upkeep(Upkeep::Seal));
        let snapshot = Snapshot::decode(&self.state.snapshot().encode().unwrap()).unwrap();
        let restored =
            State::restore(self.state.limits, snapshot, self.state.index.segments().cloned()).unwrap();
        assert_eq!(
            restored.consumers.all_as_changes(),
            self.state.consumers.all_as_changes()
        );
        assert_eq!((self.state.check(), restored.check()), (Ok(()), Ok(())));
        self.state = restored;
    }

    fn group(&self) -> &Consumer {
        self.state.consumers.get(&self.key).unwrap()
    }

    fn apply_action(&mut self, action: WorkAction) {
        self.commit(vec![work_record(&self.key, action)]);
    }

    fn apply_group_action(&mut self, action: GroupAction, mut record: Record) {
        let group = self.key.listed_name();
        record.group_op = Some(GroupOp { group, action });
        self.commit(vec![record]);
    }

    fn configure_group(&mut self, set: impl FnOnce(&mut GroupChanges)) {
        let (start, mut changes) = (Some(1), GroupChanges::default());
        changes.ack_timeout_ms = Some(3_600_000);
        set(&mut changes);
        self.apply_action(WorkAction::Define { start, changes });
    }

    fn enqueue_priorities(&mut self, key: Option<&str>, priorities: &[i8]) -> u64 {
        self.commit(
            priorities
                .iter()
                .map(|priority| job(key, *priority, None))
                .collect(),
        )
    }

    fn purge(&mut self, before: Option<u64>, key: Option<String>) {
        self.commit(vec![record("t", |extras| {
            extras.topic_op = Some(TopicAction::Purge { before, key });
        })]);
    }

    fn pull(&mut self, max: u64) -> Vec<u64> {
        let token = self.state.next_index();
        self.apply_action(WorkAction::Pull { token, max });
        let holder = self.group().holder(token).into_iter();
        holder
            .flat_map(|holder| self.group().held_deliveries(holder, 0))
            .map(|grant| grant.offset)
            .collect()
    }

    fn answer(&mut self, offset: u64, verdict: Verdict) {
        let (consumer, delivery) = (
            self.group().id,
            self.group().last_delivery(offset).unwrap().sequence,
        );
        let receipt = Receipt {
            consumer,
            offset,
            delivery,
        };
        self.apply_action(WorkAction::Answer { receipt, verdict });
    }

    /// Pulls and nacks jobs until none is left. Returns `(offset, attempts)` for each job that is then due to become a
    /// dead letter.
    fn fail_all_attempts(&mut self) -> Vec<(u64, u64)> {
        while let [offset] = self.pull(1)[..] {
            self.answer(offset, NACK);
            self.restart();
        }
        self.group()
            .due_letters(self.clock_ms)
            .map(|due| (due.offset, due.attempts))
            .collect()
    }
}

#[test]
fn lanes_take_turns_whatever_their_priorities() {
    let mut queue = Queue::new(|group| group.lanes = Some(1));
    queue.enqueue_priorities(Some("a"), &[1, 2, 2]);
    queue.enqueue_priorities(Some("b"), &[-2, 0, -1]);
    assert_eq!(queue.pull(9), [2, 5, 3, 6, 1, 4]);
}

#[test]
fn all_priorities_share_the_limits() {
    let (count, per_ms) = (2, 100);
    let mut queue = Queue::new(|group| {
        (group.rate, group.max_running) = (Some(Some(Rate { count, per_ms })), Some(Some(3)));
    });
    queue.enqueue_priorities(None, &[0, -1, 1]);
    assert_eq!(queue.pull(9), [3, 1]);
    queue.enqueue_priorities(None, &[2]);
    assert!(queue.pull(9).is_empty());
    queue.clock_ms += 101;
    assert_eq!(queue.pull(9), [4]);
}

/// In these tests, applying an entry visits at most 8 records. So finding the urgent job by scanning the backlog would
/// take thousands of entries.
#[test]
fn an_urgent_job_behind_200_000_others_starts_at_once() {
    for (backlog, urgent) in [(0, 1), (-1, 0)] {
        let mut queue = Queue::new(|_| {});
        queue.enqueue_priorities(None, &[0]);
        queue.enqueue_priorities(None, &vec![backlog; 199_999]);
        assert_eq!(queue.enqueue_priorities(None, &[urgent]), 1);
        let mut started = queue.pull(2);
        started.sort_unstable();
        assert_eq!((started, queue.pull(1)), (vec![1, 200_001], vec![2]));
        assert!(queue.group().encoded_bytes() < 2_000);
    }
}

#[test]
fn a_queue_that_is_made_anew_finds_the_priorities_that_its_filter_selects() {
    let mut queue = Queue::new(|_| {});
    for (key, priorities) in [("a", &[0; 12][..]), ("b", &[2]), ("a", &[1])] {
        queue.enqueue_priorities(Some(key), priorities);
    }
    queue.apply_group_action(GroupAction::Delete, record("t", |_| ()));
    queue.configure_group(|group| group.keys = Some("a".into()));
    // Pull twice, because the group's new key filter takes effect only once the first pull arrives.
    assert_eq!([queue.pull(2), queue.pull(2)].concat(), [14, 1]);
}

#[test]
fn other_groups_ignore_the_terms_of_a_job() {
    let mut queue = Queue::new(|_| {});
    queue.key = Key::group("t", "audit");
    queue.configure_group(|group| (group.lanes, group.max_deliveries) = (Some(1), Some(2)));
    queue.commit(vec![job(None, -1, Some(1)), job(None, 2, Some(4))]);
    assert_eq!(queue.pull(1), [1]);
    queue.answer(1, NACK);
    assert_eq!(queue.fail_all_attempts(), [(1, 2), (2, 2)]);
}

#[test]
fn a_job_keeps_its_own_limit_of_attempts_and_needs_no_lane_for_it() {
    let mut queue = Queue::new(|group| group.max_deliveries = Some(2));
    queue.commit([Some(1), None, Some(4)].map(|max| job(None, 0, max)).into());
    assert_eq!(queue.fail_all_attempts(), [(1, 1), (2, 2), (3, 4)]);
    queue.configure_group(|group| group.max_deliveries = Some(6));
    assert_eq!(queue.fail_all_attempts(), [(1, 1), (2, 6), (3, 4)]);
    assert!(!queue.state.consumers.has_lanes());
}

#[test]
fn a_redriven_job_keeps_its_terms_also_if_only_its_dead_letter_is_left() {
    for is_purged in [false, true] {
        let (mut queue, original) = (Queue::new(|_| {}), job(None, -1, Some(2)));
        queue.commit(vec![original.clone()]);
        queue.fail_all_attempts();
        let (topic, dead, offset) = ("t".to_owned(), queue.key.dead_topic(), 1);
        queue.apply_group_action(
            GroupAction::DeadLetter { topic, offset },
            Record {
                topic: dead.as_str().into(),
                ..original
            },
        );
        if is_purged {
            queue.purge(None, None);
        }
        queue.enqueue_priorities(None, &[-2, 0]);
        let scope = queue.state.topics.get(&dead).unwrap().created_index;
        queue.apply_action(WorkAction::Settle {
            redrives: true,
            scope,
            letters: vec![Letter {
                dead_offset: 1,
                offset,
            }],
        });
        queue.restart();
        assert_eq!(
            (queue.pull(9), queue.group().max_attempts(1)),
            (vec![3, 1, 2], Some(2))
        );
    }
}
