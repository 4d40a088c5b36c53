//! Tests of the lines for keys, times, batches and changes of topics.

use super::{
    answers::{record_view, written_text},
    parse,
};
use crate::{command::Command, line::*, record::Extras, topic_op::TopicSettings};

#[test]
fn commands_are_written_as_they_were_parsed() {
    for line in [
        "PUBLISH t 0 --key a%20b --end-key --expect-key 0 --ttl 1",
        "PUBLISH t 0 --delay 0",
        "PUBLISH t 0 --at 1.500000",
        "BATCH 1000",
        "TOPIC t --create --from-one --max-age 1 --discard new --description %6Eone --id c",
        "TOPIC t --set --max-bytes none --deny-delete no --description none",
        "TOPIC t --purge --before 3 --key k",
        "TOPIC t.* --delete",
        "CANCEL t m --id c",
        "READ t --key k --strong",
        "READ t --key k --last 1 --strong",
        "READ t --table --limit 5 --local",
        "READ t --table --from 0 --strong",
        "SUBSCRIBE t --table",
        "SUBSCRIBE t --table --from 4",
    ] {
        let command = parse(line).expect(line);
        assert_eq!(
            written_text(|out| command.write(out).expect(line)).trim_end(),
            line
        );
    }
}

#[test]
fn a_wrong_command_is_refused_with_its_cause() {
    for (line, cause) in [
        ("PUBLISH t 0 --end-key", "need --key"),
        ("PUBLISH t 0 --expect-key 0", "need --key"),
        ("PUBLISH t 0 --key 5%", "%25 for %"),
        (&format!("PUBLISH t 0 --key {}", "k".repeat(257)), "1 to 256"),
        ("PUBLISH t 0 --delay 1 --at 1", "PUBLISH <topic>"),
        ("PUBLISH t 0 --delay 1 --expect 0", "cannot be combined"),
        ("PUBLISH t 0 --at 1 --key k --expect-key 0", "cannot be combined"),
        ("TOPIC t", "TOPIC <topic>"),
        ("TOPIC t --delete --key k", "TOPIC <topic>"),
        ("TOPIC t --purge --key", "TOPIC <topic>"),
        ("TOPIC t.* --create", "pattern"),
        ("TOPIC >.t --create", "pattern"),
        ("TOPIC t --create --max-records 0", "use none"),
        ("TOPIC t --set --keep-per-key 0", "use none"),
        ("TOPIC t --set --max-age 1h", "<ms|none>"),
        ("TOPIC t --set", "at least one"),
        ("TOPIC t --create --discard old --discard new", "only once"),
        (
            &format!("TOPIC t --set --description {}", "d".repeat(1_025)),
            "1024",
        ),
        ("CANCEL t", "CANCEL <topic>"),
        ("READ t --key k --table", "READ <topic>"),
        ("READ t --key k --since 1", "--key cannot"),
        ("READ t --table --last 1", "--table cannot"),
        ("SUBSCRIBE t.* --table", "--table needs"),
        ("SUBSCRIBE t --table --group g", "--table needs"),
    ] {
        let answer = parse(line).expect_err(line).to_string();
        assert!(answer.contains(cause), "{line}: {answer}");
    }
    assert_eq!(
        Command::parse(b"BATCH \xff"),
        Err(CommandError::Batch(LineError::NOT_UTF8))
    );
}

#[test]
fn replies_are_written_as_they_were_parsed() {
    for line in [
        "OK delayed m",
        "OK batch 2",
        "OK topic_created t",
        "OK topic_set t 1",
        "OK topic_purged t 2",
        "OK topic_deleted t 3",
        "OK cancelled m",
        "OK subscribed t 1 table 9",
        "LIVE t",
        "ERR key_mismatch 0",
        "ERR topic_full t",
        "ERR too_many_tracked 4",
        "ERR too_many_delayed 5",
        "ERR batch_refused m",
        "ERR topic_exists t",
        "ERR no_topic t",
        "ERR delete_denied t",
        "ERR not_delayed m",
    ] {
        let reply = Reply::parse(line).expect(line);
        assert!(!matches!(reply, Reply::Refused { .. }), "{line}");
        assert_eq!(reply.to_string(), line);
    }
}

#[test]
fn the_details_of_a_record_extend_its_line() {
    for (key, ttl_ms) in [(None, None), (Some("a\"\n"), None), (None, Some(u64::MAX))] {
        let extras = Extras {
            key: key.map(str::to_owned),
            ends_key: key.is_some(),
            ttl_ms,
            ..Extras::default()
        };
        let view = RecordView {
            extras: &extras,
            bound_us: Some(3),
            ..record_view(b"\xff", true)
        };
        let line = written_text(|out| view.write_record(out));
        let details = RecordDetails::parse(&line).expect("a record");
        assert_eq!(
            (details.key.as_deref(), details.ends_key, details.ttl_ms),
            (key, key.is_some(), ttl_ms)
        );
        assert_eq!(details, RecordDetails::parse(&line).expect("a record"));
    }
}

#[test]
fn a_topic_is_read_as_it_was_written() {
    let topic = TopicDetails {
        high_watermark: 9,
        records: 7,
        settings: Some(TopicSettings::default()),
        ..TopicDetails::default()
    };
    let line = written_text(|out| topic.write(out));
    assert_eq!(TopicDetails::parse(&line).unwrap().unwrap(), topic);
}
