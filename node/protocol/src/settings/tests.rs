//! Tests the tables that describe the settings, and the encodings that are derived from them.

use proptest::{collection::vec, prelude::*, sample::select};

use super::*;
use crate::{
    codec::Wire as _,
    command::Command,
    line::{SubscribeStart, TopicCommand, WorkCommand, WorkRequest},
    record::Extras,
    stream_op::ConsumerDefinition,
    topic_op::{Discard, Setting, TopicAction, TopicSettings},
    work::{MAX_DELAY_MS, Order},
    work_op::{WorkAction, WorkOp},
};

fn any_value(kind: &'static Kind) -> BoxedStrategy<Value> {
    match kind {
        Kind::Number(_, range) => range.clone().prop_map_into().boxed(),
        Kind::Limit(_) => proptest::option::of(1..=u64::MAX).prop_map_into().boxed(),
        Kind::Delays => vec(0..=MAX_DELAY_MS, 0..4).prop_map_into().boxed(),
        Kind::Share => (0..=1_000)
            .prop_map(|parts| Value::from(f64::from(parts) / 1_000.0))
            .boxed(),
        Kind::Rate => proptest::option::of((1..=9_999_u64, 1..=MAX_DELAY_MS))
            .prop_map(|rate| serde_json::json!(rate.map(|(count, per_ms)| Rate { count, per_ms })))
            .boxed(),
        Kind::Flag => any::<bool>().prop_map_into().boxed(),
        Kind::Choice(words) => select(*words).prop_map_into().boxed(),
        Kind::Text(_) => "none|.{0,9}".prop_map_into().boxed(),
        Kind::Keys => ">|none|[a-z %]{1,4}(\\.[*>])?".prop_map_into().boxed(),
    }
}

/// Generates a subset of the settings with values, in any order.
fn any_values(fields: &'static [Field]) -> impl Strategy<Value = Values> {
    let all: Vec<_> = fields
        .iter()
        .map(|field| (Just(field), any_value(&field.kind)))
        .collect();
    (all.prop_shuffle(), 1..=fields.len()).prop_map(|(all, count)| Values(all[..count].to_vec()))
}

fn encoded(put: impl FnOnce(&mut BytesMut)) -> Reader {
    let mut out = BytesMut::new();
    put(&mut out);
    Reader::new(out.freeze())
}

fn survives_line_round_trip(command: &Command<'_>) -> bool {
    let mut line = Vec::new();
    command.write(&mut line).unwrap();
    Command::parse(line.trim_ascii_end()).unwrap() == *command
}

proptest! {
    #[test]
    fn the_settings_of_a_group_survive_the_log_the_line_and_json(values in any_values(GroupPolicy::FIELDS)) {
        let mut reader = encoded(|out| values.put(out));
        prop_assert_eq!(Values::read(GroupPolicy::FIELDS, &mut reader), Ok(values.clone()));
        prop_assert_eq!(reader.remaining(), 0);

        let (changes, settings) = (GroupChanges::from(&values), GroupPolicy::DEFAULT.with(&values));
        prop_assert!(values.0.iter().all(|named| settings.all().0.contains(named)));
        prop_assert_eq!(&GroupPolicy::DEFAULT.with(&changes.values()), &settings);
        let answer = serde_json::json!(GroupConfig::from(settings.clone()));
        prop_assert_eq!(&serde_json::from_value::<GroupConfig>(answer).unwrap().settings(), &settings);

        let definition = ConsumerDefinition { settings, later_timeouts_ms: vec![7], ..ConsumerDefinition::default() };
        prop_assert_eq!(encoded(|out| definition.put_for(out, TAGGED_FORMAT)).get("definition"), Ok(definition));

        let request = WorkRequest::Set { start: SubscribeStart::New, changes };
        let command = Command::Work(WorkCommand { topic: "t", group: "g", request });
        prop_assert!(survives_line_round_trip(&command));
    }

    #[test]
    fn the_settings_of_a_topic_survive_the_log_and_the_line_in_their_order(values in any_values(TopicSettings::FIELDS)) {
        let settings = TopicSettings::DEFAULT.with(&values);
        prop_assert_eq!(&TopicSettings::DEFAULT.with(&TopicChanges::from(&values).values()), &settings);
        for op in [TopicAction::Set(values), TopicAction::Create { settings, from_one: true }] {
            prop_assert_eq!(encoded(|out| op.put(out)).get("op"), Ok(op.clone()));
            let command = Command::Topic(TopicCommand { topic: "t", op, id: None, is_flagged: false });
            prop_assert!(survives_line_round_trip(&command));
        }
    }

    #[test]
    fn no_bytes_make_the_decoder_panic(bytes in vec(0..9_u8, 0..12)) {
        let reader = || Reader::new(bytes.clone().into());
        drop((GroupPolicy::read(&mut reader(), "group"), TopicSettings::read(&mut reader(), "topic")));
    }
}

