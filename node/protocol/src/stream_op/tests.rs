//! Tests that changes to streams survive the log.

use super::*;
use crate::record::{Batch, Extras, Record};

fn pattern(text: &str) -> Pattern {
    Pattern::new(text).unwrap()
}

fn sample_ops() -> Vec<StreamOp> {
    let consumer = |op| StreamOp::Consumer("worker".to_owned(), op);
    let acks = [
        Ack::Done,
        Ack::Terminate,
        Ack::Retry(300),
        Ack::InProgress,
        Ack::Unsent(2),
    ];
    vec![
        StreamOp::Define {
            definition: StreamDefinition {
                subjects: vec![pattern("a.*"), pattern("b.>")],
                duplicate_window_ms: 1,
                max_consumers: Some(2),
                is_sealed: true,
                rules: StreamRules {
                    by_interest: true,
                    republishes: true,
                    ..StreamRules::default()
                },
                config: "{}".to_owned(),
                ..StreamDefinition::default()
            },
            settings: TopicSettings {
                max_records: Some(3),
                ..TopicSettings::default()
            },
            first_offset: 4,
            replaces: 5,
        },
        StreamOp::Delete,
        StreamOp::Purge {
            filter: Some(pattern("a.*")),
            before: u64::MAX,
            keep: 1,
        },
        StreamOp::DeleteMessage { offset: 300 },
        consumer(ConsumerOp::Define {
            definition: ConsumerDefinition {
                filters: vec![pattern("a.b")],
                ack_policy: AckPolicy::Explicit,
                settings: GroupPolicy {
                    ack_timeout_ms: 1,
                    max_deliveries: 3,
                    order: Order::Key,
                    on_exhausted: OnExhausted::Hold,
                    backoff_ms: vec![0, 900],
                    ..GroupPolicy::DEFAULT
                },
                later_timeouts_ms: vec![2],
                max_pending: 4,
                inactive_ms: Some(5),
                is_push: true,
                rules: WorkRules {
                    pause_ms: 9,
                    ..WorkRules::default()
                },
                config: "{}".to_owned(),
            },
            start: ConsumerStart {
                offset: 6,
                newest_below: 7,
            },
            replaces: 8,
            stream_revision: 9,
        }),
        consumer(ConsumerOp::Delete),
        StreamOp::Tick,
        consumer(ConsumerOp::Reset {
            offset: 1,
            replaces: 2,
        }),
        consumer(ConsumerOp::Terminate {
            offset: 1,
            reason: "bad".to_owned(),
        }),
        consumer(ConsumerOp::Deliver(DeliveryRequest {
            revision: 1,
            skip_to: 2,
            count: 3,
            receiver: u64::MAX,
        })),
        consumer(ConsumerOp::Acknowledge((1..).zip(acks).collect())),
    ]
}

#[test]
fn changes_and_messages_are_decoded_as_they_were_encoded() {
    let conditional = StreamMessage {
        imported: None,
        header_block: Some(Bytes::from_static(b"NATS/1.0\r\nA:b\r\n\r\n")),
        expect_id: Some("id".to_owned()),
        expect_subject: Some((pattern("a.*"), 7)),
        rollup: Some(Rollup::All),
        timing: Some(Box::new(Timing {
            life: Life::Lasting,
            due_us: Some(-1),
            ends_schedule: Some("a".to_owned()),
            fulfils: Some(Fulfilment {
                kind: LeaderTaskKind::Marker,
                number: 1,
                serial: 2,
            }),
        })),
    };
    let messages = [StreamMessage::default(), conditional].map(|message| Extras {
        stream_message: Some(message),
        ..Extras::default()
    });
    let changes = sample_ops().into_iter().map(|op| Extras {
        stream_op: Some(Box::new(op)),
        ..Extras::default()
    });
    let records = changes.chain(messages).map(|extras| Record {
        extras: extras.boxed(),
        body: Bytes::from_static(b"body"),
        ..Record::default()
    });
    let batch = Batch {
        clock_ms: 1,
        records: records.collect(),
    };
    assert_eq!(
        crc32c::crc32c(&batch.encode()),
        3_908_435_151,
        "the bytes of log format 3"
    );
    assert_ne!(batch.encode_for(4), batch.encode());
    assert_eq!(Batch::decode(batch.encode_for(4)), Ok(batch.clone()));
    assert_eq!(Batch::decode(batch.encode()), Ok(batch));
}
