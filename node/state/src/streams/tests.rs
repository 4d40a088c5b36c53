//! Tests the decisions that `apply` makes for streams and consumers.

mod format_3;

use wiber_protocol::{
    ids::LogId,
    pattern::Pattern,
    record::{Batch, Extras, Record},
    rpc::PublishOutcome,
    stream_op::{
        Ack, AckPolicy, ConsumerDefinition, ConsumerOp, ConsumerStart, DeliveryRequest, Rollup,
        StreamMessage, StreamOp, StreamRefusal,
    },
    topic_op::{Discard, Setting, TopicAction, TopicSettings},
    upkeep::{ClusterLimits, Upkeep},
};

use super::*;
use crate::{
    Applied, Change, ChoiceLimits, Consumer, Delivery, DeliveryPlan, Key, State, consumers::NodeRotation,
};

/// A state with the stream `S`, whose duplicate window is one second.
struct StreamFixture {
    state: State,
    clock_ms: u64,
}

fn patterns(subjects: &[&str]) -> Vec<Pattern> {
    subjects
        .iter()
        .map(|subject| Pattern::new(subject).unwrap())
        .collect()
}

fn record(topic: &str, extras: Extras) -> Record {
    Record {
        topic: topic.into(),
        extras: extras.boxed(),
        ..Record::default()
    }
}

fn define_stream_op(subjects: &[&str], replaces: u64) -> StreamOp {
    StreamOp::Define {
        definition: StreamDefinition {
            subjects: patterns(subjects),
            duplicate_window_ms: 1_000,
            ..StreamDefinition::default()
        },
        settings: TopicSettings::default(),
        first_offset: 0,
        replaces,
    }
}

/// Returns a consumer definition with at most two pending messages, two attempts and a timeout of 100 ms.
fn consumer_definition(filters: &[&str]) -> ConsumerDefinition {
    ConsumerDefinition {
        filters: patterns(filters),
        ack_policy: AckPolicy::Explicit,
        settings: attempt_settings(100, 2),
        max_pending: 2,
        ..ConsumerDefinition::default()
    }
}

impl StreamFixture {
    fn new() -> Self {
        let mut state = State::default();
        state.apply(
            LogId { term: 1, index: 1 },
            1,
            &Change::Upkeep(Upkeep::Limits(ClusterLimits::default())),
        );
        let mut case = Self { state, clock_ms: 0 };
        case.change("S", define_stream_op(&["s.>"], 0));
        case
    }

    fn apply(&mut self, records: Vec<Record>) -> Applied {
        let (index, clock_ms) = (self.state.next_index(), self.clock_ms);
        self.state.apply(
            LogId { term: 1, index },
            1,
            &Change::Records(Batch { clock_ms, records }),
        )
    }

    fn change(&mut self, stream: &str, op: StreamOp) -> Applied {
        let extras = Extras {
            stream_op: Some(Box::new(op)),
            ..Extras::default()
        };
        self.apply(vec![record(stream, extras)])
    }

    fn publish(&mut self, subject: &str, id: &str) -> PublishOutcome {
        let extras = Extras {
            key: Some(subject.to_owned()),
            stream_message: Some(StreamMessage::default()),
            ..Extras::default()
        };
        let record = Record {
            id: id.to_owned(),
            client_id: !id.is_empty(),
            ..record("S", extras)
        };
        self.apply(vec![record]).outcomes[0]
    }

    /// Publishes a message to `s.<letter>` for each letter.
    fn publish_letters(&mut self, letters: &str) {
        for letter in letters.chars() {
            self.publish(&format!("s.{letter}"), "");
        }
    }

    fn consumer(&self) -> &Consumer {
        self.state.consumers.nats_consumer("S", "c").unwrap()
    }

    fn define(&mut self, definition: ConsumerDefinition, newest_below: u64) {
        let op = ConsumerOp::Define {
            definition,
            start: ConsumerStart {
                offset: 1,
                newest_below,
            },
            replaces: self
                .state
                .consumers
                .nats_consumer("S", "c")
                .map_or(0, |consumer| consumer.revision),
            stream_revision: self.state.streams.get("S").unwrap().revision,
        };
        self.change("S", StreamOp::Consumer("c".to_owned(), op));
    }

    fn request(&mut self, revision: u64, skip_to: u64) -> Delivery {
        let request = DeliveryRequest {
            revision,
            skip_to,
            count: 10,
            receiver: 0,
        };
        self.change(
            "S",
            StreamOp::Consumer("c".to_owned(), ConsumerOp::Deliver(request)),
        )
        .deliveries
        .remove(0)
    }

