//! Tests queues, the seven job states, and how jobs end. These features need log format 4.

use std::collections::BTreeMap;

use proptest::{collection::vec, prelude::*};
use wiber_protocol::{
    jobs::{DeferScope, JobState, QueueChanges},
    settings::{Retention, Share, TopicChanges},
};

use super::*;

const HOUR_MS: u64 = 3_600_000;
const RETRY_LATER: Verdict = Verdict::Nack {
    delay_ms: Some(HOUR_MS),
    error: None,
};

fn done_outcome(count: u64) -> PublishOutcome {
    PublishOutcome::Work(WorkOutcome::Done(count))
}

impl GroupFixture {
    pub(super) fn in_format_4(keys: &str, set: impl FnOnce(&mut GroupChanges)) -> Self {
        let mut case = Self::default();
        case.switch_to_4(ClusterLimits::default());
        case.publish_keys(keys);
        case.configure_group(set);
        case
    }

    pub(super) fn queue(keep_done_ms: u64, set: impl FnOnce(&mut GroupChanges)) -> Self {
        let (mut case, mut changes) = (Self::default(), QueueChanges::default());
        case.switch_to_4(ClusterLimits::default());
        (changes.keep_done_ms, changes.group.ack_timeout_ms) = (Some(keep_done_ms), Some(TIMEOUT_MS));
        set(&mut changes.group);
        case.apply_action(WorkAction::Declare(changes));
        case
    }

    fn switch_to_4(&mut self, limits: ClusterLimits) {
        self.change(&Change::Upkeep(Upkeep::Format(4, limits)));
    }

    fn change_topic(&mut self, name: &str, action: TopicAction) {
        let topic_op = Some(action);
        self.apply(vec![record(
            name,
            Extras {
                topic_op,
                ..Extras::default()
            },
        )]);
        self.apply_due_entries();
    }

    fn set_topic(&mut self, set: impl FnOnce(&mut TopicChanges)) {
        let mut changes = TopicChanges::default();
        set(&mut changes);
        self.change_topic("t", TopicAction::Set(changes.values()));
    }

    fn purge_key(&mut self, key: &str) {
        let (before, key) = (None, Some(key.to_owned()));
        self.change_topic("t", TopicAction::Purge { before, key });
    }

    /// Imitates the leader: appends entries until no work is due.
    fn apply_due_entries(&mut self) {
        for ticks in 0.. {
            if self
                .state
                .next_work_ms()
                .is_none_or(|due_ms| due_ms > self.clock_ms)
            {
                return;
            }
            assert!(ticks < 200, "something stays due");
            self.wait(0);
        }
    }

    pub(super) fn advance_time(&mut self, ms: u64) {
        self.wait(ms);
        self.apply_due_entries();
    }

    /// Pulls, and returns the offsets.
    pub(super) fn pull_offsets(&mut self, max: u64) -> Vec<u64> {
        let token = 1_000 + self.state.next_index();
        self.apply_action(WorkAction::Pull { token, max });
        self.held_records(token)
            .into_iter()
            .map(|(offset, _)| offset)
            .collect()
    }

    fn pull_and_answer(&mut self, max: u64, verdict: &Verdict) {
        for offset in self.pull_offsets(max) {
            self.answer(offset, verdict.clone());
        }
    }

    pub(super) fn cancel(&mut self, offsets: &[u64]) -> PublishOutcome {
        let offsets = offsets.to_vec();
        self.apply_action(WorkAction::Cancel { offsets })
    }

    /// Returns the counts that are not 0.
    pub(super) fn counts(&self) -> String {
        let counts = self
            .group()
            .counts(&Key::group("t", "g"), &self.state.topics, self.clock_ms, None);
        let counts = counts.by_state().filter(|(_, count)| *count > 0);
        let words: Vec<_> = counts
            .map(|(state, count)| format!("{count} {}", state.word()))
            .collect();
        words.join(", ")
    }

    /// Lists the jobs in pages of two.
    fn list_jobs(&self, state: Option<JobState>) -> Vec<(u64, JobState)> {
        let (key, mut jobs, mut next) = (Key::group("t", "g"), Vec::new(), Some(1));
        while let Some(first) = next {
            let wanted = (state, first..=u64::MAX - 1, 2);
            next = self
                .group()
                .list_jobs(&key, &self.state.topics, self.clock_ms, wanted, &mut jobs);
        }
        jobs.iter().map(|job| (job.offset, job.state)).collect()
    }

