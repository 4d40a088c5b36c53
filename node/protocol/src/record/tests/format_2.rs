//! Tests of the encodings that need log format 2: extras, changes of topics and upkeep.

use proptest::{collection::vec, option, prelude::*};

use super::any_record;
use crate::{
    codec::Reader,
    command::Command,
    line::{PublishCommand, PublishOptions, TopicCommand},
    record::{Delay, Extras, Origin},
    topic_op::{Discard, Setting, TopicAction},
    upkeep::{Chunk, ClusterLimits, Copied, Upkeep},
};

/// Generates keys and descriptions, including texts that are special in a command line, such as `none` and `--id`.
const TEXT_REGEX: &str = "none|--id|[ %\n]{1,3}|.{0,8}";

fn any_setting() -> impl Strategy<Value = Setting> {
    prop_oneof![
        any::<Option<u64>>().prop_map(Setting::MaxAgeMs),
        any::<Option<u64>>().prop_map(Setting::MaxBytes),
        any::<Option<u64>>().prop_map(Setting::MaxRecords),
        any::<Option<u64>>().prop_map(Setting::KeepPerKey),
        prop_oneof![Just(Discard::Old), Just(Discard::New)].prop_map(Setting::Discard),
        any::<bool>().prop_map(Setting::DenyDelete),
        TEXT_REGEX.prop_map(Setting::Description),
    ]
}

fn any_topic_op() -> BoxedStrategy<TopicAction> {
    prop_oneof![
        (vec(any_setting(), 0..8), any::<bool>()).prop_map(|(settings, from_one)| TopicAction::Create {
            settings: settings.into_iter().collect(),
            from_one
        }),
        vec(any_setting(), 0..4).prop_map(TopicAction::set),
        Just(TopicAction::Delete),
        (any::<Option<u64>>(), option::of(TEXT_REGEX))
            .prop_map(|(before, key)| TopicAction::Purge { before, key }),
        TEXT_REGEX.prop_map(|id| TopicAction::Cancel { id }),
    ]
    .prop_map_into()
    .boxed()
}

fn any_origin() -> impl Strategy<Value = Origin> {
    any::<(u64, u32)>().prop_map(|(log_index, ordinal)| Origin { log_index, ordinal })
}

fn any_options() -> impl Strategy<Value = PublishOptions> {
    let delay = prop_oneof![
        any::<u64>().prop_map(Delay::ForMs),
        (-i64::MAX..1 << 57).prop_map(Delay::UntilUs)
    ];
    (
        option::of(TEXT_REGEX),
        option::of(delay),
        any::<(bool, Option<u64>, Option<u64>)>(),
    )
        .prop_map(|(key, delay, (ends_key, expect_key, ttl_ms))| PublishOptions {
            key,
            ends_key,
            expect_key,
            ttl_ms,
            delay,
        })
}

pub(super) fn any_extras() -> BoxedStrategy<Extras> {
    (
        any_options(),
        any::<bool>(),
        option::of(any_origin()),
        option::of(any_topic_op()),
    )
        .prop_map(|(options, with_next, releases, topic_op)| Extras {
            with_next,
            releases,
            topic_op,
            ..options.into()
        })
        .boxed()
}

fn any_upkeep() -> impl Strategy<Value = Upkeep> {
    let copied =
        (any_origin(), any::<(u64, u64)>(), any_record()).prop_map(|(origin, (term, offset), record)| {
            Copied {
                origin,
                term,
                offset,
                record,
            }
        });
    let chunk =
        (any::<(u64, u64)>(), vec(copied, 0..4)).prop_map(|((first_index, last_index), records)| Chunk {
            first_index,
            last_index,
            records,
        });
    let limits = any::<[u64; 3]>().prop_map(|[topics, tracked_records, delayed_records]| ClusterLimits {
        topics,
        tracked_records,
        delayed_records,
    });
    prop_oneof![
        limits.clone().prop_map(Upkeep::Limits),
        (3..=crate::upkeep::NEWEST_LOG_FORMAT, limits)
            .prop_map(|(format, limits)| Upkeep::Format(format, limits)),
        chunk.prop_map(Upkeep::Chunk),
        any::<u64>().prop_map(|last_index| Upkeep::Expire { last_index }),
        any::<u64>().prop_map(|last_index| Upkeep::Cut { last_index }),
    ]
}

proptest! {
    #[test]
    fn extras_decode_to_themselves_and_not_from_fewer_bytes(extras in any_extras(), cut: prop::sample::Index) {
        let bytes = extras.encode();
        prop_assert!(Extras::read(&mut Reader::new(bytes.slice(..cut.index(bytes.len())))).is_err());
        prop_assert_eq!(Extras::read(&mut Reader::new(bytes)), Ok(extras));
    }

    #[test]
    fn upkeep_decodes_to_itself_and_not_from_fewer_bytes(upkeep in any_upkeep(), cut: prop::sample::Index) {
        let bytes = upkeep.clone().encode();
        prop_assert_eq!(Upkeep::is_chunk(&bytes), matches!(upkeep, Upkeep::Chunk(_)));
        prop_assert!(Upkeep::decode(bytes.slice(..cut.index(bytes.len()))).is_err());
        prop_assert_eq!(Upkeep::decode(bytes), Ok(upkeep));
    }

    #[test]
    fn damaged_bytes_do_not_panic(upkeep in any_upkeep(), extras in any_extras(), at: prop::sample::Index, value: u8) {
        for mut bytes in [upkeep.encode().to_vec(), extras.encode().to_vec()] {
            *at.get_mut(&mut bytes) = value;
            let _ = Upkeep::decode(bytes.clone().into());
            let _ = Reader::new(bytes.clone().into()).get::<TopicAction>("op");
            let _ = Extras::read(&mut Reader::new(bytes.into()));
        }
    }

    #[test]
    fn changes_and_options_survive_a_command_line(op in any_topic_op(), options in any_options()) {
        let change = Command::Topic(TopicCommand { topic: "t", op, id: Some("m"), is_flagged: false });
        let publish = Command::Publish(PublishCommand { topic: "t", options, ..PublishCommand::default() });
        for command in [change, publish] {
            let mut out = Vec::new();
            if command.write(&mut out).is_ok() {
                prop_assert_eq!(out.pop(), Some(b'\n'));
                prop_assert!(!out.contains(&b'\n'));
                prop_assert_eq!(Command::parse(&out), Ok(command));
            }
        }
    }
}
