//! Fills in the options that are left out when a participant is added again.
//!
//! The log has only whole grants, so the node that takes the call cannot leave this to `apply`. Nor can it read the
//! options itself, because another node may change them before its record arrives. It marks the options to keep, and the
//! leader sets them just before it proposes the record.
//!
//! The leader's state lacks the entries that it has proposed and not yet applied. If one of these may change the
//! participant, the leader refuses the record as outdated, and the node sends it again. So no other record waits.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
};

use wiber_protocol::{
    chat::{
        op::{ChatChange, ChatOp, ChatOutcome},
        rooms::GrantChange,
        update::ChatUpdate,
    },
    record::Record,
    rpc::PublishOutcome,
};
use wiber_state::{
    Command, State,
    mutant::{self, Mutant},
};

/// The headers that mark an option to keep. They travel only to the leader.
const KEEP_ALLOW: &str = "keep-allow";
const KEEP_HISTORY: &str = "keep-history";

/// Returns the headers for the record of a [`ChatChange::Join`] that makes `change`.
pub(crate) fn keeping_headers(change: GrantChange) -> Vec<(String, String)> {
    let options = [
        (KEEP_ALLOW, change.allow.is_none()),
        (KEEP_HISTORY, change.history.is_none()),
    ];
    let kept = options.into_iter().filter(|(_, is_kept)| *is_kept);
    kept.map(|(name, _)| (name.to_owned(), String::new())).collect()
}

/// The participants that a record may change.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Touched {
    Participant { room: Arc<str>, person: Arc<str> },
    Person(Arc<str>),
    Room(Arc<str>),
}

impl Touched {
    fn by(record: &Record) -> Option<Self> {
        match Command::classify(record) {
            Command::Chat(ChatChange::Join { person, .. } | ChatChange::Leave { person }) => {
                Some(Self::Participant {
                    room: record.topic.clone(),
                    person: person.clone(),
                })
            }
            Command::Chat(ChatChange::Erase { person }) => Some(Self::Person(person.clone())),
            Command::Topic(_) | Command::Update(ChatUpdate::Import(_)) => {
                Some(Self::Room(record.topic.clone()))
            }
            _ => None,
        }
    }
}

/// What one batch may change. Keep it until the batch is applied or lost.
pub(super) type Changes = Arc<BTreeSet<Touched>>;

/// The changes of the batches in flight.
#[derive(Default)]
pub(super) struct PendingChanges(Vec<Weak<BTreeSet<Touched>>>);

impl PendingChanges {
    /// Returns the changes that are not yet applied. Call this before reading the state.
    pub(super) fn current(&mut self) -> Vec<Changes> {
        self.0.retain(|changes| changes.strong_count() > 0);
        self.0.iter().filter_map(Weak::upgrade).collect()
    }

    /// Notes the changes of a batch that is about to be proposed.
    pub(super) fn add(&mut self, records: &[Record]) -> Option<Changes> {
        let touched: BTreeSet<_> = records.iter().filter_map(Touched::by).collect();
        if touched.is_empty() {
            return None;
        }
        let changes = Arc::new(touched);
        self.0.retain(|changes| changes.strong_count() > 0);
        self.0.push(Arc::downgrade(&changes));
        Some(changes)
    }
}

/// Returns the person of a record that keeps options.
pub(super) fn keeping_person(record: &Record) -> Option<Arc<str>> {
    match Command::classify(record) {
        Command::Chat(ChatChange::Join { person, .. }) if !record.headers.is_empty() => Some(person.clone()),
        _ => None,
    }
}

fn fill(record: &mut Record, state: &State) {
    let keeps_allow = record.header(KEEP_ALLOW).is_some();
    let keeps_history = record.header(KEEP_HISTORY).is_some();
    record.headers.clear();
    let op = record
        .extras
        .as_mut()
        .and_then(|extras| extras.chat_op.as_deref_mut());
    if let Some(ChatOp::Change(ChatChange::Join { person, grant })) = op {
        let change = GrantChange {
            allow: (!keeps_allow).then_some(grant.allow),
            history: (!keeps_history).then_some(grant.history),
        };
        // A deletion of the room that is under way removes the participant before this record can be applied.
        let earlier = state.rooms.participation(&record.topic, person);
        let earlier = earlier.filter(|_| !state.is_deleting(&record.topic));
        *grant = change.applied_to(earlier.map(|row| row.grant));
    }
}

/// Fills in `records`. Returns for each whether it must be refused, because `pending` or an earlier record may change its
/// participant.
pub(super) fn fill_all(
    records: &mut [Record],
    pending: &[Changes],
    state: &State,
) -> Vec<Option<PublishOutcome>> {
    let mut earlier = BTreeSet::new();
    let mut refusals = Vec::with_capacity(records.len());
    for record in records {
        if let Some(person) = keeping_person(record) {
            let room = record.topic.clone();
            let causes = [
                Touched::Person(person.clone()),
                Touched::Room(room.clone()),
                Touched::Participant { room, person },
            ];
            let mut all = pending.iter().map(|changes| &**changes).chain([&earlier]);
            if all.any(|changes| causes.iter().any(|cause| changes.contains(cause)))
                && !mutant::is_broken(Mutant::JoinIgnoresPendingChange)
            {
                refusals.push(Some(PublishOutcome::Chat(ChatOutcome::Outdated)));
                continue;
            }
            fill(record, state);
        }
        earlier.extend(Touched::by(record));
        refusals.push(None);
    }
    refusals
}
