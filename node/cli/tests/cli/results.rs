//! Subscriptions by key and the results of jobs, in the command and the library, with real nodes.

use std::time::Duration;

use wiber_client::{Publish, RecordDetails, ResultError};
use wiber_protocol::jobs::JobsToCancel;

use crate::{
    cluster::{Cluster, Process, TIMEOUT},
    library::{client, kill_leader, with_timeout},
};

#[test]
fn sub_prints_only_the_named_keys() {
    let cluster = Cluster::start(1);
    for record in [
        "one --key a.1",
        "two --key b.1",
        "three --key a.1",
        "four --key a.2",
    ] {
        cluster.ok(&format!("pub t {record}"));
    }
    for (options, expected) in [
        ("--from-start --keys a.* -c 3", "1 3 4 "),
        ("--key a.1 --last 1 -c 1", "3 "),
        ("--key b.1 --table -c 1", "2 "),
    ] {
        let printed = cluster.ok(&format!("sub t {options} -f %o\\n"));
        assert_eq!(printed.replace('\n', " "), expected, "{options}");
    }
    assert_eq!(cluster.run(&["sub", "t.*", "--key", "k"]).0, Some(2));
}

#[test]
fn pub_prints_the_stdout_of_its_job_and_other_jobs_store_no_result() {
    let cluster = Cluster::start(1);
    let (code, _, error) = cluster.run(&[
        "pub",
        "words",
        "early",
        "--id",
        "e",
        "--wait-result",
        "--timeout",
        "2s",
    ]);
    assert_eq!(code, Some(1));
    assert!(error.contains("published e: no result came in time"), "{error}");
    cluster.ok("pub words unasked");

    let _worker =
        Process::spawn(&mut cluster.command(&["work", "words", "--group", "g", "--", "tr", "a-z", "A-Z"]));
    assert_eq!(
        cluster.ok("pub words hello --id h --wait-result --result-ttl 5m --timeout 1m"),
        "HELLO"
    );
    assert_eq!(cluster.ok("pub words early --id e --wait-result"), "EARLY");
    let results = cluster.ok("history results.words --json");
    let results: Vec<RecordDetails> = results
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let kept: Vec<_> = results
        .iter()
        .map(|result| (result.key.as_deref(), result.ttl_ms))
        .collect();
    assert_eq!(kept, [(Some("e"), Some(3_600_000)), (Some("h"), Some(300_000))]);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_producer_gets_its_own_result_through_a_failover() {
    let mut cluster = Cluster::start(3);
    let client = client(&cluster);
    let mut waits = Vec::new();
    for number in 0..20 {
        let job = Publish::new("words", format!("job {number}")).deadline(TIMEOUT);
        let client = client.clone();
        waits.push(tokio::spawn(async move {
            client.send_for_result(job, TIMEOUT * 2).await
        }));
    }
    cluster.await_output("history words --offset 20 -f %o", "20");
    kill_leader(&mut cluster, &waits);
    let shout = async |job: RecordDetails| Ok(job.text.to_uppercase());
    let worker = tokio::spawn(client.group("words", "g").worker().parallel(4).run(shout));
    for (number, wait) in waits.into_iter().enumerate() {
        assert_eq!(
            with_timeout(wait).await.unwrap().unwrap().text,
            format!("JOB {number}")
        );
    }
    worker.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_result_of_another_group_or_of_an_earlier_job_does_not_count() {
    let cluster = Cluster::start(1);
    let client = client(&cluster);
    for group in ["workers", "audit"] {
        cluster.ok(&format!("groups set jobs {group}"));
    }
    let job = client
        .send(&Publish::new("jobs", "").id("j").ask_result())
        .await
        .unwrap();
    let store = |text: &str, group: &str, offset: u64| {
        cluster.ok(&format!(
            "pub results.jobs {text} --key j -H job-group={group} -H job-offset={offset}"
        ));
    };
    store("earlier", "workers", 77);
    store("audited", "audit", 1);
    let awaited = || client.result_of("jobs", "j").offset(job.offset);
    let early = awaited().wait(Duration::from_millis(500)).await;
    assert!(matches!(early, Err(ResultError::TimedOut(_))), "{early:?}");
    store("done", "workers", 1);
    assert_eq!(awaited().wait(TIMEOUT).await.unwrap().text, "done");
    assert_eq!(
        awaited().group("audit").wait(TIMEOUT).await.unwrap().text,
        "audited"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_fails_when_its_job_ends_without_a_result() {
    let cluster = Cluster::start(1);
    let client = client(&cluster);
    let (queue, mut waits) = (client.queue("jobs"), Vec::new());
    for _ in 0..4 {
        let job = queue.enqueue_with("", Publish::ask_result).await.unwrap();
        let awaited = queue.result_of(&job);
        waits.push(tokio::spawn(async move { awaited.wait(TIMEOUT).await }));
    }
    let group = queue.group();
    let jobs = group.pull(2, TIMEOUT).await.unwrap();
    let receipt = |at: usize| jobs[at].receipt.as_deref().unwrap();
    group.reject(receipt(0), Some("no luck")).await.unwrap();
    group.ack(receipt(1)).await.unwrap();
    group.cancel(JobsToCancel::Offsets(vec![3])).await.unwrap();
    let mut errors = Vec::new();
    for wait in waits.drain(..3) {
        errors.push(wait.await.unwrap().unwrap_err());
    }
    let dead = ResultError::Dead(Some("no luck".to_owned()));
    assert_eq!(errors, [dead, ResultError::Missing, ResultError::Cancelled]);
    assert!(!waits[0].is_finished());

    cluster.ok("topics set jobs --max-records 1");
    queue.enqueue("newer").await.unwrap();
    assert_eq!(waits.remove(0).await.unwrap(), Err(ResultError::Lost));
}
