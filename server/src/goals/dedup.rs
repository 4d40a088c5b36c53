//! Sends one message to the leader, kills that leader, and sends the message again to its successor.

use wiber_api::{
    goals::{ReadingRow, SceneFindings, SceneReading},
    words::count_with_noun,
};

use super::{line::Exchange, stage::Stage};

const MESSAGE_ID: &str = "payment-1";
const TEXT: &str = "Pay Bob 10 euros";

pub(super) async fn play(stage: &Stage) -> anyhow::Result<SceneFindings> {
    let old = &stage.cast.target;
    stage.create_topic().await?;
    let first = stage.publish(old, MESSAGE_ID, TEXT).await?;
    stage.add_step(&format!("Sent the message to the leader {old}."), &[&first]);
    stage.kill().await?;
    let new = stage.await_other_leader().await?;
    let second = stage.publish(&new, MESSAGE_ID, TEXT).await?;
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
    stage.add_step("Read the topic on every node.", &[]);
    let times = if most == 1 {
        "once".to_owned()
    } else {
        format!("{most} times")
    };
    Ok(SceneFindings {
        summary: format!("The message went to {old} and again to {new}, and is stored {times}."),
        rows: vec![
            ReadingRow {
                title: format!("The answers to “{TEXT}”"),
                readings: vec![
                    publish_reading(&format!("{old}, the old leader"), &first),
                    publish_reading(&format!("{new}, the new leader"), &second),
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

fn publish_reading(label: &str, publish: &Exchange) -> SceneReading {
    match publish.answer.split(' ').collect::<Vec<_>>()[..] {
        [_, outcome, id, offset, ..] => {
            SceneReading::new(label, outcome, &format!("{id} is at offset {offset}"))
        }
        _ => SceneReading::new(label, &publish.answer, ""),
    }
}
