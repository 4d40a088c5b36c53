//! Keeps the topics' spans as coarse as their limits allow (`node/state/src/topic/spans.rs`). Both tasks run on the leader.
//!
//! After the switch to log format 8, the leader makes the older topics compact, as soon as the members have locators for them.
//! And if a topic with merged spans gets a limit, the leader looks up the sizes and times of its oldest records, and proposes
//! a split.

mod split;

use std::{ops::Bound, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use wiber_protocol::{
    ids::RaftId,
    membership::Member,
    rpc::{Request, Response},
    upkeep::{SpanSplit, Upkeep},
};
use wiber_state::{State, Topic, mutant};

use self::split::{Clocks, SplitRule};
use crate::{
    index::{TopicKey, WantedRows},
    platform::runtime,
    raft::ProposalOutcome,
    read::live::LiveReader,
    replica::{Replica, leader::Leader},
    write::disk_space::WritePurpose,
};

const PERIOD: Duration = Duration::from_secs(1);
/// How long a split waits for missing locators before the leader turns to other work.
const LOCATOR_WAIT: Duration = Duration::from_secs(1);

/// One entry changes about this many topics and spans, so that applying it takes milliseconds.
fn items_per_entry() -> usize {
    if mutant::has_tiny_steps() { 8 } else { 4_096 }
}

/// Runs forever.
pub(crate) async fn run(replica: Arc<Replica>) {
    let mut next_name: Arc<str> = "".into();
    loop {
        replica.await_period(PERIOD).await;
        let may_compact = may_compact(&replica).await;
        while let Leader::Own { term } = replica.leader()
            && replica.log_format.has_applied_own_term(term)
            && replica.disk_space.budget(WritePurpose::Expiry) > 0
        {
            let began = Instant::now();
            let step = match next_splits(&replica, term).await {
                Some(splits) => Upkeep::Split(splits),
                None if may_compact && let Some(names) = next_to_compact(&replica, &mut next_name).await => {
                    Upkeep::Compact(names)
                }
                None => break,
            };
            if !matches!(
                replica.raft.commit(step.into(), term).await,
                ProposalOutcome::Applied(_)
            ) {
                break;
            }
            sleep(began.elapsed()).await;
        }
    }
}

/// Returns whether this leader has topics to make compact, and no member needs their lists of locations any more. A member
/// that does not answer is not awaited.
async fn may_compact(replica: &Replica) -> bool {
    if !matches!(replica.leader(), Leader::Own { .. }) || replica.state.read().topics.totals().old_topics == 0
    {
        return false;
    }
    let lacks_locators = async |(id, member): (RaftId, Member)| {
        let link = replica
            .links
            .get(&member)
            .filter(|link| link.connected().is_some())?;
        let answer = link
            .call(Request::IsLocated, Some(id), replica.timings.comparison)
            .await;
        matches!(answer, Ok(Response::IsLocated(false))).then_some(())
    };
    let answers = join_all(replica.other_members().into_iter().map(lacks_locators)).await;
    answers.iter().all(Option::is_none) && replica.are_segments_located()
}

/// Returns the next topics that are not compact, from `next_name` on, and advances that name.
async fn next_to_compact(replica: &Replica, next_name: &mut Arc<str>) -> Option<Vec<Arc<str>>> {
    while replica.state.read().topics.totals().old_topics > 0 && !replica.disk_space.is_full() {
        let names = collect_old_topics(&replica.state.read(), next_name);
        if !names.is_empty() {
            return Some(names);
        }
        tokio::task::yield_now().await;
    }
    None
}

fn collect_old_topics(state: &State, next_name: &mut Arc<str>) -> Vec<Arc<str>> {
    /// Changing a topic takes as long as merging this many spans.
    const TOPIC_ITEMS: usize = 4;
    let mut names = Vec::new();
    let mut items = 0;
    let first = std::mem::replace(next_name, "".into());
    for (name, topic) in state.topics.all_starting_at(Bound::Included(&first)) {
        if items >= items_per_entry() {
            *next_name = name.clone();
            break;
        }
        items += 1;
        if !topic.is_compact() {
            items += TOPIC_ITEMS + topic.span_count() / TOPIC_ITEMS;
            names.push(name.clone());
        }
    }
    names
}

async fn next_splits(replica: &Replica, term: u64) -> Option<Vec<SpanSplit>> {
    let (names, end) = {
        let state = replica.state.read();
        let names = state.topics.needing_split(state.upkeep.policy.has_retention());
        let names: Vec<_> = names.take(items_per_entry().div_ceil(16)).cloned().collect();
        (names, state.next_index())
    };
    if names.is_empty() {
        return None;
    }
    replica
        .await_locators(0..end, Instant::now() + LOCATOR_WAIT)
        .await;
    let reader = replica.live_reader();
    let clocks = Clocks {
        clock_ms: replica.leader_clock.now_ms(term),
        time_ms: replica.cluster_clock.moment().corrected_us / 1_000,
    };
    let plan = move || {
        let mut splits: Vec<SpanSplit> = Vec::new();
        let mut items = 0;
        for split in names
            .into_iter()
            .filter_map(|name| plan_split(&reader, name, clocks))
        {
            items += split.parts.len();
            splits.push(split);
            if items >= items_per_entry() {
                break;
            }
        }
        splits
    };
    // The call fails only when the runtime is shutting down.
    runtime::blocking(plan)
        .await
        .ok()
        .filter(|splits| !splits.is_empty())
}

/// Plans the split of a topic's oldest span. Returns `None` if that loses records meanwhile, or has no locator yet. Blocks.
fn plan_split(reader: &LiveReader, name: Arc<str>, clocks: Clocks) -> Option<SpanSplit> {
    let state = reader.state.read();
    let topic = state.topics.get(&name)?;
    let span = topic.merged_oldest_span()?;
    let created_index = topic.created_index;
    let mut wanted = WantedRows {
        topic: TopicKey::new(&name, created_index),
        addresses: created_index..topic.last_log_index + 1,
        offsets: span.first..span.end(),
        likely_entry: created_index,
        limit: usize::MAX,
    };
    drop(state);
    let locators = reader.index.locators.current();
    let mut rows = Vec::new();
    while !wanted.offsets.is_empty() {
        let found = reader.index.find_rows(&locators, &wanted);
        found.containing(wanted.offsets.start)?;
        while let Some(row) = found
            .containing(wanted.offsets.start)
            .filter(|_| !wanted.offsets.is_empty())
        {
            wanted.offsets.start = row.placed.offsets.end;
            rows.push(row.clone());
        }
    }
    let state = reader.state.read();
    let is_unchanged = |topic: &&Topic| {
        topic.created_index == created_index
            && topic
                .merged_oldest_span()
                .is_some_and(|now| now.first == span.first && now.end() >= span.end())
    };
    let parts = SplitRule::new(&state, state.topics.get(&name).filter(is_unchanged)?, clocks)?.parts(&rows);
    Some(SpanSplit {
        topic: name,
        created_index,
        parts,
    })
}
