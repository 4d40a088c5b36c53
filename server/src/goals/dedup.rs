//! Sends one message to the leader, kills that leader, and sends the message again to its successor.

use wiber_api::{
    goals::{ReadingRow, SceneFindings, SceneReading},
    words::count_with_noun,
};

use super::{
    line::{Exchange, Receipt},
    stage::Stage,
};
use crate::trace::Act;

const MESSAGE_ID: &str = "payment-1";
const TEXT: &str = "Pay Bob 10 euros";

pub(super) async fn play(stage: &Stage) -> anyhow::Result<SceneFindings> {
    let old = &stage.cast.target;
    stage.create_topic().await?;
    let sentence = format!("A client sends “{TEXT}” to the leader {old}, with the id {MESSAGE_ID}.");
    let why = "The client chooses the id, and keeps it for every attempt to send this message.";
    let first = send(stage, old, sentence, why).await?;
    stage.add_step(&format!("Sent the message to the leader {old}."), &[&first]);
    stage.kill().await?;
    let new = stage.await_other_leader().await?;
    let sentence = format!("The client sends {MESSAGE_ID} again, to the new leader {new}.");
    let why =
        "Without an answer, a client cannot know whether its message is stored. So it must send it again.";
    let second = send(stage, &new, sentence, why).await?;
    stage.add_step(
        &format!("Sent it again to {new}, like a sender that missed the answer."),
        &[&second],
    );
    stage.revive().await?;
    let (mut copies, mut most) = (Vec::new(), 0);
    for node in &stage.cast.voters {
        let records = stage.read_current(node).await?.records;
        most = most.max(records);
        let note = if node == old { "after its restart" } else { "" };
        copies.push(
            SceneReading::new(node, &count_with_noun(records, "message", "messages"), note)
                .alarm_if(records != 1),
        );
    }
    let times = if most == 1 {
        "once".to_owned()
    } else {
        format!("{most} times")
    };
    stage.add_step(
        &format!("Read the topic on every node: the message is stored {times}."),
        &[],
    );
    let summary = format!("The message went to {old} and again to {new}, and is stored {times}.");
    let why = "The ids are part of the replicated log. So every node knows them, also after a failover or a restart.";
    stage.tell_now(summary.clone(), why).await;
    Ok(SceneFindings {
        summary,
        rows: vec![
            ReadingRow {
                title: format!("The answers to “{TEXT}”"),
                readings: vec![
                    publish_reading(&format!("{old}, the old leader"), &first)?,
                    publish_reading(&format!("{new}, the new leader"), &second)?,
                ],
            },
            ReadingRow {
                title: "The topic on each node".to_owned(),
                readings: copies,
            },
        ],
        ..SceneFindings::default()
    })
}

/// Sends the message to `node`. Tells `sentence` before that, and the node's answer after it.
async fn send(stage: &Stage, node: &str, sentence: String, why: &'static str) -> anyhow::Result<Exchange> {
    stage.tell(Act::new(stage.timestamp_us().await, sentence, why).showing_replication());
    let publish = stage.publish(node, MESSAGE_ID, TEXT).await?;
    let Receipt { outcome, offset } = publish.receipt()?;
    let why = if outcome == "duplicate" {
        "The repeat can get an entry in the log. But the id is known, so applying that entry adds no message."
    } else {
        "The message is safe. Now suppose that this answer never reaches the client."
    };
    let sentence = format!("{node} answers “{outcome}”: {MESSAGE_ID} is at offset {offset}.");
    stage.tell_now(sentence, why).await;
    Ok(publish)
}

fn publish_reading(label: &str, publish: &Exchange) -> anyhow::Result<SceneReading> {
    let Receipt { outcome, offset } = publish.receipt()?;
    Ok(SceneReading::new(
        label,
        outcome,
        &format!("{MESSAGE_ID} is at offset {offset}"),
    ))
}
