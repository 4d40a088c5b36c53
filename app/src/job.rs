//! The page of one job: `/queues/:queue/job?id=&serial=`.
//!
//! The page requests a summary of the job every second. It requests the job's texts only after the job fails or ends.
//! Each part of the page is a memo, so an update replaces only what has changed.
//!
//! Once the page has found the job, it follows the job's serial number, because an id can be reused.

mod actions;
mod attempts;
mod children;
mod contents;
mod copying;
mod facts;
mod headline;
mod state;
#[cfg(test)]
mod tests;
mod waterfall;

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::use_location;
use wiber_api::bidi::isolate_bidi;

use self::{
    actions::Actions,
    headline::{HeadlineParts, job_headline, missing_job_headline},
    state::{Address, Job},
};
use crate::{
    job_table::title,
    markup::markup,
    pages,
    reactive::{each_name, memo},
    ui::{
        parts::{block, parameter, span, stale_note, text_if},
        sheet::anchor,
        title_text,
    },
};

#[component]
pub fn JobPage() -> impl IntoView {
    let location = use_location();
    let address =
        Memo::new(
            move |old: Option<&Address>| match &pages::segments(&location.pathname.read())[..] {
                [_, queue, last] if last == "job" => Address {
                    queue: queue.clone(),
                    id: parameter(&location.search.read(), "id"),
                    serial: parameter(&location.search.read(), "serial").parse().ok(),
                },
                // Keep the old address when leaving the page, because the URL changes before the next page replaces
                // this one.
                _ => old.cloned().unwrap_or_default(),
            },
        );
    // Key the page by the job's address. Switching to another job then creates new elements, so open tracebacks and
    // scroll positions do not carry over.
    each_name(memo(move || vec![address.read().href()]), move |_| {
        untrack(|| page(Job::load(address.get())))
    })
}

fn page(job: Job) -> AnyView {
    let actions = Actions::new(job);
    let parts = move || {
        let beside = vec![attempts::attempts(job), contents::contents(job)];
        vec![
            facts::facts(job),
            waterfall::waterfall(job),
            view! { <div class="two">{beside}</div> }.into_any(),
            children::children(job),
        ]
    };
    view! {
        <div class="job-page">
            {vec![lede(job, actions), stale_note(job.outline.error, job.is_known), id_reuse_notice(job), copy_notice(job), actions.panel()]}
            {move || job.is_known.get().then(|| untrack(parts))}
        </div>
    }
    .into_any()
}

fn lede(job: Job, actions: Actions) -> AnyView {
    let told: Memo<HeadlineParts> = memo(move || {
        if job.is_stored.get() {
            job_headline(
                &job.address.read().queue,
                &job.record.read(),
                job.queue.value.read().as_ref(),
                job.clock.get(),
            )
        } else {
            missing_job_headline(
                job.outline.value.read().is_some(),
                job.outline.error.get().as_ref(),
                job.is_known.get(),
            )
        }
    });
    let subject = memo(move || match &job.address.read().id {
        _ if job.is_known.get() => isolate_bidi(&title(&job.record.read())),
        id if id.is_empty() => "This job".to_owned(),
        id => isolate_bidi(id),
    });
    let (class, verb) = (
        memo(move || told.read().class.to_owned()),
        memo(move || told.read().verb.clone()),
    );
    let is_old = memo(move || {
        text_if(
            job.is_known.get() && job.outline.error.read().is_some(),
            "Last seen: ",
        )
    });
    let trail = memo(move || {
        let queue = &job.address.read().queue;
        markup!("A job of the queue {}", anchor(&pages::queue(queue), queue))
    });
    view! {
        <Title text=title_text(move || format!("{} {} · Wiber", subject.get(), verb.get())) />
        {block("job-trail", trail)}
        <div class="lede">
            <h1>{span("job-old", is_old)}{span("", subject)}" "<b class=class>{verb}</b>{span("", memo(move || told.read().rest.clone()))}</h1>
            {actions.buttons()}
            <div class="gloss">{block("", memo(move || told.read().gloss.clone()))}" "{span("", memo(move || told.read().ticking.clone()))}</div>
        </div>
    }
    .into_any()
}

/// Points out that the job is a fresh copy, because a copy looks much like its original.
fn copy_notice(job: Job) -> AnyView {
    let serial = parameter(&use_location().search.get(), "copy_of").parse::<u64>();
    let href = serial
        .ok()
        .map(|serial| pages::job(&job.address.get().queue, "", Some(serial)));
    let note = |href: &String| {
        markup!(
            "This is the copy. {} has its own page.",
            anchor(href, "The original job")
        )
    };
    block("job-note", memo(move || href.iter().map(note).collect()))
}

/// Shows a link to the newer job if this job's id was reused.
fn id_reuse_notice(job: Job) -> AnyView {
    let note = memo(move || {
        let newer = job.outline.read(|outline| outline.newer_serial);
        let newer = newer.map(|serial| Address {
            serial: Some(serial),
            ..job.address.get()
        });
        newer
            .iter()
            .map(|newer| {
                markup!(
                    "This id was used again, and now names {}.",
                    anchor(&newer.href(), "a newer job")
                )
            })
            .collect()
    });
    block("job-note", note)
}
