//! The dialog that changes a topic's settings, or purges or deletes the topic. It states the consequence before the
//! user confirms.

use leptos::{ev::SubmitEvent, html::Dialog, prelude::*, task::spawn_local};
use serde::Deserialize;
use wiber_api::words::count_with_noun;
use wiber_protocol::{
    line::TopicDetails,
    settings::{Field, Kind, TopicSettings, Value, Values},
};

use super::plan::{self, Plan};
use crate::{
    reactive::memo,
    rest::{self, Body},
    topic::{
        browser::new_producer,
        controls::{button, checkbox, field, note, text},
        state::{Change, Topic},
    },
    ui::{
        parts::text_if,
        values::{format_setting, label, parse_count, parse_setting},
    },
};

/// A form's fields, and the `Plan` built from their values. The error says why the values are invalid.
type Form = (Vec<AnyView>, Memo<Result<Plan, String>>);

#[derive(Deserialize)]
struct Changed {
    removed: u64,
}

pub(crate) fn dialog(topic: Topic) -> AnyView {
    let node = NodeRef::<Dialog>::new();
    Effect::new(move |_| match (topic.change.get(), node.get()) {
        // Open the dialog in the next animation frame, so that its form exists by then and gets the focus. Ignore the
        // result: opening fails only if the dialog has left the page.
        (Some(_), Some(dialog)) => request_animation_frame(move || drop(dialog.show_modal())),
        (None, Some(dialog)) => dialog.close(),
        _ => {}
    });
    view! {
        <dialog class="topic-dialog" node_ref=node aria-labelledby="change" on:close=move |_| topic.change.set(None)>
            {move || topic.change.get().map(|change| untrack(|| form(topic, change)))}
        </dialog>
    }
    .into_any()
}

fn form(topic: Topic, change: Change) -> AnyView {
    let details = topic.details.get();
    let (title, verb, done, (fields, plan)) = match change {
        Change::Settings if details.is_none() => ("Create", "Create", "Created", settings_form(None)),
        Change::Settings => ("Settings of", "Save", "Saved", settings_form(details)),
        Change::Purge => (
            "Purge",
            "Delete the messages",
            "Purged",
            purge_form(details.unwrap_or_default()),
        ),
        Change::Delete => {
            let plan = memo(move || Ok(plan::delete(&topic.details.get().unwrap_or_default())));
            ("Delete", "Delete the topic", "Deleted", (Vec::new(), plan))
        }
    };
    let (error, is_running) = (RwSignal::new(String::new()), RwSignal::new(false));
    // Create a new request id only when the body changes. A retry then uses the same id, so the change is applied only
    // once.
    let body = memo(move || plan.get().ok()?.body);
    let id = memo(move || body.with(|_| new_producer()));
    let submit = move |event: SubmitEvent| {
        event.prevent_default();
        let (Ok(plan), false) = (plan.get(), is_running.get()) else {
            return;
        };
        let path = topic.api_path(&format!("{}?id={}-1", plan.path, id.get()));
        is_running.set(true);
        spawn_local(async move {
            let answer = rest::send(plan.method, &path, plan.body.as_ref().map(Body::json)).await;
            let is_open = is_running.try_set(false).is_none();
            let result = match answer {
                Err(failure) if is_open => return error.set(failure.detail),
                Err(failure) => failure.detail,
                Ok(Changed { removed: 0 }) => format!("{done}."),
                Ok(Changed { removed }) => {
                    format!(
                        "{done}: {} removed.",
                        count_with_noun(removed, "message", "messages")
                    )
                }
            };
            topic.changed.try_set(result);
            topic.listing.reload();
            if is_open {
                topic.change.set(None);
            }
        });
    };
    view! {
        <form on:submit=submit>
            <h2 id="change">{format!("{title} {}", topic.name.get_value())}</h2>
            {fields}
            <div class="topic-consequence" role="status">
                {note("", text(move || plan.get().map_or_default(|plan| plan.consequence)))}
                {note("alarm", text(move || plan.get().err().unwrap_or_else(|| error.get())))}
            </div>
            <div class="topic-buttons">
                {button("btn", "Cancel", move || topic.change.set(None))}
                <button
                    class=if change == Change::Settings { "btn primary" } else { "btn alarm" }
                    aria-disabled=text(move || (is_running.get() || plan.read().is_err()).to_string())
                >
                    {verb}
                </button>
            </div>
        </form>
    }
    .into_any()
}

fn purge_form(details: TopicDetails) -> Form {
    let (before, key) = (RwSignal::new(String::new()), RwSignal::new(String::new()));
    let plan = memo(move || {
        Ok(plan::purge(
            &details,
            parse_count("below offset", &before.get())?,
            &key.get(),
        ))
    });
    (
        vec![
            field("below offset", "all offsets", before),
            field("of the key", "all keys", key),
        ],
        plan,
    )
}

/// The input of one setting.
#[derive(Clone, Copy)]
enum Input {
    Text(RwSignal<String>),
    Checkbox(RwSignal<bool>),
}

/// Returns the values `[unchecked, checked]` for a setting that is shown as a checkbox. Returns `None` for a setting
/// that is shown as a text field.
fn alternatives(setting: &Field) -> Option<[Value; 2]> {
    match setting.kind {
        Kind::Flag => Some([false, true].map(Value::from)),
        Kind::Choice(&[off, on]) => Some([off, on].map(Value::from)),
        _ => None,
    }
}

fn settings_form(details: Option<TopicDetails>) -> Form {
    let old = details.as_ref().and_then(|details| details.settings.clone());
    let input = |(setting, value): (&'static Field, Value)| match alternatives(setting) {
        Some([_, on]) => (setting, Input::Checkbox(RwSignal::new(value == on))),
        None => (
            setting,
            Input::Text(RwSignal::new(text_if(
                !value.is_null(),
                format_setting(setting, &value),
            ))),
        ),
    };
    let mut inputs: Vec<_> = old.unwrap_or_default().all().0.into_iter().map(input).collect();
    inputs.sort_by_key(|(_, input)| matches!(input, Input::Checkbox(_)));
    let fields = inputs.iter().map(|&(setting, input)| match input {
        Input::Text(text) => field(label(setting), setting.placeholder, text),
        Input::Checkbox(is_on) => checkbox(label(setting), is_on),
    });
    let fields = fields.collect();
    let plan = memo(move || {
        // Skip empty text fields, so that those settings get their defaults. Each field shows its default as a
        // placeholder.
        let named = inputs
            .iter()
            .filter(|(_, input)| !matches!(input, Input::Text(text) if text.read().trim().is_empty()));
        let values = named.map(|&(setting, input)| match input {
            Input::Text(text) => Ok((setting, parse_setting(setting, &text.get())?)),
            Input::Checkbox(is_on) => Ok((
                setting,
                alternatives(setting).unwrap_or_default()[usize::from(is_on.get())].take(),
            )),
        });
        let values = Values(values.collect::<Result<_, String>>()?);
        Ok(plan::settings(
            details.as_ref(),
            &TopicSettings::DEFAULT.with(&values),
        ))
    });
    (fields, plan)
}
