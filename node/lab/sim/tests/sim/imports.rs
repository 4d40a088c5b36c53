//! A stream is copied in two passes while nodes lose power. Each step goes to all nodes at once, like repeats that meet
//! their originals. Then the messages that its consumer has given up are redriven in the same way.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};
use wiber_protocol::import::{Message, Position, Request, SourceConsumer, Step, Unacknowledged};
use wiber_sim::{
    clients::Wire,
    cluster::Cluster,
    dice::Dice,
    host::{End, Host},
    run::healthy,
};
use wiber_state::mutant::{self, Mutant};

const TIMEOUT: Duration = Duration::from_secs(7);
const UNACKNOWLEDGED: usize = 3;
const GIVEN_UP: usize = 4;

async fn insist(cluster: &Cluster, dice: &Dice, step: Step) {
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

/// Deletes a message of `source`, adds some with short and long gaps, and copies that.
async fn pass(cluster: &Cluster, dice: &Dice, source: &mut Vec<Message>) {
    let config = json!({ "name": "S", "subjects": ["s.>"] }).to_string();
    insist(cluster, dice, Step::Begin { config }).await;
    if !source.is_empty() {
        let gone = source.remove(dice.index(source.len() - 1)).sequence;
        insist(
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
            last += [1, 1, 1, 1, 2, 9, 1_000][dice.index(7)];
            Message {
                sequence: last,
                time_us: last.cast_signed(),
                subject: format!("s.{}", last % 7),
                body: format!("{last:500}").into(),
                ..Message::default()
            }
        }));
        let messages = source[known..].to_vec();
        insist(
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
    insist(cluster, dice, Step::Consumers { consumers }).await;
    let (consumers, last_us) = (vec!["c".to_owned()], None);
    insist(cluster, dice, Step::End { consumers, last_us }).await;
}

/// Redrives what the consumer has given up, at all nodes at once.
async fn redrive(cluster: &Cluster, dice: &Dice) {
    let at_node = async |at| {
        let mut wire = Wire::connect(cluster, at)?;
        wire.send("REDRIVE S c --all --nats").await?;
        wire.line(TIMEOUT)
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

/// Returns `None` while the node cannot answer.
async fn has_copy(host: &Host, source: &[Message]) -> Option<bool> {
    let streams = host.session()?.streams(Instant::now() + TIMEOUT).await.ok()?;
    let stream = streams.readable("S").ok()?;
    let (info, consumer) = (stream.info().await.ok()?, stream.consumer_info("c").await.ok()?);
    let counts = [info.messages, consumer.unacknowledged, consumer.undelivered];
    let mut is_equal =
        counts == [source.len(), UNACKNOWLEDGED + GIVEN_UP, source.len() - 10].map(|count| count as u64);
    for message in source {
        let request = serde_json::from_value(json!({ "seq": message.sequence })).expect("a request");
        let (_, record) = stream.get(&request).await.ok()?;
        is_equal &= (&record.body, record.corrected_us) == (&message.body, message.time_us);
    }
    Some(is_equal)
}

fn is_copied(seed: u64, broken: Option<Mutant>) -> bool {
    let mut copies = 0;
    let outcome = healthy(seed, 3, async |cluster| {
        mutant::break_promise(broken);
        let (dice, mut source) = (Dice::new(seed, "import", 0), Vec::new());
        pass(cluster, &dice, &mut source).await;
        pass(cluster, &dice, &mut source).await;
        redrive(cluster, &dice).await;
        for host in cluster.hosts.iter() {
            host.order(End::PowerLoss);
            for _ in 0..60 {
                sleep(Duration::from_secs(1)).await;
                if let Ok(Some(is_equal)) = timeout(TIMEOUT, has_copy(host, &source)).await {
                    copies += usize::from(is_equal);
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
    copies == 3
}

#[test]
fn every_node_has_the_source_although_steps_are_repeated_and_nodes_lose_power() {
    for seed in 0..8 {
        assert!(is_copied(seed, None), "seed {seed}");
    }
}

#[test]
fn a_repeated_step_that_stores_again_is_detected() {
    assert!((0..8).any(|seed| !is_copied(seed, Some(Mutant::ImportNotFenced))));
}

#[test]
fn a_consumer_without_its_unacknowledged_messages_is_detected() {
    assert!(!is_copied(0, Some(Mutant::ImportDropsPending)));
}