    pub(super) fn stored_offsets(&self, name: &str) -> Vec<u64> {
        let topic = self.state.topics.get(name).into_iter();
        topic
            .flat_map(|topic| topic.records_from(0))
            .map(|(offset, _)| offset)
            .collect()
    }

    fn add_group(&mut self, name: &str, start: u64) {
        let (start, changes) = (Some(start), GroupChanges::default());
        self.apply(vec![work_record(name, WorkAction::Define { start, changes })]);
    }

    fn delete_group(&mut self, name: &str) {
        let group_op = Some(GroupOp {
            group: name.to_owned(),
            action: GroupAction::Delete,
        });
        self.apply(vec![Record {
            group_op,
            ..record("t", Extras::default())
        }]);
        self.apply_due_entries();
    }
}

#[test]
fn a_stuck_job_keeps_only_itself_and_done_ones_stay_for_their_time() {
    let mut case = GroupFixture::queue(5_000, |_| {});
    case.publish_keys("-a-b-");
    case.pull_and_answer(1, &RETRY_LATER);
    case.pull_and_answer(3, &Verdict::Ack);
    case.advance_time(4_999);
    assert_eq!(case.stored_offsets("t"), [1, 2, 3, 4, 5]);
    case.advance_time(1);
    assert_eq!(case.stored_offsets("t"), [1, 5]);
    case.pull_and_answer(1, &Verdict::Ack);
    assert_eq!(
        (case.stored_offsets("t"), case.counts()),
        (vec![1], "1 retrying, 4 done".into())
    );
}

#[test]
fn a_done_job_waits_for_other_groups_and_deleting_a_group_erases_no_undone_one() {
    let mut case = GroupFixture::queue(0, |_| {});
    case.add_group("other", 1);
    case.publish_keys("---");
    case.pull_and_answer(2, &Verdict::Ack);
    case.delete_group("g");
    assert_eq!(case.stored_offsets("t"), [1, 2, 3]);
    case.delete_group("other");
    assert_eq!(case.stored_offsets("t"), [3]);
}

#[test]
fn done_jobs_go_early_near_a_limit() {
    let mut case = GroupFixture::queue(HOUR_MS, |_| {});
    case.switch_to_4(ClusterLimits {
        tracked_records: 10,
        ..ClusterLimits::default()
    });
    for keys in ["abcdef", "ghijkl", "mnopqr"] {
        case.publish_keys(keys);
        case.pull_and_answer(6, &Verdict::Ack);
    }
    assert_eq!(case.counts(), "18 done");
    case.change(&Change::Upkeep(Upkeep::FreeDone));
    case.apply_due_entries();
    assert_eq!(case.stored_offsets("t"), [0; 0]);

    case.set_topic(|topic| topic.max_records = Some(Some(4)));
    case.publish_keys("-");
    case.pull_and_answer(1, &RETRY_LATER);
    for _ in 0..9 {
        case.publish_keys("-");
        case.pull_and_answer(1, &Verdict::Ack);
    }
    assert_eq!(case.counts(), "1 retrying, 27 done");
}

#[test]
fn a_converted_topic_lets_go_of_what_a_released_group_has_done_only_if_that_has_skipped_nothing() {
    for (skips, left) in [(false, &[3, 4][..]), (true, &[1, 2, 3, 4])] {
        let mut case = GroupFixture::new("abcd", |_| {});
        case.pull_and_answer(2, &Verdict::Ack);
        if skips {
            case.apply_legacy_action(GroupAction::Seek { next_offset: 5 });
        }
        case.switch_to_4(ClusterLimits::default());
        case.set_topic(|topic| (topic.retention, topic.keep_done_ms) = (Some(Retention::Done), Some(0)));
        assert_eq!(case.stored_offsets("t"), left);
    }
}

