//! Delays the link from a follower to the leader, so that later messages overtake the messages published on that
//! follower. The scene opens one subscriber for each window in `WINDOWS_MS`, and each subscriber receives all messages.
//! So every position of the page's slider shows real deliveries.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use anyhow::Context as _;
use futures_util::future::try_join_all;
use serde::Deserialize;
use tokio::time::{Instant, sleep};
use wiber_api::{
    goals::{SceneFindings, SceneNodes, SeenMessage, WINDOWS_MS},
    stage::Hop,
    words::{NBSP, join_with_and},
};

use super::{
    line::{LineConnection, ms_since},
    stage::Stage,
};
use crate::trace::Act;

/// For each round, the link's delay in milliseconds and the ids of the messages. Only the first message of a round
/// travels over the delayed link.
const ROUNDS: [(i32, [&str; 3]); 2] = [(300, ["A", "B", "C"]), (800, ["D", "E", "F"])];
/// The time between two messages of a round.
const MESSAGE_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
struct Record {
    id: String,
    corrected_ts: f64,
    #[serde(default)]
    late: bool,
}

pub(super) async fn play(stage: &Stage) -> anyhow::Result<SceneFindings> {
    stage.create_topic().await?;
    let subscribers = subscribe(stage).await?;
    let began = Instant::now();
    let receiving = try_join_all(subscribers.into_iter().map(|line| receive(line, began)));
    let (mut sent, received) = tokio::try_join!(send(stage, began), receiving)?;
    stage.add_step("Every subscriber has received all messages.", &[]);
    let origin = |message: &SeenMessage| {
        let arrived = received[0].iter().find(|(arrived, _)| arrived.id == message.id);
        arrived.map_or(f64::MAX, |(_, origin)| *origin)
    };
    sent.sort_by(|one, other| origin(one).total_cmp(&origin(other)));
    let received: Vec<Vec<_>> = received
        .into_iter()
        .map(|all| all.into_iter().map(|(seen, _)| seen).collect())
        .collect();
    tell_deliveries(stage, &received).await;
    let summary = summary(&sent, &received);
    let why = "A window restores the order if it is longer than the delay. Its price is that messages can wait so long.";
    stage.tell_now(summary.clone(), why).await;
    Ok(SceneFindings {
        summary,
        sent,
        received,
        ..SceneFindings::default()
    })
}

async fn subscribe(stage: &Stage) -> anyhow::Result<Vec<LineConnection>> {
    let (leader, mut lines, mut last) = (&stage.cast.leader, Vec::new(), None);
    for window_ms in WINDOWS_MS {
        let order = if window_ms == 0 {
            String::new()
        } else {
            format!(" --order {window_ms}")
        };
        let mut line = stage.connect(leader).await?;
        last = Some(
            line.ask(&format!("SUBSCRIBE {} --start{order}", stage.topic))
                .await?
                .require_ok()?,
        );
        lines.push(line);
    }
    let text = format!(
        "Subscribed {} times on {leader}, each time with another window.",
        lines.len()
    );
    stage.add_step(&text, last.as_ref().as_slice());
    let why =
        "A window is how long the node may hold a message back, to wait for messages that were sent earlier.";
    let sentence = format!(
        "{} readers subscribe on {leader}, each with another window.",
        lines.len()
    );
    stage.tell_now(sentence, why).await;
    Ok(lines)
}

fn seen_message(id: &str, began: Instant, is_late: bool) -> SeenMessage {
    SeenMessage {
        id: id.to_owned(),
        at_ms: ms_since(began),
        is_delayed: ROUNDS.iter().any(|(_, ids)| ids[0] == id),
        is_late,
    }
}

async fn send(stage: &Stage, began: Instant) -> anyhow::Result<Vec<SeenMessage>> {
    let (follower, leader, mut sent) = (&stage.cast.target, &stage.cast.leader, Vec::new());
    for (delay_ms, ids) in ROUNDS {
        stage.delay(delay_ms).await?;
        let is_under_way = &AtomicBool::new(true);
        let publish = |place: u32| async move {
            sleep(MESSAGE_INTERVAL * place).await;
            let id = ids[place as usize];
            let message = seen_message(id, began, false);
            if message.is_delayed {
                publish_on_follower(stage, id, is_under_way).await?;
            } else {
                publish_on_leader(stage, id, ids[0], is_under_way).await?;
            }
            anyhow::Ok(message)
        };
        sent.extend(try_join_all([0, 1, 2].map(publish)).await?);
        stage.add_step(
            &format!(
                "Published {} on {follower}, and then {} on {leader}.",
                ids[0],
                join_with_and(&ids[1..])
            ),
            &[],
        );
    }
    stage.heal().await?;
    Ok(sent)
}

