//! The metrics per job name. The counts are replicated, so every node reports the same values.

use std::time::Duration;

use wiber_broker::{HISTOGRAM_BOUNDS_MS, NameTotals, QueueTotals};
use wiber_protocol::job::Durations;
use wiber_telemetry::metrics::{Kind, Page};

type Labels<'a> = Vec<(&'a str, &'a str)>;

pub(crate) fn render_names(page: &mut Page, queues: &[QueueTotals]) {
    let name = "wiber_jobs_done_total";
    page.counter(name, "The jobs of a queue that were done, by their name.");
    rows(queues).for_each(|(labels, of)| page.sample(name, &labels, of.all.done));

    let name = "wiber_job_failures_total";
    page.counter(
        name,
        "The attempts that have failed, timed out or lost their worker.",
    );
    rows(queues).for_each(|(labels, of)| page.sample(name, &labels, of.all.failed));

    let name = "wiber_job_wait_seconds";
    page.write_metric_header(
        Kind::Histogram,
        name,
        "Time from when a job was due until its delivery.",
    );
    rows(queues).for_each(|(labels, of)| histogram(page, name, &labels, &of.waited, of.all.waited));

    let name = "wiber_job_run_seconds";
    page.write_metric_header(
        Kind::Histogram,
        name,
        "Time from a delivery until its result, error, sleep or timeout.",
    );
    rows(queues).for_each(|(labels, of)| histogram(page, name, &labels, &of.ran, of.all.ran));

    let name = "wiber_queue_version_info";
    page.gauge(
        name,
        "Always 1. The label has the version of the last deploy of the queue's workers.",
    );
    for of in queues {
        if let Some(version) = &of.version {
            page.sample(name, &[("queue", &of.queue), ("version", version)], 1);
        }
    }
}

/// Returns the labels and totals of each job name. Job names beyond the limit are summed in one row. That row has the
/// extra label `others`, so that it cannot be confused with a real job name.
fn rows(queues: &[QueueTotals]) -> impl Iterator<Item = (Labels<'_>, &NameTotals)> {
    queues.iter().flat_map(|of| {
        of.names.iter().map(|(name, totals)| {
            let mut labels = vec![
                ("queue", &*of.queue),
                ("name", name.as_deref().unwrap_or("(others)")),
            ];
            labels.extend(name.is_none().then_some(("others", "true")));
            (labels, totals)
        })
    })
}

fn histogram(page: &mut Page, name: &str, labels: &[(&str, &str)], classes: &[u64], all: Durations) {
    let seconds = |ms| Duration::from_millis(ms).as_secs_f64();
    let bounds = HISTOGRAM_BOUNDS_MS.map(|ms| seconds(ms).to_string());
    let (bucket, mut count) = (format!("{name}_bucket"), 0);
    for (at, bound) in bounds.iter().map(String::as_str).chain(["+Inf"]).enumerate() {
        count += classes.get(at).unwrap_or(&0);
        page.sample(&bucket, &[labels, &[("le", bound)]].concat(), count);
    }
    page.sample(&format!("{name}_sum"), labels, seconds(all.sum_ms));
    page.sample(&format!("{name}_count"), labels, all.count);
}
