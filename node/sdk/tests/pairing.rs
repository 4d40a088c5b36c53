//! The program that `test_pairings.py` runs with each version of the Rust library. It uses only the API of release
//! 6999ccec.

use std::{error::Error, path::Path, time::Duration};

use tokio::time::sleep;
use wiber_client::{
    AwaitedResult, Client, JobError, JobResults, Publish, PublishError, RecordDetails, ResultError,
    SubscriptionEvent,
};

async fn await_file(name: String, exists: bool) {
    while Path::new(&name).exists() != exists {
        sleep(Duration::from_millis(50)).await;
    }
}

async fn handle(job: RecordDetails) -> Result<JobResults, JobError> {
    await_file(format!("hold-{}", job.text), false).await;
    let id = match job.text.parse::<u64>()? % 4 {
        3 => return Err(JobError::reject("hopeless")),
        2 => "nothing",
        _ => &job.id,
    };
    Ok(JobResults::from(Vec::<Publish>::new()).value(format!(r#"{{"id":"{id}"}}"#)))
}

async fn check(job: String, result: AwaitedResult) {
    match result.wait(Duration::from_hours(1)).await {
        Ok(result) => println!("got {job} {}", result.text.split('"').nth(3).unwrap_or("nothing")),
        Err(ResultError::Dead(Some(error))) if error.contains("hopeless") => println!("got {job} dead"),
        Err(error) => println!("got {job} {error}"),
    }
}

async fn play(client: &Client, queues: &[String], id: &str, number: u64) -> Result<(), PublishError> {
    let mut checks = Vec::new();
    for name in queues {
        let (queue, options) = (client.queue(name), |job: Publish| {
            job.id(id).header("content-type", "application/json").ask_result()
        });
        let job = queue.enqueue_with(number.to_string(), options).await?;
        checks.push(check(format!("{name} {id}"), queue.result_of(&job)));
    }
    client.send(&Publish::new("ids", id.to_owned()).id(id)).await?;
    for check in checks {
        tokio::spawn(check);
    }
    Ok(())
}

async fn produce(client: Client, me: String, queues: Vec<String>) {
    for number in 0..u64::MAX {
        await_file(format!("round-{number}"), true).await;
        while let Err(error) = play(&client, &queues, &format!("{me}.{number}"), number).await {
            assert!(
                matches!(error, PublishError::Unknown(_) | PublishError::Unavailable(_)),
                "{error}"
            );
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    wiber_panics::record("pairing");
    let mut queues: Vec<_> = std::env::args().skip(1).collect();
    let (me, client) = (
        queues.remove(0),
        Client::connect(&std::env::var("WIBER_ADDR")?).await?,
    );
    tokio::spawn(client.queue(&me).worker().parallel(8).run(handle));
    tokio::spawn(produce(client.clone(), me, queues.clone()));
    let mut ids = client.subscribe("ids", Some(1))?;
    loop {
        let SubscriptionEvent::Record(id) = ids.next().await else {
            continue;
        };
        // Skip the jobs that will end up dead. In the released library, waiting for a dead job by its id alone would
        // hang forever.
        if id.text.rsplit('.').next().unwrap_or_default().parse::<u64>()? % 4 != 3 {
            for name in &queues {
                tokio::spawn(check(
                    format!("{name} {}", id.text),
                    client.result_of(name, &id.text),
                ));
            }
        }
    }
}
