//! Random messages and changes of streams, for the histories of `cleaning.rs`.

use rand::{RngExt, rngs::StdRng};
use wiber_protocol::{
    pattern::Pattern,
    record::Extras,
    stream_op::{
        Ack, AckPolicy, ConsumerDefinition, ConsumerOp, ConsumerStart, DeliveryRequest, Rollup,
        StreamDefinition, StreamMessage, StreamOp,
    },
    topic_op::TopicSettings,
};
use wiber_state::State;

/// Returns random `Extras` that turn a record into either a message in the stream `name`, or an operation on that
/// stream. If the stream does not exist, it is always an operation.
pub(super) fn random_extras(rng: &mut StdRng, state: &State, name: &str) -> Extras {
    if state.streams.get(name).is_none() || rng.random_ratio(1, 2) {
        return Extras {
            stream_op: Some(Box::new(random_op(rng, state, name))),
            ..Extras::default()
        };
    }
    Extras {
        key: Some(rng.random_range(1..=4).to_string()),
        stream_message: Some(StreamMessage {
            rollup: rng.random_ratio(1, 10).then_some(Rollup::Subject),
            ..StreamMessage::default()
        }),
        ..Extras::default()
    }
}

fn random_op(rng: &mut StdRng, state: &State, name: &str) -> StreamOp {
    let stream_revision = state.streams.get(name).map_or(0, |stream| stream.revision);
    let revision = state
        .consumers
        .nats_consumer(name, "c")
        .map_or(0, |consumer| consumer.revision);
    let offset = state
        .topics
        .high_watermark(name)
        .saturating_sub(rng.random_range(0..8));
    let filter = rng.random_ratio(1, 2).then(|| Pattern::new("1").unwrap());
    let consumer = |op| StreamOp::Consumer("c".to_owned(), op);
    match if stream_revision == 0 {
        0
    } else {
        rng.random_range(0..12)
    } {
        0 => StreamOp::Define {
            definition: StreamDefinition {
                duplicate_window_ms: 100,
                is_work_queue: rng.random(),
                ..StreamDefinition::default()
            },
            settings: TopicSettings::default(),
            first_offset: rng.random_range(0..10),
            replaces: stream_revision,
        },
        1 => StreamOp::Purge {
            filter,
            before: u64::MAX,
            keep: 3,
        },
        2 => StreamOp::DeleteMessage { offset },
        3 | 4 => consumer(ConsumerOp::Define {
            definition: ConsumerDefinition {
                filters: filter.into_iter().collect(),
                ack_policy: AckPolicy::Explicit,
                settings: {
                    let mut settings = wiber_protocol::settings::GroupPolicy::DEFAULT;
                    (settings.ack_timeout_ms, settings.max_deliveries) = (300, 3);
                    settings
                },
                max_pending: 5,
                inactive_ms: Some(2_000),
                ..ConsumerDefinition::default()
            },
            start: ConsumerStart::default(),
            replaces: revision,
            stream_revision,
        }),
        5..9 => consumer(ConsumerOp::Deliver(DeliveryRequest {
            revision,
            skip_to: 0,
            count: 3,
            receiver: 0,
        })),
        _ => consumer(ConsumerOp::Acknowledge(vec![
            (offset, Ack::Done),
            (offset + 1, Ack::Retry(50)),
        ])),
    }
}
