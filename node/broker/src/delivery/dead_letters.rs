//! The leader's task that writes dead letters. The replicated state decides which records need a dead letter, but does
//! not hold their bodies. So this task reads each record from the log and commits the copy.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout};
use wiber_protocol::{record::Record, rpc::PublishOutcome, work_op::WorkAction};
use wiber_state::{DueDeadLetter, Key};

use super::letter::{dead_letter, embed_original};
use crate::{
    read::fetch::FetchError,
    replica::{Replica, leader::Leader},
    write::{PublishResult, Stamper, disk_space::WritePurpose},
};

/// One commit holds at most this many dead letters. It also takes no more letters once it has reached
/// `MAX_BYTES_PER_COMMIT`.
const MAX_LETTERS_PER_COMMIT: usize = 256;
const MAX_BYTES_PER_COMMIT: u64 = 256 << 10;
/// After a consumer's dead letters could not be written, the next attempt for that consumer waits this long. Other
/// consumers are not delayed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The polling interval while a dead letter is not due yet, or while this node is not the leader.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Writes dead letters as they become due, whenever this node is the leader. Runs forever.
pub(crate) async fn run(replica: Arc<Replica>, stamper: Arc<Stamper>) {
    let (mut applied, mut paused) = (replica.watermarks.background_work(), BTreeMap::new());
    loop {
        applied.mark_unchanged();
        if replica.state.read().consumers.due_dead_letters().next().is_none() {
            if applied.changed().await.is_err() {
                return;
            }
            continue;
        }
        let Leader::Own { term } = replica.leader() else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        paused.retain(|_, until: &mut Instant| *until > Instant::now());
        let due = due_dead_letters(&replica, replica.leader_clock.now_ms(term), &paused);
        if due.is_empty() {
            drop(timeout(POLL_INTERVAL, applied.changed()).await);
            continue;
        }
        for key in write_dead_letters(&replica, &stamper, term, due).await {
            paused.insert(key, Instant::now() + RETRY_PAUSE);
        }
    }
}

fn due_dead_letters(
    replica: &Replica,
    now_ms: u64,
    paused: &BTreeMap<Key, Instant>,
) -> Vec<(Key, DueDeadLetter)> {
    let (is_full, state) = (replica.disk_space.is_full(), replica.state.read());
    let consumers = &state.consumers;
    let keys = consumers
        .due_dead_letters()
        .take_while(|(due_ms, _)| *due_ms <= now_ms);
    let of_key = |(_, key): &(u64, Key)| {
        let due_letters = consumers
            .get(key)
            .into_iter()
            .flat_map(|consumer| consumer.due_letters(now_ms));
        due_letters
            .take(MAX_LETTERS_PER_COMMIT)
            .map(|due_letter| (key.clone(), due_letter))
            .collect::<Vec<_>>()
    };
    // On a full disk, write dead letters only for queues. The cluster would refuse a dead letter for a topic that is
    // not a queue, and a single refusal fails the whole commit.
    keys.filter(|(_, key)| !paused.contains_key(key) && (!is_full || state.deletes_consumed(&key.topic)))
        .flat_map(of_key)
        .take(MAX_LETTERS_PER_COMMIT)
        .collect()
}

/// Commits as many of the `due` dead letters as fit in one commit. Returns the consumers whose dead letters could not
/// be written, so that the caller can delay their next attempt.
async fn write_dead_letters(
    replica: &Replica,
    stamper: &Stamper,
    term: u64,
    due: Vec<(Key, DueDeadLetter)>,
) -> Vec<Key> {
    let (mut records, mut keys, mut failed, mut bytes) = (Vec::new(), Vec::new(), Vec::new(), 0);
    // Use only half of the disk budget, because the last dead letter may overshoot `most_bytes`. A commit that exceeds
    // the budget is refused as a whole.
    let most_bytes = (replica.disk_space.budget(WritePurpose::Storing) / 2).clamp(1, MAX_BYTES_PER_COMMIT);
    for (key, due_letter) in due {
        if bytes >= most_bytes {
            break;
        }
        match record_for(replica, stamper, &key, &due_letter).await {
            Ok(record) => {
                bytes += record.size_bytes() as u64;
                records.push(record);
                keys.push(key);
            }
            // The failed read has already logged its error. Continue with the other dead letters.
            Err(FetchError::Io(_)) => failed.push(key),
            Err(error) => {
                tracing::error!(target: "storage", "cannot move offset {} of {} to the dead-letter topic: {error}", due_letter.offset, key.topic);
                failed.push(key);
                break;
            }
        }
    }
    if records.is_empty() {
        return failed;
    }
    let PublishResult::Committed(outcomes) = replica.publisher.commit(term, records).await else {
        return [failed, keys].concat();
    };
    for (key, outcome) in keys.into_iter().zip(outcomes) {
        use PublishOutcome::{TooManyTopics, TooManyTracked};
        if matches!(outcome, TooManyTopics | TooManyTracked) && !failed.contains(&key) {
            tracing::warn!(
                target: "publish",
                "cannot write to the dead-letter topic {}: there are too many topics or records with keys; records of {} stay in group {}",
                key.dead_topic(), key.topic, key.listed_name()
            );
            failed.push(key);
        }
    }
    failed
}

/// Returns the record to commit for `due_letter`: the dead letter, or an `Abandon` action if the original is deleted.
async fn record_for(
    replica: &Replica,
    stamper: &Stamper,
    key: &Key,
    due_letter: &DueDeadLetter,
) -> Result<Record, FetchError> {
    let original = replica
        .load_each(key, &[due_letter.offset], 1)
        .await?
        .pop()
        .transpose()?
        .flatten();
    Ok(match original {
        Some(original) => {
            let mut letter = dead_letter(stamper, key, &original.record, due_letter);
            embed_original(&mut letter, &original);
            letter
        }
        None => stamper.work_op(
            key,
            WorkAction::Abandon {
                offset: due_letter.offset,
            },
        ),
    })
}

impl Replica {
    /// Waits briefly until the dead letters of the `rejected` records are stored, so that a worker can read them as
    /// soon as its rejection is confirmed.
    pub(crate) async fn await_dead_letters(&self, rejected: &[(Key, u64)]) {
        let are_written = |_: &u64| {
            let state = self.state.read();
            let is_dying = |(key, offset): &(Key, u64)| {
                state
                    .consumers
                    .get(key)
                    .is_some_and(|of| of.needs_dead_letter(*offset, state.clock_ms))
            };
            !rejected.iter().any(is_dying)
        };
        let written = async {
            if self.await_read_index().await.is_ok() {
                drop(self.watermarks.watch_applied().wait_for(are_written).await);
            }
        };
        // Ignore a timeout. The rejection is committed, so its dead letter will be written later.
        drop(timeout(RETRY_PAUSE / 2, written).await);
    }
}
