//! Assembles the OpenAPI document.

use schemars::{generate::SchemaSettings, transform::ReplaceConstValue};
use serde_json::{Value, json};
use wiber_api::{service::HISTORY_LIMIT, view};
use wiber_protocol::status;

use super::{Operation, Route, Section, Security, schemas};

const INTRODUCTION: &str = "Publish and read messages, and control the nodes of a Wiber cluster. \
    From another machine or through a proxy, send a token as `Authorization: Bearer <token>`. \
    The role `operate` includes `publish`, which includes `look`. \
    A name is one part of a path, so write `/` as `%2F`. The length of a name is counted in bytes of UTF-8.";

/// The constants that the doc comments of the API's types link to. The OpenAPI document shows their values instead of
/// the links.
const LINKED_CONSTANTS: [(&str, usize); 8] = [
    ("crate::tail::MAX_TAIL_LINES", crate::tail::MAX_TAIL_LINES),
    ("wiber_api::service::HISTORY_LIMIT", HISTORY_LIMIT),
    ("MAX_CLUSTER_EVENTS", view::MAX_CLUSTER_EVENTS),
    ("TRACE_EVENTS", view::MAX_TRACE_EVENTS),
    ("TRACE_BEATS", view::MAX_REPEATED_TRACE_EVENTS),
    ("TAIL_ENTRIES", status::TAIL_ENTRIES),
    ("STATUS_TOPICS", status::STATUS_TOPICS),
    ("STATUS_GROUPS", status::STATUS_GROUPS),
];

/// Returns the document for `routes`.
pub(super) fn document(routes: &[Route], security: &Security<'_>) -> Value {
    // The client of openapi-python-client refuses all but the first of several `const` values.
    let mut settings = SchemaSettings::draft2020_12().with_transform(ReplaceConstValue::default());
    settings.definitions_path = schemas::SCHEMAS_PATH.into();
    let mut generator = settings.into_generator();
    let mut paths = json!({});
    for route in routes {
        let mut operation = Operation::build(route, &mut generator);
        operation["security"] = security.requirements(route).into();
        paths[&route.path][route.method.as_str().to_lowercase()] = operation;
    }
    let mut named = json!(generator.take_definitions(true));
    named["Error"] = schemas::error();
    named["PlainError"] = schemas::plain_error();
    let mut document = json!({
        "openapi": "3.1.0",
        "info": {"title": "Wiber", "version": env!("CARGO_PKG_VERSION"), "description": INTRODUCTION},
        // Leave out the host, so that the URL is also correct behind a proxy or a forwarded port.
        "servers": [{"url": if security.prefix.is_empty() { "/" } else { security.prefix }}],
        "tags": Section::ALL.into_iter().filter_map(Section::tag_object).collect::<Vec<_>>(),
        "x-sections": Section::ALL.map(|section| json!({"name": section.title(), "description": section.purpose()})),
        "paths": paths,
        "components": {"schemas": named, "securitySchemes": security.schemes()},
    });
    tidy_texts(&mut document);
    document
}

/// Makes plain paragraphs of all doc comments. A link to a constant becomes its value, and another link its name.
fn tidy_texts(value: &mut Value) {
    match value {
        Value::String(text) if text.contains("[`") || text.contains('\n') => {
            for (name, number) in LINKED_CONSTANTS {
                *text = text.replace(&format!("[`{name}`]"), &number.to_string());
            }
            let paragraphs: Vec<_> = text.split("\n\n").map(|lines| lines.replace('\n', " ")).collect();
            *text = paragraphs
                .join("\n\n")
                .replace("[`Self::", "`")
                .replace("[`", "`")
                .replace("`]", "`");
        }
        Value::Array(values) => values.iter_mut().for_each(tidy_texts),
        Value::Object(values) => values.values_mut().for_each(tidy_texts),
        _ => {}
    }
}
