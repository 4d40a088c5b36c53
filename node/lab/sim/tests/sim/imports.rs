//! Imports a stream in two passes while nodes lose power. Then redrives the messages that the stream's consumer has
//! stopped retrying. Each request goes to all nodes at once, to imitate retries that race with the original.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};
use wiber_protocol::import::{Message, Position, Request, SourceConsumer, Step, Unacknowledged};
use wiber_sim::{
    clients::Wire,
    cluster::Cluster,
    dice::Dice,
    host::{Host, ProcessEnd},
    run::with_healthy_cluster,
};
use wiber_state::mutant::{self, Mutant};

const TIMEOUT: Duration = Duration::from_secs(7);
const UNACKNOWLEDGED: usize = 3;
const GIVEN_UP: usize = 4;

async fn retry_step(cluster: &Cluster, dice: &Dice, step: Step) {
    let request = Request {
        stream: "S".to_owned(),
        created_us: 1,
        step,
    };
    let at_node = async |host: &Host| {
        let streams = host.session()?.streams(Instant::now() + TIMEOUT).await.ok()?;
        streams.import(request.clone()).await.ok()
    };
    if dice.permille(150) {
        cluster.hosts[dice.index(3)].die_after_disk_steps(dice.between(1, 6), true);
    }
    for _ in 0..100 {
        let answers = join_all(cluster.hosts.iter().map(|host| timeout(TIMEOUT, at_node(host)))).await;
        if answers.into_iter().flatten().flatten().next().is_some() {
            return;
        }
        sleep(Duration::from_millis(200)).await;
    }
    assert!(
        mutant::is_broken(Mutant::ImportNotFenced),
        "no node takes {request:?}"
    );
}

/// Runs one pass of the import. Deletes one message from `source`, appends messages with short and long gaps between
/// their sequences, and sends these changes to the cluster.
async fn run_copy_pass(cluster: &Cluster, dice: &Dice, source: &mut Vec<Message>) {
    let config = json!({ "name": "S", "subjects": ["s.>"] }).to_string();
    retry_step(cluster, dice, Step::Begin { config }).await;
    if !source.is_empty() {
        let gone = source.remove(dice.index(source.len() - 1)).sequence;
        retry_step(
            cluster,
            dice,
            Step::Delete {
                ranges: vec![(gone, gone)],
            },
        )
        .await;
    }
    for _ in 0..5 {
        let after = source.last().map_or(0, |message| message.sequence);
        let (mut last, known) = (after, source.len());
        source.extend((0..20).map(|_| {
            // When this deliberate bug is on, leave no gaps in the sequence numbers. A gap that is imported twice would
            // make the nodes panic before the test can compare their copies.
            let kinds = if mutant::is_broken(Mutant::ImportNotFenced) {
                1
            } else {
                7
            };
            last += [1, 1, 1, 1, 2, 9, 1_000][dice.index(kinds)];
            Message {
                sequence: last,
                time_us: last.cast_signed(),
                subject: format!("s.{}", last % 7),
                body: format!("{last:500}").into(),
                ..Message::default()
            }
        }));
        let messages = source[known..].to_vec();
        retry_step(
            cluster,
            dice,
            Step::Append {
                after,
                messages,
                last,
            },
        )
        .await;
    }
    let open = (1..)
        .zip(&source[..UNACKNOWLEDGED])
        .map(|(delivery, message)| Unacknowledged {
            offset: message.sequence,
            delivery,
            attempts: 1,
            wait_ms: 3_600_000,
        });
    let consumers = vec![SourceConsumer {
        config: json!({ "name": "c", "durable_name": "c", "ack_policy": "explicit", "max_deliver": 2 })
            .to_string(),
        position: Position {
            delivered: (10, source[9].sequence),
            unacknowledged: open.collect(),
            given_up: source[UNACKNOWLEDGED..][..GIVEN_UP]
                .iter()
                .map(|message| message.sequence)
                .collect(),
            ..Position::default()
        },
        unacknowledged_count: None,
    }];
    retry_step(cluster, dice, Step::Consumers { consumers }).await;
    let (consumers, last_us) = (vec!["c".to_owned()], None);
    retry_step(cluster, dice, Step::End { consumers, last_us }).await;
}

