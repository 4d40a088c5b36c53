//! A topic as a table: the current value of each key, or the files of an object store.

use leptos::prelude::*;
use serde::de::IgnoredAny;
use wiber_api::{
    console::{KeyValue, KeyValues},
    preview::is_binary,
    words::{bytes, group_digits, percent_encode},
};
use wiber_protocol::line::RecordDetails;

use super::{
    body::reveal_control_chars,
    browser::new_producer,
    place::{Start, TopicPageQuery, query},
    state::Topic,
};
use crate::{
    api::ApiError,
    markup::{Markup, markup},
    prefix::prefixed,
    reactive::memo,
    rest::{self, Body, Loaded, Refresh},
    ui::{
        controls::{button, field, focus, link, note, text},
        parts::{Operation, section, stale_note, text_if, time_or_age_text},
        sheet::{Columns, Row, action, anchor, form, sheet},
    },
};

const KEY_EXISTS_ERROR: &str = "Not stored: this key exists. Use “edit” in its row.";
const KEY_CHANGED_ERROR: &str =
    "Not stored: the key has changed since you opened it. Use “edit” to get the new value.";
const KEY_COLUMNS: Columns = &[
    ("m", "key"),
    ("m cut", "value"),
    ("m", "changed"),
    ("acts", "actions"),
];
const FILE_COLUMNS: Columns = &[
    ("m", "file"),
    ("num", "size"),
    ("m", "changed"),
    ("acts", "actions"),
];

/// The form that sets or deletes one key.
#[derive(Clone, Copy)]
struct Editor {
    topic: Topic,
    values: Loaded<KeyValues>,
    key: RwSignal<String>,
    value: RwSignal<String>,
    /// The record that the user has opened. Saving an edit fails if the key has received a newer record in the
    /// meantime.
    opened: RwSignal<Option<RecordDetails>>,
    operation: Operation,
}

fn strip_bucket_prefix(topic: Topic, key: &str) -> String {
    key.strip_prefix(&topic.bucket_prefix().unwrap_or_default())
        .unwrap_or(key)
        .to_owned()
}

