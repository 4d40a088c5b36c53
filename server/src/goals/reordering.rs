//! Delays the link from a follower to the leader, so that later messages overtake the messages published on that
//! follower. The scene opens one subscriber for each window in `WINDOWS_MS`, and each subscriber receives all messages.
//! So every position of the page's slider shows real deliveries.

use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::try_join_all;
use serde::Deserialize;
use tokio::time::{Instant, sleep};
use wiber_api::{
    goals::{SceneFindings, SeenMessage, WINDOWS_MS},
    words::join_with_and,
};
use wiber_protocol::status::{Fault, FaultKind};

use super::{
    line::{LineConnection, ms_since},
    stage::Stage,
};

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
    Ok(SceneFindings {
        summary: summary(&sent, &received),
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
        stage
            .inject(Fault::new(FaultKind::Delay, follower, Some(leader), delay_ms))
            .await?;
        stage.add_step(
            &format!("Delayed the link from {follower} to {leader} by {delay_ms} ms."),
            &[],
        );
        let publish = |place: u32| async move {
            sleep(MESSAGE_INTERVAL * place).await;
            let message = seen_message(ids[place as usize], began, false);
            let node = if message.is_delayed { follower } else { leader };
            stage.publish(node, &message.id, &message.id).await?;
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

fn summary(sent: &[SeenMessage], received: &[Vec<SeenMessage>]) -> String {
    let order = |messages: &[SeenMessage]| {
        messages
            .iter()
            .map(|message| &*message.id)
            .collect::<Vec<_>>()
            .join(" ")
    };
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
