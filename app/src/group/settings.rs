//! The settings of a group, and its deletion.

use leptos::prelude::*;
use serde::de::IgnoredAny;
use serde_json::{Map, Value};
use wiber_api::{bidi::isolate_bidi, role::UserRole, words::count_with_noun};
use wiber_protocol::{
    group_report::GroupReport,
    settings::{Field, Share},
    work::{GroupConfig, OnExhausted, Order},
};

use super::{Group, phrases::message_count_text};
use crate::{
    api::ApiError,
    reactive::memo,
    rest::{self, Body},
    role::has_role,
    ui::controls::field,
    ui::parts::{Operation, paragraph, section, setting_ms, text_if},
    ui::values::{exact_span, format_setting, label, other_settings, parse_setting},
};

fn backoff(config: &GroupConfig) -> String {
    if config.backoff_ms.is_empty() || config.max_deliveries == 1 {
        return String::new();
    }
    let delays: Vec<_> = config.backoff_ms.iter().copied().map(exact_span).collect();
    let percent = f64::from(config.jitter) * 100.0;
    let crashes = config
        .backoff_crashes_from
        .map(|attempt| format!(" From attempt {attempt} on, it also waits after a timeout or a crash."));
    format!(
        " After a failure it waits {}{}.{}",
        delays.join(", "),
        text_if(
            config.jitter != Share::ZERO,
            format!(", each up to {:.0}\u{a0}% longer", percent.max(1.0))
        ),
        crashes.unwrap_or_default()
    )
}

fn describe_rules(config: &GroupConfig) -> String {
    [
        backoff(config),
        text_if(
            config.order == Order::Key,
            " Jobs of one key run one after the other.",
        ),
        text_if(
            config.on_exhausted == OnExhausted::Hold,
            " A dead job parks its key.",
        ),
        config
            .keys
            .as_ref()
            .map_or_default(|keys| format!(" It reads only the keys “{}”.", isolate_bidi(keys))),
        other_settings(
            &config.settings().chosen(),
            &["jitter", "backoff_crashes_from", "paused"],
        )
        .flat_map(|(label, value)| [" ", label, ": ", &value, "."].map(str::to_owned))
        .collect(),
    ]
    .concat()
}

pub(super) fn settings(group: Group) -> AnyView {
    let text = group.text_memo(|_, group| {
        format!(
            "A worker must answer within {}. A job gets at most {}.{}",
            setting_ms(group.summary.ack_timeout_ms),
            count_with_noun(group.summary.max_deliveries.into(), "attempt", "attempts"),
            group.config.as_ref().map_or_default(describe_rules)
        )
    });
    settings_section(
        "They hold for all workers.",
        text,
        has_role(UserRole::Operate).then(|| form(group)),
    )
}

/// Returns the settings that the form offers, with their values as text.
fn field_values(group: &GroupReport) -> Vec<(&'static Field, String)> {
    let all = group.config.iter().flat_map(|config| config.settings().all().0);
    let text = |setting: &Field, value: &Value| match (setting.name, value) {
        ("keys", Value::Null) => ">".to_owned(),
        _ => format_setting(setting, value),
    };
    all.filter(|(setting, _)| setting.name != "paused")
        .map(|(setting, value)| (setting, text(setting, &value)))
        .collect()
}

/// The settings form. It sends only the fields that the user has changed, so that it does not undo another user's changes.
fn form(group: Group) -> AnyView {
    let (first, saving) = (
        untrack(|| group.read(|_, group| field_values(group))),
        Operation::default(),
    );
    // For each setting: its `Field`, and two copies of its text. The user edits one copy, and the other keeps the
    // initial text.
    let fields: Vec<_> = first
        .into_iter()
        .map(|(of, text)| (of, RwSignal::new(text.clone()), RwSignal::new(text)))
        .collect();
    let inputs = fields
        .iter()
        .map(|(of, typed, _)| view! { <div title=of.help>{field(label(of), "the default", *typed)}</div> });
    let (inputs, fields) = (inputs.collect_view(), StoredValue::new(fields));
    let stored = memo(move || {
        group.read(|_, group| {
            field_values(group)
                .into_iter()
                .map(|(_, text)| text)
                .collect::<Vec<_>>()
        })
    });
    Effect::new(move |_| {
        for ((_, typed, before), text) in fields.get_value().into_iter().zip(stored.get()) {
            if typed.get_untracked() == before.get_untracked() {
                typed.set(text.clone());
            }
            before.set(text);
        }
    });
    let save = move |event: leptos::ev::SubmitEvent| {
        event.prevent_default();
        let edited = fields
            .get_value()
            .into_iter()
            .filter(|(_, typed, before)| typed.get() != before.get());
        let changes: Result<Map<_, _>, _> = edited
            .map(|(of, typed, _)| match typed.get().trim() {
                "" => Ok((of.name.to_owned(), Value::Null)),
                text => Ok((of.name.to_owned(), parse_setting(of, text)?)),
            })
            .collect::<Result<_, String>>();
        let path = group.api_path();
        saving.start(async move {
            let body = Body::json(&changes.map_err(ApiError::new)?);
            rest::send::<IgnoredAny>("PATCH", &path, Some(body)).await?;
            for (_, typed, before) in fields.try_get_value().unwrap_or_default() {
                before.set(typed.get_untracked());
            }
            group.all.report.reload();
            Ok("Saved.".to_owned())
        });
    };
    view! {
        <details class="needs-wasm" hidden=move || stored.read().is_empty()>
            <summary>"Change the settings…"</summary>
            <form on:submit=save>
                <div class="sheet-form board-settings">{inputs}</div>
                <button class="btn">"Save"</button>" "{saving.note()}
            </form>
        </details>
    }
    .into_any()
}

pub(super) fn settings_section(hint: &'static str, text: Memo<String>, form: Option<AnyView>) -> AnyView {
    let body = vec![view! { <div class="set padded">{paragraph("small", text)}{form}</div> }.into_any()];
    section("", "Settings", hint.into_any(), body)
}

pub(super) fn deletion(group: Group, deleting: Operation) -> AnyView {
    if !has_role(UserRole::Operate) {
        return view! { <p class="small q">"Moving or deleting a group needs the role operate."</p> }
            .into_any();
    }
    let consequence = group.text_memo(|_, group| {
        let kept = if group.nats.is_some() {
            "A stream with retention by interest deletes the messages that only this consumer needs."
        } else {
            "The topic’s messages and the dead letters stay."
        };
        let (lag, members) = (group.summary.lag, group.summary.members.unwrap_or(0));
        format!(
            "The group forgets its position{}.{} {kept}",
            text_if(
                lag > 0,
                format!(", with {} not acknowledged", message_count_text(lag))
            ),
            text_if(
                members > 0,
                format!(
                    " {} will stop receiving.",
                    count_with_noun(members, "member", "members")
                )
            )
        )
    });
    let delete = move |_| {
        let path = group.api_path();
        deleting.start(async move {
            rest::send::<IgnoredAny>("DELETE", &path, None).await?;
            group.all.report.reload();
            Ok("Deleted.".to_owned())
        });
    };
    let content = view! {
        <div class="set padded">
            {paragraph("small", consequence)}
            <details class="needs-wasm">
                <summary>"Delete this group…"</summary>
                <button class="btn alarm" on:click=delete>"Delete for good"</button>" "{deleting.note()}
            </details>
        </div>
    };
    section(
        "",
        "Delete",
        "This cannot be undone.".into_any(),
        vec![content.into_any()],
    )
}