    /// Imitates a node: searches for messages, and then requests their delivery. Returns `(offset, attempt)` for each
    /// delivered message.
    fn deliver(&mut self) -> Vec<(u64, u64)> {
        let key = Key::nats("S", "c");
        let plan = |skip_to| {
            self.state.plan_deliveries(
                &key,
                self.consumer(),
                self.clock_ms,
                ChoiceLimits::for_record_count(10, skip_to),
            )
        };
        let is_searching = |plan: &DeliveryPlan| plan.is_unfinished && plan.offsets.is_empty();
        let plans = std::iter::successors(Some(plan(0)), |last| {
            is_searching(last).then(|| plan(last.skip_to))
        });
        let delivery = self.request(self.consumer().revision, plans.last().unwrap().skip_to);
        delivery
            .grants
            .iter()
            .map(|grant| (grant.offset, grant.attempt))
            .collect()
    }

    fn ack(&mut self, offset: u64, ack: Ack) {
        self.change(
            "S",
            StreamOp::Consumer("c".to_owned(), ConsumerOp::Acknowledge(vec![(offset, ack)])),
        );
    }
}

#[test]
fn an_erased_last_id_still_meets_its_expectation() {
    let mut case = StreamFixture::new();
    let upkeep = |case: &mut StreamFixture, step| {
        let index = case.state.next_index();
        case.state
            .apply(LogId { term: 1, index }, 1, &Change::Upkeep(step));
        case.state.streams.get("S").unwrap().clone()
    };
    upkeep(&mut case, Upkeep::Format(4, ClusterLimits::default()));
    case.publish("s.a", "secret");
    assert_eq!(upkeep(&mut case, Upkeep::Erase).last_id(), Some("secret"));
    case.change("S", StreamOp::DeleteMessage { offset: 1 });
    for _ in 0..2 {
        let stream = upkeep(&mut case, Upkeep::Erase);
        assert!(stream.last_id().is_none() && !stream.last_id.contains("secret"));
        assert!(stream.has_last_id("secret") && !stream.has_last_id("other") && !stream.has_last_id(""));
    }
}

#[test]
fn an_id_is_a_duplicate_of_its_newest_use_within_the_window_of_the_stream() {
    let mut case = StreamFixture::new();
    for (clock_ms, offset) in [(0, 1), (1_001, 2)] {
        case.clock_ms = clock_ms;
        assert!(
            matches!(case.publish("s.a", "id"), PublishOutcome::Published { offset: stored, .. } if stored == offset)
        );
        case.clock_ms += 1_000;
        assert_eq!(
            case.publish("s.other", "id"),
            PublishOutcome::Duplicate { offset }
        );
    }
}

#[test]
fn a_definition_needs_the_current_revision_and_free_subjects() {
    let mut case = StreamFixture::new();
    let mut outcome = |stream, op| case.change(stream, op).outcomes[0];
    assert_eq!(
        outcome("S", define_stream_op(&["t"], 0)),
        PublishOutcome::Stream(StreamRefusal::Outdated)
    );
    assert_eq!(
        outcome("T", define_stream_op(&["*.a"], 0)),
        PublishOutcome::Stream(StreamRefusal::SubjectsOverlap)
    );
    assert_eq!(
        outcome("T", define_stream_op(&["s"], 0)),
        PublishOutcome::TopicChanged { removed: 0 }
    );
}

#[test]
fn a_new_stream_does_not_change_the_limits_of_a_topic_with_records() {
    let (mut case, mut limited) = (StreamFixture::new(), define_stream_op(&[], 0));
    if let StreamOp::Define { settings, .. } = &mut limited {
        settings.max_records = Some(1);
    }
    case.apply(vec![record("audit", Extras::default()); 2]);
    assert_eq!(
        case.change("audit", limited).outcomes,
        [PublishOutcome::Stream(StreamRefusal::TopicHasOtherLimits)]
    );
    assert_eq!(
        case.change("audit", define_stream_op(&[], 0)).outcomes,
        [PublishOutcome::TopicChanged { removed: 0 }]
    );
}

#[test]
fn a_rare_match_does_not_stall_behind_an_unacknowledged_message() {
    let mut case = StreamFixture::new();
    case.publish_letters(&format!("a{}aa", "b".repeat(2_000)));
    case.define(consumer_definition(&["s.a"]), 0);
    assert_eq!(
        [case.deliver(), case.deliver(), case.deliver()],
        [vec![(1, 1)], vec![(2_002, 1)], vec![]]
    );
    case.ack(2_002, Ack::Done);
    assert_eq!(case.deliver(), [(2_003, 1)]);
    assert_eq!(case.consumer().progress.ack_floor, (0, 0));
    case.ack(1, Ack::Done);
    assert_eq!(case.consumer().progress.ack_floor, (2, 2_002));
}

