//! The form that republishes a dead job. The user can edit the body first.

use leptos::prelude::*;
use serde::Deserialize;
use serde_json::json;
use wiber_api::{
    role::UserRole,
    words::{group_digits, percent_encode},
};
use wiber_protocol::line::RecordDetails;

use super::{
    Group,
    actions::{Actions, JobSelection, Request, send},
};
use crate::{
    api::ApiError,
    reactive::memo,
    rest::{self, Body, Refresh},
    role::has_role,
    ui::{
        controls::{button, focus, text},
        parts::{paragraph, text_if},
    },
};

#[derive(Deserialize)]
struct Page {
    records: Vec<RecordDetails>,
}

#[derive(Deserialize)]
struct Published {
    offset: u64,
    #[serde(default)]
    duplicate: bool,
}

/// Renders the form. `edited` holds the offsets of the job and of its dead letter.
pub(super) fn editor(group: Group, edited: RwSignal<Option<(u64, u64)>>, actions: Actions) -> AnyView {
    let topic_path = group.text_memo(|_, group| format!("/api/topics/{}", percent_encode(&group.dead_topic)));
    let page = rest::load::<Page>(Refresh::Never, move || {
        let path = edited
            .get()
            .map(|(_, letter)| format!("{}/records?from={letter}&limit=1", topic_path.get()));
        path.unwrap_or_default()
    });
    // The dead letter's body, and a flag that is true if the body is text and not binary.
    let stored = memo(move || {
        let (_, letter) = edited.get()?;
        page.read(|page| {
            Some(page.records.first().filter(|of| of.offset == letter)?)
                .map(|of| (of.text.clone(), of.data.is_none()))
        })
    });
    let (typed, may_drop) = (RwSignal::new(None::<String>), has_role(UserRole::Operate));
    Effect::new(move |_| {
        typed.set(None);
        if stored.read().is_some() {
            request_animation_frame(|| focus(".board-editor textarea"));
        }
    });
    let publish = move || {
        let Some((_, letter)) = edited.get() else { return };
        let (path, group_path) = (topic_path.get() + "/republish", group.api_path());
        let body = Body::json(&json!({ "offset": letter, "text": typed.get() }));
        actions.run(async move {
            let Published { offset, duplicate } = rest::send("POST", &path, Some(body)).await?;
            let done = format!(
                "{} as offset {}.",
                if duplicate {
                    "Already published"
                } else {
                    "Published"
                },
                group_digits(offset)
            );
            if may_drop {
                let request = Request {
                    verb: "drop",
                    chosen: JobSelection::One(letter),
                    name: String::new(),
                };
                let dropped = send(group_path, request, 0).await;
                dropped
                    .map_err(|error| ApiError::new(format!("{done} The dead job stays: {}", error.detail)))?;
            }
            edited.try_set(None);
            Ok(done)
        });
    };
    let note = memo(move || {
        match (page.error.get(), stored.get()) {
        (Some(error), _) => error.detail,
        (None, None) => "Looking for the dead letter.".to_owned(),
        (None, Some((_, is_text))) => [
            if is_text { "" } else { "The body is no text, so it stays as it is. " },
            "It becomes a new message at the end of the topic, with the same key and headers, for every group. ",
            if may_drop { "The dead job is dropped." } else { "The dead job stays." },
        ]
        .concat(),
    }
    });
    let parts = vec![
        button(
            "btn",
            text(move || text_if(stored.read().is_some(), "Publish again")),
            publish,
        ),
        button("word", "close", move || edited.set(None)),
    ];
    let is_fixed = move || stored.read().as_ref().is_none_or(|(_, is_text)| !is_text);
    view! {
        <div class="board-editor" hidden=move || edited.read().is_none()>
            <label hidden=is_fixed>
                <i>{move || format!("The body of job {}", group_digits(edited.get().unwrap_or_default().0))}</i>
                <textarea
                    rows="5"
                    spellcheck="false"
                    prop:value=move || stored.get().unwrap_or_default().0
                    on:input=move |event| typed.set(Some(event_target_value(&event)))
                ></textarea>
            </label>
            {paragraph("small q", note)}
            <div class="sheet-form">{parts}</div>
        </div>
    }
    .into_any()
}