/// Publishes over the delayed link, and then clears `is_under_way`.
async fn publish_on_follower(stage: &Stage, id: &str, is_under_way: &AtomicBool) -> anyhow::Result<()> {
    let SceneNodes { target, leader, .. } = &stage.cast;
    let sentence = format!("{id} is published on {target}, which passes it to the leader {leader}.");
    let why =
        "The first node stamps the message with its time of origin. Then the message takes the slow link.";
    let hop = Hop::new(target, leader, id.to_owned(), false);
    stage.tell(Act::new(stage.timestamp_us().await, sentence, why).with_hop(hop));
    let publish = stage.publish(target, id, id).await?;
    is_under_way.store(false, Ordering::Relaxed);
    let sentence = format!(
        "{id} has reached {leader}, and is stored at offset {}.",
        publish.receipt()?.offset
    );
    let why = "The leader stores messages in the order of their arrival. Each keeps its time of origin.";
    stage.tell_now(sentence, why).await;
    Ok(())
}

/// Publishes on the leader. `is_under_way` says whether the message `delayed` is still unconfirmed.
async fn publish_on_leader(
    stage: &Stage,
    id: &str,
    delayed: &str,
    is_under_way: &AtomicBool,
) -> anyhow::Result<()> {
    let SceneNodes { target, leader, .. } = &stage.cast;
    let publish = stage.publish(leader, id, id).await?;
    let offset = publish.receipt()?.offset;
    let at_us = stage.timestamp_us().await;
    let why = "This message was sent later, but it does not need the slow link.";
    stage.tell(if is_under_way.load(Ordering::Relaxed) {
        let sentence =
            format!("{id} is published on {leader}, overtakes {delayed}, and is stored at offset {offset}.");
        Act::new(at_us, sentence, why).with_hop(Hop::new(target, leader, delayed.to_owned(), false))
    } else {
        Act::new(
            at_us,
            format!("{id} is published on {leader}, and is stored at offset {offset}."),
            why,
        )
    });
    Ok(())
}

/// Tells each order of delivery once, with the narrowest window that produced it.
async fn tell_deliveries(stage: &Stage, received: &[Vec<SeenMessage>]) {
    let mut deliveries: Vec<_> = WINDOWS_MS.into_iter().zip(received).collect();
    deliveries.dedup_by_key(|(_, messages)| order(messages));
    for (window_ms, messages) in deliveries {
        let reader = match window_ms {
            0 => "without a window".to_owned(),
            _ => format!("with a window of {window_ms}{NBSP}ms"),
        };
        let why = if window_ms == 0 {
            "This is the order of the log."
        } else if messages.iter().any(|message| message.is_late) {
            "The node sorts by time of origin. A message that misses the window is still delivered, and marked as late."
        } else {
            "The node has held the later messages back until the delayed ones arrived."
        };
        stage
            .tell_now(format!("The reader {reader} got {}.", order(messages)), why)
            .await;
    }
}

/// Returns the scene's messages in delivery order, each with its `corrected_ts`.
async fn receive(mut line: LineConnection, began: Instant) -> anyhow::Result<Vec<(SeenMessage, f64)>> {
    let (ids, mut received) = (ROUNDS.map(|(_, ids)| ids).concat(), Vec::new());
    while received.len() < ids.len() {
        let text = line.next().await?;
        let json = text
            .strip_prefix("RECORD ")
            .with_context(|| format!("a subscription ended with `{text}`"))?;
        let record: Record = serde_json::from_str(json)?;
        // Keep only the messages that this demonstration sent. Users with the role `look` can view its results, but are
        // not allowed to see other people's messages.
        if ids.contains(&record.id.as_str()) {
            received.push((seen_message(&record.id, began, record.late), record.corrected_ts));
        }
    }
    Ok(received)
}

fn order(messages: &[SeenMessage]) -> String {
    let ids: Vec<_> = messages.iter().map(|message| &*message.id).collect();
    ids.join(" ")
}

fn summary(sent: &[SeenMessage], received: &[Vec<SeenMessage>]) -> String {
    let cure = match received
        .iter()
        .position(|messages| order(messages) == order(sent))
    {
        Some(0) => "needed no window".to_owned(),
        Some(place) => format!(
            "the narrowest window that restored their order was {} ms",
            WINDOWS_MS[place]
        ),
        None => "no window was wide enough to restore their order".to_owned(),
    };
    format!("The messages arrived as {}, and {cure}.", order(&received[0]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_names_the_narrowest_window_that_restored_the_order() {
        let of = |ids: &str| {
            ids.split(' ')
                .map(|id| seen_message(id, Instant::now(), false))
                .collect::<Vec<_>>()
        };
        let told = |orders: [&str; 3]| summary(&of("A B"), &orders.map(of));
        assert!(
            told(["B A", "A B", "A B"])
                .contains("as B A, and the narrowest window that restored their order was 50 ms")
        );
        assert!(told(["B A"; 3]).contains("no window was wide enough"));
        assert!(told(["A B"; 3]).contains("needed no window"));
    }
}
