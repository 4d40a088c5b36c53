use wiber_protocol::group_report::{DeadLetter, NatsConsumer, OffsetRange, PendingRecords};

use super::{
    GroupReport, TopicGroups, moving, phrases,
    scale::Scale,
    states::{State, summary},
    track,
};

/// A topic of ten messages. Offset 2 is a dead letter, 4 and 5 are in flight, and 7 is the next one to deliver.
fn topic(groups: usize) -> TopicGroups {
    let mut group = GroupReport {
        undelivered_from: 7,
        pending: vec![PendingRecords {
            offsets: OffsetRange { first: 4, last: 5 },
            ..PendingRecords::default()
        }],
        dead: Some(vec![DeadLetter {
            offset: 2,
            ..DeadLetter::default()
        }]),
        ..GroupReport::default()
    };
    group.summary.next_offset = 4;
    TopicGroups {
        is_detailed: true,
        log_start_offset: 1,
        high_watermark: 10,
        groups: vec![group; groups],
        ..TopicGroups::default()
    }
}

#[test]
fn a_message_has_a_state_only_where_the_report_tells_it() {
    use State::{Dead, Done, InFlight, Undelivered, Unknown};
    let mut topic = topic(1);
    let states = [1, 2, 4, 6, 7, 11].map(|offset| summary(&topic, offset, None)[0].0);
    assert_eq!(states, [Done, Dead, InFlight, Done, Undelivered, Unknown]);
    topic.is_detailed = false;
    assert_eq!(summary(&topic, 6, None)[0].0, Unknown);
}

#[test]
fn a_cancelled_job_is_neither_done_nor_waiting() {
    use State::{Cancelled, Undelivered, Unknown};
    let mut topic = topic(1);
    let group = &mut topic.groups[0];
    (group.cancelled, group.cancelled_through) = ([1, 4, 8].map(OffsetRange::single).into(), Some(8));
    let states = [1, 4, 7, 8, 9].map(|offset| summary(&topic, offset, None)[0].0);
    assert_eq!(states, [Cancelled, Cancelled, Undelivered, Cancelled, Unknown]);
}

#[test]
fn a_retrying_job_that_the_report_leaves_out_is_not_done() {
    let mut topic = topic(1);
    topic.groups[0].counts.get_or_insert_default().retrying = 3;
    assert_eq!(summary(&topic, 6, None)[0].0, State::Unknown);
}

#[test]
fn a_nats_consumer_has_no_state_for_messages_outside_its_filter_or_its_report() {
    let mut topic = topic(1);
    topic.groups[0].summary.topic = "ORDERS".to_owned();
    topic.groups[0].nats = Some(NatsConsumer {
        filters: vec!["orders.eu.*".to_owned()],
        pending: 3,
        ..NatsConsumer::default()
    });
    let state = |offset, key| summary(&topic, offset, key)[0].0;
    let wanted = [3, 4, 6, 7].map(|offset| state(offset, Some("orders.eu.tea")));
    assert_eq!(
        wanted,
        [State::Done, State::InFlight, State::Unknown, State::Undelivered]
    );
    assert_eq!(
        [state(1, Some("orders.us.tea")), state(8, None)],
        [State::Filtered; 2]
    );
}

#[test]
fn more_than_six_groups_share_their_squares() {
    assert_eq!(summary(&topic(6), 1, None).len(), 6);
    assert_eq!(
        summary(&topic(7), 1, None),
        [(State::Done, "7\u{a0}groups".to_owned())]
    );
}

#[test]
fn a_click_finds_the_message_that_is_drawn_there() {
    let scale = Scale {
        start: 50,
        end: 1_000_000,
    };
    for offset in [50, 4_000, 999_990, 999_999] {
        assert_eq!(
            scale.offset_at(scale.x(offset).midpoint(scale.x(offset + 1))),
            offset
        );
    }
    assert!(
        !track::axis(&TopicGroups {
            high_watermark: 0,
            ..topic(0)
        })
        .contains("NaN")
    );
}

#[test]
fn a_move_tells_what_is_skipped_and_what_is_repeated() {
    let topic = topic(1);
    let told = |typed| moving::consequence(&topic, &topic.groups[0], typed);
    assert!(told("start").starts_with("Offsets 1–6 will be delivered again"));
    assert!(told("end").starts_with("Offsets 4–10 will be skipped"));
    assert!(told("5").contains("Offset 4 will be skipped") && told("5").contains("5–6 will be delivered"));
    assert_eq!(
        ["", "0", "12", "x"].map(|typed| moving::typed_offset(&topic, typed)),
        [None; 4]
    );
}

#[test]
fn adjacent_offsets_are_joined_and_the_rest_is_counted() {
    let ranges = [1, 2, 4, 6, 8, 10].map(OffsetRange::single);
    assert_eq!(
        phrases::format_offsets(&ranges, 9),
        "offsets 1–2, 4, 6, 8 and 4 more"
    );
}
