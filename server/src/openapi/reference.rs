//! Renders the OpenAPI document as one HTML page. All links are relative, so the page works under any path prefix.

use serde_json::Value;
use wiber_app::theme::BEFORE_PAINT;

use super::{
    Route, Section,
    schemas::{SCHEMAS_PATH, entries},
};
use crate::request::ErrorKind;

const STYLE: &str = concat!(
    include_str!("../../../style/tokens.css"),
    include_str!("../../../style/fonts.css"),
    include_str!("../../../style/base.css"),
    include_str!("../../../style/head.css"),
    include_str!("../../../style/reference.css"),
);

/// Returns the whole page around `content`.
pub(super) fn page(content: &str, nonce: &str) -> String {
    format!(
        include_str!("reference.html"),
        content = content,
        nonce = nonce,
        style = STYLE,
        theme = BEFORE_PAINT
    )
}

/// Returns the table of contents, the routes in the order of their registration, the errors and the types.
pub(super) fn content(routes: &[Route], document: &Value) -> String {
    let of = |section| routes.iter().filter(move |route| route.section == section);
    let contents = render_each(Section::ALL, |section| {
        let links = render_each(of(section), |route| {
            let label = match section {
                Section::Dashboard => &route.path,
                Section::Functions => route.id.trim_start_matches("fn_"),
                _ => route.summary,
            };
            format!("<a href='#{}'>{}</a>", route.id, escape(label))
        });
        format!("<b>{}</b>{links}", section.title())
    });
    let sections = render_each(Section::ALL, |section| {
        let articles = render_each(of(section), |route| render_operation(route, document));
        format!(
            "<section><h2>{}</h2><p>{}</p>{articles}</section>",
            section.title(),
            text_to_html(section.purpose())
        )
    });
    let errors = render_each(
        ErrorKind::ALL,
        |ErrorKind {
             status,
             code,
             meaning,
         }| {
            format!(
                "<tr id='status-{status}'><th>{status}</th><td><code>{code}</code></td><td>{}</td></tr>",
                text_to_html(meaning)
            )
        },
    );
    let types = render_each(entries(&document["components"]["schemas"]), |(name, schema)| {
        format!(
            "<article id='{name}'><h3>{name}</h3><p>{}</p>{}</article>",
            description(schema),
            render_fields(schema)
        )
    });
    format!(
        "<nav aria-label='Contents'>{contents}<b>Reference</b><a href='#errors'>Errors</a><a href='#types'>Types</a></nav>\
         <main id='main' tabindex='-1'><h1>HTTP API</h1><p>{}</p>{sections}\
         <section id='errors'><h2>Errors</h2><article><p>Paths under <code>/api/</code> answer with an \
         <a href='#Error'>Error</a>, which has a code. Other paths answer with a \
         <a href='#PlainError'>PlainError</a>.</p><table>{errors}</table></article></section>\
         <section id='types'><h2>Types</h2>{types}</section></main>",
        description(&document["info"])
    )
}

fn render_operation(route: &Route, document: &Value) -> String {
    let operation = &document["paths"][&route.path][route.method.as_str().to_lowercase()];
    let parameters = table(&render_each(items(&operation["parameters"]), |parameter| {
        row(
            text(&parameter["name"]),
            parameter["required"] == true,
            &parameter["schema"],
            &description(parameter),
        )
    }));
    let answers = &operation["responses"];
    let errors = entries(answers).filter(|(status, _)| status.starts_with(['4', '5']));
    let parts = [
        ("Role", escape(text(&operation["security"][0]["bearer"][0]))),
        ("Parameters", parameters),
        ("Body", render_body(&operation["requestBody"], document)),
        ("Answer", description(&answers["303"])),
        ("Answer", render_body(&answers["200"], document)),
        ("Frames", answers["101"].get("x-frames").map_or_default(type_name)),
        (
            "Errors",
            render_each(errors, |(status, _)| {
                format!("<a class='num' href='#status-{status}'>{status}</a> ")
            }),
        ),
    ];
    let parts = parts.iter().filter(|(_, html)| !html.is_empty());
    format!(
        "<article id='{}'><h3>{} <code><b>{}</b> {}</code></h3><p>{}</p><dl>{}</dl></article>",
        route.id,
        escape(route.summary),
        route.method,
        escape(&route.path),
        description(operation),
        render_each(parts, |(title, html)| format!("<dt>{title}</dt><dd>{html}</dd>"))
    )
}

/// Renders the body of a request or of an answer.
fn render_body(body: &Value, document: &Value) -> String {
    render_each(entries(&body["content"]), |(media_type, content)| {
        let schema = &content["schema"];
        let named = text(&schema["$ref"])
            .strip_prefix('#')
            .and_then(|pointer| document.pointer(pointer));
        match named.unwrap_or(schema) {
            object if object["type"] == "object" => render_fields(object),
            list if list["type"] == "array" => type_name(list),
            _ => format!("<code>{media_type}</code>"),
        }
    })
}

/// Renders the keys of an object, or the variants of an enum.
fn render_fields(schema: &Value) -> String {
    if let Some(variants) = schema.get("oneOf") {
        return render_each(items(variants), |variant| {
            format!(
                "<div class='variant'>{} <span class='q'>{}</span></div>",
                render_fields(variant),
                description(variant)
            )
        });
    }
    if schema["type"] != "object" {
        return type_name(schema);
    }
    let mut keys: Vec<_> = entries(&schema["properties"]).collect();
    // The tag of a variant comes first.
    keys.sort_by_key(|(_, field)| field.get("enum").is_none());
    table(&render_each(keys, |(name, field)| {
        let is_required = items(&schema["required"]).any(|required| required == name);
        row(name, is_required, field, &description(field))
    }))
}

fn table(rows: &str) -> String {
    if rows.is_empty() {
        String::new()
    } else {
        format!("<table>{rows}</table>")
    }
}

fn row(name: &str, is_required: bool, schema: &Value, description: &str) -> String {
    let optional = if is_required { "" } else { " <i>optional</i>" };
    format!(
        "<tr><th><code>{}</code>{optional}</th><td>{}</td><td>{description}</td></tr>",
        escape(name),
        type_name(schema)
    )
}

fn type_name(schema: &Value) -> String {
    let either = |list, name: fn(&Value) -> String| items(list).map(name).collect::<Vec<_>>().join(" or ");
    if let Some(name) = text(&schema["$ref"]).strip_prefix(SCHEMAS_PATH) {
        format!("<a href='#{name}'>{name}</a>")
    } else if let Some(choices) = schema.get("anyOf") {
        either(choices, type_name)
    } else if let Some(words) = schema.get("enum") {
        either(words, |word| {
            format!("<code>{}</code>", escape(&word.to_string()))
        })
    } else if let Some(item) = schema.get("items") {
        format!("list of {}", type_name(item))
    } else if schema["type"].is_array() {
        either(&schema["type"], |name| escape(text(name)))
    } else if let Some((least, most)) = schema["minimum"].as_f64().zip(schema["maximum"].as_f64()) {
        format!("{least} to {most}")
    } else {
        escape(text(&schema["type"]))
    }
}

fn description(of: &Value) -> String {
    text_to_html(text(&of["description"]))
}

/// Converts a text with code between backticks to HTML.
fn text_to_html(text: &str) -> String {
    render_each(text.split('`').enumerate(), |(at, part)| match at % 2 {
        0 => escape(part),
        _ => format!("<code>{}</code>", escape(part)),
    })
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

fn render_each<T>(values: impl IntoIterator<Item = T>, render: impl FnMut(T) -> String) -> String {
    values.into_iter().map(render).collect()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
