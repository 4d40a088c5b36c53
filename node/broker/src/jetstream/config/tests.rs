//! Tests which configurations are accepted, and with which errors the others are refused.

use serde_json::json;
use wiber_protocol::{stream_op::StreamOp, topic_op::TopicSettings};

use super::*;

fn stream(mut fields: Value) -> Result<StreamConfig, ApiError> {
    fields["name"] = json!("S");
    parse::<StreamConfig>(fields.to_string().as_bytes())?.validate_and_complete("S")
}

fn consumer(fields: &Value) -> Result<ConsumerConfig, ApiError> {
    parse::<ConsumerConfig>(fields.to_string().as_bytes())?.validate_and_complete(&stream(json!({}))?, false)
}

#[test]
fn empty_values_mean_the_default_even_in_unknown_fields() {
    let spelled_out = json!({"max_msgs": 0, "max_bytes": -1, "subjects": null, "sources": [], "placement": {"cluster": ""}, "new": false});
    assert_eq!(stream(spelled_out), stream(json!({"subjects": ["S"]})));
}

#[test]
fn an_unsupported_feature_is_refused_by_name() {
    let streams = [
        (json!({"mirror": {"name": "T"}}), "mirror"),
        (json!({"allow_msg_counter": true}), "allow_msg_counter"),
        (json!({"subjects": ["*.*"], "no_ack": true}), "$JS.>"),
    ];
    for (fields, name) in streams {
        let error = stream(fields).unwrap_err();
        assert!(
            error.err_code == 10052 && error.description.contains(name),
            "{error:?}"
        );
    }
    for (fields, name) in [
        (json!({"rate_limit_bps": 1}), "rate_limit_bps"),
        (json!({"priority_groups": ["a"]}), "priority_groups"),
    ] {
        let error = consumer(&fields).unwrap_err();
        assert!(
            error.err_code == 10012 && error.description.contains(name),
            "{error:?}"
        );
    }
}

#[test]
fn a_stored_configuration_equals_the_same_request_until_the_topic_changes() {
    let config = stream(json!({"max_age": 1_000_000_001, "max_msgs": 5, "metadata": {"empty": ""}})).unwrap();
    let StreamOp::Define {
        definition, settings, ..
    } = config.define_op(0)
    else {
        panic!("no definition");
    };
    assert_eq!(
        StreamConfig::from_definition(&definition).with_settings(&settings),
        config
    );
    let changed = StreamConfig::from_definition(&definition).with_settings(&TopicSettings::default());
    assert_eq!([&json!(changed)["max_age"], &json!(changed)["max_msgs"]], [0, -1]);

    let config =
        consumer(&json!({"durable_name": "c", "ack_policy": "explicit", "backoff": [5, 7]})).unwrap();
    assert_eq!(ConsumerConfig::from_definition(&config.definition(0)), config);
}

#[test]
fn a_subject_that_would_break_a_control_line_is_refused() {
    assert!(stream(json!({"subjects": ["a b"]})).is_err());
    assert!(consumer(&json!({"deliver_subject": "a\r\nPING"})).is_err());
    assert!(consumer(&json!({"name": "a b"})).is_err());
}
