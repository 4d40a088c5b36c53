//! Shows the keys of a group that are blocked by a dead job (parked keys), and the button that sends a dead letter back
//! to its group.

use leptos::prelude::*;
use wiber_api::{
    attention::format_job_count,
    role::UserRole,
    words::{group_digits, percent_encode},
};
use wiber_protocol::{job::JobPage, jobs::JobState, line::RecordDetails};

use super::{
    Group,
    actions::{Actions, JobSelection, Request, action_verbs, send},
};
use crate::{
    markup::Markup,
    pages,
    reactive::memo,
    rest::{self, Refresh},
    role::has_role,
    ui::{
        controls::button,
        parts::{Operation, link, section, text_if},
        sheet::{Columns, Row, action, anchor, sheet},
    },
};

const PARKED_COLUMNS: Columns = &[
    ("m", "key"),
    ("", "parked by"),
    ("", "behind it"),
    ("acts", "actions"),
];

fn redrive(dead_offset: u64) -> Request {
    Request {
        verb: "redrive",
        chosen: JobSelection::One(dead_offset),
        name: String::new(),
    }
}

/// If `record` is a dead letter, returns a button that redrives the record to its original group.
pub fn redrive_button(record: &RecordDetails) -> Option<AnyView> {
    let (topic, group) = (
        record.headers.get("dead-topic")?,
        record.headers.get("dead-group")?,
    );
    // The button identifies the record by its offset, so offer it only in the group's own dead-letter topic, and not in
    // a copy. Also accept the shortened form of a long topic name, which ends in `~` and a hash.
    let own = format!("dead.{topic}.{group}");
    if record.topic != own
        && record
            .topic
            .rsplit_once('~')
            .is_none_or(|(start, _)| !own.starts_with(start))
    {
        return None;
    }

    let (path, offset, settling) = (
        format!("/api/groups/{}/{}", percent_encode(topic), percent_encode(group)),
        record.offset,
        Operation::default(),
    );
    let redrive = button(
        "btn",
        text_if(has_role(UserRole::Operate), format!("Redrive to {group}")),
        move || settling.start(send(path.clone(), redrive(offset), 0)),
    );
    let original = pages::record(topic, record.headers.get("dead-offset")?.parse().ok()?);
    Some(
        vec![
            redrive,
            link(
                "btn",
                memo(move || original.clone()),
                memo(|| "Open the original".to_owned()),
            ),
            settling.note(),
        ]
        .into_any(),
    )
}

/// Loads `(offset, id)` of the queue's newest dead jobs, because the group's report has no job ids. Does so only if a
/// dead job blocks a key.
fn load_dead_job_ids(group: Group) -> Memo<Vec<(u64, String)>> {
    let may_read = has_role(UserRole::Publish);
    let is_needed =
        memo(move || may_read && group.is_queue() && group.read(|_, group| !group.parked.is_empty()));
    let dead = rest::load::<JobPage>(Refresh::Seconds(5), move || {
        let queue = percent_encode(&group.all.topic.get());
        text_if(
            is_needed.get(),
            format!("/api/queues/{queue}/jobs?state=dead&limit=100"),
        )
    });
    memo(move || {
        dead.read(|page| {
            page.jobs
                .iter()
                .filter_map(|job| Some((job.offset?, job.id.clone())))
                .collect::<Vec<_>>()
        })
    })
}

pub(super) fn parked(group: Group, actions: Actions) -> AnyView {
    let may_operate = has_role(UserRole::Operate);
    let ids = load_dead_job_ids(group);
    let rows: Memo<Vec<Row>> = memo(move || {
        let ids = ids.get();
        let (job_href, verb) = (
            |offset| group.job_href(offset),
            action_verbs(JobState::Dead, group.is_queue())[0],
        );
        let has_ids = group.is_queue();
        group.read(|_, group| {
            let rows = group.parked.iter().map(|parked| {
                let (topic, key) = (&group.summary.topic, percent_encode(&parked.key));
                let later = if has_ids {
                    format!("{}?state=waiting&key={key}", pages::queue(topic))
                } else {
                    format!("{}?key={key}&from={}", pages::topic(topic), parked.offset)
                };
                let cells = vec![
                    Markup::from_part(&parked.key),
                    anchor(
                        &job_href(parked.offset),
                        &match ids
                            .iter()
                            .find(|(offset, id)| *offset == parked.offset && !id.is_empty())
                        {
                            Some((_, id)) => format!("job {id}"),
                            None if has_ids => "a dead job".to_owned(),
                            None => format!("job {}", group_digits(parked.offset)),
                        },
                    ),
                    anchor(&later, &format_job_count(parked.waiting)),
                    if may_operate {
                        action(verb, &parked.key)
                    } else {
                        Markup::default()
                    },
                ];
                (format!("{} {}", parked.dead_offset, parked.offset), cells)
            });
            rows.collect()
        })
    });
    let act = Callback::new(move |(_, key): (String, String)| {
        if let Some(offset) = key.split(' ').find_map(|offset| offset.parse().ok()) {
            actions.request(Request {
                verb: action_verbs(JobState::Dead, group.is_queue())[0],
                ..redrive(offset)
            });
        }
    });
    let hint = "The later jobs of these keys wait until the dead job runs again or is given up.";
    let section = section(
        "",
        "Parked keys",
        hint.into_any(),
        vec![sheet(PARKED_COLUMNS, rows, memo(String::new), Some(act))],
    );
    view! { <div hidden=move || rows.read().is_empty()>{section}</div> }.into_any()
}
