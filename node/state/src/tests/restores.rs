//! Tests that topics from random logs are the same after a restore, and then behave in the same way.

use std::collections::BTreeMap;

use wiber_protocol::{
    job::JobFilter,
    record::Origin,
    topic_op::TopicAction,
    work::GroupChanges,
    work_op::{Receipt, Verdict, WorkAction},
};

use super::{
    random_log::{self, RandomLog, work_record},
    *,
};
use crate::mutant::Mutant;

/// The records of a log, as a reader finds them.
#[derive(Clone, Default)]
pub(super) struct Records(BTreeMap<(Arc<str>, Address), Record>);

impl Records {
    pub(super) fn add_entry(&mut self, log_index: u64, change: &Change, outcomes: &[PublishOutcome]) {
        let Change::Records(batch) = change else { return };
        for (ordinal, (record, outcome)) in (0..).zip(batch.records.iter().zip(outcomes)) {
            let address = match outcome {
                PublishOutcome::Published { offset, .. } => Address::Offset(*offset),
                _ => Address::Delayed(Origin { log_index, ordinal }),
            };
            self.0.insert((record.topic.clone(), address), record.clone());
        }
    }

    pub(super) fn get(&self, topic: &str, address: Address) -> &Record {
        &self.0[&(topic.into(), address)]
    }
}

/// A test `RestoreIo` that reads from `Records`, and passes each batch to a function instead of sending it.
pub(super) struct CallbackRestoreIo<'a, F>(pub &'a Records, pub F);

impl<F: FnMut(Vec<Record>) -> Result<(), String>> RestoreIo for CallbackRestoreIo<'_, F> {
    type Error = String;

    fn load(&mut self, topic: &str, address: Address) -> Result<Record, String> {
        Ok(self.0.get(topic, address).clone())
    }

    fn send(&mut self, records: Vec<Record>) -> Result<(), String> {
        self.1(
            Batch::decode(Batch { clock_ms: 0, records }.encode())
                .unwrap()
                .records,
        )
    }
}

fn commit(state: &mut State, after_ms: u64, records: Vec<Record>) -> Vec<PublishOutcome> {
    let (log_id, clock_ms) = (
        LogId {
            term: 1,
            index: state.next_index(),
        },
        state.clock_ms + after_ms,
    );
    let outcomes = state
        .apply(log_id, 1, &Change::Records(Batch { clock_ms, records }))
        .outcomes;
    assert_eq!(state.check(), Ok(()));
    outcomes
}

fn apply_due_entries(state: &mut State) {
    commit(state, 0, Vec::new());
    while state
        .next_work_ms()
        .into_iter()
        .chain(state.consumers.next_wake_ms())
        .any(|ms| ms <= state.clock_ms)
    {
        commit(state, 0, Vec::new());
    }
}

/// Restores `export` into `target`. Fails with "stopped" after `most` batches, if more remain.
///
/// Sends every batch twice, to check that the repeat is ignored. Reloads `target` from its snapshot after every fifth
/// batch. Each attempt to apply a new batch advances the clock by `step_ms`.
fn restore(
    export: &Export,
    records: &Records,
    target: &mut State,
    (token, step_ms, mut most): (u64, u64, u64),
) -> Result<(), String> {
    assert_eq!(
        commit(target, 0, vec![export.begin_record(token, true)]),
        [PublishOutcome::TopicChanged { removed: 0 }]
    );
    let begun = target.restores.begin_info(token).unwrap();
    let send = |batch: Vec<Record>| {
        most = most.checked_sub(1).ok_or("stopped")?;
        while commit(target, step_ms, batch.clone()).contains(&PublishOutcome::TopicBusy) {}
        if most.is_multiple_of(5) {
            *target = State::restore(
                target.limits,
                Snapshot::decode(&target.snapshot().encode().unwrap()).unwrap(),
                [],
            )
            .unwrap();
        }
        let again = commit(target, 0, batch);
        again
            .iter()
            .all(|of| *of == PublishOutcome::Duplicate { offset: 0 })
            .then_some(())
            .ok_or(format!("a repeated request is applied again: {again:?}"))
    };
    export.send(token, begun, &mut CallbackRestoreIo(records, send))?;
    apply_due_entries(target);
    Ok(())
}

