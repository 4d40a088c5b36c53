//! The board of a group or a queue: the pages `/topics/:topic/groups/:group` and `/queues/:queue`.

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::use_location;
use serde::de::IgnoredAny;
use serde_json::json;
use wiber_api::{
    attention::mentioned_job_offset,
    bidi::isolate_bidi,
    board::Errors,
    job_page::JobOutline,
    role::UserRole,
    words::{group_name, percent_encode},
};
use wiber_protocol::{
    error_kinds::DEFERRED_CAUSE,
    job_op::serial_at,
    jobs::{QUEUE_GROUP, Queue},
    lanes::LaneWait,
    progress::Harm,
};

use super::{
    Group, Groups,
    actions::Actions,
    charts::charts,
    errors,
    events::events,
    headline::{self, Causes, describe_settings},
    jobs,
    lanes::lanes,
    members::members,
    moving::position,
    nats,
    parked::parked,
    queue,
    settings::{deletion, settings},
};
use crate::{
    api::ApiError,
    names::{load_figures, name_charts, slow_note},
    pages,
    reactive::memo,
    rest::{self, Body, Listing, Loaded, Refresh},
    role::has_role,
    schedules::schedules,
    ui::{
        controls::{button, text},
        headline::separator,
        parts::{Operation, link, paragraph, parameter, span, stale_note, text_if},
        title_text,
    },
    workers::QueueWorkers,
};

/// The headline shows at most this many characters of an error.
const ERROR_CHARS: usize = 90;

#[component]
pub fn GroupPage() -> impl IntoView {
    let path = use_location().pathname;
    let [topic, name] = [0, 1].map(|at| memo(move || topic_and_group(&path.read())[at].clone()));
    let group = Group {
        all: Groups::load(topic, Some(name)),
        name,
    };
    let (exists, deleting) = (memo(move || group.read(|_, _| true)), Operation::default());
    let (errors, actions) = (errors::load(group), Actions::new(group));
    let search = use_location().search;
    // The memo includes the group's path, so that switching to another group rebuilds the board and resets its job
    // list.
    let shown = memo(move || {
        let as_group = parameter(&search.read(), "view") == "group";
        exists
            .get()
            .then(|| (group.api_path(), group.is_queue(), as_group))
    });
    let board = move |(_, is_queue, as_group)| {
        untrack(|| match (is_queue, as_group) {
            (true, false) => queue_sections(group, errors, actions),
            (true, true) => group_of_queue(group, deleting),
            (false, _) => group_sections(group, errors, actions, deleting),
        })
    };
    Effect::new(move |_| {
        if exists.get() {
            deleting.result.set(None);
        }
    });
    view! {
        <Title text=title_text(move || format!("{} · Wiber", group_name(&topic.get(), &name.get()))) />
        <div class="group-page">
            {lede(group, exists, deleting, errors)}
            {stale_note(group.all.report.error, exists)}
            {move || shown.get().map(board)}
        </div>
    }
}

/// Returns the topic and the group of a path.
fn topic_and_group(path: &str) -> [String; 2] {
    let parts = pages::segments(path);
    match parts.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["queues", queue] => [queue, QUEUE_GROUP],
        ["topics", topic, "groups", group] => [topic, group],
        _ => ["", ""],
    }
    .map(str::to_owned)
}

/// Loads the id of the job that has the problem `harm`. The id is empty for a user with the role `look`.
fn load_harmed_job_id(group: Group, harm: Harm) -> Memo<Option<(Harm, String)>> {
    let offset = memo(move || {
        let of = group.read(|_, group| group.summary.progress().into_owned());
        let is_shown = of.harms.contains(&harm) || of.dismissed.contains(&harm);
        mentioned_job_offset(harm, &of).filter(|_| is_shown && group.is_queue())
    });
    let outline = rest::load::<JobOutline>(Refresh::Never, move || {
        let queue = percent_encode(&group.all.topic.get());
        let path = |offset| format!("/api/queues/{queue}/job?serial={}", serial_at(offset));
        offset.get().map_or_default(path)
    });
    memo(move || {
        // Check the offset, because `outline` keeps the previous job until the next answer arrives.
        outline.read(|of| {
            of.job
                .as_ref()
                .filter(|job| job.offset == offset.get())
                .map(|job| (harm, job.id.clone()))
        })
    })
}

/// If a worker has put the whole queue on hold (deferred it), loads the remaining time in milliseconds.
fn load_deferred_ms(group: Group) -> Memo<Option<u64>> {
    let is_deferred = memo(move || {
        group.is_queue()
            && group.read(|_, group| group.summary.progress().held_by == Some(LaneWait::Deferred))
    });
    let queue = rest::load::<Queue>(Refresh::Seconds(2), move || {
        text_if(
            is_deferred.get(),
            format!("/api/queues/{}", percent_encode(&group.all.topic.get())),
        )
    });
    memo(move || {
        let until_ms = queue.read(|queue| queue.deferred_until_ms)?;
        u64::try_from(until_ms - group.all.read(|topic| topic.at_ms)).ok()
    })
}

