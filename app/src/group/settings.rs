//! The settings of a group, and its deletion.

use leptos::prelude::*;
use serde::de::IgnoredAny;
use wiber_api::{role::UserRole, words::counted};

use super::{
    Group,
    headline::messages,
    parts::{Operation, paragraph, section, setting_ms, text_if},
};
use crate::{rest, role::may};

pub(super) fn settings(group: Group) -> AnyView {
    let text = group.text(|_, group| {
        format!(
            "A member must acknowledge within {}. A message is delivered at most {}.",
            setting_ms(group.summary.ack_timeout_ms),
            counted(group.summary.max_deliveries.into(), "time", "times")
        )
    });
    let hint = "A member sets them when it joins.";
    section(
        "",
        "Settings",
        hint.into_any(),
        vec![paragraph("set small padded", text)],
    )
}

pub(super) fn deletion(group: Group, deleting: Operation) -> AnyView {
    if !may(UserRole::Operate) {
        return view! { <p class="small q">"Moving or deleting a group needs the role operate."</p> }
            .into_any();
    }
    let consequence = group.text(|_, group| {
        let (lag, members) = (group.summary.lag, group.summary.members.unwrap_or(0));
        format!(
            "The group forgets its position{}.{} The topic’s messages and the dead letters stay.",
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