#[test]
fn a_converted_topic_lets_go_of_what_a_group_has_done_and_of_nothing_else() {
    let mut case = GroupFixture::in_format_4("a-b--c-", |_| {});
    case.apply_legacy_action(GroupAction::Seek { next_offset: 2 });
    case.pull_and_answer(2, &Verdict::Ack);
    case.pull_and_answer(1, &RETRY_LATER);
    case.pull_and_answer(2, &Verdict::Ack);
    case.set_topic(|topic| (topic.retention, topic.keep_done_ms) = (Some(Retention::Done), Some(0)));
    // Records without a key that were stored in log format 4 can be deleted only from the start of the topic. So some
    // records remain although they are done.
    assert_eq!(case.stored_offsets("t"), [1, 2, 4, 5, 7]);
    case.apply_legacy_action(GroupAction::Seek { next_offset: 1 });
    case.pull_and_answer(9, &Verdict::Ack);
    case.advance_time(1_000);
    assert_eq!(case.stored_offsets("t"), [0; 0]);
}

#[test]
fn old_done_records_without_a_key_go_when_a_purge_takes_the_job_before_them() {
    let mut case = GroupFixture::in_format_4("a--", |_| {});
    case.pull_and_answer(1, &RETRY_LATER);
    case.pull_and_answer(2, &Verdict::Ack);
    case.set_topic(|topic| (topic.retention, topic.keep_done_ms) = (Some(Retention::Done), Some(0)));
    assert_eq!(case.stored_offsets("t"), [1, 2, 3]);
    case.purge_key("a");
    case.advance_time(1_000);
    assert_eq!(case.stored_offsets("t"), [0; 0]);
}

#[test]
fn a_dismissal_ends_with_a_new_loss_or_after_a_day() {
    use wiber_protocol::progress::{DISMISSED_MS, Harm};
    let mut case = GroupFixture::in_format_4("---", |_| {});
    case.set_topic(|topic| topic.max_records = Some(Some(1)));
    case.apply_action(WorkAction::Dismiss {
        harms: vec![Harm::Behind, Harm::Lost],
    });
    assert_eq!(
        case.group().dismissed_warnings(2, 0),
        (vec![Harm::Lost, Harm::Behind], 0)
    );
    assert_eq!(case.group().dismissed_warnings(3, 0), (vec![Harm::Behind], 1));
    assert_eq!(
        case.group().dismissed_warnings(2, u64::MAX - DISMISSED_MS),
        (vec![Harm::Lost], 0)
    );
}

#[test]
fn a_declaration_leaves_an_existing_topic_alone() {
    let mut case = GroupFixture::in_format_4("-", |_| {});
    case.delete_group("g");
    let outcome = case.apply_action(WorkAction::Declare(QueueChanges::default()));
    assert_eq!(outcome, PublishOutcome::Work(WorkOutcome::Created));
    assert_eq!(case.state.topics.get("t").unwrap().settings(), None);
    assert_eq!(
        (
            case.group().definition.settings.max_deliveries,
            case.pull_offsets(1)
        ),
        (10, vec![1])
    );
}

#[test]
fn an_open_dead_letter_stays_and_a_settled_one_goes() {
    let mut case = GroupFixture::queue(0, |_| {});
    case.publish_keys("---");
    case.pull_and_answer(3, &REJECT);
    case.write_dead_letters();
    assert_eq!(
        (case.stored_offsets("t"), case.counts()),
        (vec![], "3 dead".into())
    );
    assert_eq!(case.list_jobs(None).len(), 3);
    case.redrive_or_drop(false, 1, 1);
    case.redrive_or_drop(true, 3, 3);
    assert_eq!(case.counts(), "1 waiting, 1 dead, 1 cancelled");
    assert_eq!(case.stored_offsets("dead.t.g"), [2, 3]);
    case.pull_and_answer(1, &Verdict::Ack);
    assert_eq!(case.stored_offsets("dead.t.g"), [2]);
    case.change_topic("dead.t.g", TopicAction::Delete);
    assert_eq!(case.counts(), "1 done, 2 cancelled");
}

#[test]
fn a_purge_cancels_redriven_jobs_and_lets_a_running_one_finish() {
    let mut case = GroupFixture::queue(0, set_order_by_key);
    case.publish_keys("abcd");
    case.pull_and_answer(4, &REJECT);
    case.write_dead_letters();
    for offset in 1..=3 {
        case.redrive_or_drop(true, offset, offset);
    }
    case.pull_offsets(1);
    case.purge_key("b");
    assert_eq!(case.counts(), "1 waiting, 1 running, 1 dead, 1 cancelled");
    case.purge(9);
    case.answer(1, Verdict::Ack);
    assert_eq!(
        (case.pull_offsets(9), case.counts()),
        (vec![], "1 dead, 1 done, 2 cancelled".into())
    );
    assert_eq!(case.stored_offsets("dead.t.g"), [4]);
}

