//! Tests how the client library enqueues, awaits and steers single jobs, with real nodes.

use std::{error::Error, time::Duration};

use futures_util::future::{join_all, try_join_all};
use rustix::process::Signal;
use serde_json::json;
use wiber_client::{
    Client, JobFailure, JobFilter, JobStatus, JobValue, NewJob, OnDuplicate, Publish, QueueChanges,
    ResultError,
};

use crate::{
    cluster::{Cluster, TIMEOUT},
    library::client,
};

type Checked<T = ()> = Result<T, Box<dyn Error>>;

async fn pull_receipt(client: &Client) -> Checked<String> {
    let job = client.group("q", "workers").pull(1, TIMEOUT).await?.pop();
    Ok(job.and_then(|job| job.receipt).ok_or("no job")?)
}

/// Pulls and completes `count` jobs. Each job's result is its own data.
async fn echo(client: &Client, mut count: usize) -> Checked {
    let group = client.group("q", "workers").deadline(TIMEOUT);
    while count > 0 {
        let jobs = group.pull(500, TIMEOUT).await?;
        assert!(!jobs.is_empty(), "{count} jobs are missing");
        count -= jobs.len();
        try_join_all(jobs.into_iter().map(async |job| {
            let (value, older) = (JobValue::new(job.text.clone()), Publish::result_of(&job));
            group
                .done(&job.receipt.unwrap_or_default(), &value, &[], older.as_ref())
                .await
        }))
        .await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_dead_job_is_retried_and_enqueues_further_jobs_with_its_result() -> Checked {
    let cluster = Cluster::start(1);
    let client = client(&cluster);
    let (group, job) = (client.group("q", "workers"), NewJob::new("x").unique("u"));
    let first = client.enqueue("q", job.clone().max_deliveries(1)).await?;
    let second = client.enqueue("q", job.clone()).await?;
    assert_eq!(
        (first.duplicate(), second.duplicate(), second.id()),
        (false, true, first.id())
    );
    assert!(matches!(
        first.wait(Duration::from_millis(10)).await,
        Err(ResultError::TimedOut(_))
    ));
    assert_eq!(
        client.job("q", "other").wait(TIMEOUT).await,
        Err(ResultError::NoSuchJob)
    );

    let error = "é".repeat(4_000);
    group
        .fail(&pull_receipt(&client).await?, &JobFailure::new(&error))
        .await?;
    assert_eq!(second.result(TIMEOUT).await, Err(ResultError::Dead(Some(error))));
    assert_eq!(first.retry().await?.count, 1);

    let parts = [job.clone().to("q"), job.to("new"), Publish::new("log", "done")];
    let stored = group
        .done(
            &pull_receipt(&client).await?,
            &JobValue::new(vec![0xff]),
            &parts,
            None,
        )
        .await?;
    assert_eq!(first.result(TIMEOUT).await?, vec![0xff]);
    assert_eq!(
        client.result_of("q", first.id()).wait(TIMEOUT).await?.body()?,
        vec![0xff]
    );
    assert_eq!(first.get().await?.ok_or("no record")?.attempts.len(), 2);
    assert!(client.job_of("new", &stored[1]).get().await?.is_some());

    group
        .done(
            &pull_receipt(&client).await?,
            &JobValue::new(vec![b'x'; 2 << 20]),
            &[],
            None,
        )
        .await?;
    assert!(matches!(
        client.job_of("q", &stored[0]).result(TIMEOUT).await,
        Err(ResultError::NotKept(_))
    ));
    Ok(())
}

#[tokio::test]
async fn a_replaced_job_names_its_successor_and_a_filter_cancels_in_steps() -> Checked {
    let cluster = Cluster::start(1);
    let client = client(&cluster);
    let job = NewJob::new("")
        .unique("u")
        .on_duplicate(OnDuplicate::Replace)
        .delay(Duration::from_hours(1));
    let (old, new) = (
        client.enqueue("q", job.clone()).await?,
        client.enqueue("q", job).await?,
    );
    assert_eq!(old.wait(TIMEOUT).await?.successor.as_deref(), Some(new.id()));

    let jobs = (0..2_500).map(|at| {
        NewJob::new(vec![b'x'; 1_500])
            .name("n")
            .priority(if at == 2_400 { 3 } else { 0 })
    });
    let refused = client.enqueue_many("q", jobs).await.expect_err("a bad priority");
    assert_eq!(refused.index, Some(2_400));
    let mut filter = JobFilter::default();
    filter.name = Some("n".to_owned());
    assert_eq!(
        client.cancel_matching("q", &filter).await?.count,
        refused.stored.len() as u64
    );
    assert_eq!(
        refused.stored[1_500].result(TIMEOUT).await,
        Err(ResultError::Cancelled)
    );
    assert_eq!(new.cancel().await?.state, Some(JobStatus::Cancelled));
    Ok(())
}

#[tokio::test]
async fn a_deleted_queue_comes_back_with_its_settings() -> Checked {
    let cluster = Cluster::start(1);
    let (client, mut changes) = (client(&cluster), QueueChanges::default());
    changes.group.max_deliveries = Some(7);
    let queue = client.queue("q").settings(changes);
    queue.add(NewJob::new("")).await?;
    for way in 0..4 {
        client.delete_topic("q").await?;
        match way {
            0 => drop(queue.add(NewJob::new("")).await?),
            1 => drop(queue.add_many([NewJob::new(""), NewJob::new("")]).await?),
            2 => drop(queue.enqueue_with("", Publish::ask_result).await?),
            _ => drop(queue.enqueue("").await?),
        }
        assert_eq!(
            client
                .find_queue("q")
                .await?
                .ok_or("no queue")?
                .settings
                .max_deliveries,
            7
        );
    }
    Ok(())
}

#[tokio::test]
async fn ten_thousand_waits_and_their_enqueues_outlive_each_node() -> Checked {
    let mut cluster = Cluster::start(3);
    let client = client(&cluster);
    let wait = |at: usize| {
        let job = client.job("q", &at.to_string()).ahead();
        tokio::spawn(async move { job.result(TIMEOUT * 5).await })
    };
    let waits: Vec<_> = (0..10_000).map(wait).collect();
    let job = |at: usize| NewJob::new(at.to_string()).id(at.to_string()).deadline(TIMEOUT);
    client.enqueue_many("q", (900..10_000).map(job)).await?;
    for node in 0..3 {
        let enqueues = (node * 300..(node + 1) * 300).map(|at| client.enqueue("q", job(at)));
        let kill = async {
            tokio::task::yield_now().await;
            cluster.kill(node);
        };
        tokio::join!(try_join_all(enqueues), kill).0?;
        cluster.start_node(node);
    }
    cluster.wait_for_leader();
    echo(&client, 10_000).await?;
    for (at, result) in join_all(waits).await.into_iter().enumerate() {
        assert_eq!(result??, at.to_string());
    }
    Ok(())
}

#[tokio::test]
async fn a_wait_leaves_a_node_that_is_frozen_or_cut_off() -> Checked {
    for is_frozen in [true, false] {
        let mut cluster = Cluster::configure(3);
        (0..3).for_each(|at| cluster.start_node_with(at, &["--allow-faults"]));
        cluster.wait_for_leader();
        let (waiter, worker) = (client(&cluster), client(&cluster));
        worker.enqueue("q", NewJob::new("x").id("j")).await?;
        let work = async {
            // Make sure that the first node has received the request to await `j`. A new client sends its requests to
            // the first node, in order. So once this later request is answered, the one for `j` has arrived too.
            assert_eq!(waiter.job("q", "unknown").ended().await?, None);
            if is_frozen {
                cluster.signal(0, Signal::STOP);
            } else {
                for (from, to) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
                    let [node, to] = [from, to].map(wiber_testkit::node_id);
                    let cut = json!({"kind": "cut", "node": node, "to": to, "amount": 1}).to_string();
                    assert_eq!(cluster.post(from, "/faults/set", &cut).ok_or("no answer")?.0, 200);
                }
            }
            echo(&worker, 1).await
        };
        let job = waiter.job("q", "j");
        let (result, echoed) = tokio::join!(biased; job.result(TIMEOUT * 2), work);
        echoed?;
        assert_eq!(result?, "x");
    }
    Ok(())
}

#[tokio::test]
async fn a_handler_gets_a_large_text_with_many_control_characters() -> Checked {
    let cluster = Cluster::start_with(1, "limits: { max_message: 8MiB }\n");
    let client = client(&cluster);
    let job = client.enqueue("q", NewJob::new("a\0".repeat(600_000))).await?;
    let count = async |job: wiber_client::RecordDetails| Ok(job.text.len().to_string());
    let worker = client.group("q", "workers").worker();
    tokio::select! {
        result = job.result(TIMEOUT) => assert_eq!(result?, "1200000"),
        ended = Box::pin(worker.run(count)) => panic!("the worker has ended: {ended:?}"),
    }
    Ok(())
}
