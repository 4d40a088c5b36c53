//! Renders a line of short facts about a job, with links to the job's parent and to the log.

use leptos::prelude::*;

use super::state::Job;
use crate::{
    job_table::state_class,
    markup::{Markup, markup},
    pages,
    reactive::memo,
    ui::{
        parts::block,
        sheet::{anchor, bdi},
    },
};

const FACT_COUNT: usize = 10;

fn values(job: Job) -> [(&'static str, Option<Markup>); FACT_COUNT] {
    let (record, address, clock) = (job.record.read(), job.address.read(), job.clock.get());
    let code = |text: &String| markup!("<code>{}</code>", bdi(text));
    let sought = |text: &String| markup!("<code>{}</code>", anchor(&pages::search(text), text));
    let moment = |ms| Markup::from_part(&clock.format_time(ms));
    let parent = record.parent.as_ref().map(|of| {
        let name = if of.id.is_empty() { "a job" } else { &of.id };
        markup!(
            "{} in {}",
            anchor(&pages::job(&of.queue, &of.id, Some(of.serial)), name),
            bdi(&of.queue)
        )
    });
    let message = record.offset.map(|offset| {
        anchor(
            &pages::message(&address.queue, offset),
            "its way through the cluster",
        )
    });
    [
        (
            "state",
            Some(markup!(
                r#"<b class="{}">{}</b>"#,
                state_class(&record),
                record.state.word()
            )),
        ),
        ("id", Some(&record.id).filter(|id| !id.is_empty()).map(code)),
        ("key", record.key.as_ref().map(sought)),
        ("unique name", record.unique.as_ref().map(sought)),
        (
            "priority",
            record
                .priority
                .map(|priority| markup!("{:+}", i32::from(priority))),
        ),
        ("parent", parent),
        ("enqueued", record.enqueued_ms.map(moment)),
        ("by", record.user.as_deref().map(bdi)),
        ("ended", record.ended_ms.map(moment)),
        ("trace", message),
    ]
}

pub(super) fn facts(job: Job) -> AnyView {
    let all = memo(move || values(job));
    let facts = (0..FACT_COUNT).map(|at| {
        let fact = memo(move || {
            let (name, value) = &all.read()[at];
            value
                .iter()
                .map(|value| markup!("<dt>{name}</dt><dd>{value}</dd>"; name, value))
                .collect()
        });
        block("", fact)
    });
    view! { <dl class="job-facts">{facts.collect::<Vec<_>>()}</dl> }.into_any()
}