#[test]
fn a_dead_job_to_which_the_group_is_moved_back_is_only_waiting() {
    let mut case = GroupFixture::queue(HOUR_MS, |_| {});
    case.publish_keys("---");
    case.pull_and_answer(2, &REJECT);
    case.write_dead_letters();
    case.apply_legacy_action(GroupAction::Seek { next_offset: 2 });
    assert_eq!(case.counts(), "2 waiting, 1 dead");
    case.pull_and_answer(2, &Verdict::Ack);
    case.redrive_or_drop(true, 2, 2);
    assert_eq!(case.counts(), "1 dead, 2 done");
    case.publish_keys("-");
    case.cancel(&[4]);
    case.apply_legacy_action(GroupAction::Seek { next_offset: 3 });
    assert_eq!(case.counts(), "1 waiting, 1 dead, 1 cancelled");
}

#[test]
fn deleted_jobs_are_listed_before_and_after_the_group_passes_them() {
    let mut case = GroupFixture::queue(0, |_| {});
    case.publish_keys("---a-a-");
    case.set_topic(|topic| topic.max_records = Some(Some(5)));
    case.purge_key("a");
    for _ in 0..2 {
        let offsets = |state| {
            case.list_jobs(Some(state))
                .iter()
                .map(|job| job.0)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            [JobState::Lost, JobState::Cancelled].map(offsets),
            [[1, 2], [4, 6]]
        );
        case.pull_and_answer(9, &Verdict::Ack);
    }
    case.delete_group("g");
    case.add_group("g", 1);
    assert_eq!(case.list_jobs(None), []);
}

#[test]
fn a_setting_that_would_change_very_many_retrying_jobs_is_refused() {
    let mut case = GroupFixture::in_format_4(&"-".repeat(65), |_| {});
    while !case.list_jobs(Some(JobState::Waiting)).is_empty() {
        case.pull_and_answer(8, &RETRY_LATER);
    }
    let refused = PublishOutcome::Work(WorkOutcome::TooManyRetrying);
    assert_eq!(
        [
            case.configure_group(set_order_by_key),
            case.configure_group(|group| group.max_deliveries = Some(1))
        ],
        [refused; 2]
    );
    assert_eq!(
        case.configure_group(|group| group.max_deliveries = Some(2)),
        done_outcome(0)
    );
    case.cancel(&[1]);
    assert_eq!(case.configure_group(set_order_by_key), done_outcome(0));
}

#[test]
fn a_done_job_waits_only_for_the_groups_whose_filters_select_it() {
    let mut case = GroupFixture::queue(0, |_| {});
    let mut changes = GroupChanges::default();
    changes.keys = Some("b".into());
    case.apply(vec![work_record(
        "other",
        WorkAction::Define {
            start: Some(1),
            changes,
        },
    )]);
    case.publish_keys("ab-");
    case.pull_and_answer(3, &Verdict::Ack);
    assert_eq!(case.stored_offsets("t"), [2]);
}

#[test]
fn a_released_group_that_has_repeated_as_many_jobs_as_it_has_skipped_gives_up_none() {
    let mut case = GroupFixture::new("abcd", |_| {});
    for next_offset in [1, 5] {
        case.pull_and_answer(2, &Verdict::Ack);
        case.apply_legacy_action(GroupAction::Seek { next_offset });
    }
    case.switch_to_4(ClusterLimits::default());
    case.set_topic(|topic| (topic.retention, topic.keep_done_ms) = (Some(Retention::Done), Some(0)));
    assert_eq!(case.stored_offsets("t"), [1, 2, 3, 4]);
}

#[test]
fn a_conversion_lets_go_of_settled_dead_letters_while_a_redriven_job_waits() {
    let mut case = GroupFixture::in_format_4("---", |_| {});
    case.pull_and_answer(3, &REJECT);
    case.write_dead_letters();
    case.redrive_or_drop(false, 1, 1);
    case.redrive_or_drop(true, 2, 2);
    case.set_topic(|topic| (topic.retention, topic.keep_done_ms) = (Some(Retention::Done), Some(0)));
    assert_eq!(case.stored_offsets("dead.t.g"), [2, 3]);
}

