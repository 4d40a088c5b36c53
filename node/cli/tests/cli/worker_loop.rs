//! The library's worker loop, with a real node: blocked handlers, kinds of errors, and messages that are refused.

use std::{
    sync::{Arc, OnceLock, mpsc},
    thread,
    time::Duration,
};

use tokio::sync::oneshot;
use wiber_client::{JobError, JobResults, Publish, RecordDetails};

use crate::{
    cluster::{Cluster, TIMEOUT, wait_for},
    jobs::json_output,
    library::client,
};

/// Runs a worker of the queue `q` on a single-threaded runtime. Dropping the returned sender stops the worker.
fn worker(
    cluster: &Cluster,
    handler: impl Fn(&RecordDetails) -> Result<JobResults, JobError> + Send + 'static,
) -> oneshot::Sender<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    let (client, (guard, stop)) = (runtime.block_on(async { client(cluster) }), oneshot::channel());
    thread::spawn(move || {
        let worker = client
            .queue("q")
            .worker()
            .parallel(2)
            .on_event(|event| println!("{event:?}"));
        runtime.block_on(worker.run_until(async { _ = stop.await }, |job| std::future::ready(handler(&job))))
    });
    guard
}

fn await_count(cluster: &Cluster, state: &str, count: u64) {
    wait_for(&format!("{count} {state}"), TIMEOUT, || {
        (json_output(cluster, "groups jobs q")["counts"][state] == count).then_some(())
    });
}

#[test]
fn a_blocked_runtime_keeps_its_job_and_never_starts_one_that_went_to_another_worker() {
    let cluster = Cluster::start(1);
    cluster.ok("queues set q --ack-timeout 2s");
    let (starts, started) = mpsc::sync_channel(9);
    let (unblock, blocked) = mpsc::sync_channel::<()>(1);
    let of_other = starts.clone();
    let _blocked = worker(&cluster, move |job| {
        starts.send(format!("first {} {:?}", job.text, job.delivery))?;
        blocked.recv().unwrap_err();
        Ok(JobResults::default())
    });
    cluster.ok("pub q a");
    assert_eq!(started.recv_timeout(TIMEOUT).unwrap(), "first a Some(1)");
    // Wait before publishing `b`. The worker has just confirmed that it is running `a`, and for a moment that
    // confirmation would count for `b` too.
    assert!(started.recv_timeout(Duration::from_millis(500)).is_err());
    cluster.ok("pub q b");
    await_count(&cluster, "running", 2);
    let other = worker(&cluster, move |job| {
        of_other.send(format!("other {} {:?}", job.text, job.delivery))?;
        Ok(JobResults::default())
    });
    assert_eq!(started.recv_timeout(TIMEOUT).unwrap(), "other b Some(1)");
    assert!(
        started.recv_timeout(Duration::from_secs(4)).is_err(),
        "two more deadlines pass"
    );
    drop((unblock, other));
    await_count(&cluster, "done", 2);
    wait_for("the other worker has left", TIMEOUT, || {
        (json_output(&cluster, "queues")["queues"][0]["workers"] == 1).then_some(())
    });
    cluster.ok("pub q c");
    assert_eq!(started.recv_timeout(TIMEOUT).unwrap(), "first c Some(1)");
}

#[test]
fn a_handler_that_cannot_be_stopped_keeps_its_unique_name() {
    let (cluster, runtime) = (Cluster::start(1), tokio::runtime::Runtime::new().unwrap());
    cluster.ok("queues set q --ack-timeout 2s --max-deliveries 1");
    let (queue, release) = (
        runtime.block_on(async { client(&cluster) }).queue("q"),
        Arc::new(OnceLock::new()),
    );
    let released = release.clone();
    let handler = move |job: RecordDetails| {
        let released = released.clone();
        async move {
            if job.text == "stuck" {
                tokio::task::block_in_place(|| wait_for("the release", TIMEOUT, || released.get().copied()));
            }
            Ok(released.get().is_some().to_string())
        }
    };
    runtime.spawn(
        queue
            .worker()
            .parallel(4)
            .max_run(Duration::from_secs(1))
            .run(handler),
    );
    for name in ["cancelled", "overrun"] {
        cluster.ok(&format!("jobs add q stuck --id {name} --unique {name}"));
    }
    await_count(&cluster, "running", 2);
    cluster.ok("jobs cancel q cancelled");
    for name in ["cancelled", "overrun"] {
        cluster.ok(&format!(
            "jobs add q x --id after-{name} --unique {name} --on-duplicate replace"
        ));
    }
    // Wait until the first two jobs are past their deadlines, by awaiting a job that is due later.
    cluster.ok("jobs add q x --delay 4s --wait --timeout 1m");
    release.set(()).unwrap();
    for name in ["cancelled", "overrun"] {
        assert_eq!(
            cluster.ok(&format!("jobs wait q after-{name} --timeout 1m")),
            "true"
        );
    }
}

#[test]
fn an_attempt_names_the_process_and_the_type_of_its_error() {
    let cluster = Cluster::start(1);
    let _worker = worker(&cluster, |job| {
        Ok(job.job_name().unwrap().parse::<u8>()?.to_string().into())
    });
    assert_eq!(cluster.ok("jobs add q x --name 07 --wait --timeout 1m"), "7");
    cluster.ok("jobs add q x --id a --name seven --max-deliveries 1");
    await_count(&cluster, "dead", 1);
    let attempt = &json_output(&cluster, "jobs show q a")["attempts"][0];
    assert_eq!(attempt["error_kind"], "ParseIntError");
    assert!(
        attempt["worker"]
            .as_str()
            .unwrap()
            .ends_with(&format!(":{}", std::process::id()))
    );
}

#[test]
fn a_message_that_is_refused_for_good_does_not_run_its_job_again() {
    let cluster = Cluster::start(1);
    cluster.ok("queues set q --backoff 0");
    cluster.ok("pub out x --id taken");
    let (starts, started) = mpsc::sync_channel(99);
    let _worker = worker(&cluster, move |job| {
        starts.send(())?;
        let message = Publish::new("out", "x");
        let messages = match &*job.text {
            "key" => vec![message.key("k".repeat(300))],
            "header" => vec![message.header("a b", "")],
            "topic" => vec![Publish::new("a b", "")],
            "many" => vec![message; 1_001],
            "duplicate" => vec![Publish::new("out", "1"), message.id("taken")],
            _ => vec![message.body("y").id("taken"), Publish::new("out", "1")],
        };
        Ok(messages.into())
    });
    for job in ["key", "header", "topic", "many", "duplicate", "conflict"] {
        cluster.ok(&format!("pub q {job}"));
        cluster.ok(&format!("jobs add q {job}"));
    }
    await_count(&cluster, "dead", 8);
    await_count(&cluster, "done", 4);
    assert_eq!(
        (started.try_iter().count(), &*cluster.ok("history out -f %s")),
        (12, "x1111")
    );
}