#[test]
fn a_message_is_delivered_again_after_its_timeout_until_its_last_attempt() {
    let mut case = StreamFixture::new();
    case.publish_letters("aaa");
    case.define(consumer_definition(&[]), 0);
    assert_eq!(case.deliver(), [(1, 1), (2, 1)]);
    case.clock_ms = 99;
    case.ack(2, Ack::InProgress);
    assert_eq!(case.deliver(), []);
    case.clock_ms = 100;
    assert_eq!(case.deliver(), [(1, 2)]);
    case.ack(2, Ack::Retry(500));
    case.clock_ms = 200;
    let delivery = case.request(case.consumer().revision, 0);
    assert_eq!(
        (&delivery.exhausted[..], delivery.grants[0].offset),
        (&[(1, 2)][..], 3)
    );
    assert_eq!(case.state.topics.get("S").unwrap().records(), 3);
}

#[test]
fn an_attempt_that_was_never_sent_does_not_count() {
    let mut case = StreamFixture::new();
    case.publish_letters("a");
    case.define(consumer_definition(&[]), 0);
    for _ in 0..3 {
        assert_eq!(case.deliver(), [(1, 1)]);
        case.ack(1, Ack::Unsent(1));
    }
    case.deliver();
    case.ack(1, Ack::Unsent(7));
    assert_eq!(case.deliver(), []);
}

#[test]
fn a_consumer_without_acknowledgements_does_not_skip_an_unsent_message() {
    let mut case = StreamFixture::new();
    case.publish_letters("aa");
    let unacknowledged = ConsumerDefinition {
        ack_policy: AckPolicy::None,
        ..consumer_definition(&[])
    };
    case.define(unacknowledged, 0);
    case.deliver();
    case.ack(2, Ack::Unsent(1));
    assert_eq!([case.deliver(), case.deliver()], [vec![(2, 1)], vec![]]);
}

#[test]
fn a_rollup_respects_the_limits_and_the_protection_of_its_topic() {
    let mut case = StreamFixture::new();
    for subject in 0..2_000 {
        case.publish(&format!("s.{subject}"), "");
    }
    let roll_up = |case: &mut StreamFixture, subject: &str, setting| {
        let change = Extras {
            topic_op: Some(TopicAction::set(vec![Setting::Discard(Discard::New), setting])),
            ..Extras::default()
        };
        let message = Extras {
            key: Some(subject.to_owned()),
            stream_message: Some(StreamMessage {
                rollup: Some(Rollup::Subject),
                ..StreamMessage::default()
            }),
            ..Extras::default()
        };
        let message = Record {
            body: vec![0; if subject == "s.7" { 1_000 } else { 0 }].into(),
            ..record("S", message)
        };
        case.apply(vec![record("S", change), message]).outcomes[1]
    };
    let full = || Setting::MaxRecords(Some(2_000));
    assert!(matches!(
        roll_up(&mut case, "s.1", full()),
        PublishOutcome::Published { .. }
    ));
    assert_eq!(
        roll_up(&mut case, "s.new", full()),
        PublishOutcome::Stream(StreamRefusal::MaxMessages)
    );
    assert_eq!(
        roll_up(&mut case, "s.*", full()),
        PublishOutcome::Stream(StreamRefusal::WideWildcard)
    );
    let bytes = case.state.topics.get("S").unwrap().bytes();
    let [small, large] =
        ["s.1", "s.7"].map(|subject| roll_up(&mut case, subject, Setting::MaxBytes(Some(bytes))));
    assert!(matches!(small, PublishOutcome::Published { .. }));
    assert!(matches!(large, PublishOutcome::Stream(_)), "{large:?}");
    assert_eq!(
        roll_up(&mut case, "s.1", Setting::DenyDelete(true)),
        PublishOutcome::DeleteDenied
    );
}

#[test]
fn a_work_queue_has_no_record_that_it_cannot_delete() {
    let (mut case, mut queue) = (StreamFixture::new(), define_stream_op(&[], 0));
    if let StreamOp::Define { definition, .. } = &mut queue {
        definition.is_work_queue = true;
    }
    let refused = [PublishOutcome::Stream(StreamRefusal::WorkQueueNeedsKeys)];
    case.apply(vec![record("old", Extras::default())]);
    assert_eq!(case.change("old", queue.clone()).outcomes, refused);
    case.change("new", queue);
    assert_eq!(
        case.apply(vec![record("new", Extras::default())]).outcomes,
        refused
    );
}

#[test]
fn a_search_with_old_filters_skips_nothing_for_the_new_ones() {
    let mut case = StreamFixture::new();
    case.publish_letters("abb");
    case.define(consumer_definition(&["s.a"]), 0);
    assert_eq!(case.deliver(), [(1, 1)]);
    let old = case.consumer().revision;
    case.define(consumer_definition(&["s.b"]), 0);
    assert_eq!(case.request(old, 4).grants, []);
    assert_eq!(case.deliver(), [(2, 1)]);
}

