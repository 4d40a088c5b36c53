//! Tests those rules of log format 3 that the comparison with `nats-server` cannot exercise.

use wiber_protocol::stream_op::{Life, Timing};

use super::*;
use crate::{Snapshot, StateLimits};

const HOUR_MS: u64 = 3_600_000;

impl StreamFixture {
    /// Creates a stream in log format 2, switches to format 3, and then applies `change` to the stream.
    fn switched_to_format_3(change: impl FnOnce(&mut StreamDefinition, &mut TopicSettings)) -> Self {
        let (mut case, mut op) = (Self::new(), define_stream_op(&["s.>"], 2));
        case.state.apply(
            LogId { term: 1, index: 3 },
            1,
            &Change::Upkeep(Upkeep::Format(3, ClusterLimits::default())),
        );
        if let StreamOp::Define {
            definition, settings, ..
        } = &mut op
        {
            change(definition, settings);
        }
        case.change("S", op);
        case
    }

    /// Advances time by `ms`, applies 30 empty entries, and returns the offsets that are still stored. Before each
    /// entry, the state is saved to a snapshot and restored.
    fn offsets_after(&mut self, ms: u64) -> Vec<u64> {
        self.clock_ms += ms;
        for _ in 0..30 {
            let snapshot = Snapshot::decode(&self.state.snapshot().encode().unwrap()).unwrap();
            self.state = State::restore(StateLimits::default(), snapshot, []).unwrap();
            self.apply(Vec::new());
        }
        self.offsets()
    }

    fn offsets(&self) -> Vec<u64> {
        self.state
            .topics
            .get("S")
            .unwrap()
            .records_from(0)
            .map(|(offset, _)| offset)
            .collect()
    }

    /// Applies a record whose cluster time is `hour` hours. The replicated clock does not advance.
    fn apply_at_hour(&mut self, term: u64, hour: i64, synchronised: bool, extras: Extras) -> Vec<u64> {
        let records = vec![Record {
            corrected_us: hour * 3_600_000_000,
            synchronised,
            ..record("S", extras)
        }];
        self.state.apply(
            LogId {
                term,
                index: self.state.next_index(),
            },
            1,
            &Change::Records(Batch { clock_ms: 0, records }),
        );
        self.offsets()
    }
}

fn extras_with_timing(timing: Timing) -> Extras {
    let message = StreamMessage {
        timing: Some(Box::new(timing)),
        ..StreamMessage::default()
    };
    Extras {
        key: Some("s.a".to_owned()),
        stream_message: Some(message),
        ..Extras::default()
    }
}

#[test]
fn downtime_ages_only_earlier_messages_and_only_after_opting_in() {
    let (message, tick) = (
        || extras_with_timing(Timing::default()),
        || Extras {
            stream_op: Some(Box::new(StreamOp::Tick)),
            ..Extras::default()
        },
    );
    for opts_in in [true, false] {
        let mut case = StreamFixture::switched_to_format_3(|stream, topic| {
            (stream.rules.by_cluster_time, topic.max_age_ms) = (opts_in, Some(2 * HOUR_MS));
        });
        case.apply_at_hour(1, 100, true, message());
        assert_eq!(
            case.apply_at_hour(1, 999, false, message()),
            [1, 2],
            "a wrong clock deletes nothing"
        );
        assert_eq!(case.apply_at_hour(2, 110, false, message()), [1, 2, 3]);
        assert_eq!(
            case.apply_at_hour(2, 111, true, tick()),
            if opts_in { &[3][..] } else { &[1, 2, 3] }
        );
        case.apply_at_hour(2, 50, true, tick());
        assert_eq!(
            case.apply_at_hour(3, 52, true, tick()).is_empty(),
            opts_in,
            "downtime counts again after the time was set back"
        );
    }
}

#[test]
fn max_age_passes_a_message_that_never_expires() {
    let mut case = StreamFixture::switched_to_format_3(|_, topic| topic.max_age_ms = Some(100));
    let lives = [
        Life::Plain,
        Life::Lasting,
        Life::Plain,
        Life::Lasting,
        Life::Plain,
    ];
    case.apply(
        lives
            .map(|life| {
                record(
                    "S",
                    extras_with_timing(Timing {
                        life,
                        ..Timing::default()
                    }),
                )
            })
            .into(),
    );
    case.apply(vec![record("S", Extras::default())]);
    assert_eq!(
        (case.offsets_after(100), case.state.next_work_ms()),
        (vec![2, 4], None)
    );
}