/// Makes the topic `name` carry out its pending deletions now, including those after `keep_done`. A restored topic does
/// so at once. Without this call, the original topic would lag behind, and the two would compare as different.
fn catch_up_with_deletions(state: &mut State, name: &str) {
    state.streams.reviews.insert(name.into(), 0);
    if let Some(number) = state.jobs.register_number(name) {
        state
            .jobs
            .edit(number, |register| register.schedule_review(0..u64::MAX));
    }
    apply_due_entries(state);
}

fn groups(state: &State, name: &str) -> Vec<Key> {
    state
        .consumers
        .of_topic(Key::group(name, ""))
        .map(|(key, _)| key.clone())
        .collect()
}

/// Describes everything that clients can observe about a topic, as lines of text. Times are relative to the state's
/// current clock.
fn describe(state: &State, name: &str) -> Vec<String> {
    let (now_ms, mut lines) = (state.clock_ms, Vec::new());
    let left = |due| {
        if let DueTime::ClockMs(ms) = due
            && due != DueTime::NEVER
        {
            DueTime::ClockMs(ms.saturating_sub(now_ms))
        } else {
            due
        }
    };
    let dead = groups(state, name).into_iter().map(|key| key.dead_topic());
    for topic in dead
        .chain([name.to_owned()])
        .filter_map(|name| state.topics.existing(&name))
    {
        lines.push(format!(
            "{:?}",
            (topic.log_start_offset, topic.high_watermark, topic.settings())
        ));
        let now_ms = now_ms + topic.clock_lead_ms(state.streams.time.downtime_ms);
        lines.extend(topic.records_from(0).map(|(offset, row)| {
            let expiry = row
                .filter(|row| row.ttl_ms > 0)
                .map(|row| row.clock_ms + row.ttl_ms - now_ms);
            format!(
                "{offset} {expiry:?} {:?}",
                row.map_or_default(|row| (row.key(), row.terms))
            )
        }));
    }
    lines.extend(
        state
            .delayed
            .of_topic(name, "")
            .map(|(id, of)| format!("{id} {:?}", left(of.due))),
    );
    for key in groups(state, name) {
        let group = state.consumers.get(&key).unwrap();
        let counts = group.counts(&key, &state.topics, now_ms, None);
        lines.push(format!(
            "{:?}",
            (
                &key.name,
                &group.definition,
                counts.retrying,
                counts.dead,
                counts.done
            )
        ));
        for offset in 0..=state.topics.high_watermark(name) {
            let open = group.open_job(&key, &state.topics, offset, now_ms);
            lines.extend(open.map(|job| {
                format!(
                    "{offset} {:?}",
                    (
                        job.state,
                        job.attempt,
                        job.next_attempt_ms
                            .map(|ms| ms.cast_unsigned().saturating_sub(now_ms))
                    )
                )
            }));
        }
    }
    let mut next = state.jobs.has_queue(name).then_some([u64::MAX; 3]);
    while let Some(position) = next {
        let found;
        (found, next) = state.search_jobs(name, &JobFilter::default(), (position, 100), now_ms);
        lines.extend(found.into_iter().map(|(job, _)| {
            let notes = (
                job.result == StoredResult::None,
                job.errors.iter().map(Option::is_some).collect::<Vec<_>>(),
            );
            format!("{:?} {notes:?} {:?}", job.details, job.due.map(left))
        }));
    }
    lines
}

