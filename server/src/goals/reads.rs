//! Compares a local and a strong read on one node in three phases: while the node is connected, while it is cut off and
//! the other nodes store a message, and after the partition is healed.

use wiber_api::{
    goals::{ReadingRow, SceneFindings, SceneReading},
    words::{NBSP, count_with_noun, millis},
};

use super::{line::Exchange, stage::Stage};
use crate::trace::Act;

/// A successful read is timed this many times, because a single measurement below a millisecond is mostly noise.
const ROUNDS: usize = 31;
/// The number of extra rounds before the timed ones. They warm up the connection, and their times are ignored.
const WARM_UP_ROUNDS: usize = 4;

pub(super) async fn play(stage: &Stage) -> anyhow::Result<SceneFindings> {
    let node = &stage.cast.target;
    stage.create_topic().await?;
    stage
        .publish(&stage.cast.leader, "door-open", "The door is open")
        .await?;
    stage.add_step("Stored the first message.", &[]);
    stage.read_current(node).await?;
    let why =
        "The scene reads this topic on one node in two ways: with a local read, and with a strong read.";
    stage
        .tell_now(format!("{node} has the first message, “The door is open”."), why)
        .await;
    let connected = compare_reads(stage, "is connected", 1).await?;
    stage.cut_off().await?;
    let leader = stage.await_other_leader().await?;
    let sentence = format!("A client sends a second message, “The door is closed”, to {leader}.");
    let why = "The leader needs only a majority, so it does not wait for the missing node.";
    stage.tell(Act::new(stage.timestamp_us().await, sentence, why).showing_replication());
    stage
        .publish(&leader, "door-closed", "The door is closed")
        .await?;
    stage.add_step(&format!("Stored a second message through {leader}."), &[]);
    let cut_off = compare_reads(stage, "is cut off", 2).await?;
    stage.heal().await?;
    stage.read_current(node).await?;
    let why = "The node has received the entries that it missed. Its own copy is current again.";
    stage
        .tell_now(format!("{node} has caught up, and has the second message."), why)
        .await;
    let healed = compare_reads(stage, "is back", 2).await?;
    let summary = format!(
        "While {node} was cut off, a local read got {}, and a strong read got {}.",
        cut_off.readings[0].value, cut_off.readings[1].value
    );
    let why =
        "A local read always answers, but can be out of date. A strong read is current, or it is refused.";
    stage.tell_now(summary.clone(), why).await;
    Ok(SceneFindings {
        summary,
        rows: vec![connected, cut_off, healed],
        ..SceneFindings::default()
    })
}

/// Does a local and a strong read. `stored` is the number of messages that the cluster has acknowledged.
async fn compare_reads(stage: &Stage, phase: &str, stored: u64) -> anyhow::Result<ReadingRow> {
    let node = &stage.cast.target;
    // A local read is answered at once, while a strong read can wait for its timeout.
    let at_us = stage.timestamp_us().await;
    let [local, strong] = median_reads(stage).await?;
    let why_local = if local.records < stored {
        "This answer is out of date, and the node cannot know that. The reader believes that the door is open."
    } else {
        "The node answers from its own copy, and asks no other node."
    };
    let why_strong = if strong.is_ok() {
        "The leader first confirms with a majority what is committed. That takes a round trip."
    } else {
        "The node reaches no majority, so it cannot know whether its copy is current. It refuses to guess."
    };
    stage.tell(Act::new(
        at_us,
        format!("A local read on {node} {}.", outcome(&local, stored)),
        why_local,
    ));
    let sentence = format!("A strong read on {node} {}.", outcome(&strong, stored));
    stage.tell_now(sentence, why_strong).await;
    let readings = vec![
        reading("local read", &local, stored),
        reading("strong read", &strong, stored),
    ];
    let step = format!(
        "On {node}, a local read got {}, and a strong read got {}.",
        readings[0].value, readings[1].value
    );
    stage.add_step(&step, &[&local, &strong]);
    Ok(ReadingRow {
        title: format!("{node} {phase}"),
        readings,
    })
}

fn outcome(read: &Exchange, stored: u64) -> String {
    let took = millis(read.took_ms);
    if read.is_ok() {
        format!("gets {}, in {took}{NBSP}ms", share(read, stored))
    } else {
        format!("is refused, after {took}{NBSP}ms")
    }
}

fn share(read: &Exchange, stored: u64) -> String {
    format!(
        "{} of {}",
        read.records,
        count_with_noun(stored, "message", "messages")
    )
}

/// Repeats a local and a strong read, and returns the read with the median duration of each kind. The two kinds
/// alternate, so that a load spike slows both. If a read is refused, that kind is not repeated, and the refusal is
/// returned instead of the median.
async fn median_reads(stage: &Stage) -> anyhow::Result<[Exchange; 2]> {
    let mut line = stage.connect(&stage.cast.target).await?;
    let mut kinds = [("local", Vec::new()), ("strong", Vec::new())];
    for _ in 0..WARM_UP_ROUNDS + ROUNDS {
        for (consistency, reads) in &mut kinds {
            if reads.last().is_none_or(Exchange::is_ok) {
                reads.push(line.ask(&format!("READ {} --{consistency}", stage.topic)).await?);
            }
        }
    }
    Ok(kinds.map(|(_, reads)| median(reads)))
}

fn median(mut reads: Vec<Exchange>) -> Exchange {
    reads.pop_if(|read| !read.is_ok()).unwrap_or_else(|| {
        reads[WARM_UP_ROUNDS..].sort_by(|one, other| one.took_ms.total_cmp(&other.took_ms));
        reads.swap_remove(WARM_UP_ROUNDS + ROUNDS / 2)
    })
}

fn reading(label: &str, read: &Exchange, stored: u64) -> SceneReading {
    let (took, is_stale) = (millis(read.took_ms), read.records < stored);
    if !read.is_ok() {
        return SceneReading::new(label, "a refusal", &format!("after {took} ms")).alarm_if(true);
    }
    let age = if is_stale { "out of date" } else { "current" };
    SceneReading::new(
        label,
        &share(read, stored),
        &format!("in {took} ms (median of {ROUNDS}), {age}"),
    )
    .alarm_if(is_stale)
}