#[test]
fn a_long_window_outlives_the_ids_of_the_cluster() {
    let mut case = StreamFixture::switched_to_format_3(|stream, _| stream.duplicate_window_ms = 24 * HOUR_MS);
    case.publish("s.a", "id");
    case.offsets_after(24 * HOUR_MS);
    assert_eq!(case.publish("s.b", "id"), PublishOutcome::Duplicate { offset: 1 });
    case.offsets_after(1);
    assert!(case.state.ids.long.by_age.is_empty());
}

#[test]
fn many_lost_messages_and_schedules_are_forgotten_in_steps() {
    let mut case = StreamFixture::switched_to_format_3(|_, topic| topic.max_age_ms = Some(10));
    case.define(
        ConsumerDefinition {
            max_pending: 99,
            settings: attempt_settings(HOUR_MS, 2),
            ..consumer_definition(&[])
        },
        0,
    );
    let schedule = extras_with_timing(Timing {
        due_us: Some(i64::MAX),
        ..Timing::default()
    });
    let extras = (0..40).map(|at| Extras {
        key: Some(format!("s.{at}")),
        ..schedule.clone()
    });
    case.apply(extras.map(|extras| record("S", extras)).collect());
    while !case.deliver().is_empty() {}
    let open = |case: &StreamFixture| {
        (
            case.consumer().pending_count(),
            case.state.streams.tasks.by_due_time().count(),
        )
    };
    assert_eq!(open(&case), (40, 40));
    case.offsets_after(10);
    case.offsets_after(1_000);
    assert_eq!((open(&case), case.state.next_work_ms()), ((0, 0), None));
}

#[test]
fn interest_ends_with_an_expired_consumer_but_not_with_a_last_attempt() {
    let mut case = StreamFixture::switched_to_format_3(|stream, _| stream.rules.by_interest = true);
    case.define(
        ConsumerDefinition {
            settings: attempt_settings(100, 1),
            inactive_ms: Some(50),
            ..consumer_definition(&["s.a"])
        },
        0,
    );
    case.publish_letters(&"ab".repeat(30));
    case.deliver();
    assert_eq!(
        (case.offsets_after(100).len(), case.consumer().pending_count()),
        (30, 0)
    );
    case.ack(3, Ack::Done);
    let reset = ConsumerOp::Reset {
        offset: 4,
        replaces: case.consumer().revision,
    };
    case.change("S", StreamOp::Consumer("c".to_owned(), reset));
    assert_eq!(case.offsets()[..2], [1, 5]);
    assert_eq!(case.offsets_after(50), [0; 0]);
}

#[test]
fn a_wrong_clock_after_a_start_neither_prolongs_nor_shortens_a_life() {
    let tick = || Extras {
        stream_op: Some(Box::new(StreamOp::Tick)),
        ..Extras::default()
    };
    for (wrong_hour, message) in [
        (0, extras_with_timing(Timing::default())),
        (999, extras_with_timing(Timing::default())),
        (0, Extras::default()),
        (999, Extras::default()),
    ] {
        let mut case = StreamFixture::switched_to_format_3(|stream, topic| {
            (stream.rules.by_cluster_time, topic.max_age_ms) = (true, Some(2 * HOUR_MS));
        });
        case.apply_at_hour(1, 100, true, tick());
        case.apply_at_hour(2, wrong_hour, false, message);
        assert_eq!(
            [110, 111, 112].map(|hour| case.apply_at_hour(2, hour, true, tick()).len()),
            [1, 1, 0],
            "{wrong_hour}"
        );
    }
}

#[test]
fn the_limit_of_tracked_records_counts_the_subjects_of_a_stream() {
    let mut case = StreamFixture::switched_to_format_3(|_, _| {});
    case.state.format.raise(
        3,
        ClusterLimits {
            tracked_records: 2,
            ..ClusterLimits::default()
        },
    );
    case.publish_letters("aaaababab");
    assert_eq!(case.offsets_after(1).len(), 9);
    assert_eq!(case.publish("s.c", ""), PublishOutcome::TooManyTracked);
}
