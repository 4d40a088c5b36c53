//! Decides which records a shortage of memory refuses: those that add a topic, a participant, a block or a label. They stay in
//! memory until somebody deletes them, and an application's users add them without bound.
//!
//! Keys, delayed messages, jobs and groups are accepted. Their limits bound them, and most of them leave by themselves.
//! Whatever a job stores is accepted, too, because a job must be able to end.

use wiber_protocol::{
    chat::{
        conversation::MARKERS_TOPIC,
        op::{ChatChange, ChatOp},
        people::REMOVALS_TOPIC,
        update::{ChatUpdate, ImportOp},
    },
    record::Record,
    rpc::PublishOutcome,
    stream_op::StreamOp,
    topic_op::TopicAction,
};
use wiber_state::{Command, State};

use super::{PendingBatch, PublishResult, batcher::Batcher};
use crate::observe::counters::increment_by;

/// Returns whether `record` would add a topic or a row. `first` is the first record of its atomic batch.
fn adds_lasting_memory(state: &State, record: &Record, first: &Record) -> bool {
    let topic = &*record.topic;
    // Read markers and removals of users go on, even if their hidden topics do not exist yet.
    let is_new_topic =
        || state.topics.existing(topic).is_none() && ![MARKERS_TOPIC, REMOVALS_TOPIC].contains(&topic);
    match Command::classify(record) {
        Command::Publish => {
            let is_of_job = Command::classify(first) != Command::Publish;
            !is_of_job && may_create_topic(record) && is_new_topic()
        }
        Command::Topic(TopicAction::Create { .. }) | Command::Stream(StreamOp::Define { .. }) => {
            is_new_topic()
        }
        Command::Chat(ChatChange::Join { person, .. }) => state.rooms.participation(topic, person).is_none(),
        Command::Chat(ChatChange::Block {
            blocker,
            blocked,
            holds,
        }) => *holds && !state.rooms.blocks(blocker, blocked),
        Command::Update(ChatUpdate::RoomData(_)) => state.rooms.data(topic).is_none(),
        Command::Update(ChatUpdate::Set { person, .. }) => state.rooms.settings(topic, person).is_none(),
        Command::Update(ChatUpdate::Import(ImportOp::Begin { .. })) => is_new_topic(),
        Command::Update(ChatUpdate::Import(ImportOp::Participant(row))) => {
            state.rooms.is_room(topic) && state.rooms.participation(topic, &row.person).is_none()
        }
        _ => false,
    }
}

/// Returns false for a message that needs its queue, stream or conversation to exist, so that `apply` says what is
/// missing. Also returns false for the run of a schedule, which the cluster has promised already.
fn may_create_topic(message: &Record) -> bool {
    let extras = message.extras();
    extras.terms().is_none()
        && extras.chat_role.is_none()
        && extras.stream_message.is_none()
        && extras.schedule_op.is_none()
        && matches!(extras.chat_op.as_deref(), None | Some(ChatOp::Send { .. }))
}

/// Returns the refusal of each record, or `None` if it is accepted. An atomic batch is refused as a whole.
fn refusals(state: &State, records: &[Record]) -> Vec<Option<PublishOutcome>> {
    let mut refusals = Vec::with_capacity(records.len());
    for atomic in records.split_inclusive(|record| !record.extras().with_next) {
        let grows = |record| adds_lasting_memory(state, record, &atomic[0]);
        let cause = atomic.iter().position(grows);
        refusals.extend((0..atomic.len()).map(|at| match cause? {
            cause if cause == at => Some(PublishOutcome::NoMemory),
            _ => Some(PublishOutcome::BatchRefused),
        }));
    }
    refusals
}

impl Batcher {
    /// While a member is short of memory, refuses and removes the records that would add topics or rows. If no record is
    /// left, answers the submitters and returns `None`.
    pub(super) async fn fit_memory(&self, term: u64, batch: PendingBatch) -> Option<PendingBatch> {
        if self.memory.short_members(&self.raft).is_empty() {
            return Some(batch);
        }
        // A new leader must first apply the existing log. Otherwise it would take an existing topic for a new one.
        if !self.await_own_term(term, &batch).await {
            batch.finish(&PublishResult::NotLeader);
            return None;
        }
        let refusals = refusals(&self.log_format.state.read(), &batch.records);
        increment_by(&self.counters.memory_refusals, refusals.iter().flatten().count());
        batch.without_refused(refusals)
    }
}
