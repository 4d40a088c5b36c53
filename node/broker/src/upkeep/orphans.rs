//! Deletes the *orphans*: the edits and reactions of messages that are gone (`node/state/src/topic/amendments.rs`). The
//! leader finds them in its locators, and proposes their offsets in steps.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use wiber_protocol::upkeep::{OrphanStep, Upkeep};
use wiber_state::{OrphanRound, Topic, mutant};

use crate::{
    index::Damaged,
    raft::ProposalOutcome,
    read::chat::ChatReader,
    replica::{Replica, leader::Leader},
    write::disk_space::WritePurpose,
};

const PERIOD: Duration = Duration::from_millis(500);
const POLL_PERIOD: Duration = Duration::from_millis(20);
/// Searching a topic takes as long as visiting this many rows.
const TOPIC_ROWS: usize = 64;

/// One entry has the result of visiting about this many rows, so that applying it takes milliseconds.
fn rows_per_entry() -> usize {
    if mutant::has_tiny_steps() { 3 } else { 16_384 }
}

/// Where the last step of each topic has stopped within one target's rows.
type Resumptions = BTreeMap<Arc<str>, Resumption>;

#[derive(Clone, Copy)]
struct Resumption {
    round: u64,
    target: u64,
    offset: u64,
}

/// Runs forever.
pub(crate) async fn run(replica: Arc<Replica>) {
    let mut last_name: Arc<str> = "".into();
    loop {
        replica.await_period(PERIOD).await;
        // A step that fails ends the loop below, so that its rows are visited again.
        let mut resumptions = Resumptions::new();
        while let Leader::Own { term } = replica.leader()
            && replica.log_format.has_applied_own_term(term)
            && replica.disk_space.budget(WritePurpose::Erasing) > 0
        {
            let began = Instant::now();
            let steps = next_steps(&replica, &mut last_name, &mut resumptions).await;
            if steps.is_empty()
                || !matches!(
                    replica
                        .raft
                        .commit(Upkeep::DeleteOrphans(steps).into(), term)
                        .await,
                    ProposalOutcome::Applied(_)
                )
            {
                break;
            }
            sleep(began.elapsed()).await;
        }
    }
}

/// Goes round the topics with orphans, beginning after `last_name`, so that a large one starves no other.
async fn next_steps(
    replica: &Replica,
    last_name: &mut Arc<str>,
    resumptions: &mut Resumptions,
) -> Vec<OrphanStep> {
    let names: Vec<_> = {
        let state = replica.state.read();
        let earlier = state
            .topics
            .orphaned_after("")
            .take_while(|name| **name <= *last_name);
        let round = state.topics.orphaned_after(last_name).chain(earlier);
        round
            .take(rows_per_entry().div_ceil(TOPIC_ROWS))
            .cloned()
            .collect()
    };
    let mut steps = Vec::new();
    let mut budget = rows_per_entry();
    for name in names {
        *last_name = name.clone();
        // The round comes first, so that the reader has all records from before it.
        let round = replica
            .state
            .read()
            .topics
            .existing(&name)
            .and_then(Topic::orphan_round);
        let resumption = resumptions.remove(&name);
        let planning = async {
            let Some((round, reader)) = round.zip(replica.chat_reader(&name).await?) else {
                return Ok(None);
            };
            let name = name.clone();
            replica
                .search_chat(&reader, move |reader| {
                    plan(reader, name, &round, resumption, budget)
                })
                .await
                .map(Some)
        };
        match planning.await {
            Ok(Some(plan)) => {
                steps.push(plan.step);
                resumptions.extend(plan.resumption.map(|resumption| (name.clone(), resumption)));
                budget = budget.saturating_sub(plan.visited_rows + TOPIC_ROWS);
            }
            Ok(None) => {}
            Err(error) => {
                tracing::debug!("the edits and reactions of deleted messages in {name} must wait: {error}");
                break;
            }
        }
        if budget == 0 {
            break;
        }
    }
    steps
}

struct Plan {
    step: OrphanStep,
    resumption: Option<Resumption>,
    visited_rows: usize,
}

/// Finds up to `budget` orphans of a round. Blocks.
fn plan(
    reader: &ChatReader,
    topic: Arc<str>,
    round: &OrphanRound,
    last: Option<Resumption>,
    budget: usize,
) -> Result<Plan, Damaged> {
    let first_offset = last
        .filter(|resumption| resumption.round == round.round && resumption.target == round.targets.start)
        .map_or(0, |resumption| resumption.offset);
    let mut resumption = None;
    let mut offsets = Vec::new();
    let mut done_below = round.targets.end;
    let mut visited = 0;
    reader
        .rows
        .visit_amendments(round.targets.start, first_offset, |target, offset| {
            if target >= round.targets.end {
                return None;
            }
            // Rows of deleted records stay, so a step that stopped within their target might never get past them.
            if offsets.len() >= budget || visited >= budget && target > round.targets.start {
                done_below = target;
                resumption = Some(Resumption {
                    round: round.round,
                    target,
                    offset,
                });
                return None;
            }
            visited += 1;
            reader.with_topic(|topic| {
                let stored = topic.stored_ranges(target..u64::MAX).next();
                if let Some(stored) = stored.filter(|stored| stored.start == target) {
                    return Some(stored.end);
                }
                offsets.extend(topic.next_stored(offset).filter(|next| *next == offset));
                Some(target)
            })
        })?;
    offsets.sort_unstable();
    offsets.dedup();
    let step = OrphanStep {
        topic,
        created_index: reader.created_index,
        round: round.round,
        offsets: offsets.into_iter().collect(),
        done_below,
    };
    Ok(Plan {
        step,
        resumption,
        visited_rows: visited,
    })
}

impl Replica {
    /// Waits until the orphans of all messages that are gone by now are deleted. Returns false at the deadline.
    pub(crate) async fn await_orphans_deleted(&self, deadline: Instant) -> bool {
        // For each topic, the first round that was seen to begin after now.
        let (now, mut waiting): (_, BTreeMap<_, Option<u64>>) = {
            let state = self.state.read();
            (
                state.next_index(),
                state
                    .topics
                    .orphaned_after("")
                    .map(|name| (name.clone(), None))
                    .collect(),
            )
        };
        while !waiting.is_empty() && Instant::now() < deadline {
            sleep(POLL_PERIOD).await;
            waiting.retain(|name, first_round| {
                match self
                    .state
                    .read()
                    .topics
                    .existing(name)
                    .and_then(Topic::orphan_round)
                {
                    Some(round) if round.round < now => true,
                    Some(round) => {
                        !round.targets.is_empty() && *first_round.get_or_insert(round.round) == round.round
                    }
                    None => false,
                }
            });
        }
        waiting.is_empty()
    }
}