fn causes(group: Group, errors: Loaded<Errors>) -> Memo<Causes> {
    let may_operate = has_role(UserRole::Operate);
    let ids = [Harm::Hung, Harm::Poison].map(|harm| load_harmed_job_id(group, harm));
    let deferred_ms = load_deferred_ms(group);
    let worst = memo(move || group.read(|_, group| group.summary.progress().harms.first().copied()));
    let listing = rest::load::<Listing>(Refresh::Seconds(5), move || {
        text_if(
            worst.get() == Some(Harm::Lost),
            rest::topic_listing_path(&group.all.topic.get()),
        )
    });
    memo(move || {
        let is_about_dead = matches!(worst.get(), Some(Harm::Dead | Harm::Parked));
        let error = errors.read(|errors| {
            let counts_dead = is_about_dead || errors.kinds.iter().all(|of| of.retrying == 0);
            let count = |of: &&wiber_api::board::ErrorKind| {
                if counts_dead { of.dead } else { of.retrying }
            };
            let most = errors.kinds.iter().rev().max_by_key(count)?;
            let (text, all) = (&most.text, errors.kinds.iter().map(|of| count(&of)).sum::<u64>());
            let text = text
                .char_indices()
                .nth(ERROR_CHARS)
                .map_or(text.clone(), |(end, _)| format!("{}…", &text[..end]));
            let has_others = count(&most) < all;
            // A headline about a poison job names that one job. If there are several kinds of error, do not show the
            // most common one, because that job's error could be different.
            let is_doubtful =
                worst.get() == Some(Harm::Poison) && errors.kinds.len() > 1 && (has_others || counts_dead);
            let others = if errors.kinds.iter().any(|of| of.text == DEFERRED_CAUSE) {
                ", among other causes"
            } else {
                ", among other errors"
            };
            (count(&most) > 0 && !is_doubtful).then(|| isolate_bidi(&text) + &text_if(has_others, others))
        });
        let limits = listing.read(|listing| {
            let topic = listing
                .topics
                .iter()
                .find(|of| of.topic == group.all.topic.get())?;
            Some(describe_settings(&topic.settings.as_ref()?.chosen(), |name| {
                name.starts_with("max_")
            }))
        });
        Causes {
            error: error.unwrap_or_default(),
            ids: ids.iter().filter_map(Get::get).collect(),
            limits: limits.unwrap_or_default(),
            deferred_ms: deferred_ms.get(),
            may_operate,
        }
    })
}

/// Replaces the list of problems (`harms`) that the user has dismissed for the group at `path`.
pub(super) async fn dismiss(path: String, harms: Vec<Harm>) -> Result<String, ApiError> {
    let words: Vec<_> = harms.into_iter().map(Harm::word).collect();
    let body = Body::json(&json!({ "harms": words.join(",") }));
    rest::send::<IgnoredAny>("POST", &format!("{path}/dismiss"), Some(body)).await?;
    Ok(String::new())
}

/// The buttons beside the headline.
fn controls(group: Group) -> AnyView {
    let (may_operate, changing) = (has_role(UserRole::Operate), Operation::default());
    let is_paused = move || group.read(|_, group| group.summary.paused);
    let harms = move || {
        let of = group.read(|_, group| group.summary.progress().into_owned());
        (of.harms, of.dismissed)
    };
    let label = move |word: &str| text_if(may_operate && group.read(|_, _| true), word);
    let hide = move || match harms() {
        (shown, _) if !shown.is_empty() => label("Dismiss"),
        (_, dismissed) => text_if(!dismissed.is_empty(), label("Undo the dismissal")),
    };
    let buttons = vec![
        changing.note(),
        button("btn", text(hide), move || {
            let (shown, dismissed) = harms();
            let all = if shown.is_empty() {
                shown
            } else {
                [shown, dismissed].concat()
            };
            changing.start(dismiss(group.api_path(), all));
        }),
        button(
            "btn",
            text(move || label(if is_paused() { "Resume" } else { "Pause" })),
            move || {
                let (path, body) = (
                    group.api_path() + "/pause",
                    Body::json(&json!({ "resume": is_paused() })),
                );
                changing.start(async move {
                    rest::send::<IgnoredAny>("POST", &path, Some(body)).await?;
                    group.all.report.reload();
                    Ok(String::new())
                });
            },
        ),
    ];
    view! { <div class="actions">{buttons}</div> }.into_any()
}

