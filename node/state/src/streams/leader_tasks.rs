//! Messages that the replicated state needs to add to a stream. The state cannot add a record by itself, so it asks the
//! leader to publish the message. Such a request is a *leader task*.
//!
//! The published message names its task, and applying the message removes that task. If another leader publishes the
//! message again, the task is gone. So the message is stored exactly once.

mod form;

use std::{collections::BTreeMap, sync::Arc};

use wiber_protocol::{record::Record, stream_op::LeaderTaskKind};

use super::{Advisory, Streams};
use crate::{
    Invariant, Topics,
    journal::Journaled,
    mutant::{self, Mutant},
    topic::WorkBudget,
};

/// Maximum number of advisories (NATS event notifications) that can wait for the leader to store them. Further ones are
/// dropped.
///
/// The leader's other pending work needs no limit: each item belongs to a row in a topic's table (`table.rs`), and rows
/// are limited.
const MAX_ADVISORIES: usize = 1_000_000;

/// Identifies a leader task: `(stream name, task kind, number)`. See [`wiber_protocol::stream_op::Fulfilment::number`].
pub type LeaderTaskName = (Arc<str>, LeaderTaskKind, u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderTask {
    pub serial: u64,
    pub action: LeaderAction,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderAction {
    /// The message at `offset` defines a schedule, whose next run is due at the cluster time `due_us`.
    Schedule {
        offset: u64,
        due_us: i64,
    },
    /// Publish a marker message that tells readers that the last message of this subject has expired.
    Marker(Arc<str>),
    Advisory(Box<Advisory>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderTasks {
    pub(crate) by_name: Journaled<LeaderTaskName, LeaderTask>,
    by_due: BTreeMap<(i64, u64), LeaderTaskName>,
    advisories: usize,
    pub(crate) encoded_bytes: u64,
}

impl LeaderTask {
    /// Returns the cluster time when the task becomes due, in microseconds since the Unix epoch.
    pub fn due_us(&self) -> i64 {
        match self.action {
            LeaderAction::Schedule { due_us, .. } => due_us,
            LeaderAction::Marker(_) | LeaderAction::Advisory(_) => i64::MIN,
        }
    }
}

impl LeaderTasks {
    pub(crate) fn new(by_name: Journaled<LeaderTaskName, LeaderTask>) -> Self {
        let mut leader_tasks = Self::default();
        for (name, task) in by_name.iter() {
            leader_tasks.add_to_indexes(name, task);
        }
        Self {
            by_name,
            ..leader_tasks
        }
    }

    /// Returns the tasks, earliest due time first.
    pub fn by_due_time(&self) -> impl Iterator<Item = (&LeaderTaskName, &LeaderTask)> {
        self.by_due.values().map(|name| (name, &self.by_name[name]))
    }

    fn add_to_indexes(&mut self, name: &LeaderTaskName, task: &LeaderTask) {
        self.by_due.insert((task.due_us(), task.serial), name.clone());
        self.advisories += usize::from(name.1 == LeaderTaskKind::Advisory);
        self.encoded_bytes += form::encoded_bytes(name, task);
    }

    fn remove(&mut self, name: &LeaderTaskName) {
        if let Some(task) = self.by_name.remove(name) {
            self.by_due.remove(&(task.due_us(), task.serial));
            self.advisories -= usize::from(
                name.1 == LeaderTaskKind::Advisory && !mutant::is_invariant_broken(Invariant::LeaderTasks),
            );
            self.encoded_bytes -= form::encoded_bytes(name, &task);
        }
    }

    pub(crate) fn has_schedule(&self, stream: &Arc<str>, offset: u64) -> bool {
        self.by_name
            .contains_key(&(stream.clone(), LeaderTaskKind::Schedule, offset))
    }

    pub(crate) fn end_schedules(&mut self, stream: &Arc<str>, offsets: &[u64]) {
        for offset in offsets {
            self.remove(&(stream.clone(), LeaderTaskKind::Schedule, *offset));
        }
    }

    /// Removes the leader's pending tasks for `stream`, until the budget `work` is used up. With `below`, removes only
    /// the schedules below that offset. Returns true if the removal is complete.
    pub(crate) fn remove_some(
        &mut self,
        stream: &Arc<str>,
        below: Option<u64>,
        work: &mut WorkBudget,
    ) -> bool {
        let (kind, end) = below.map_or((LeaderTaskKind::Advisory, u64::MAX), |offset| {
            (LeaderTaskKind::Schedule, offset)
        });
        let names = (stream.clone(), LeaderTaskKind::Schedule, 0)..(stream.clone(), kind, end);
        while let Some((name, _)) = self.by_name.range(names.clone()).next() {
            if !work.try_spend(WorkBudget::REMOVAL_COST) {
                return false;
            }
            self.remove(&name.clone());
        }
        true
    }
}

impl Streams {
    pub(crate) fn add_leader_task(&mut self, stream: &Arc<str>, action: LeaderAction) {
        let serial = self.next_serial();
        let (kind, number) = match action {
            LeaderAction::Schedule { offset, .. } => (LeaderTaskKind::Schedule, offset),
            LeaderAction::Marker(_) => (LeaderTaskKind::Marker, serial),
            LeaderAction::Advisory(_) if self.tasks.advisories >= MAX_ADVISORIES => return,
            LeaderAction::Advisory(_) => (LeaderTaskKind::Advisory, serial),
        };
        let (name, task) = ((stream.clone(), kind, number), LeaderTask { serial, action });
        self.tasks.remove(&name);
        self.tasks.add_to_indexes(&name, &task);
        self.tasks.by_name.insert(name, task);
    }

    /// If no message of the subject `key` is left after an expiry, asks the leader to publish a marker message that
    /// tells readers so. Does nothing unless the stream uses such markers.
    pub(crate) fn queue_expiry_marker(&mut self, name: &Arc<str>, key: Arc<str>, topics: &Topics) {
        let rules = self.get(name).map(|stream| stream.definition.rules);
        let is_gone = || {
            topics
                .table(name)
                .is_none_or(|table| table.offsets_of_key(&key).is_none())
        };
        if rules.is_some_and(|rules| rules.has_markers) && is_gone() {
            self.add_leader_task(name, LeaderAction::Marker(key));
        }
    }

    /// If the leader published `record` to carry out one of its pending tasks, marks that task as done. For a repeating
    /// schedule, also adds the next run.
    ///
    /// Returns false only if that task is obsolete: it is already gone, or its schedule's message was deleted.
    pub(crate) fn complete_task(&mut self, record: &Record, topics: &Topics) -> bool {
        let Some((named, next_us)) = record
            .extras()
            .timing()
            .and_then(|timing| Some((timing.fulfils?, timing.due_us)))
        else {
            return true;
        };
        let name = (record.topic.clone(), named.kind, named.number);
        let Some(task) = self
            .tasks
            .by_name
            .get(&name)
            .filter(|task| task.serial == named.serial)
        else {
            return false;
        };
        let repeated = (mutant::is_broken(Mutant::LeaderTaskRepeated) && task.serial % 3 == 0)
            .then(|| task.action.clone());
        self.tasks.remove(&name);
        let offset = named.number;
        let is_live = named.kind != LeaderTaskKind::Schedule
            || topics
                .get(&record.topic)
                .is_some_and(|topic| topic.record_size(offset).is_some());
        if let Some(next) = next_us
            .map(|due_us| LeaderAction::Schedule { offset, due_us })
            .or(repeated)
            .filter(|_| is_live)
        {
            self.add_leader_task(&record.topic, next);
        }
        is_live
    }
}