#[test]
fn an_unknown_tag_or_word_is_an_error() {
    let read = |bytes: &'static [u8]| GroupPolicy::read(&mut Reader::new(bytes.into()), "group");
    assert_eq!(
        read(&[2, 1, 9, 200, 1]),
        Err(DecodeError::unknown("setting", 200_u8))
    );
    assert_eq!(read(&[1, 3, 99]), Err(DecodeError::unknown("order", 99_u8)));
}

/// These bytes are stored in existing Raft logs, so the encoding must never change.
#[test]
fn a_change_of_a_group_has_tags_only_from_format_4_on() {
    let mut changes = GroupChanges::default();
    (changes.max_deliveries, changes.order) = (Some(9), Some(Order::Key));
    let op = WorkOp {
        group: "g".to_owned(),
        action: WorkAction::Define { start: None, changes },
    };
    let bytes = |format| encoded(|out| op.put(out, format)).rest();
    assert_eq!(bytes(3), &[1, b'g', 0, 0, 0, 1, 9, 0, 1, 1, 0, 0][..]);
    assert_eq!(bytes(4), &[1, b'g', 8, 0, 2, 1, 9, 3, 0][..]);
    assert_eq!(op.log_format(), 3);
}

/// Nodes recognise a retried change by its bytes, so all versions must encode it the same way.
#[test]
fn a_change_of_a_topic_has_the_bytes_of_log_format_2() {
    let settings = vec![
        Setting::Description("d".to_owned()),
        Setting::DenyDelete(true),
        Setting::KeepPerKey(Some(9)),
        Setting::Discard(Discard::New),
        Setting::MaxRecords(Some(8)),
        Setting::MaxBytes(Some(7)),
        Setting::MaxAgeMs(None),
    ];
    let extras = Extras {
        topic_op: Some(TopicAction::set(settings)),
        ..Extras::default()
    };
    assert_eq!(
        extras.encode(),
        &[
            0x80, 2, 1, 7, 6, 1, b'd', 5, 1, 3, 1, 9, 4, 1, 2, 1, 8, 1, 1, 7, 0, 0
        ][..]
    );
}

#[test]
fn only_the_timeouts_and_the_attempts_of_a_group_need_no_right_to_manage() {
    let needs_manage = |named| GroupChanges::from(&Values(vec![named])).needs_manage();
    let released = GroupPolicy::DEFAULT.all().0.into_iter().take(6);
    assert_eq!(
        released.map(needs_manage).collect::<Vec<_>>(),
        [false, false, false, true, true, true]
    );
}

#[test]
fn the_usage_names_every_option() {
    let refusal = |line: &str| Command::parse(line.as_bytes()).unwrap_err().to_string();
    assert!(refusal("GROUP t g --set --x 1").contains(
        "GROUP <topic> <group> --set [--start | --from <offset> | --since <time>] [--ack-timeout <ms>] [--max-deliveries <n>] [--backoff <ms>,... | --backoff none] [--order key|none] [--on-exhausted dead_letter|hold] [--keys <pattern>]"
    ));
    assert!(refusal("TOPIC t --set --x 1").contains(
        "the settings are --max-age <ms|none>, --max-bytes <n|none>, --max-records <n|none>, --discard <old|new>, --keep-per-key <n|none>, --deny-delete <yes|no>"
    ));
}
