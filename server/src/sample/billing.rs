//! The job queues of the sample traffic. An invoice job runs a step, sends its mails as child jobs, and sleeps until
//! the invoice is paid.
//!
//! Three things go wrong on purpose:
//!
//! - The first invoice is never paid.
//! - After a while, the mail worker is replaced by a slow version.
//! - The third scheduled mail job fails for good.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use serde_json::{Value, json};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use wiber_client::{
    Client, Detailed, Group, GroupOptions, JobError, JobProgress, JobSignal, JobValue, NewJob, Overlap,
    Piece, QUEUE_GROUP, RecordDetails, Schedule, Step, StepState, Stepped, WorkError, WorkerInfo,
};
use wiber_protocol::{
    dead_topic::dead_letter_topic,
    job::HEADER_JOB_NAME,
    jobs::{QueueChanges, RESULTS_PREFIX},
    topic_op::Setting,
};

use super::{FAILING_ORDER, SAMPLE_TOPIC_DESCRIPTION};

const INVOICES: &str = "sample.invoices";
const MAILS: &str = "sample.mails";
pub(super) const QUEUES: [&str; 2] = [INVOICES, MAILS];
const JSON: &str = "application/json";
const INVOICE_INTERVAL: Duration = Duration::from_secs(3);
/// An invoice is paid once this many newer invoices have been enqueued.
const MAX_UNPAID_INVOICES: usize = 5;
const ADDING_TIME: Duration = Duration::from_millis(600);
/// The mailer's versions, each with its time per mail in milliseconds.
const VERSIONS: [(&str, u64); 2] = [("1.4.0", 150), ("1.5.0", 900)];
const DEPLOY_AFTER: Duration = Duration::from_secs(90);
const DIGEST_SCHEDULE: &str = "digest";

/// Returns the names of the queue's dead-letter topic and results topic. The cluster creates these topics automatically
/// when it needs them.
pub(super) fn companion_topics(queue: &str) -> [String; 2] {
    [
        dead_letter_topic(queue, QUEUE_GROUP),
        format!("{RESULTS_PREFIX}{queue}"),
    ]
}

/// Creates the queues.
pub(super) async fn prepare(client: &Client) -> anyhow::Result<()> {
    for name in QUEUES {
        client.declare_queue(name, QueueChanges::default()).await?;
        client
            .set_topic(name, &[Setting::Description(SAMPLE_TOPIC_DESCRIPTION.to_owned())])
            .await?;
    }
    // Skip a run while the previous run is unfinished. The schedule keeps firing after the gateway and its workers have
    // ended, and would otherwise pile up jobs.
    let digest = Schedule::every(MAILS, Duration::from_mins(1))
        .job_name(DIGEST_SCHEDULE)
        .overlap(Overlap::Skip);
    client
        .queue_schedules(MAILS)
        .set(DIGEST_SCHEDULE, &digest)
        .await?;
    client.queue_schedules(MAILS).run_now(DIGEST_SCHEDULE).await?;
    Ok(())
}

pub(super) async fn run(client: &Client, stop: &CancellationToken) -> anyhow::Result<()> {
    // Forbid this client to create queues. Otherwise a late request could create a queue again after the sample was
    // removed.
    let client = &client.creating_queues(false);
    let (invoices, mails, ()) = tokio::join!(
        Box::pin(work_on_invoices(client, stop)),
        Box::pin(work_on_mails(client, stop)),
        Box::pin(bill_and_pay(client, stop))
    );
    invoices.and(mails)
}

async fn bill_and_pay(client: &Client, stop: &CancellationToken) {
    let id = |order: usize| format!("invoice-{order}");
    for order in (FAILING_ORDER..).take_while(|_| !stop.is_cancelled()) {
        let round = async {
            let job = job_with("invoice", &json!({"order": order})).id(id(order));
            client.enqueue(INVOICES, job).await?;
            if order > FAILING_ORDER + MAX_UNPAID_INVOICES {
                let payment = JobSignal {
                    name: "paid".to_owned(),
                    data: "by card".into(),
                    content_type: None,
                };
                client
                    .job(INVOICES, &id(order - MAX_UNPAID_INVOICES))
                    .signal(&payment)
                    .await?;
            }
            anyhow::Ok(())
        };
        if let Err(error) = round.await {
            tracing::debug!("cannot enqueue or pay a sample invoice: {error}");
        }
        stop.run_until_cancelled(sleep(INVOICE_INTERVAL)).await;
    }
}

