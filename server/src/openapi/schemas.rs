//! The schemas that are not derived from a Rust type: names, path variables and errors.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::{Value, json};
use wiber_api::service::NodeAction;
use wiber_protocol::{
    group_op::MAX_GROUP_BYTES,
    record::{MAX_ID_BYTES, MAX_TOPIC_BYTES},
};

/// The prefix of a `$ref` to a named schema in the OpenAPI document.
pub(super) const SCHEMAS_PATH: &str = "#/components/schemas/";

/// The schema of a name of at most `MAX_BYTES`, without white space and control characters.
pub(crate) struct NameSchema<const MAX_BYTES: usize>;
pub(crate) type TopicName = NameSchema<MAX_TOPIC_BYTES>;
pub(crate) type GroupName = NameSchema<MAX_GROUP_BYTES>;
pub(crate) type MessageId = NameSchema<MAX_ID_BYTES>;
/// The schema of a schedule's name. It leaves room for a queue's name, because the list of all schedules can contain
/// names of the form `<queue>/<name>`.
pub(crate) type ScheduleName = NameSchema<{ MAX_TOPIC_BYTES + 1 + wiber_protocol::schedule::MAX_NAME_BYTES }>;

impl<const MAX_BYTES: usize> JsonSchema for NameSchema<MAX_BYTES> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        format!("Word{MAX_BYTES}").into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        // List the white-space characters explicitly, because `\s` matches different characters in different languages.
        let pattern = r"^[^\u0000-\u0020\u007f-\u00a0\u1680\u2000-\u200a\u2028\u2029\u202f\u205f\u3000]+$";
        json_schema!({"type": "string", "minLength": 1, "maxLength": MAX_BYTES, "pattern": pattern})
    }
}

/// Returns the OpenAPI parameter object for the path variable `name`. Only the meaning of `id` depends on `path`; every
/// other variable means the same in all paths.
pub(super) fn path_variable(path: &str, name: &str, generator: &mut SchemaGenerator) -> Value {
    let topic = TopicName::json_schema(generator);
    let (schema, example, description) = match name {
        "topic" => (topic, "lobby", "The name of the topic."),
        "convo" => (topic, "lobby", "The topic of the conversation."),
        "room" => (
            topic,
            "order.42",
            "The name of the room, which is also its topic.",
        ),
        "user" => (
            String::json_schema(generator),
            "ada",
            "The claim `sub` of the user's tokens.",
        ),
        "other" => (String::json_schema(generator), "bob", "The user who is blocked."),
        "offset" => {
            let (schema, description) = (u64::json_schema(generator), "The offset of the message.");
            return json!({"name": name, "in": "path", "required": true, "description": description, "schema": schema, "example": 1});
        }
        "pattern" => (
            topic,
            "orders.*",
            "A topic or a pattern. `*` matches one part between dots, `>` all the rest.",
        ),
        "group" => (
            GroupName::json_schema(generator),
            "billing",
            "The name of the consumer group.",
        ),
        "key" => (
            String::json_schema(generator),
            "tea",
            "The key: any text of 1 to 256 bytes.",
        ),
        "lane" => (
            String::json_schema(generator),
            "acme",
            "The name of the lane: the first parts of its keys.",
        ),
        "join" => (String::json_schema(generator), "pack", "The name of the join."),
        "name" | "queue" => (topic, "mail", "The name of the queue or the schedule."),
        "message_id" => (MessageId::json_schema(generator), "m-1", "The id of the message."),
        "id" if path.contains("/jobs/") => (MessageId::json_schema(generator), "m-1", "The id of the job."),
        "id" => (
            String::json_schema(generator),
            "n1",
            "The name of the node in `cluster.yaml`.",
        ),
        "action" => (
            generator.subschema_for::<NodeAction>(),
            "start",
            "What to do with the node.",
        ),
        _ => unreachable!("the path variable `{name}` needs a description here"),
    };
    json!({"name": name, "in": "path", "required": true, "description": description, "schema": schema, "example": example})
}

/// Returns the schema of an error under `/api/`.
pub(super) fn error() -> Value {
    let text = |description: &str| json!({"type": "string", "description": description});
    let number = |description: &str| json!({"type": "integer", "description": description});
    json!({
        "type": "object",
        "description": "An error of a path under `/api/`.",
        "required": ["code", "detail"],
        "properties": {
            "code": text("The kind of the error, for programs. Later versions may add codes."),
            "detail": text("What went wrong, for people."),
            "unknown": {"type": "boolean", "description": "With `outcome_unknown`: true."},
            "id": text("With `outcome_unknown`: the id with which to repeat the request. After a wait for a result: the id of the job."),
            "ids": {"type": "array", "items": {"type": "string"}, "description": "With `outcome_unknown`: the ids of a batch."},
            "index": number("The position of the message that caused a batch to fail, from 0."),
            "count": number("After a retry or a cancellation by a filter: the number of jobs before the failed step."),
            "start": number("With `offset_out_of_range`: the oldest offset of the topic."),
            "end": number("With `offset_out_of_range` and `offset_mismatch`: the newest offset of the topic."),
            "offset": number("With `not_delivered`: the offset that the group never delivered. \
                With `key_mismatch`: the offset of the key's value, or 0. After a wait for a result: the offset of the job."),
            "error": {"type": "string", "description": "With `job_dead`: the last error of a worker, or an empty text."},
            "max_bytes": number("With `too_large`: the maximum size of a message."),
            "max": number("With `too_many_topics`, `too_many_tracked` and `too_many_delayed`: the limit."),
            "status": number("From the server functions of the lifecycle API: the HTTP status."),
        },
    })
}

/// Returns the schema of an error for paths outside `/api/`.
pub(super) fn plain_error() -> Value {
    json!({
        "type": "object",
        "description": "An error of a path outside `/api/`.",
        "required": ["detail"],
        "properties": {
            "detail": {"type": "string", "description": "What went wrong, for people."},
            "unknown": {"type": "boolean", "description": "True if the message may have been stored."},
            "message_id": {"type": "string", "description": "The id with which to send the message again."},
        },
    })
}

/// Converts the schema of an `Option<T>` to that of `T`. A query cannot contain `null`.
pub(super) fn without_null(mut schema: Value) -> Value {
    if schema["anyOf"][1]["type"] == "null" {
        return schema["anyOf"][0].take();
    }
    if schema["type"][1] == "null" {
        schema["type"] = schema["type"][0].take();
    }
    schema
}

/// The opposite of [`without_null`].
pub(super) fn with_null(mut schema: Value) -> Value {
    if !schema["type"].is_string() {
        return json!({"anyOf": [schema, {"type": "null"}]});
    }
    schema["type"] = json!([schema["type"], "null"]);
    schema
}

/// Returns the entries of an object. Any other value has none.
pub(super) fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}
