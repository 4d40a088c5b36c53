//! Shows JSON fields as columns, filters by their values, and exports the list. Also finds the content that all rows
//! share.

use leptos::prelude::*;
use wiber_api::preview::Preview;

use crate::{
    markup::{Markup, markup},
    prefix::prefixed,
    topic::{
        body::{fields, reveal_control_chars},
        place::{Start, TopicPageQuery, query},
        state::Topic,
    },
    ui::{
        controls::{field, text},
        sheet::form,
    },
};

/// A prefix that all rows share is hidden only if there are enough rows and the prefix is long enough. Otherwise, hiding it
/// gains little.
const MIN_ROWS_TO_HIDE_PREFIX: usize = 3;
const MIN_KEY_PREFIX_LEN: usize = 6;
const MIN_TEXT_PREFIX_LEN: usize = 24;
const WIDEST_COLUMN: usize = 28;

/// The content that all rows share. It is shown once above the list instead of in each row.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct SharedRowContent {
    key_start: String,
    text_start: String,
    fields: Vec<Markup>,
    /// The name and the width of each chosen column.
    columns: Vec<(String, usize)>,
}

/// Returns the common prefix of `texts`, cut at its last character from `separators`.
fn common_start(texts: &[&str], separators: &[char], shortest: usize) -> String {
    let first = texts[0];
    let same = texts
        .iter()
        .map(|text| {
            text.bytes()
                .zip(first.bytes())
                .take_while(|(a, b)| a == b)
                .count()
        })
        .min()
        .unwrap_or(0);
    let end = first[..first.floor_char_boundary(same)]
        .rfind(separators)
        .map(|at| at + 1);
    first[..end
        .filter(|end| *end >= shortest && texts.iter().any(|text| *text != first))
        .unwrap_or(0)]
        .to_owned()
}

impl SharedRowContent {
    pub(super) fn from_rows(rows: &[&Preview], columns: &str) -> Self {
        let names = columns.split(',').map(str::trim).filter(|name| !name.is_empty());
        let width = |at: usize| {
            rows.iter()
                .filter_map(|row| Some(row.fields.get(at)?.as_ref()?.chars().count()))
                .fold(1, usize::max)
                .min(WIDEST_COLUMN)
        };
        let mut shared = Self {
            columns: names
                .enumerate()
                .map(|(at, name)| (name.to_owned(), width(at)))
                .collect(),
            ..Self::default()
        };
        if rows.len() < MIN_ROWS_TO_HIDE_PREFIX {
            return shared;
        }
        let keys: Vec<_> = rows
            .iter()
            .map(|row| row.key.as_deref().unwrap_or_default())
            .collect();
        shared.key_start = common_start(&keys, &['.', '/', ':'], MIN_KEY_PREFIX_LEN);
        let texts: Vec<_> = rows.iter().map(|row| row.text.as_str()).collect();
        if let Some(first) = fields(texts[0]) {
            shared.fields.clone_from(&first);
            for text in &texts {
                if shared.fields.is_empty() {
                    break;
                }
                let own = fields(text).unwrap_or_default();
                // Do not treat a truncated field as shared, because the rows may differ in its hidden part.
                shared
                    .fields
                    .retain(|field| own.contains(field) && !field.as_str().ends_with('…'));
            }
            if shared.fields == first {
                shared.fields.clear();
            }
        } else {
            shared.text_start = common_start(&texts, &[' '], MIN_TEXT_PREFIX_LEN);
        }
        shared
    }

    pub(super) fn note(&self) -> Markup {
        let starts = [
            ("keys begin with", &self.key_start),
            ("texts begin with", &self.text_start),
        ];
        let starts = starts
            .into_iter()
            .filter(|(_, start)| !start.is_empty())
            .map(|(words, start)| markup!("<i>{words}</i> {} ", reveal_control_chars(start); words));
        let all: Markup = starts.chain(self.fields.iter().cloned()).collect();
        if all.as_str().is_empty() {
            all
        } else {
            markup!("In all rows: <code>{all}</code>"; all)
        }
    }

    pub(super) fn key_without_prefix<'a>(&self, key: &'a str) -> &'a str {
        key.strip_prefix(&self.key_start).unwrap_or(key)
    }

    pub(super) fn text_without_shared(&self, text: &str) -> Markup {
        fields(text).map_or_else(
            || reveal_control_chars(text.strip_prefix(&self.text_start).unwrap_or(text)),
            |own| {
                own.into_iter()
                    .filter(|field| !self.fields.contains(field))
                    .collect()
            },
        )
    }

    /// Renders the row's values for the chosen columns. Returns `None` if no columns are chosen.
    pub(super) fn columns(&self, row: &Preview) -> Option<Markup> {
        let cell = |((name, width), value): (&(String, usize), &Option<String>)| markup!(r#"<i>{name}</i> <span class="column" style="width:{width}ch">{}</span> "#, reveal_control_chars(value.as_deref().unwrap_or("–")); name, width);
        (!row.fields.is_empty()).then(|| self.columns.iter().zip(&row.fields).map(cell).collect())
    }
}

pub(super) fn tools(topic: Topic) -> AnyView {
    let [columns, having, offsets] = [(); 3].map(|()| RwSignal::new(String::new()));
    Effect::new(move |_| {
        let place = topic.listed.get();
        columns.set(place.fields);
        having.set(place.having);
    });
    let apply = move || {
        topic.navigate_to(&TopicPageQuery {
            fields: columns.get(),
            having: having.get(),
            ..topic.place.get().with_start(Start::End)
        });
    };
    let export = text(move || {
        let place = topic.listed.get();
        prefixed(&topic.api_path("/export"))
            + &query(&[
                ("q", place.search),
                ("key", place.key),
                ("having", place.having),
                ("sender", place.sender),
                ("offsets", offsets.get().replace(", ", " ").replace(',', "")),
            ])
    });
    let label = text(move || {
        if !offsets.read().is_empty() {
            "export these"
        } else if topic.listed.read().is_filtered() {
            "export all matches"
        } else {
            "export all"
        }
        .to_owned()
    });
    let is_used = topic
        .place
        .with_untracked(|place| !place.fields.is_empty() || !place.having.is_empty());
    view! {
        <details class="topic-fields small needs-wasm" open=is_used>
            <summary>"JSON fields and export"</summary>
            {form("Apply", vec![field("columns", "order, customer.name", columns), field("where", "order=4711, total>100", having)], Box::new(apply))}
            <div class="sheet-form">{field("offsets", "all, or 3 7-20", offsets)}<a href=export download="">{label}</a></div>
        </details>
    }.into_any()
}