#[test]
fn a_watcher_gets_the_newest_message_of_each_subject_and_then_all() {
    let mut case = StreamFixture::new();
    case.publish_letters("ababaa");
    let watcher = ConsumerDefinition {
        ack_policy: AckPolicy::None,
        ..consumer_definition(&[])
    };
    case.define(watcher, 5);
    let (topic, all) = (case.state.topics.get("S").unwrap(), patterns(&[">"]));
    for from in 1..8 {
        let selector = case.consumer().selector("S");
        let by_key = topic
            .keys_matching(&all[0], None)
            .filter_map(|(_, versions)| Some(selector.count_wanted(versions?, from)));
        assert_eq!(by_key.sum::<u64>(), 7 - from.max(3));
    }
    assert_eq!(case.deliver(), [(3, 1), (4, 1), (5, 1), (6, 1)]);
}

#[test]
fn a_purge_frees_the_window_and_an_unused_consumer_is_deleted() {
    let mut case = StreamFixture::new();
    case.publish_letters("aab");
    let temporary = ConsumerDefinition {
        inactive_ms: Some(1_000),
        ..consumer_definition(&[])
    };
    case.define(temporary, 0);
    case.deliver();
    let (filter, before) = (patterns(&["s.a"]).pop(), u64::MAX);
    case.change(
        "S",
        StreamOp::Purge {
            filter,
            before,
            keep: 0,
        },
    );
    case.clock_ms = 50;
    assert_eq!(
        (case.deliver(), case.state.next_work_ms()),
        (vec![(3, 1)], Some(1_050))
    );
    case.clock_ms = 1_050;
    case.apply(Vec::new());
    assert!(case.state.consumers.is_empty());
    assert_eq!(case.state.consumers.encoded_bytes(), 0);
}

#[test]
fn a_node_that_came_too_late_is_next_until_it_misses_two_turns() {
    let ([fast, slow], mut turns) = (["n1", "n2"].map(Arc::<str>::from), NodeRotation::default());
    turns.record_request(&fast, true);
    turns.record_request(&slow, false);
    assert_eq!([turns.nodes_ahead_of(&fast), turns.nodes_ahead_of(&slow)], [1, 0]);
    turns.record_request(&slow, true);
    assert_eq!([turns.nodes_ahead_of(&fast), turns.nodes_ahead_of(&slow)], [0, 1]);
    let counts = [(); 3].map(|()| {
        turns.record_request(&fast, true);
        turns.count_including(&fast)
    });
    assert_eq!(counts, [2, 2, 1]);
}

#[test]
fn a_late_return_to_a_new_consumer_makes_it_skip_nothing() {
    let mut case = StreamFixture::new();
    case.publish_letters(&"a".repeat(30));
    case.define(
        ConsumerDefinition {
            ack_policy: AckPolicy::None,
            ..consumer_definition(&[])
        },
        0,
    );
    case.ack(25, Ack::Unsent(1));
    let (last, _) = case.deliver().pop().unwrap();
    assert_eq!(case.consumer().next_offset(), last + 1);
}

/// Returns the settings of a consumer with this timeout and number of attempts.
fn attempt_settings(ack_timeout_ms: u64, max_deliveries: u64) -> wiber_protocol::settings::GroupPolicy {
    let mut settings = wiber_protocol::settings::GroupPolicy::DEFAULT;
    (settings.ack_timeout_ms, settings.max_deliveries) = (ack_timeout_ms, max_deliveries);
    settings
}

/// Turns on `order: key` while messages are running. Each of them must still time out and become a dead letter,
/// including the last one.
#[test]
fn a_new_order_leaves_running_messages_alone_and_each_gets_its_dead_letter() {
    let mut case = StreamFixture::new();
    let (term, index) = (1, case.state.next_index());
    let switch = Change::Upkeep(Upkeep::Format(5, ClusterLimits::default()));
    case.state.apply(LogId { term, index }, 1, &switch);
    let mut definition = ConsumerDefinition {
        settings: attempt_settings(100, 1),
        max_pending: 9,
        ..consumer_definition(&[])
    };
    definition.rules.has_dead_letters = true;
    case.define(definition.clone(), 0);
    case.publish_letters("aab");
    assert_eq!(case.deliver().len(), 3);
    definition.settings.order = wiber_protocol::work::Order::Key;
    case.define(definition, 0);
    let counts = case
        .consumer()
        .counts(&Key::nats("S", "c"), &case.state.topics, 0, None);
    assert_eq!(counts.running, 3);
    case.clock_ms = 100;
    case.apply(Vec::new());
    let due: Vec<_> = case.consumer().due_letters(100).map(|due| due.offset).collect();
    assert_eq!((due, case.consumer().kept_count()), (vec![1, 3], 0));
}