/// Redrives the messages that the consumer has given up. Sends the request to all nodes at once.
async fn redrive(cluster: &Cluster, dice: &Dice) {
    let at_node = async |at| {
        let mut wire = Wire::connect(cluster, at)?;
        wire.send("REDRIVE S c --all --nats").await?;
        wire.read_line(TIMEOUT)
            .await
            .filter(|line| line.starts_with("OK redriven"))
    };
    cluster.hosts[dice.index(3)].die_after_disk_steps(dice.between(1, 3), true);
    for _ in 0..100 {
        if join_all((0..3).map(at_node)).await.iter().any(Option::is_some) {
            return;
        }
        sleep(Duration::from_millis(200)).await;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Equal,
    OtherMessages,
    OtherConsumer,
}

/// Compares a node's stream with its source. Returns `None` while the node cannot answer.
async fn compare_with_source(host: &Host, source: &[Message]) -> Option<Verdict> {
    let streams = host.session()?.streams(Instant::now() + TIMEOUT).await.ok()?;
    let stream = streams.open_readable("S").ok()?;
    if stream.info().await.ok()?.messages != source.len() as u64 {
        return Some(Verdict::OtherMessages);
    }
    for message in source {
        let request = serde_json::from_value(json!({ "seq": message.sequence })).expect("a request");
        let (_, record) = stream.get(&request).await.ok()?;
        if (&record.body, record.corrected_us) != (&message.body, message.time_us) {
            return Some(Verdict::OtherMessages);
        }
    }
    let consumer = stream.consumer_info("c").await.ok()?;
    let expected = [UNACKNOWLEDGED + GIVEN_UP, source.len() - 10].map(|count| count as u64);
    Some(if [consumer.unacknowledged, consumer.undelivered] == expected {
        Verdict::Equal
    } else {
        Verdict::OtherConsumer
    })
}

/// Runs the simulation, and returns the result of [`compare_with_source`] for each node that answers.
fn verdicts(seed: u64, broken: Option<Mutant>) -> Vec<Verdict> {
    let mut all = Vec::new();
    let outcome = with_healthy_cluster(seed, 3, async |cluster| {
        mutant::set_active_mutant(broken);
        let (dice, mut source) = (Dice::new(seed, "import", 0), Vec::new());
        run_copy_pass(cluster, &dice, &mut source).await;
        run_copy_pass(cluster, &dice, &mut source).await;
        redrive(cluster, &dice).await;
        for host in cluster.hosts.iter() {
            host.end_process(ProcessEnd::PowerLoss);
            for _ in 0..60 {
                sleep(Duration::from_secs(1)).await;
                if let Ok(Some(found)) = timeout(TIMEOUT, compare_with_source(host, &source)).await {
                    all.push(found);
                    break;
                }
            }
        }
    });
    assert!(
        broken.is_some() || outcome.failure.is_none(),
        "seed {seed}: {:?}",
        outcome.failure
    );
    all
}

#[test]
fn every_node_has_the_source_although_steps_are_repeated_and_nodes_lose_power() {
    for seed in 0..8 {
        assert_eq!(verdicts(seed, None), [Verdict::Equal; 3], "seed {seed}");
    }
}

#[test]
fn a_repeated_step_that_stores_again_is_detected() {
    assert!(
        (0..8).any(|seed| verdicts(seed, Some(Mutant::ImportNotFenced)).contains(&Verdict::OtherMessages))
    );
}

#[test]
fn a_consumer_without_its_unacknowledged_messages_is_detected() {
    assert!(verdicts(0, Some(Mutant::ImportDropsPending)).contains(&Verdict::OtherConsumer));
}