#[test]
fn a_purge_cancels_and_a_limit_loses_without_a_visit_to_an_idle_group() {
    let mut case = GroupFixture::in_format_4("--", |_| {});
    case.pull_and_answer(2, &Verdict::Ack);
    case.set_topic(|topic| topic.max_age_ms = Some(Some(1_000)));
    case.publish_keys("---");
    let before = case.group().clone();
    case.advance_time(1_000);
    assert_eq!((case.counts(), case.group()), ("2 done, 3 lost".into(), &before));
    assert_eq!(case.list_jobs(Some(JobState::Lost)).len(), 3);
    case.publish_keys("aab-");
    case.purge_key("a");
    case.advance_time(1_000);
    assert_eq!(case.counts(), "2 done, 2 cancelled, 5 lost");
    case.apply_legacy_action(GroupAction::Seek { next_offset: 1 });
    assert_eq!(case.counts(), "");
}

#[test]
fn a_replaced_job_is_cancelled_although_done_records_have_expired() {
    let mut case = GroupFixture::in_format_4("a", |_| {});
    case.pull_and_answer(1, &Verdict::Ack);
    case.set_topic(|topic| (topic.keep_per_key, topic.max_age_ms) = (Some(Some(1)), Some(Some(1_000))));
    case.advance_time(1_000);
    case.publish_keys("bb");
    case.advance_time(1_000);
    assert_eq!(case.counts(), "1 done, 1 cancelled, 1 lost");
}

#[test]
fn the_jobs_behind_very_many_keys_are_counted_without_a_visit_to_each() {
    let mut case = GroupFixture::in_format_4("", set_order_by_key);
    let keys: String = ('\u{1000}'..'\u{3010}').flat_map(|key| [key; 3]).collect();
    let mut apply = |records| case.change(&Change::Records(Batch { clock_ms: 0, records }));
    let extras = |key: char| Extras {
        key: Some(key.into()),
        ..Extras::default()
    };
    apply(keys.chars().map(|key| record("t", extras(key))).collect());
    apply(
        (1..=4_000)
            .map(|token| work_record("g", WorkAction::Pull { token, max: 9 }))
            .collect(),
    );
    case.wait(0);
    assert_eq!(case.counts(), "16416 waiting, 8208 running");
}

#[test]
fn a_group_that_keeps_up_loses_none_of_the_records_that_its_filter_skips() {
    let mut case = GroupFixture::in_format_4("xax", |group| group.keys = Some("a".into()));
    case.set_topic(|topic| topic.max_records = Some(Some(3)));
    case.pull_and_answer(1, &Verdict::Ack);
    case.publish_keys("xxxxxxa");
    assert_eq!(case.list_jobs(Some(JobState::Waiting)), [(10, JobState::Waiting)]);
    assert!(!case.counts().contains("lost"), "{}", case.counts());
    case.publish_keys("xxx");
    assert!(case.counts().ends_with("1 done, 1 lost"), "{}", case.counts());
}

#[test]
fn a_deleted_job_frees_its_key_at_once_unless_it_runs() {
    let mut case = GroupFixture::in_format_4("abc", set_order_by_key);
    assert_eq!(case.pull_offsets(3), [1, 2, 3]);
    case.answer(1, RETRY_LATER);
    case.change_topic(
        "t",
        TopicAction::Purge {
            before: None,
            key: None,
        },
    );
    case.publish_keys("abc");
    assert_eq!(case.counts(), "3 waiting, 2 running, 1 cancelled");
    assert_eq!(case.pull_offsets(3), [4]);
    case.answer(2, Verdict::Ack);
    assert_eq!(case.pull_offsets(3), [5]);
    case.advance_time(TIMEOUT_MS);
    assert_eq!(case.counts(), "1 waiting, 2 retrying, 1 done, 2 cancelled");
}

#[test]
fn a_cancelled_job_that_runs_keeps_its_key_until_its_answer() {
    let mut case = GroupFixture::queue(0, set_order_by_key);
    case.publish_keys("aaab");
    case.join(1, 1);
    let receipt = case.receipt(1);
    assert_eq!(
        [case.cancel(&[1, 2, 4, 9]), case.cancel(&[1, 2])],
        [done_outcome(3), done_outcome(0)]
    );
    assert_eq!(
        (case.counts(), case.stored_offsets("t")),
        ("1 waiting, 3 cancelled".into(), vec![1, 3])
    );
    for (verdict, held) in [(Verdict::Extend, 1), (Verdict::Ack, 3)] {
        let outcome = case.apply_action(WorkAction::Answer { receipt, verdict });
        assert_eq!(
            (outcome, case.held_records(1)),
            (expired(Expiry::Cancelled), vec![(held, 1)])
        );
    }
    assert_eq!(
        (case.counts(), case.stored_offsets("t")),
        ("1 running, 3 cancelled".into(), vec![3])
    );
}

