//! The dialog that changes the settings, purges or deletes. It says the consequence before the user confirms.

use leptos::{ev::SubmitEvent, html::Dialog, prelude::*, task::spawn_local};
use serde::Deserialize;
use wiber_api::words::{counted, grouped};
use wiber_protocol::{
    line::TopicDetails,
    topic_op::{Discard, TopicSettings},
};

use super::{
    Change,
    plan::{self, Plan},
    values::{exact_size, exact_span, parse_count, parse_size, parse_span},
};
use crate::{
    reactive::memo,
    rest::{self, Body},
    topic::{
        browser::new_producer,
        controls::{button, checkbox, field, note, only_if, text},
        state::Topic,
    },
};

/// The fields of a form, and the plan that they describe or the reason why they are invalid.
type Form = (Vec<AnyView>, Memo<Result<Plan, String>>);

#[derive(Deserialize)]
struct Changed {
    removed: u64,
}

pub(crate) fn dialog(topic: Topic) -> AnyView {
    let node = NodeRef::<Dialog>::new();
    Effect::new(move |_| match (topic.change.get(), node.get()) {
        // The form must exist first, so that it gets the focus. Opening fails only if the dialog has left the page.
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
    let has_format_2 = (topic.live.nodes().iter()).any(|node| {
        node.status
            .as_ref()
            .is_some_and(|status| status.log_format >= Some(2))
    });
    let upgrade = only_if(
        !has_format_2,
        "This uses log format 2. Wiber’s first release cannot open the data afterwards.",
    );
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
    // Repeating a request repeats its id, so that the change is made once.
    let body = memo(move || plan.get().ok()?.body);
    let id = memo(move || body.with(|_| new_producer()));
    let submit = move |event: SubmitEvent| {
        event.prevent_default();
        let (Ok(plan), false) = (plan.get(), is_running.get()) else {
            return;
        };
        let path = topic.api(&format!("{}?id={}-1", plan.path, id.get()));
        is_running.set(true);
        spawn_local(async move {
            let answer = rest::send(plan.method, &path, plan.body.as_ref().map(Body::json)).await;
            let is_open = is_running.try_set(false).is_none();
            let result = match answer {
                Err(failure) if is_open => return error.set(failure.detail),
                Err(failure) => failure.detail,
                Ok(Changed { removed: 0 }) => format!("{done}."),
                Ok(Changed { removed }) => {
                    format!("{done}: {} removed.", counted(removed, "message", "messages"))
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
                {note("", text(move || plan.get().map(|plan| plan.consequence).unwrap_or_default()))}
                {note("alarm", text(move || plan.get().err().unwrap_or_else(|| error.get())))}
                {note("q small", upgrade.into())}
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

fn settings_form(details: Option<TopicDetails>) -> Form {
    let old = details
        .as_ref()
        .and_then(|details| details.settings.clone())
        .unwrap_or_default();
    let [age, size, count, per_key, description] = [
        old.max_age_ms.map(exact_span),
        old.max_bytes.map(exact_size),
        old.max_records.map(grouped),
        old.keep_per_key.map(grouped),
        Some(old.description),
    ]
    .map(|text| RwSignal::new(text.unwrap_or_default()));
    let (refuses, is_protected) = (
        RwSignal::new(old.discard == Discard::New),
        RwSignal::new(old.deny_delete),
    );
    let plan = memo(move || {
        let new = TopicSettings {
            max_age_ms: parse_span("keep for", &age.get())?,
            max_bytes: parse_size("size limit", &size.get())?,
            max_records: parse_count("message limit", &count.get())?,
            discard: if refuses.get() { Discard::New } else { Discard::Old },
            keep_per_key: parse_count("keep per key", &per_key.get())?,
            deny_delete: is_protected.get(),
            description: description.get(),
        };
        Ok(plan::settings(details.as_ref(), &new))
    });
    let fields = vec![
        field("keep for", "ever, or 7 d", age),
        field("size limit", "none, or 1 GiB", size),
        field("message limit", "none, or 10,000", count),
        field("keep per key", "all, or 1", per_key),
        field("description", "", description),
        checkbox("when full, refuse new messages and keep the oldest", refuses),
        checkbox("protect from purge and delete", is_protected),
    ];
    (fields, plan)
}
