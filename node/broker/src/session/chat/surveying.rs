//! Finds the senders of the messages that a room had before its first participant, so that an erasure misses none.

use std::{
    collections::BTreeSet,
    ops::{ControlFlow, RangeInclusive},
    sync::Arc,
};

use wiber_protocol::chat::{message::Envelope, update::ChatUpdate};
use wiber_state::{
    Committed, Query, Start,
    mutant::{self, Mutant},
};

use super::{CallError, Calls, summaries::cost_of};
use crate::{platform::pauses::yield_if_slice_used, replica::Replica};

/// One step names at most this many people, and reads records of this cost.
const PEOPLE_PER_STEP: usize = 512;
const COST_PER_STEP: u64 = 65_536;
/// The state's lock is held for this many rooms.
const ROOMS_AT_ONCE: usize = 1_024;

/// Moves `after` to just before the next room with unknown senders. Returns that room, these offsets, and the log entry
/// that created its topic.
async fn next_unsurveyed(
    replica: &Replica,
    after: &mut Arc<str>,
) -> Option<(Arc<str>, RangeInclusive<u64>, u64)> {
    loop {
        yield_if_slice_used().await;
        let state = replica.state.read();
        let earlier = after.clone();
        for (name, _) in state.rooms.after(&earlier).take(ROOMS_AT_ONCE) {
            if let Some(topic) = state.topics.existing(name)
                && let Some(offsets) = state.rooms.unsurveyed(name, topic)
            {
                return Some((name.clone(), offsets, topic.created_index));
            }
            *after = name.clone();
        }
        if *after == earlier {
            return None;
        }
    }
}

impl Calls {
    /// Returns false if the senders in all rooms after the one named `after` are known.
    pub(super) async fn survey_some(
        &self,
        replica: &Replica,
        after: &mut Arc<str>,
    ) -> Result<bool, CallError> {
        let Some((room, offsets, created)) = next_unsurveyed(replica, after).await else {
            return Ok(false);
        };
        let (first, mut last) = offsets.into_inner();
        let query = Query {
            end: last + 1,
            created_index: Some(created),
            ..Query::new(&room, Start::AtLeast(first))
        };
        let max_cost = if mutant::has_tiny_steps() {
            3
        } else {
            COST_PER_STEP
        };
        let mut people = BTreeSet::<Arc<str>>::new();
        let mut cost = 0;
        let mut visit = |stored: Committed| {
            cost += cost_of(&stored);
            people.extend(Envelope::from(&stored.record).person().map(Arc::from));
            if cost < max_cost && people.len() < PEOPLE_PER_STEP {
                return ControlFlow::Continue(());
            }
            last = stored.offset;
            ControlFlow::Break(())
        };
        replica.visit_forwards(query, &mut visit).await?;
        if mutant::is_broken(Mutant::SurveyMissesSenders) {
            people.clear();
        }
        let people = people.into_iter().collect();
        self.update(
            &room,
            ChatUpdate::Senders {
                created,
                first,
                last,
                people,
            },
            |_| false,
        )
        .await?;
        Ok(true)
    }
}