#[test]
fn a_deferred_job_keeps_its_attempts_and_can_hold_back_the_group() {
    let mut case = GroupFixture::in_format_4("--", |group| group.max_deliveries = Some(1));
    case.join(1, 1);
    let defer = |scope| Verdict::Defer { delay_ms: 500, scope };
    case.answer(1, defer(DeferScope::Job));
    case.answer(2, defer(DeferScope::Group));
    case.publish_keys("-");
    case.advance_time(499);
    assert_eq!(
        (case.held_records(1), case.counts()),
        (vec![], "1 waiting, 2 retrying".into())
    );
    case.advance_time(1);
    assert_eq!(case.held_records(1), [(1, 1)]);
}

#[test]
fn a_paused_group_delivers_nothing_and_run_makes_a_retry_due() {
    let mut case = GroupFixture::in_format_4("--", |_| {});
    case.join(1, 1);
    case.configure_group(|group| group.paused = Some(true));
    case.answer(1, RETRY_LATER);
    let (offsets, resumes) = (vec![1, 1, 2], false);
    assert_eq!(
        case.apply_action(WorkAction::Run { offsets, resumes }),
        done_outcome(1)
    );
    assert_eq!((case.held_records(1), case.pull_offsets(1)), (vec![], vec![]));
    case.configure_group(|group| group.paused = Some(false));
    assert_eq!(case.held_records(1), [(1, 2)]);
}

#[test]
fn the_jitter_spreads_retries_and_a_third_timeout_waits_for_the_backoff() {
    let mut case = GroupFixture::queue(0, |_| {});
    let delays: Vec<_> = (1..200)
        .map(|offset| case.group().backoff_ms(offset, 1))
        .collect();
    assert!(delays.iter().all(|ms| (1_000..1_250).contains(ms)));
    assert!(delays.iter().any(|ms| *ms < 1_020) && delays.iter().any(|ms| *ms > 1_230));
    case.configure_group(|group| group.jitter = Some(Share::ZERO));
    case.publish_keys("-");
    for _ in 0..3 {
        assert_eq!(case.pull_offsets(1), [1]);
        case.advance_time(TIMEOUT_MS);
    }
    case.advance_time(29_999);
    assert_eq!(case.pull_offsets(1), [0; 0]);
    case.advance_time(1);
    assert_eq!(case.pull_offsets(1), [1]);
}

/// A reference model of the jobs' states, derived from the requests and the stored records.
#[derive(Default)]
struct Model {
    ends: BTreeMap<u64, JobState>,
    /// For each job that was cancelled or deleted while it ran: the state that it will end in, unless its worker
    /// acknowledges it.
    fates: BTreeMap<u64, JobState>,
}

impl Model {
    /// Runs `change`, and notes `fate` as the expected end state of each unfinished job whose record it deletes. If
    /// `fate` is `None`, deleting an unfinished job fails the test.
    fn track_deletions(
        &mut self,
        case: &mut GroupFixture,
        fate: Option<JobState>,
        change: impl FnOnce(&mut GroupFixture, &mut Self),
    ) {
        let (mut before, end) = (case.stored_offsets("t"), case.state.topics.next_offset("t"));
        change(case, self);
        case.apply_due_entries();
        before.extend(end..case.state.topics.next_offset("t"));
        let after = case.stored_offsets("t");
        for offset in before
            .into_iter()
            .filter(|of| !after.contains(of) && !self.ends.contains_key(of))
        {
            self.fates
                .entry(offset)
                .or_insert(fate.expect("a job that has not ended is deleted"));
        }
    }

