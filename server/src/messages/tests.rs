//! Tests where a followed conversation starts, and the formats of its messages.

use wiber_client::RecordDetails;

use super::*;

fn page(high_watermark: u64, consistency: Consistency) -> ReadPage {
    ReadPage {
        records: Vec::new(),
        high_watermark,
        log_start_offset: 1,
        consistency,
        next_offset: high_watermark + 1,
    }
}

#[test]
fn a_follower_starts_at_its_offset_but_not_beyond_a_proven_end() {
    let (strong, local) = (Consistency::Strong, Consistency::Local);
    assert_eq!(first_offset(&page(0, strong), None), 1);
    assert_eq!(first_offset(&page(70, strong), None), 21);
    assert_eq!(first_offset(&page(70, strong), Some(0)), 1);
    assert_eq!(first_offset(&page(70, strong), Some(71)), 71);
    assert_eq!(
        first_offset(&page(3, strong), Some(71)),
        4,
        "the end of a recreated cluster"
    );
    assert_eq!(
        first_offset(&page(3, local), Some(71)),
        71,
        "the node may only be behind"
    );
}

#[test]
fn a_follower_without_an_offset_starts_at_the_log_start_at_the_earliest() {
    let truncated = ReadPage {
        log_start_offset: 60,
        ..page(70, Consistency::Strong)
    };
    assert_eq!(first_offset(&truncated, None), 60);
    assert_eq!(
        first_offset(&truncated, Some(5)),
        5,
        "an explicit offset is kept, so that the node reports what retention deleted"
    );
}

#[test]
fn the_sender_precedes_the_text() {
    let text = |message: &str, sender: Option<&str>| {
        let request = PublishRequest {
            message: message.into(),
            sender: sender.map(Into::into),
            message_id: None,
            exact: false,
            seen: None,
            in_room: false,
        };
        stored_text(&request).map_err(|error| error.http_status())
    };
    assert_eq!(text(" hi  there ", Some("ann")), Ok("ann: hi  there".into()));
    assert_eq!(text("hi", None), Ok("hi".into()));
    assert_eq!(text("hi", Some(" ")), Ok("hi".into()));
    assert_eq!(text(" \n", Some("ann")), Err(422));
    assert_eq!(text("a\nPUB x y", None), Err(422));
}

#[test]
fn a_record_has_the_documented_json_form() {
    let record = RecordDetails {
        topic: "dm:a:b".into(),
        id: "m1".into(),
        offset: 3,
        ts_us: 1_729_459_200_123_456,
        corrected_us: 1_729_459_200_123_460,
        logical_time: 17,
        clock_type: "logical".into(),
        node: "n1".into(),
        log_index: 9,
        text: "a: hi".into(),
        ..RecordDetails::default()
    };
    let json = serde_json::to_string(&message_view("HISTORY", record)).unwrap();
    assert_eq!(
        json,
        r#"{"kind":"HISTORY","topic":"dm:a:b","message_id":"m1","offset":3,"timestamp":1729459200.123456,"corrected_ts":1729459200.12346,"logical_time":17,"clock_type":"logical","text":"a: hi","display":"[1729459200.123] a: hi"}"#
    );
}