fn row(topic: Topic, KeyValue { record, file }: &KeyValue) -> Row {
    let key = record.key.clone().unwrap_or_default();
    let changed = Markup::from_part(&time_or_age_text(
        topic.live,
        record.at_us / 1_000,
        untrack(|| topic.live.now_ms()),
    ));
    if let Some(file) = file {
        let href = prefixed(&topic.api_path(&format!("/file?offset={}", record.offset)));
        return (
            key,
            vec![
                reveal_control_chars(&file.name),
                Markup::from_part(&bytes(file.bytes)),
                changed,
                markup!(r#"<a class="word" href="{href}" download aria-label="download {}">download</a>"#, file.name; href),
            ],
        );
    }
    let value = match record.bytes {
        _ if record.deletes_key => markup!("<em>deleted</em>"),
        0 => markup!("<em>empty</em>"),
        size if record.binary => markup!("<em>binary, {}</em>", bytes(size)),
        _ => reveal_control_chars(&record.text),
    };
    let (name, history) = (
        strip_bucket_prefix(topic, &key),
        anchor(
            &topic.href(&TopicPageQuery {
                key: key.clone(),
                ..TopicPageQuery::default()
            }),
            "history",
        ),
    );
    (
        key,
        vec![
            reveal_control_chars(&name),
            value,
            changed,
            Markup::from_iter([action("edit", &name), history]),
        ],
    )
}

impl Editor {
    fn open(self, key: &str) {
        let (path, name) = (
            self.topic.api_path(&format!("/keys/{}", percent_encode(key))),
            strip_bucket_prefix(self.topic, key),
        );
        self.operation.start(async move {
            let record: RecordDetails = rest::get(&path).await?;
            self.key.try_set(name);
            self.value.try_set(text_if(!is_binary(&record), &record.text));
            let note = text_if(
                is_binary(&record),
                "The value is binary. Saving replaces it with your text.",
            );
            self.opened.try_set(Some(record));
            focus("#value");
            Ok(note)
        });
    }

    /// Returns the opened record, unless another key was typed since.
    fn edited_record(self) -> Option<RecordDetails> {
        self.opened
            .get()
            .filter(|record| record.key == self.topic.full_key(&self.key.get()).ok())
    }

    fn store(self, deletes: bool) {
        let (edited, is_bucket, path) = (
            self.edited_record(),
            self.topic.bucket_prefix().is_some(),
            self.topic.api_path("/records"),
        );
        let key = self.topic.full_key(&self.key.get()).and_then(|key| {
            if key.is_empty() {
                Err("Name a key.".to_owned())
            } else {
                Ok(key)
            }
        });
        let mut text = text_if(!deletes, self.value.get());
        // Restore CRLF line endings, because a text area converts all line endings to line feeds.
        if edited.as_ref().is_some_and(|record| record.text.contains("\r\n")) && !text.contains('\r') {
            text = text.replace('\n', "\r\n");
        }
        // In a NATS bucket, mark a deletion with the header `KV-Operation: DEL`, so that the bucket keeps the key's
        // history.
        let headers = match &edited {
            _ if deletes => Vec::from_iter(is_bucket.then(|| ("KV-Operation".to_owned(), "DEL".to_owned()))),
            Some(record) if !is_bucket => record.headers.clone().into_iter().collect(),
            _ => Vec::new(),
        };
        self.operation.start(async move {
            let key = key.map_err(ApiError::new)?;
            let ttl_ms = edited
                .as_ref()
                .filter(|_| !deletes)
                .and_then(|record| record.ttl_ms);
            let expected = edited.map_or(0, |record| record.offset);
            let query = query(&[
                ("id", new_producer()),
                ("key", key),
                ("ttl_ms", ttl_ms.map_or_default(|ms| ms.to_string())),
                ("expect_key", expected.to_string()),
                ("end_key", text_if(deletes && !is_bucket, "true")),
            ]);
            let body = Body {
                content_type: "application/octet-stream",
                bytes: text.into(),
            };
            let stored = rest::send_with_headers::<IgnoredAny>(
                "POST",
                &(path + &query),
                &super::publish::draft::to_http_headers(&headers),
                Some(body),
            )
            .await;
            self.values.reload();
            stored.map_err(|error| match error.status {
                Some(409) => ApiError {
                    detail: if expected == 0 {
                        KEY_EXISTS_ERROR
                    } else {
                        KEY_CHANGED_ERROR
                    }
                    .to_owned(),
                    ..error
                },
                _ => error,
            })?;
            self.key.try_set(String::new());
            self.value.try_set(String::new());
            self.opened.try_set(None);
            Ok(if deletes { "Deleted." } else { "Saved." }.to_owned())
        });
    }

    fn form(self) -> AnyView {
        let area = view! {
            <label class="topic-field">
                <span>"value"</span>
                <textarea id="value" spellcheck="false" rows=text(move || self.value.read().split('\n').take(12).count().to_string())
                    prop:value=self.value on:input=move |event| self.value.set(event_target_value(&event))></textarea>
            </label>
        };
        let delete = button(
            "word",
            text(move || text_if(self.edited_record().is_some(), "delete this key")),
            move || self.store(true),
        );
        let condition = text(move || {
            self.edited_record().map_or_default(|record| {
                format!(
                    "Stored only if offset {} is still its newest value.",
                    group_digits(record.offset)
                )
            })
        });
        vec![
            form(
                "Save",
                vec![field("key", "a new one", self.key), area.into_any(), delete],
                Box::new(move || self.store(false)),
            ),
            note("small q", condition),
            self.operation.note(),
        ]
        .into_any()
    }
}

pub(super) fn table(topic: Topic) -> AnyView {
    let values = rest::load::<KeyValues>(Refresh::Seconds(2), move || {
        let place = topic.listed.get();
        let from = if matches!(place.start, Start::From(_)) {
            place.start
        } else {
            Start::End
        };
        topic.api_path("/values") + &query(&[from.parameter(), ("q", place.search)])
    });
    let editor = Editor {
        topic,
        values,
        key: RwSignal::default(),
        value: RwSignal::default(),
        opened: RwSignal::default(),
        operation: Operation::default(),
    };
    let rows = memo(move || {
        let page = values.value.read();
        let mut all: Vec<_> = page.iter().flat_map(|page| &page.rows).collect();
        wiber_api::sort::sort_by_key(&mut all, |value| {
            value
                .file
                .as_ref()
                .map(|file| file.name.clone())
                .or(value.record.key.clone())
        });
        all.into_iter().map(|value| row(topic, value)).collect()
    });
    let (wanted, is_store) = (
        RwSignal::new(topic.place.get_untracked().search),
        topic.name.read_value().starts_with("OBJ_"),
    );
    let place = move |start, search| TopicPageQuery {
        start,
        search,
        tab: "keys".to_owned(),
        ..TopicPageQuery::default()
    };
    let next = text(move || {
        values
            .read(|page| page.next)
            .map_or_default(|next| topic.href(&place(Start::From(next), topic.listed.get().search)))
    });
    let content = vec![
        form(
            "Find",
            vec![field("find", "in names and values", wanted)],
            Box::new(move || topic.navigate_to(&place(Start::End, wanted.get()))),
        ),
        stale_note(values.error, memo(move || values.value.read().is_some())),
        sheet(
            if is_store { FILE_COLUMNS } else { KEY_COLUMNS },
            rows,
            memo(|| "Nothing here.".to_owned()),
            Some(Callback::new(move |(_, key): (String, String)| editor.open(&key))),
        ),
        link("those that changed later", next),
        (!is_store).then(|| editor.form()).into_any(),
    ];
    section(
        "",
        if is_store { "Files" } else { "Keys" },
        "As they are now.".into_any(),
        content,
    )
}