/// Resumes each group without its rate limits, and acknowledges all jobs that it delivers. Returns the attempts that
/// each group has made.
fn ack_all_jobs(state: &mut State, name: &str) -> Vec<String> {
    let mut attempts = Vec::new();
    for key in groups(state, name) {
        let mut changes = GroupChanges::default();
        (changes.paused, changes.lanes, changes.rate) = (Some(false), Some(0), Some(None));
        commit(
            state,
            0,
            vec![work_record(&key, WorkAction::Define { start: None, changes })],
        );
        commit(
            state,
            0,
            vec![work_record(
                &key,
                WorkAction::Run {
                    offsets: Vec::new(),
                    resumes: true,
                },
            )],
        );
        let mut idle = 0;
        while idle < 30 {
            let token = state.next_index();
            commit(
                state,
                0,
                vec![work_record(&key, WorkAction::Pull { token, max: 50 })],
            );
            let group = state.consumers.get(&key).unwrap();
            let grants: Vec<_> = group
                .holder(token)
                .into_iter()
                .flat_map(|pull| group.held_deliveries(pull, 0))
                .collect();
            idle = if grants.is_empty() { idle + 1 } else { 0 };
            attempts.extend(
                grants
                    .iter()
                    .map(|grant| format!("{} {} {}", key.name, grant.offset, grant.attempt)),
            );
            let receipts = grants.iter().map(|grant| Receipt {
                consumer: group.id,
                offset: grant.offset,
                delivery: grant.sequence,
            });
            let answers = receipts
                .map(|receipt| {
                    work_record(
                        &key,
                        WorkAction::Answer {
                            receipt,
                            verdict: Verdict::Ack,
                        },
                    )
                })
                .collect();
            commit(state, 0, answers);
        }
    }
    attempts.sort();
    attempts
}

fn compare(expected: &[String], found: &[String]) -> Result<(), String> {
    let differs = (0..expected.len().max(found.len()))
        .map(|at| (expected.get(at), found.get(at)))
        .find(|(a, b)| a != b);
    differs.map_or(Ok(()), |(expected, found)| {
        Err(format!("{found:?} differs from its original {expected:?}"))
    })
}

/// Returns the number of jobs that ran after the restore.
fn run(seed: u64) -> Result<usize, String> {
    let (mut log, name) = match seed % 6 {
        1 => (RandomLog::new(seed), "t"),
        3 => (RandomLog::about_jobs(seed), "S"),
        5 => (RandomLog::new(seed), "S"),
        _ => (RandomLog::about_queue(seed), "S"),
    };
    let mut records = Records::default();
    // For half of the seeds, stop the log at almost any point, so that the backup may have any log format.
    for index in 0..1_100 - log.random_below(if seed.is_multiple_of(2) { 250 } else { 1_090 }) {
        let change = log.next_change();
        records.add_entry(index, &change, &log.apply(&change).outcomes);
    }
    let Ok(export) = Export::new(
        log.state.clone(),
        vec![(name.into(), "new".into())],
        log.random_below(200),
    ) else {
        return Ok(0);
    };
    let (mut source, mut target) = (export.state().clone(), schedules::state_in_format(5));
    let declare = |name| {
        work_record(
            &Key::queue(name),
            WorkAction::Declare(wiber_protocol::jobs::QueueChanges::default()),
        )
    };
    commit(
        &mut target,
        log.pick([5, 1_000_000]).unwrap(),
        ["other", "new"].map(declare).into(),
    );

    // Restore three times. The first restore goes into a clone and is slow, so that records expire meanwhile. The
    // second is left half done. The third runs to its end, and its result is compared with the source.
    restore(&export, &records, &mut target.clone(), (1, 150, u64::MAX))?;
    drop(restore(
        &export,
        &records,
        &mut target,
        (2, 0, log.random_below(40)),
    ));
    restore(&export, &records, &mut target, (3, 0, u64::MAX))?;
    catch_up_with_deletions(&mut source, name);
    let mut ran = Vec::new();
    // Skip the comparison for a stream with NATS consumers and `retention: done`, because some of its done messages are
    // kept only for those consumers.
    if source.consumers.nats_consumer_count(name) == 0
        || !source.topics.get(name).is_some_and(Topic::deletes_done)
    {
        compare(&describe(&source, name), &describe(&target, "new"))?;
        if !source.streams.deletes_consumed(name) {
            ran = ack_all_jobs(&mut target, "new");
            compare(&ack_all_jobs(&mut source, name), &ran)?;
        }
    }

    drop(restore(
        &export,
        &records,
        &mut target,
        (4, 0, log.random_below(40)),
    ));
    commit(
        &mut target,
        0,
        vec![random_log::record("new", |extras| {
            extras.topic_op = Some(TopicAction::Delete);
        })],
    );
    apply_due_entries(&mut target);
    assert!(
        target.restores.open.is_empty()
            && target
                .jobs
                .cards
                .page_from((0, crate::jobs::Slot::Offset(0)))
                .is_none()
    );

    Ok(ran.len())
}

