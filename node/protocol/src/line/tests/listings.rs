//! Tests of `TOPIC` and `GROUP` lines.

use super::answers::written_text;
use crate::line::*;

#[test]
fn topic_and_group_lines_parse_to_themselves() {
    let topic = TopicDetails {
        topic: "a b\"".to_owned(),
        high_watermark: 7,
        records_per_s: 1.5,
        ..TopicDetails::default()
    };
    let line = written_text(|out| topic.write(out));
    assert_eq!(
        TopicDetails::parse(line.trim_end())
            .expect("a TOPIC line")
            .expect("JSON"),
        topic
    );
    let group = GroupDetails {
        topic: "t".to_owned(),
        group: "g".to_owned(),
        members: Some(2),
        ..GroupDetails::default()
    };
    let line = written_text(|out| group.write(out));
    assert_eq!(
        GroupDetails::parse(line.trim_end())
            .expect("a GROUP line")
            .expect("JSON"),
        group
    );
    assert!(
        TopicDetails::parse(&line).is_none()
            && TopicDetails::parse("TOPIC {").expect("a TOPIC line").is_err()
    );
}

#[test]
fn rates_are_rounded_to_two_decimals() {
    let check = |per_s: f64, expected: &str| {
        let topic = TopicDetails {
            records_per_s: per_s,
            bytes_per_s: per_s,
            ..TopicDetails::default()
        };
        let line = written_text(|out| topic.write(out));
        let rates = format!("\"records_per_s\":{expected},\"bytes_per_s\":{expected},");
        assert!(line.contains(&rates), "{line}");
    };
    check(1.1 + 2.2, "3.3");
    check(0.1 + 0.2, "0.3");
    check(98_765.432_1, "98765.43");
    check(0.004, "0.0");
    check(0.0, "0.0");
}