fn lede(group: Group, exists: Memo<bool>, deleting: Operation, errors: Loaded<Errors>) -> AnyView {
    let Groups { topic, report, .. } = group.all;
    let absence = move || {
        if report.error.read().is_some() {
            ("state unknown", "The page keeps trying.")
        } else if report.value.read().is_none() {
            ("loading", "Asking the leader.")
        } else if matches!(deleting.result.get(), Some(Ok(_))) {
            (
                "deleted",
                if group.is_nats() {
                    "Its clients get no more messages."
                } else {
                    "The topic’s messages stay. A member that joins under this name creates a new group."
                },
            )
        } else if group.is_queue() {
            ("no such queue", "It was deleted, or no program has used it yet.")
        } else if group.is_nats() {
            (
                "no such consumer",
                "A NATS client has deleted it, it was inactive for too long, or it never existed.",
            )
        } else {
            (
                "no such group",
                "A consumer group is created by its first member.",
            )
        }
    };
    let causes = causes(group, errors);
    let told = memo(move || group.read(|_, group| headline::clauses(group, &causes.read())));
    let state = memo(move || {
        if exists.get() {
            told.read()[1].clone()
        } else {
            absence().0.to_owned()
        }
    });
    let gloss = memo(move || {
        if exists.get() {
            group.read(|topic, group| headline::explanation(topic, group, &causes.read()))
        } else {
            absence().1.to_owned()
        }
    });
    let title = vec![
        span(
            "",
            memo(move || isolate_bidi(&if group.is_queue() { topic } else { group.name }.read())),
        ),
        span("qq", memo(move || text_if(!group.is_queue(), " on "))),
        link(
            "",
            memo(move || pages::topic(&topic.get())),
            memo(move || text_if(!group.is_queue(), topic.get())),
        ),
    ];
    let problem = memo(move || told.read()[0].clone());
    view! {
        <div class="lede">
            <h1>
                {title}
                {separator()}{span("alarm", problem)}{span("", state)}
            </h1>
            {controls(group)}
            {paragraph("gloss", gloss)}
        </div>
    }
    .into_any()
}

/// Renders the page's sections for a queue, if the cluster keeps the details of its jobs.
fn queue_sections(group: Group, errors: Loaded<Errors>, actions: Actions) -> AnyView {
    let (topic, [states, list]) = (group.all.topic, queue::jobs(group, actions));
    let figures = load_figures(topic.get());
    let below = vec![
        parked(group, actions),
        schedules(topic.get(), memo(move || vec![topic.get()])),
        name_charts(figures),
        view! { <QueueWorkers queue=topic.get() /> }.into_any(),
        lanes(group, actions),
        settings(group),
    ];
    let stored = link(
        "",
        memo(move || pages::queue(&topic.get()) + "?view=group"),
        memo(|| "How the cluster stores this queue".to_owned()),
    );
    view! {
        {vec![slow_note(figures), states]}
        <div class="board of-queue">{vec![list, errors::errors(group, errors, actions)]}</div>
        {below}
        <p class="small q queue-end">
            <code>"wiber queues purge"</code>" empties a queue, and "<code>"wiber queues delete"</code>" deletes it. "{stored}
        </p>
    }
    .into_any()
}

/// The consumer group behind a queue, with its offsets and members.
fn group_of_queue(group: Group, deleting: Operation) -> AnyView {
    let jobs = link("", group.href(), memo(|| "jobs of this queue".to_owned()));
    let messages = link(
        "",
        memo(move || pages::topic(&group.all.topic.get())),
        memo(|| "messages of a topic".to_owned()),
    );
    let parts = vec![
        charts(group),
        position(group),
        members(group),
        events(group),
        deletion(group, deleting),
    ];
    view! {
        <div class="queue-group">
            <p>"The "{jobs}" are the "{messages}". This page shows the consumer group “workers”, which reads them."</p>
            {parts}
        </div>
    }
    .into_any()
}

fn group_sections(group: Group, errors: Loaded<Errors>, actions: Actions, deleting: Operation) -> AnyView {
    let (left, rules) = if group.is_nats() {
        (vec![nats::pending(group)], nats::settings(group))
    } else {
        (vec![members(group), events(group)], settings(group))
    };
    let filter = jobs::filter(group);
    let (states, list) = (jobs::tabs(group, filter), jobs::list(group, filter, actions));
    let beside = vec![errors::errors(group, errors, actions), charts(group)];
    let below = vec![
        lanes(group, actions),
        parked(group, actions),
        schedules(group.all.topic.get(), memo(Vec::new)),
    ];
    view! {
        {states}
        <div class="board">{list}<div>{beside}</div></div>
        {below}
        <div class="two">
            <div>{left}</div>
            <div>{vec![rules, deletion(group, deleting)]}</div>
        </div>
        {position(group)}
    }
    .into_any()
}
