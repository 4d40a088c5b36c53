//! The columns and rows of a group's jobs.

use wiber_api::{
    board::cause,
    words::{group_digits, rough_duration},
};
use wiber_protocol::{
    group_report::GroupReport,
    jobs::{JobState, ListedJob},
};

use crate::{
    group::{
        Group,
        actions::{action_verbs, label},
    },
    markup::{Markup, markup},
    ui::{
        parts::text_if,
        sheet::{Columns, Row, action, anchor},
    },
};

const fn columns(time: &'static str) -> [(&'static str, &'static str); 6] {
    [
        ("nw job-key", "job"),
        ("m job-key", "key"),
        ("job-text", "body and last error"),
        ("num", "attempt"),
        ("nw", time),
        ("acts", "actions"),
    ]
}

pub(super) fn columns_of(state: JobState) -> Columns {
    const COLUMN_SETS: [[(&str, &str); 6]; 4] = [
        columns("published"),
        columns("worker"),
        columns("next attempt"),
        columns("died"),
    ];
    COLUMN_SETS.get(state as usize).unwrap_or(&COLUMN_SETS[0])
}

fn body_and_error(job: &ListedJob) -> Markup {
    let (body, cause) = (job.preview.as_deref().unwrap_or_default(), cause(job));
    let body = markup!("<div class=job-body><bdi>{body}</bdi></div>"; body);
    match job.error.as_deref().filter(|error| error.trim() != cause) {
        Some(error) => {
            markup!("{body}<details><summary><bdi>{cause}</bdi></summary><pre>{error}</pre></details>"; body, cause, error)
        }
        None if cause.is_empty() => body,
        None => markup!("{body}<p><bdi>{cause}</bdi></p>"; body, cause),
    }
}

pub(super) fn row(
    of: Group,
    group: &GroupReport,
    job: &ListedJob,
    now_ms: i64,
    [may_publish, may_operate]: [bool; 2],
) -> Row {
    let name = format!("job {}", group_digits(job.offset));
    let span = |ms: i64| rough_duration(ms.max(0).cast_unsigned());
    let time = match (job.state, job.next_attempt_ms, job.at_ms) {
        (JobState::Running, ..) => job.worker.clone().unwrap_or_default(),
        (_, Some(due_ms), _) if due_ms - now_ms < 1_000 => "due".to_owned(),
        (_, Some(due_ms), _) => format!("in {}", span(due_ms - now_ms)),
        (JobState::Retrying, None, _) | (_, None, None) => String::new(),
        (_, None, Some(at_ms)) => format!("{} ago", span(now_ms - at_ms)),
    };
    let most = job.max_deliveries.unwrap_or(group.summary.max_deliveries.into());
    let attempt = text_if(
        job.attempt > 0,
        group_digits(job.attempt) + &text_if(most > 0, format!(" of {}", group_digits(most))),
    );
    let offered = action_verbs(job.state, of.is_queue())
        .iter()
        .filter(|verb| may_operate && !(job.sleeping && **verb == "run"))
        .map(|verb| label(verb));
    let offered = offered.chain((may_publish && job.dead_offset.is_some()).then_some("edit"));
    let cells = vec![
        anchor(&of.job_href(job.offset), &group_digits(job.offset)),
        job.key
            .iter()
            .map(|key| markup!(r#"<bdi title="{key}">{key}</bdi>"#; key))
            .collect(),
        body_and_error(job),
        Markup::from_part(&attempt),
        Markup::from_part(&time),
        offered.map(|verb| action(verb, &name)).collect(),
    ];
    (
        format!("{} {}", job.offset, job.dead_offset.unwrap_or(job.offset)),
        cells,
    )
}