/// Set `WIBER_CHECK_SEEDS=10000` to try more seeds.
#[test]
fn a_restored_topic_is_like_its_original_and_runs_the_same_jobs() {
    let seeds = std::env::var("WIBER_CHECK_SEEDS").map_or(12, |seeds| seeds.parse().unwrap());
    let results: Vec<_> = (0..seeds)
        .inspect(|seed| println!("seed {seed}"))
        .map(|seed| (seed, run(seed)))
        .collect();
    let failures: Vec<_> = results.iter().filter(|(_, result)| result.is_err()).collect();
    assert!(failures.is_empty(), "{failures:#?}");
    assert!(results.into_iter().flat_map(|(_, ran)| ran).sum::<usize>() > 20);
}

/// With this seed, a dead letter is still stored although it is due for deletion. It was retried or dropped, and its
/// `keep_done` time has passed, but deletion waits for the next full second.
#[test]
fn what_comes_back_does_not_depend_on_the_clock_of_the_target() {
    run(42).unwrap();
}

#[test]
fn the_mutants_of_a_restore_are_found() {
    for (mutant, words) in [
        (Mutant::RestoreNotFenced, "is applied again"),
        (Mutant::RestoreDropsNotes, "differs from its original"),
    ] {
        mutant::set_active_mutant(Some(mutant));
        let mut failures = (0..12).filter_map(|seed| run(seed).err());
        assert!(failures.any(|failure| failure.contains(words)), "{mutant:?}");
    }
}

#[test]
fn a_gap_counts_against_times_to_live_and_delays_and_not_against_retention() {
    use wiber_protocol::{record::Delay, settings::TopicSettings};
    let (mut state, mut settings) = (schedules::state_in_format(5), TopicSettings::DEFAULT);
    settings.max_age_ms = Some(5_000);
    let living = |ttl_ms| random_log::record("t", |extras| extras.ttl_ms = ttl_ms);
    let delayed = |ms: u64| Record {
        id: ms.to_string(),
        ..random_log::record("t", |extras| extras.delay = Some(Delay::ForMs(ms)))
    };
    commit(
        &mut state,
        100,
        vec![random_log::record("t", |extras| {
            extras.topic_op = Some(TopicAction::Create {
                settings,
                from_one: false,
            });
        })],
    );
    commit(&mut state, 0, [9_000, 8_000, 61_000].map(delayed).into());
    commit(
        &mut state,
        0,
        [
            vec![living(None), living(Some(61_000))],
            vec![living(Some(59_000)); 5_000],
        ]
        .concat(),
    );
    let (log_id, before_ms) = (
        LogId {
            term: 1,
            index: state.next_index(),
        },
        state.clock_ms,
    );
    state.apply(
        log_id,
        1,
        &Change::Upkeep(Upkeep::decode(Upkeep::Gap(60_000).encode()).unwrap()),
    );

    let due = state
        .delayed
        .by_due_time((DueTime::ClockMs(0), Origin::default()))
        .map(|(due, origin, _)| (origin.ordinal, due));
    assert!(
        due.eq([(1, 0), (0, 1), (2, before_ms + 1_000)].map(|(ordinal, ms)| (ordinal, DueTime::ClockMs(ms))))
    );
    for (records, wait_ms) in [(2, 998), (2, 1), (1, 4_000), (0, 0)] {
        assert_eq!(state.topics.get("t").unwrap().records(), records);
        commit(&mut state, wait_ms, Vec::new());
    }
}
