//! The button with which an operator deletes one message for everybody, and its confirmation.

use leptos::prelude::*;
use serde::de::IgnoredAny;
use wiber_api::words::percent_encode;

use crate::{
    rest,
    ui::{
        controls::{button, text},
        parts::{Operation, text_if},
    },
};

/// The message leaves the page when the notice of its deletion arrives, as on every other page.
pub(super) fn delete_button(topic: &str, offset: u64) -> AnyView {
    let path = format!("/api/topics/{}/records/{offset}", percent_encode(topic));
    let (is_asking, operation) = (RwSignal::new(false), Operation::default());
    let delete = move || {
        let path = path.clone();
        is_asking.set(false);
        operation.start(async move {
            rest::send::<IgnoredAny>("DELETE", &path, None).await?;
            Ok("Deleted.".to_owned())
        });
    };
    let toggle = text(move || if is_asking.get() { "keep" } else { "delete" }.to_owned());
    let confirm = text(move || text_if(is_asking.get(), "delete for everybody"));
    let parts = vec![
        button("word", toggle, move || is_asking.set(!is_asking.get_untracked())),
        button("word alarm", confirm, delete),
        operation.note(),
    ];
    view! { <span class="delete">{parts}</span> }.into_any()
}
