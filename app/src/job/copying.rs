//! Enqueues a copy of a job, optionally with edited data. The data is kept as text throughout, because parsing it as
//! JSON and writing it back could round its numbers.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use leptos::prelude::*;
use serde::de::IgnoredAny;
use serde_json::json;
use wiber_api::{bidi::isolate_bidi, role::UserRole};
use wiber_protocol::job::{Enqueued, JobStatus};

use super::state::{Address, Job};
use crate::{
    api::ApiError,
    reactive::memo,
    role::has_role,
    ui::{
        body::is_json,
        controls::checkbox,
        parts::{paragraph, text_if},
    },
};

/// Returns the data of the copy. A text area converts all line endings to line feeds, so this restores the original line
/// endings.
pub(super) fn edited_data(old: &str, typed: &str, content_type: Option<&str>) -> Result<String, ApiError> {
    let needs_json = content_type.map_or_else(
        || old.trim_start().starts_with(['{', '[']) && is_json(old),
        |kind| kind.contains("json"),
    );
    if needs_json && let Err(error) = serde_json::from_str::<IgnoredAny>(typed) {
        return Err(ApiError::new(format!(
            "Not enqueued: the data is no longer JSON: {error}."
        )));
    }
    Ok(typed.replace('\n', if old.contains("\r\n") { "\r\n" } else { "\n" }))
}

#[derive(Clone, Copy)]
pub(super) struct Draft {
    job: Job,
    /// The job's data, if it can be edited.
    old: StoredValue<Option<String>>,
    /// `None` until the user types.
    typed: RwSignal<Option<String>>,
    cancels: RwSignal<bool>,
    /// An input to the hash that forms the copy's id, so that the id differs from the ids of earlier copies.
    seed: StoredValue<i64>,
}

impl Draft {
    pub(super) fn new(job: Job) -> Self {
        Self {
            job,
            old: StoredValue::new(
                job.texts
                    .read(|texts| Some(texts.data.as_ref()?.whole_text()?.to_owned())),
            ),
            typed: RwSignal::new(None),
            cancels: RwSignal::new(false),
            seed: StoredValue::new(job.clock.get().now_ms),
        }
    }

    pub(super) fn fields(self) -> Vec<AnyView> {
        let (record, old) = (self.job.record.read(), self.old.get_value());
        let note = [
            text_if(
                old.is_none(),
                "The data is binary or too large to edit here, so it is copied as it is. ",
            ),
            "The copy gets a new id, and the same name, key and headers. It is due at once.".to_owned(),
            text_if(!record.steps.is_empty(), " It runs all steps again."),
            text_if(
                record.parent.is_some(),
                " This job’s parent does not wait for it.",
            ),
        ]
        .concat();
        let area = old.map(|old| {
            let typed = move |event| self.typed.set(Some(event_target_value(&event)));
            view! { <label class="job-editor"><i>"The data of the new job"</i><textarea rows="6" spellcheck="false" prop:value=old on:input=typed></textarea></label> }.into_any()
        });
        let may_cancel = has_role(UserRole::Operate) && record.state <= JobStatus::Dead;
        let cancel = may_cancel.then(|| checkbox("cancel this job afterwards", self.cancels));
        area.into_iter()
            .chain(cancel)
            .chain([paragraph("small q", memo(move || note.clone()))])
            .collect()
    }

    /// Enqueues the copy, and returns its address.
    pub(super) fn send(self) -> impl Future<Output = Result<Address, ApiError>> {
        let (address, cancels, seed) = (self.job.address.get(), self.cancels.get(), self.seed.get_value());
        let content_type = self.job.texts.read(|texts| texts.job.content_type.clone());
        let texts = self.old.get_value().zip(self.typed.get());
        let text = texts.map(|(old, typed)| edited_data(&old, &typed, content_type.as_deref()));
        async move {
            let text = text.transpose()?;
            // Derive the id from a hash. If the answer is lost and the user presses the button again, the request has
            // the same id and creates no second copy.
            let print = BuildHasherDefault::<DefaultHasher>::new().hash_one((address.serial, seed, &text));
            let body = json!({ "new_id": format!("copy-{print:016x}"), "text": text, "replaces": cancels });
            let copy: Enqueued = address.post("again", body).await?;
            if copy.duplicate {
                // The copy was refused as a duplicate of another job. Change the seed, so that the next try uses a new
                // id.
                self.seed.try_set_value(seed + 1);
                let other = isolate_bidi(&copy.id);
                return Err(ApiError::new(format!(
                    "Not enqueued: the job {other} has the same unique name. Cancel it, or wait for its end."
                )));
            }
            if cancels && let Err(error) = address.post::<IgnoredAny>("cancel", json!({})).await {
                return Err(ApiError::new(format!(
                    "The copy {} is enqueued, but cancelling this job failed. {}",
                    copy.id, error.detail
                )));
            }
            Ok(Address {
                id: copy.id,
                serial: copy.serial,
                ..address
            })
        }
    }
}
