//! Lists the invariants that must hold after each entry. See [`crate::State::check`].
//!
//! Most invariants concern an index or a sum that is updated incrementally. The check rebuilds the index or sum from
//! the primary data, and compares the two.

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invariant {
    #[error("a topic's spans and rows overlap, or differ from its offsets or sums")]
    Spans,
    #[error("a table's keys, expiries or sums differ from its rows")]
    Table,
    #[error("the totals or the timers of all topics differ from the topics")]
    Totals,
    #[error("the order or the counts of the delayed records differ from the records")]
    Delayed,
    #[error("the hash tables of the dedup window differ from its queue")]
    Window,
    #[error("the long ids by hash differ from those by age")]
    LongIds,
    #[error("a consumer's schedules differ from its pending records")]
    Schedules,
    #[error("a consumer's locks differ from the keys of its pending records")]
    Locks,
    #[error("a group's holders or deadlines differ from its held records")]
    Holders,
    #[error("a consumer's lanes differ from its pending records or its settings")]
    Lanes,
    #[error("the timers, filters or counts of all consumers differ from the consumers")]
    Consumers,
    #[error("the indexes, labels or notes of the jobs differ from their cards")]
    Cards,
    #[error(
        "the card of a job differs from its group, from its joins, or from the other jobs of its unique name"
    )]
    JobStates,
    #[error("the figures by name exceed their bounds, differ from their sums, or belong to no queue")]
    Figures,
    #[error("the streams differ from their topics, their consumers or their list of advisories")]
    Streams,
    #[error("the order or the counts of the leader tasks differ from the tasks")]
    LeaderTasks,
    #[error("the topics or the size of the schedules differ from the schedules")]
    ScheduleList,
    #[error("the topics that are being deleted differ from the sweeps")]
    Sweeps,
    #[error("a topic that is being restored is in use, or hidden cards belong to no restore")]
    Restores,
    #[error("a read marker has outlived its conversation, or does not fit its offsets")]
    Markers,
    #[error(
        "the rooms or the positions of their queues differ from their rows, their indexes or their topics"
    )]
    Rooms,
    #[error("the chunks overlap, or differ from how far the log is cleaned and cut")]
    Chunks,
    #[error("the index segments have a gap, or differ from the jobs that save them")]
    Index,
}

/// A broken invariant. It is a bug in this crate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{invariant}{}", .names.iter().flat_map(|name| [": ", name]).collect::<String>())]
pub struct Violation {
    pub invariant: Invariant,
    /// The names of the affected topic and consumer, if the violation concerns a specific one.
    pub names: Vec<String>,
}

pub(crate) type CheckResult = Result<(), Violation>;

impl Invariant {
    pub(crate) fn require(self, holds: bool, names: &[&str]) -> CheckResult {
        holds.then_some(()).ok_or_else(|| Violation {
            invariant: self,
            names: names.iter().map(ToString::to_string).collect(),
        })
    }
}
