//! Shows a job's data, headers and result, and the value of a step.

use leptos::prelude::*;
use serde::de::IgnoredAny;
use wiber_api::{job_page::Content, words::bytes};
use wiber_protocol::job::JobStatus;

use super::state::Job;
use crate::{
    markup::{Markup, markup},
    prefix::prefixed,
    reactive::memo,
    rest::{self, Refresh},
    ui::{
        body::{hex_dump, indented, reveal_control_chars},
        parts::{block, section, text_if},
        sheet::bdi,
    },
};

/// Returns the content as indented JSON, as text or as a hex dump, and a line with its size.
pub(super) fn formatted(content: &Content, name: &str, download: &str) -> Markup {
    if content.size_bytes == 0 {
        return placeholder(&format!("The {name} is empty."));
    }
    let is_cut = content.shown_bytes() < content.size_bytes;
    let is_json = |text| {
        serde_json::from_str::<IgnoredAny>(text)
            .err()
            .is_none_or(|error| is_cut && error.is_eof())
    };
    let (kind, body) = match &content.text {
        Some(text) if is_json(text) => ("JSON", indented(text)),
        Some(text) => ("text", reveal_control_chars(text)),
        None => ("binary", hex_dump(&content.binary)),
    };
    let cut = text_if(is_cut, format!("the first {} of ", bytes(content.shown_bytes())));
    markup!(
        r#"<pre class="is-{kind}" tabindex=0>{}{body}</pre><p class=job-size>{kind}, {cut}{} <a href="{download}" rel=external download>download the {name}</a></p>"#,
        // Insert an extra line feed, because HTML drops the first line feed of this element.
        "\n", bytes(content.size_bytes); kind, body, cut, download, name
    )
}

fn placeholder(sentence: &str) -> Markup {
    markup!("<p class=job-none>{sentence}</p>"; sentence)
}

fn download_href(job: Job, part: &str) -> String {
    prefixed(&job.address.read().path("/download")) + part
}

fn not_loaded_placeholder(job: Job) -> Markup {
    match job.texts.error.get() {
        _ if !job.may_read => placeholder("The role look sees no data, results or errors."),
        Some(error) => placeholder(&error.detail),
        None => placeholder("Asking the cluster."),
    }
}

fn data(job: Job) -> Markup {
    let texts = job.texts.value.read();
    let Some(texts) = &*texts else {
        return not_loaded_placeholder(job);
    };
    let Some(data) = &texts.data else {
        return placeholder(
            "The data and the key have been deleted. The rest of the job’s record stays a while longer.",
        );
    };
    let headers = texts
        .job
        .headers
        .iter()
        .map(|(name, value)| markup!("<p class=job-header><i>{}</i> {}</p>", bdi(name), bdi(value)));
    headers
        .chain([formatted(data, "data", &download_href(job, ""))])
        .collect()
}

fn result(job: Job) -> Markup {
    let texts = job.texts.value.read();
    let Some(texts) = texts.as_ref().filter(|texts| texts.job.state == JobStatus::Done) else {
        return not_loaded_placeholder(job);
    };
    match (&texts.result, &texts.job.result_missing) {
        (Some(result), _) => formatted(result, "result", &download_href(job, "&result=true")),
        (None, Some(cause)) => markup!("<p class=job-none>There is none: {}.</p>", bdi(cause)),
        (None, None) => placeholder("The handler has returned nothing."),
    }
}

pub(super) fn contents(job: Job) -> AnyView {
    let part = move |title, read: fn(Job) -> Markup| {
        section(
            "",
            title,
            ().into_any(),
            vec![block("set job-content", memo(move || read(job)))],
        )
    };
    let has_result = memo(move || job.may_read && job.record.read().state == JobStatus::Done);
    view! { <div>{part("Data", data)}{move || has_result.get().then(|| part("Result", result))}</div> }
        .into_any()
}

pub(super) fn step_value(job: Job, step: usize) -> AnyView {
    let value = rest::load::<Content>(Refresh::Never, move || {
        format!("{}&step={step}", job.address.read().path("/value"))
    });
    let html = memo(move || match (&*value.value.read(), value.error.get()) {
        (Some(content), _) => formatted(content, "value", &download_href(job, &format!("&step={step}"))),
        (None, Some(error)) => placeholder(&error.detail),
        (None, None) => placeholder("Asking the cluster."),
    });
    block("job-content", html)
}
