//! The Rust driver for the scenarios in `test_scenarios.py`.

use std::{collections::BTreeSet, error::Error, path::Path, sync::Mutex, time::Duration};

use tokio::{
    signal::unix::{SignalKind, signal},
    time::sleep,
};
use wiber_client::{
    Client, JobError, JobResults, JobStatus, NewJob, OnDuplicate, Publish, PublishError, RecordDetails,
    SubscriptionEvent,
};

static DEFERRED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// A guard that prints a line if the handler is dropped while it sleeps.
struct Sleeping<'a>(&'a str);

impl Drop for Sleeping<'_> {
    fn drop(&mut self) {
        println!("stopped {} JobCancelled", self.0);
    }
}

async fn handle(job: RecordDetails) -> Result<JobResults, JobError> {
    let attempt = job.delivery.unwrap_or(0);
    println!("start {} {attempt}", job.id);
    let (kind, ms) = job.text.split_once(' ').unwrap_or_default();
    let time = Duration::from_millis(ms.parse()?);
    match kind {
        "fail" if attempt == 1 => return Err(JobError::retry("the first attempt fails")),
        "reject" => return Err(JobError::reject("hopeless")),
        "defer" if DEFERRED.lock()?.insert(job.id.clone()) => {
            return Err(JobError::defer(Duration::from_millis(50)));
        }
        "block" => tokio::task::block_in_place(|| std::thread::sleep(time)),
        "sleep" => {
            let sleeping = Sleeping(&job.id);
            sleep(time).await;
            std::mem::forget(sleeping);
        }
        _ => {}
    }
    let effect = job
        .key
        .iter()
        .fold(Publish::new("effects", job.id.clone()), Publish::key);
    Ok(JobResults::from(effect).value(format!("did {}", job.id)))
}

async fn produce(client: &Client, end: &Path) -> Result<(), Box<dyn Error>> {
    let (jobs, mut all) = (client.queue("jobs"), Vec::new());
    while !end.exists() {
        let number = all.len();
        let options = |job: Publish| {
            job.id(number.to_string())
                .key(format!("k{}", number % 4))
                .ask_result()
        };
        match jobs
            .enqueue_with(if number % 7 == 0 { "fail 0" } else { "sleep 5" }, options)
            .await
        {
            Err(PublishError::Unknown(_) | PublishError::Unavailable(_)) => {}
            stored => all.push(stored?),
        }
        sleep(Duration::from_millis(20)).await;
    }
    for job in &all {
        println!(
            "result {}",
            jobs.result_of(job).wait(Duration::from_mins(1)).await?.text
        );
    }
    Ok(())
}

async fn steer(client: &Client, go: &Path) -> Result<(), Box<dyn Error>> {
    let jobs = client.queue("jobs");
    jobs.enqueue("sleep 0").await?;
    println!("ready");
    while !go.exists() {
        sleep(Duration::from_millis(20)).await;
    }
    jobs.group().pause().await?;
    Ok(jobs.group().resume().await?)
}

async fn wait(client: &Client, id: &str) -> Result<(), Box<dyn Error>> {
    let job = client.job("jobs", id).ahead();
    let ready = async {
        sleep(Duration::from_millis(1_500)).await;
        println!("ready");
    };
    let (result, ()) = tokio::join!(job.result(Duration::from_mins(1)), ready);
    println!("result {}", str::from_utf8(&result?)?);
    Ok(())
}

async fn replace(client: &Client, name: &str) -> Result<(), Box<dyn Error>> {
    let job = || NewJob::new("sleep 0").unique(name);
    let later = || client.enqueue("jobs", job().delay(Duration::from_mins(10)));
    let (first, kept) = (later().await?, later().await?);
    println!("kept {}", kept.duplicate() && kept.id() == first.id());
    let replacement = job().on_duplicate(OnDuplicate::Replace);
    let last = client.enqueue("jobs", replacement).await?;
    let successor = first.wait(Duration::from_mins(1)).await?.successor;
    println!("replaced {}", successor.as_deref() == Some(last.id()));
    let result = last.result(Duration::from_mins(1)).await?;
    println!("result {}", str::from_utf8(&result)?.replace(last.id(), ""));
    let state = later().await?.cancel().await?.state;
    println!("cancelled {}", state == Some(JobStatus::Cancelled));
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    wiber_panics::record("scenario-driver");
    let client = Client::connect(&std::env::var("WIBER_ADDR")?).await?;
    let words: Vec<String> = std::env::args().skip(1).collect();
    match words[0].as_str() {
        "work" => {
            let (mut term, worker) = (signal(SignalKind::terminate())?, client.queue("jobs").worker());
            let stop = async { _ = term.recv().await };
            Ok(worker.parallel(words[1].parse()?).run_until(stop, handle).await?)
        }
        "produce" => produce(&client, Path::new(&words[1])).await,
        "steer" => steer(&client, Path::new(&words[1])).await,
        "wait" => wait(&client, &words[1]).await,
        "replace" => replace(&client, &words[1]).await,
        _ => {
            let mut records = client.subscribe(&words[1], Some(1))?;
            loop {
                match records.next().await {
                    SubscriptionEvent::Record(record) => println!("record {}", record.text),
                    SubscriptionEvent::Skipped { from: None, .. } => println!("restarted"),
                    _ => {}
                }
            }
        }
    }
}
