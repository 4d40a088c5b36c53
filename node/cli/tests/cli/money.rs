//! Tests a chain of three workers that moves money between accounts while leaders and workers are killed.

use std::{collections::BTreeMap, env, process::Command, time::Duration};

use tokio::time::sleep;
use wiber_client::{Client, GroupSetup, JobError, Order, Publish, Read, ReadFrom, RecordDetails};

use crate::{
    cluster::{Cluster, Process, TIMEOUT},
    library::{client, read_all, with_timeout},
};

const ACCOUNTS: i64 = 1_000;
const OPENING_BALANCE: i64 = 500;
const ROUNDS: i64 = 6;
const TRANSFERS_PER_ROUND: i64 = 400;
/// The topics of the chain. Each worker takes the jobs of one topic, and publishes their results to the next topic.
const CHAIN: [&str; 4] = ["transfers", "debits", "credits", "booked"];
/// If this environment variable is set, the test program runs as a worker. The value has the worker's position in the
/// chain, and the nodes' addresses.
const WORKER_ENV_VAR: &str = "WIBER_TEST_WORKER";

/// Returns the payer, the receiver and the amount of a transfer. Two transfers in a row have the same payer.
fn transfer(number: i64) -> (i64, i64, i64) {
    (
        number / 2 % ACCOUNTS,
        (number * 7 + 3) % ACCOUNTS,
        1 + number % 97,
    )
}

fn keyed(topic: &str, account: i64, number: i64) -> Publish {
    Publish::new(topic, number.to_string()).key(account.to_string())
}

/// Handles one job of a transfer. The results have no ids, so the cluster cannot deduplicate them. They are stored only
/// once because the acknowledgement and the results share one commit.
async fn book(client: Client, stage: usize, job: RecordDetails) -> Result<Vec<Publish>, JobError> {
    let number = job.text.parse()?;
    let (payer, receiver, amount) = transfer(number);
    let (account, change) = match stage {
        0 => return Ok(vec![keyed(CHAIN[1], payer, number)]),
        1 => (payer, -amount),
        _ => (receiver, amount),
    };
    let old = client
        .value("balances", &account.to_string())
        .await?
        .expect("an account");
    let new = keyed("balances", account, old.text.parse::<i64>()? + change).expect_key(old.offset);
    Ok(vec![new, keyed(CHAIN[stage + 1], receiver, number)])
}

async fn work(stage: usize, addresses: &str) {
    let client = Client::connect(addresses).await.expect("a cluster");
    let worker = client.group(CHAIN[stage], "bank").worker().parallel(16);
    let worker = worker.setup(
        GroupSetup::new()
            .order(Order::Key)
            .max_deliveries(100)
            .backoff([std::time::Duration::ZERO]),
    );
    worker
        .run(|job| book(client.clone(), stage, job))
        .await
        .expect("the group stays");
}

fn start_worker(cluster: &Cluster, stage: usize) -> Process {
    let addresses = [0, 1, 2]
        .map(|at| cluster.address((at + stage) % 3).to_string())
        .join(",");
    let mut command = Command::new(env::current_exe().expect("this program"));
    Process::spawn(
        command
            .arg("money::")
            .env(WORKER_ENV_VAR, format!("{stage} {addresses}")),
    )
}

/// Waits until `count` transfers are booked. Fails if there is no progress.
async fn await_booked(client: &Client, count: i64) {
    let booked = async || {
        client
            .topic(CHAIN[3])
            .await
            .ok()
            .flatten()
            .map_or(0, |topic| topic.high_watermark)
    };
    while let before = booked().await
        && before < count.cast_unsigned()
    {
        with_timeout(async {
            while booked().await <= before {
                sleep(Duration::from_millis(10)).await;
            }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_job_has_one_result_and_the_sum_stays() {
    if let Ok(role) = env::var(WORKER_ENV_VAR) {
        let (stage, addresses) = role.split_once(' ').unwrap();
        return work(stage.parse().unwrap(), addresses).await;
    }
    let mut cluster = Cluster::start(3);
    let client = client(&cluster);
    let accounts: Vec<_> = (0..ACCOUNTS)
        .map(|account| keyed("balances", account, OPENING_BALANCE))
        .collect();
    client.send_batch(&accounts, TIMEOUT).await.unwrap();
    let mut workers: Vec<_> = (0..6).map(|at| start_worker(&cluster, at % 3)).collect();
    for (round, first_victim) in (0..ROUNDS).zip([0, 3].into_iter().cycle()) {
        let first = round * TRANSFERS_PER_ROUND;
        let numbers = first..first + TRANSFERS_PER_ROUND;
        let jobs: Vec<_> = numbers
            .map(|number| keyed(CHAIN[0], transfer(number).0, number))
            .collect();
        client.send_batch(&jobs, TIMEOUT).await.unwrap();
        await_booked(&client, first + 1).await;
        let leader = cluster.wait_for_leader();
        for stage in 0..3 {
            std::mem::replace(&mut workers[first_victim + stage], start_worker(&cluster, stage)).kill();
        }
        cluster.kill(leader);
        cluster.wait_for_leader();
        cluster.start_node(leader);
    }
    let transfers = 0..ROUNDS * TRANSFERS_PER_ROUND;
    await_booked(&client, transfers.end).await;

    for topic in &CHAIN[1..] {
        let records = read_all(&client, Read::new(*topic, ReadFrom::Offset(1))).await;
        let mut numbers: Vec<i64> = records
            .iter()
            .map(|record| record.text.parse().unwrap())
            .collect();
        if *topic != CHAIN[3] {
            let mut last = BTreeMap::new();
            assert!(
                numbers
                    .iter()
                    .all(|number| last.insert(transfer(*number).0, number) < Some(number)),
                "a payer's order in {topic}"
            );
        }
        numbers.sort_unstable();
        assert!(
            numbers.into_iter().eq(transfers.clone()),
            "the results in {topic}"
        );
    }
    let table = client.table("balances").await.unwrap();
    let mut balances: BTreeMap<i64, i64> = table
        .iter()
        .map(|(key, value)| (key.parse().unwrap(), value.text.parse().unwrap()))
        .collect();
    assert_eq!(balances.values().sum::<i64>(), ACCOUNTS * OPENING_BALANCE);
    for (payer, receiver, amount) in transfers.map(transfer) {
        *balances.entry(payer).or_default() += amount;
        *balances.entry(receiver).or_default() -= amount;
    }
    assert!(balances.values().all(|balance| *balance == OPENING_BALANCE));
    let groups = client.groups(None).await.unwrap();
    assert!(
        groups.iter().any(|group| group.redelivered > 0),
        "no kill has hit a job"
    );
}
