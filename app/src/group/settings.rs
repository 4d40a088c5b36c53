//! The settings of a group, and its deletion.

use leptos::prelude::*;
use serde::de::IgnoredAny;
use wiber_api::{role::UserRole, words::counted};
use wiber_protocol::{
    settings::Share,
    work::{GroupConfig, OnExhausted, Order},
};

use super::{Group, headline::messages};
use crate::{
    rest,
    role::may,
    ui::parts::{Operation, paragraph, section, setting_ms, text_if},
    ui::values::{exact_span, further},
};

fn backoff(config: &GroupConfig) -> String {
    if config.backoff_ms.is_empty() {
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

fn rules(config: &GroupConfig) -> String {
    [
        backoff(config),
        text_if(
            config.order == Order::Key,
            " Messages of one key go one after the other.",
        ),
        text_if(
            config.on_exhausted == OnExhausted::Hold,
            " A dead letter parks its key.",
        ),
        config
            .keys
            .as_ref()
            .map(|keys| format!(" It reads only the keys “{keys}”."))
            .unwrap_or_default(),
        further(
            &config.settings().chosen(),
            &["jitter", "backoff_crashes_from", "paused"],
        )
        .flat_map(|(label, value)| [" ", label, ": ", &value, "."].map(str::to_owned))
        .collect(),
    ]
    .concat()
}

pub(super) fn settings(group: Group) -> AnyView {
    let text = group.text(|_, group| {
        format!(
            "A member must acknowledge within {}. A message is delivered at most {}.{}",
            setting_ms(group.summary.ack_timeout_ms),
            counted(group.summary.max_deliveries.into(), "time", "times"),
            group.config.as_ref().map(rules).unwrap_or_default()
        )
    });
    settings_section("Change them with wiber groups set.", text)
}

pub(super) fn settings_section(hint: &'static str, text: Memo<String>) -> AnyView {
    let body = vec![paragraph("set small padded", text)];
    section("", "Settings", hint.into_any(), body)
}

pub(super) fn deletion(group: Group, deleting: Operation) -> AnyView {
    if !may(UserRole::Operate) {
        return view! { <p class="small q">"Moving or deleting a group needs the role operate."</p> }
            .into_any();
    }
    let consequence = group.text(|_, group| {
        let kept = if group.nats.is_some() {
            "A stream with retention by interest deletes the messages that only this consumer needs."
        } else {
            "The topic’s messages and the dead letters stay."
        };
        let (lag, members) = (group.summary.lag, group.summary.members.unwrap_or(0));
        format!(
            "The group forgets its position{}.{} {kept}",
            text_if(lag > 0, format!(", with {} not acknowledged", messages(lag))),
            text_if(
                members > 0,
                format!(" {} will stop receiving.", counted(members, "member", "members"))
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
