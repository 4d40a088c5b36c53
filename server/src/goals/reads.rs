//! Compares a local and a strong read on one node in three phases: while the node is connected, while it is cut off and
//! the other nodes store a message, and after the partition is healed.

use wiber_api::{
    goals::{ReadingRow, SceneFindings, SceneReading},
    words::{count_with_noun, join_with_and, millis},
};
use wiber_protocol::status::{Fault, FaultKind};

use super::{line::Exchange, stage::Stage};

/// A successful read is timed this many times, because a single measurement below a millisecond is mostly noise.
const ROUNDS: usize = 31;
/// The number of extra rounds before the timed ones. They warm up the connection, and their times are ignored.
const WARM_UP_ROUNDS: usize = 4;

pub(super) async fn play(stage: &Stage) -> anyhow::Result<SceneFindings> {
    let (node, others) = (&stage.cast.target, stage.cast.other_voters());
    stage.create_topic().await?;
    stage
        .publish(&stage.cast.leader, "first", "The door is open")
        .await?;
    stage.add_step("Stored the first message.", &[]);
    stage.read_current(node).await?;
    let connected = compare_reads(stage, "is connected", 1).await?;
    for other in &others {
        stage
            .inject(Fault::new(FaultKind::Cut, node, Some(other), 1))
            .await?;
        stage
            .inject(Fault::new(FaultKind::Cut, other, Some(node), 1))
            .await?;
    }
    stage.add_step(&format!("Cut {node} off from {}.", join_with_and(&others)), &[]);
    let leader = stage.await_other_leader().await?;
    stage.publish(&leader, "second", "The door is closed").await?;
    stage.add_step(&format!("Stored a second message through {leader}."), &[]);
    let cut_off = compare_reads(stage, "is cut off", 2).await?;
    stage.heal().await?;
    stage.read_current(node).await?;
    let healed = compare_reads(stage, "is back", 2).await?;
    Ok(SceneFindings {
        summary: format!(
            "While {node} was cut off, a local read got {}, and a strong read got {}.",
            cut_off.readings[0].value, cut_off.readings[1].value
        ),
        rows: vec![connected, cut_off, healed],
        ..SceneFindings::default()
    })
}

/// Does a local and a strong read. `stored` is the number of messages that the cluster has acknowledged.
async fn compare_reads(stage: &Stage, phase: &str, stored: u64) -> anyhow::Result<ReadingRow> {
    let node = &stage.cast.target;
    let [local, strong] = median_reads(stage).await?;
    stage.add_step(
        &format!("Read from {node} in both ways, in turns on one warm connection."),
        &[&local, &strong],
    );
    Ok(ReadingRow {
        title: format!("{node} {phase}"),
        readings: vec![
            reading("local read", &local, stored),
            reading("strong read", &strong, stored),
        ],
    })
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
    let value = format!(
        "{} of {}",
        read.records,
        count_with_noun(stored, "message", "messages")
    );
    let age = if is_stale { "out of date" } else { "current" };
    SceneReading::new(
        label,
        &value,
        &format!("in {took} ms (median of {ROUNDS}), {age}"),
    )
    .alarm_if(is_stale)
}
