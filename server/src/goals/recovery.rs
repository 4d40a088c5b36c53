//! Kills a node and stores messages while it is down. Then reports which entries the restarted node finds on its disk, and
//! which it fetches.

use std::ops::RangeInclusive;

use anyhow::Context as _;
use wiber_api::{
    goals::{ReadingRow, SceneFindings, SceneReading},
    words::{bytes, count_with_noun, group_digits},
};
use wiber_protocol::status::{EntryMark, NodeStatus, RecoveredLog};

use super::stage::Stage;
use crate::trace::Act;

/// The number of messages that are published before the kill. `TOTAL_MESSAGES` also counts those after it.
const MESSAGES_BEFORE_KILL: u64 = 3;
const TOTAL_MESSAGES: u64 = 8;
/// The figure shows at most this many entries that the node found on its disk, and at most this many that it fetched.
const MAX_DRAWN_ENTRIES: usize = 6;

pub(super) async fn play(stage: &Stage) -> anyhow::Result<SceneFindings> {
    let node = &stage.cast.target;
    stage.create_topic().await?;
    publish(stage, &stage.cast.leader, 1..=MESSAGES_BEFORE_KILL).await?;
    let before = stage.read_current(node).await?;
    stage.add_step(&format!("{node} has {} messages.", before.records), &[&before]);
    let why = "A node writes each entry to its disk before it confirms the entry.";
    stage
        .tell_now(format!("{node} has {} messages.", before.records), why)
        .await;
    stage.kill().await?;
    let leader = stage.await_other_leader().await?;
    publish(stage, &leader, MESSAGES_BEFORE_KILL + 1..=TOTAL_MESSAGES).await?;
    let missed = TOTAL_MESSAGES - MESSAGES_BEFORE_KILL;
    let why = "The other nodes are a majority, so they go on committing.";
    stage
        .tell_now(
            format!("{leader} stores {missed} more messages, which {node} misses."),
            why,
        )
        .await;
    let started_us = stage.revive().await?;
    let after = stage.read_current(node).await?;
    stage.add_step(&format!("{node} has {} messages.", after.records), &[&after]);
    let why = "The node has applied the entries that it missed, so its copy is current again.";
    stage
        .tell_now(
            format!(
                "{node} has caught up: a read gets {} of {TOTAL_MESSAGES} messages.",
                after.records
            ),
            why,
        )
        .await;
    let status = stage.await_report_of_target().await?;
    let disk = status
        .recovered
        .with_context(|| format!("{node} runs an older version, which does not report what it found"))?;
    // The node reads its disk at its start, but reports the result later.
    if let Some(at_us) = started_us {
        let sentence = format!(
            "{node} finds its log on its disk, up to entry {}.",
            group_digits(disk.last_index)
        );
        let why = "The crash has lost no entry that the node had confirmed. Later entries must come from the leader.";
        stage.tell(Act::new(at_us, sentence, why).showing_replication());
    }
    let findings = findings(&status, disk, &leader, [before.records, after.records]);
    let why = "Recovery needs no backup: the disk has the older entries, and the leader has the rest.";
    stage.tell_now(findings.summary.clone(), why).await;
    Ok(findings)
}

async fn publish(stage: &Stage, leader: &str, numbers: RangeInclusive<u64>) -> anyhow::Result<()> {
    for number in numbers.clone() {
        stage
            .publish(leader, &format!("note-{number}"), "Remember me")
            .await?;
    }
    stage.add_step(
        &format!(
            "Stored the messages {} to {} through {leader}.",
            numbers.start(),
            numbers.end()
        ),
        &[],
    );
    Ok(())
}

/// Splits `tail` into the entries that the node found on its disk and the entries that it fetched. An entry with a term
/// above `disk.last_term` was always fetched, even if the disk had an older entry at the same index.
fn split_found_and_fetched(tail: &[EntryMark], disk: RecoveredLog) -> (&[EntryMark], &[EntryMark]) {
    tail.split_at(
        tail.partition_point(|entry| entry.index <= disk.last_index && entry.term <= disk.last_term),
    )
}

fn findings(
    status: &NodeStatus,
    disk: RecoveredLog,
    leader: &str,
    [before, after]: [u64; 2],
) -> SceneFindings {
    let (node, (found, fetched)) = (&status.id, split_found_and_fetched(&status.tail, disk));
    let kept = found.last().map_or(disk.last_index, |entry| entry.index);
    let count = count_with_noun(status.last_log_index.saturating_sub(kept), "entry", "entries");
    let range = format!(
        "{} to {}",
        group_digits(kept + 1),
        group_digits(status.last_log_index)
    );
    SceneFindings {
        summary: format!(
            "{node} found its log up to entry {} on its disk, and fetched {count} from {leader}.",
            group_digits(disk.last_index)
        ),
        rows: vec![
            ReadingRow {
                title: format!("Found on {node}’s disk"),
                readings: disk_readings(disk),
            },
            ReadingRow {
                title: format!("Fetched from {leader}"),
                readings: vec![
                    SceneReading::new("log", &count, &range),
                    SceneReading::new(
                        "the scene’s topic",
                        &count_with_noun(after.saturating_sub(before), "message", "messages"),
                        &format!("{node} now has {after} of {TOTAL_MESSAGES}"),
                    )
                    .alarm_if(after != TOTAL_MESSAGES),
                ],
            },
        ],
        found: found[found.len().saturating_sub(MAX_DRAWN_ENTRIES)..].to_vec(),
        fetched: fetched.iter().take(MAX_DRAWN_ENTRIES).copied().collect(),
        ..SceneFindings::default()
    }
}

fn disk_readings(disk: RecoveredLog) -> Vec<SceneReading> {
    let up_to = |index| format!("to entry {}", group_digits(index));
    let size = format!(
        "{} in {}",
        bytes(disk.bytes),
        count_with_noun(disk.segments, "segment", "segments")
    );
    let mut readings = vec![
        SceneReading::new("log", &up_to(disk.last_index), &size),
        SceneReading::new(
            "vote",
            &format!("term {}", disk.voted_term),
            "so it cannot vote twice",
        ),
        match disk.checkpoint_index {
            Some(index) => SceneReading::new("checkpoint", &up_to(index), "it applies the rest again"),
            None => SceneReading::new("checkpoint", "none yet", "it applies the log again"),
        },
    ];
    if disk.torn_bytes > 0 {
        readings.push(SceneReading::new(
            "incomplete write",
            &bytes(disk.torn_bytes),
            "truncated",
        ));
    }
    readings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_entry_counts_as_fetched() {
        let tail = [(4, 1), (5, 1), (6, 2), (7, 2)].map(|(index, term)| EntryMark {
            index,
            term,
            ..EntryMark::default()
        });
        let fetched = |last_index, last_term| {
            split_found_and_fetched(
                &tail,
                RecoveredLog {
                    last_index,
                    last_term,
                    ..RecoveredLog::default()
                },
            )
            .1
            .len()
        };
        assert_eq!([fetched(6, 2), fetched(6, 1), fetched(2, 1)], [1, 2, 4]);
    }
}
