//! Steps, signals and children in the Rust library and in `wiber jobs`, also after a restart and a restore.

use std::error::Error;

use wiber_client::{Group, JobProgress, JobValue, NewJob, Piece, Step, Stepped, WorkerInfo};

use crate::{
    backup::restore,
    cluster::{Cluster, TIMEOUT},
    jobs::{expect_exit, json_output},
    library::client,
};

type Checked<T = ()> = Result<T, Box<dyn Error>>;

/// Pulls a job as a worker that supports steps (`knows_steps`). Returns the job's group and receipt.
async fn pull(cluster: &Cluster, queue: &str) -> Checked<(Group, String)> {
    let mut worker = WorkerInfo::default();
    (worker.name, worker.knows_steps) = ("w".to_owned(), true);
    let group = client(cluster)
        .as_worker(worker)?
        .group(queue, "workers")
        .deadline(TIMEOUT);
    let receipt = group.pull(1, TIMEOUT).await?.pop().and_then(|job| job.receipt);
    Ok((group, receipt.ok_or("no job")?))
}

fn pack_join_step() -> Step {
    Step::join(
        "pack",
        Piece::default(),
        ["tea", "cups"].map(|item| NewJob::new(item).to("parts")),
    )
}

#[track_caller]
fn assert_output_contains(cluster: &Cluster, line: &str, parts: &[&str]) {
    let text = cluster.ok(line).split_whitespace().collect::<Vec<_>>().join(" ");
    for part in parts {
        assert!(text.contains(part), "{line}: {part}: {text}");
    }
}

/// Sets up the job `a` with a stored step value, a progress report, and a signal that it has not waited for yet. One of
/// its two children is done. The job sleeps until the second child ends.
async fn set_up_sleeping_job(cluster: &Cluster) -> Checked {
    cluster.ok("jobs add q x --id a");
    let (orders, receipt) = pull(cluster, "q").await?;
    let progress = JobProgress {
        fraction: 0.29,
        text: Some("packing".to_owned()),
    };
    let charge = Step::value("charge", "ch_17")
        .messages([NewJob::new("bill").to("mails")])
        .with_progress(progress);
    orders.step(&receipt, &charge).await?;
    assert_eq!(orders.step(&receipt, &charge).await?, Stepped::Known);
    assert_eq!(orders.step(&receipt, &pack_join_step()).await?, Stepped::Sleeping);
    assert_output_contains(cluster, "jobs show q a", &["held up"]);
    expect_exit(
        cluster,
        "jobs signal q a signed Ada",
        0,
        "still sleeps for 2 of the 2 children of pack",
    );
    expect_exit(cluster, "jobs signal q a signed Bob", 1, "other data");
    expect_exit(cluster, "jobs signal q b signed", 1, "no job with the id b");
    expect_exit(cluster, "jobs retry q a", 1, "does not wake it");
    expect_exit(cluster, "jobs children q a other", 1, "only these joins: pack");
    let (parts, receipt) = pull(cluster, "parts").await?;
    parts.done(&receipt, &JobValue::new("packed"), &[], None).await?;
    Ok(())
}

/// Checks that the job from [`set_up_sleeping_job`] is unchanged, and then runs the job to completion.
async fn check_and_finish_job(cluster: &Cluster) -> Checked {
    let expected = [
        "state sleeping",
        "sleeps for 1 of the 2 children of pack",
        "29%, packing",
        "step charge: done",
        "ch_17",
        "wait signed: not reached yet",
        "Ada",
    ];
    assert_output_contains(cluster, "jobs show q a --values", &expected);
    assert!(!cluster.ok("jobs show q a").contains("ch_17"));
    assert_output_contains(cluster, "jobs q --state sleeping", &["29%, packing; sleeps for"]);
    assert_output_contains(
        cluster,
        "jobs children q a",
        &["packed", "pack: 2 children, 1 open, 1 done"],
    );
    assert_output_contains(
        cluster,
        "groups jobs q",
        &["0 retrying", "1 sleeping", "sleeping a"],
    );
    assert_output_contains(cluster, "queues show q", &["retrying 0", "sleeping 1"]);
    assert_output_contains(cluster, "queues q", &["sleeping", " 0 0 0 0 0 0 0 0 no - 1"]);
    assert_eq!(
        json_output(cluster, "queues mails")["queues"][0]["counts"]["waiting"],
        1
    );
    let open = json_output(cluster, "jobs children q a pack --state waiting");
    let child = open["children"][0]["id"].as_str().ok_or("no child")?;
    assert_output_contains(
        cluster,
        &format!("jobs show parts {child}"),
        &["parent a in q, at position 1 of its join pack"],
    );
    cluster.ok(&format!("jobs cancel parts {child}"));

    let (orders, receipt) = pull(cluster, "q").await?;
    for step in [pack_join_step(), Step::wait("signed", None)] {
        assert_ne!(orders.step(&receipt, &step).await?, Stepped::Sleeping);
    }
    assert_eq!(
        orders.steps(&receipt, Some("signed"), 0).await?.steps[0]
            .text
            .as_deref(),
        Some("Ada")
    );
    orders.ack(&receipt).await?;
    assert_output_contains(
        cluster,
        "jobs show q a",
        &["state done", "2 children, 1 done, 1 cancelled"],
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sleeping_job_goes_on_after_a_restart_and_after_a_restore() -> Checked {
    let (mut cluster, mut restored) = (Cluster::start(1), Cluster::configure(1));
    set_up_sleeping_job(&cluster).await?;
    let file = cluster.path("backup");
    cluster.stdout_of(&["backup", file.to_str().ok_or("no UTF-8")?]);
    let (code, _, errors) = restore(&restored, &file);
    assert_eq!(code, Some(0), "{errors}");
    cluster.stop(0);
    for cluster in [&mut cluster, &mut restored] {
        cluster.start_node(0);
        cluster.wait_for_leader();
        check_and_finish_job(cluster).await?;
    }
    Ok(())
}