fn job_with(name: &str, data: &Value) -> NewJob {
    NewJob::new(data.to_string())
        .name(name)
        .header("content-type", JSON)
}

/// Processes invoice jobs as a plain group member, because the client library's worker loop does not support steps.
async fn work_on_invoices(client: &Client, stop: &CancellationToken) -> anyhow::Result<()> {
    let mut worker = WorkerInfo::default();
    (worker.name, worker.version, worker.knows_steps) =
        ("billing-1".to_owned(), Some("2.0.1".to_owned()), true);
    worker.host = Some("sample-host".to_owned());
    let client = client.as_worker(worker)?;
    let group = client.group(INVOICES, QUEUE_GROUP);
    let mut member = client.join(INVOICES, QUEUE_GROUP, GroupOptions::new().max_in_flight(1))?;
    while let Some(Some(event)) = stop.run_until_cancelled(member.next_detailed()).await {
        if let Detailed::Record(job) = event
            && let Err(error) = Box::pin(process_invoice(&group, &job)).await
        {
            tracing::debug!("an attempt of a sample invoice has failed: {error}");
        }
    }
    Ok(())
}

async fn process_invoice(group: &Group, job: &RecordDetails) -> Result<(), WorkError> {
    let receipt = job.receipt.as_deref().unwrap_or_default();
    let Some(order) = serde_json::from_str::<Value>(&job.text)
        .ok()
        .and_then(|data| data["order"].as_u64())
    else {
        return group
            .reject(
                receipt,
                Some("an invoice must be JSON with the number of an order"),
            )
            .await;
    };
    let at = |fraction, text: &str| JobProgress {
        fraction,
        text: Some(text.to_owned()),
    };
    if group.steps(receipt, Some("add up"), 0).await?.steps.is_empty() {
        sleep(ADDING_TIME).await;
        let total = Step::value("add up", json!({"euros": 40 * (1 + order % 5)}).to_string());
        group
            .step(receipt, &total.content_type(JSON).ran(ADDING_TIME))
            .await?;
    }
    let mails = ["customer", "accounts", "archive"].map(|to| {
        job_with(
            "send",
            &json!({"order": order, "to": format!("{to}@example.org")}),
        )
        .to(MAILS)
    });
    for step in [
        Step::join("mail", Piece::default(), mails).with_progress(at(0.3, "sending the mails")),
        Step::wait("paid", Some(Duration::from_hours(24))).with_progress(at(0.7, "waiting for the payment")),
    ] {
        if group.step(receipt, &step).await? == Stepped::Sleeping {
            return Ok(());
        }
    }
    let waits = group.steps(receipt, Some("paid"), 0).await?.steps;
    let result = json!({"paid": waits.iter().any(|wait| wait.state == StepState::Done)});
    group
        .step(receipt, &Step::progress(at(1.0, "closed"), true))
        .await?;
    group
        .done(
            receipt,
            &JobValue::new(result.to_string()).content_type(JSON),
            &[],
            None,
        )
        .await
        .map(drop)
}

async fn work_on_mails(client: &Client, stop: &CancellationToken) -> anyhow::Result<()> {
    let digests = AtomicU64::new(1);
    for ((version, mail_ms), lasts) in VERSIONS.into_iter().zip([DEPLOY_AFTER, Duration::MAX]) {
        let send = |job: RecordDetails| {
            let is_digest = job
                .headers
                .get(HEADER_JOB_NAME)
                .is_some_and(|name| name == DIGEST_SCHEDULE);
            let dies = is_digest && digests.fetch_add(1, Ordering::Relaxed) == 3;
            async move {
                sleep(Duration::from_millis(mail_ms)).await;
                if dies {
                    return Err(
                        JobError::reject("MailboxFull: owner@example.org takes no mail").kind("MailboxFull")
                    );
                }
                Ok("accepted by the mail server".to_owned())
            }
        };
        let end = async {
            stop.run_until_cancelled(sleep(lasts)).await;
        };
        let worker = client
            .group(MAILS, QUEUE_GROUP)
            .worker()
            .name("mailer-1")
            .version(version);
        worker.parallel(2).run_until(end, send).await?;
        if stop.is_cancelled() {
            break;
        }
    }
    Ok(())
}
