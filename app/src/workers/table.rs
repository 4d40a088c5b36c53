//! The rows of the workers. Each job has its own row, so that its link keeps the focus while its running time is updated.

use wiber_api::{
    bidi::isolate_bidi,
    sort::sort_by_key,
    words::{count_with_noun, group_digits, rough_duration},
};
use wiber_protocol::job::{ListedWorker, RunningJob, WorkerList};

use crate::{
    markup::{Markup, markup},
    pages,
    ui::{
        clock::format_duration,
        parts::{NONE, text_if},
        sheet::{Columns, Row, anchor, bdi},
    },
};

pub(super) const COLUMNS: Columns = &[
    ("worker-name", "worker"),
    ("", "host"),
    ("", "version"),
    ("worker-queues", "queues"),
    ("num", "connected"),
    ("num", "busy"),
    ("worker-job", "runs"),
    ("num worker-time", "for"),
];
/// Maximum number of jobs shown per worker: in a list of workers, and on the worker's own page. The limits for a
/// worker's queues are twice as high. Further jobs and queues are only counted.
const MAX_JOBS_IN_LIST: usize = 3;
const MAX_JOBS_ON_WORKER_PAGE: usize = 200;

pub(super) fn running_job_count(worker: &ListedWorker) -> u64 {
    worker.queues.iter().map(|of| of.running).sum()
}

pub(super) fn is_silent(worker: &ListedWorker) -> bool {
    worker.queues.iter().any(|of| of.silent)
}

fn contains_text(text: &str, find: &str) -> bool {
    text.to_ascii_lowercase().contains(find)
}

fn job_matches(job: &RunningJob, find: &str) -> bool {
    job.id
        .iter()
        .chain(&job.name)
        .chain([&job.queue])
        .any(|text| contains_text(text, find))
}

/// Returns the workers whose name, host, version, queues or jobs contain `find`, which must be in lower case.
/// Unresponsive workers come first.
pub(super) fn matching<'a>(of: &'a WorkerList, find: &str) -> Vec<&'a ListedWorker> {
    let matches = |worker: &&ListedWorker| {
        let queues = worker.queues.iter().map(|of| &of.queue);
        let mut texts = queues
            .chain([&worker.name])
            .chain(&worker.host)
            .chain(&worker.version);
        texts.any(|text| contains_text(text, find)) || worker.jobs.iter().any(|job| job_matches(job, find))
    };
    let mut workers: Vec<_> = of.workers.iter().filter(matches).collect();
    sort_by_key(&mut workers, |worker| !is_silent(worker));
    workers
}

fn worker_cells(worker: &ListedWorker, most: usize, now_ms: i64) -> [Markup; 6] {
    let capacity: Option<u64> = worker.queues.iter().map(|of| of.capacity).sum();
    let state = match capacity {
        _ if is_silent(worker) => markup!(r#" <b class="alarm nw">does not answer</b>"#),
        Some(0) => markup!(" <em>takes no more jobs</em>"),
        _ => Markup::default(),
    };
    let queues = worker
        .queues
        .iter()
        .take(most)
        .map(|of| markup!("{} ", anchor(&pages::queue(&of.queue), &of.queue)));
    let further = worker.queues.len().saturating_sub(most);
    let places = capacity
        .filter(|places| *places > 0)
        .map(|places| format!(" of {}", group_digits(places)));
    [
        markup!("{}{state}", anchor(&pages::worker(&worker.name), &worker.name); state),
        worker.host.as_deref().map_or(Markup::from_part(&NONE), bdi),
        worker.version.as_deref().map_or(Markup::from_part(&NONE), bdi),
        markup!(
            r#"{}<em class="nw">{}</em>"#,
            queues.collect::<Markup>(),
            text_if(further > 0, format!("and {further} more"))
        ),
        Markup::from_part(&rough_duration(
            (now_ms - worker.since_ms).try_into().unwrap_or(0),
        )),
        markup!(
            "{}{}",
            group_digits(running_job_count(worker)),
            places.unwrap_or_default()
        ),
    ]
}

/// Returns the title for an unnamed job. `id` is empty if the job has no id, or if the user lacks permission to see the
/// id.
fn unnamed_job_title(queue: &str, id: &str) -> String {
    if id.is_empty() {
        format!("a job of {}", isolate_bidi(queue))
    } else {
        format!("job {} of {}", isolate_bidi(id), isolate_bidi(queue))
    }
}

fn job_cells(job: &RunningJob, now_ms: i64) -> [Markup; 2] {
    let id = job.id.as_deref().unwrap_or_default();
    let path = match job.serial {
        Some(_) => pages::job(&job.queue, id, job.serial),
        None => pages::record(&job.queue, job.offset),
    };
    let (name, id) = match &job.name {
        Some(name) => (name.clone(), id),
        None => (unnamed_job_title(&job.queue, id), ""),
    };
    let attempt = text_if(job.attempt > 1, format!(" attempt {}", job.attempt));
    [
        markup!(r#"{} <code class="q">{}</code><em>{attempt}</em>"#, anchor(&path, &name), bdi(id); attempt),
        Markup::from_part(
            &job.started_ms
                .map_or(NONE.to_owned(), |at_ms| format_duration(now_ms - at_ms)),
        ),
    ]
}

/// Returns the table rows for a worker's jobs. The first row also describes the worker. Jobs that match `find` come
/// first, and ties are ordered oldest first.
pub(super) fn rows(worker: &ListedWorker, find: &str, is_alone: bool, now_ms: i64) -> Vec<Row> {
    let most = if is_alone {
        MAX_JOBS_ON_WORKER_PAGE
    } else {
        MAX_JOBS_IN_LIST
    };
    let mut jobs: Vec<_> = worker.jobs.iter().collect();
    sort_by_key(&mut jobs, |job| !job_matches(job, find));
    let mut lines: Vec<_> = jobs.iter().take(most).map(|job| job_cells(job, now_ms)).collect();
    let further = running_job_count(worker).saturating_sub(lines.len() as u64);
    let rest = match (lines.len(), further) {
        (0, 0) => Some(markup!("<em>nothing</em>")),
        (_, 0) => None,
        (0, _) => Some(Markup::from_part(&count_with_noun(further, "job", "jobs"))),
        _ if is_alone => Some(markup!("<em>and {} more</em>", group_digits(further))),
        _ => Some(anchor(
            &pages::worker(&worker.name),
            &format!("and {} more", group_digits(further)),
        )),
    };
    lines.extend(rest.map(|rest| [rest, Markup::default()]));
    let mut first = worker_cells(worker, 2 * most, now_ms);
    let row = |(at, line): (usize, [Markup; 2])| {
        let key = format!("{at} {:?}", (&worker.name, &worker.host, &worker.version));
        (key, std::mem::take(&mut first).into_iter().chain(line).collect())
    };
    lines.into_iter().enumerate().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_without_a_name_is_called_by_its_id_or_by_no_number() {
        assert_eq!(unnamed_job_title("mails", "m7"), "job m7 of mails");
        assert_eq!(unnamed_job_title("mails", ""), "a job of mails");
    }
}