    fn apply_random_step(&mut self, case: &mut GroupFixture, (kind, number): (u8, u64), is_replacing: bool) {
        let offset = case.state.topics.high_watermark("t").saturating_sub(number);
        let running = case.list_jobs(Some(JobState::Running));
        let running = running
            .iter()
            .cycle()
            .nth(number.try_into().unwrap())
            .map(|(offset, _)| *offset);
        let key = ["a", "1", "2", "-"][usize::try_from(number % 4).unwrap()];
        let fate = match kind {
            0..6 => is_replacing.then_some(JobState::Cancelled),
            17 | 18 => Some(JobState::Cancelled),
            19 => Some(JobState::Lost),
            _ => None,
        };
        self.track_deletions(case, fate, |case, model| match (kind, running) {
            (0..6, _) => case.publish_keys(key),
            (6..9, _) => _ = case.pull_offsets(1 + number % 3),
            (9..11, Some(offset)) => {
                case.answer(offset, Verdict::Ack);
                model.fates.remove(&offset);
                model.ends.insert(offset, JobState::Done);
            }
            (11, Some(offset)) => case.answer(offset, NACK),
            (12, Some(offset)) => case.answer(offset, RETRY_LATER),
            (13, Some(offset)) => {
                let (delay_ms, scope) = (number * 100, DeferScope::Job);
                case.answer(offset, Verdict::Defer { delay_ms, scope });
            }
            (14, _) => case.advance_time(number * 200),
            (15, _) => {
                let (offsets, resumes) = (case.group().retrying_in(0..u64::MAX, 99).0, true);
                case.apply_action(WorkAction::Run { offsets, resumes });
            }
            (16, _) if case.cancel(&[offset]) == done_outcome(1) => {
                model.fates.remove(&offset);
                assert_eq!(model.ends.insert(offset, JobState::Cancelled), None);
            }
            (17, _) => case.purge_key(&key.chars().map(full_key).collect::<String>()),
            (18, _) => case.change_topic(
                "t",
                TopicAction::Purge {
                    before: Some(offset),
                    key: None,
                },
            ),
            (19, _) => {
                case.set_topic(|topic| topic.max_records = Some(Some(number + 1)));
                case.set_topic(|topic| topic.max_records = Some(None));
            }
            (20, _) => {
                let most = (number > 5).then_some(2);
                case.configure_group(|group| {
                    (group.lanes, group.max_running) = (Some(number % 3), Some(most));
                });
            }
            _ => {}
        });
        // One entry might not have been enough to update the consumers after the deletion. The remaining work runs
        // within a second, so advance the clock by that much.
        if case.state.next_work_ms().is_some() && fate.is_some() {
            self.track_deletions(case, None, |case, _| case.advance_time(1_000));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]
    #[test]
    fn the_counts_and_the_list_agree_with_the_fate_of_each_job(
        steps in vec((0_u8..21, 0_u64..8), 1..90),
        [is_queue, has_order, is_replacing, keeps] in any::<[bool; 4]>(),
    ) {
        let set = |group: &mut GroupChanges| {
            (group.order, group.max_deliveries) = (has_order.then_some(Order::Key), Some(1_000));
        };
        let mut case = if is_queue { GroupFixture::queue(u64::from(keeps) * 1_500, set) } else { GroupFixture::in_format_4("", set) };
        case.publish_keys("-");
        case.set_topic(|topic| topic.keep_per_key = Some(is_replacing.then_some(2)));
        let mut model = Model::default();
        for step in steps {
            model.apply_random_step(&mut case, step, is_replacing);
            let counts = case.group().counts(&Key::group("t", "g"), &case.state.topics, case.clock_ms, None);
            let running = case.list_jobs(Some(JobState::Running));
            let deleted = model.fates.iter().filter(|(offset, _)| !running.contains(&(**offset, JobState::Running)));
            for (state, count) in counts.by_state() {
                let ended = model.ends.iter().chain(deleted.clone()).filter(|(_, of)| **of == state).count();
                let expected = if state < JobState::Done { case.list_jobs(Some(state)).len() } else { ended };
                prop_assert_eq!(count, expected as u64, "{:?} of {}", state, case.counts());
            }
            for (offset, state) in case.list_jobs(None).into_iter().filter(|(_, state)| *state > JobState::Done) {
                let end = model.ends.get(&offset).or(model.fates.get(&offset));
                prop_assert!(end.is_some_and(|end| *end > JobState::Done), "{} is listed as {:?}", offset, state);
            }
            let sum: u64 = counts.by_state().map(|(_, count)| count).sum();
            prop_assert_eq!(sum, case.state.topics.high_watermark("t"));
        }
        if is_queue {
            case.advance_time(5_000);
            prop_assert!(case.stored_offsets("t").iter().all(|offset| !model.ends.contains_key(offset)));
        }
    }
}
