//! Duties: the messages that the leader must publish to streams, because applying the log cannot add a record.
//!
//! Such a message names its duty and ends it. So it is stored exactly once, whichever leaders try.

mod form;

use std::{collections::BTreeMap, sync::Arc};

use wiber_protocol::{record::Record, stream_op::DutyKind};

use super::Advisory;
use crate::{
    State,
    journal::Journaled,
    mutant::{self, Mutant},
    topic::Work,
};

/// While this many advisories wait, further ones are not stored. Each other duty stands for a tracked record, and so has
/// their limit.
const MAX_ADVISORIES: usize = 1_000_000;

/// The stream of a duty, its kind, and its [`wiber_protocol::stream_op::Fulfilment::number`].
pub type DutyName = (Arc<str>, DutyKind, u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Duty {
    pub serial: u64,
    pub task: Task,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    /// The message at `offset` is a schedule, which is due at this cluster time.
    Schedule {
        offset: u64,
        due_us: i64,
    },
    /// The last message of this subject has expired.
    Marker(Arc<str>),
    Advisory(Box<Advisory>),
}

#[derive(Clone, Debug, Default)]
pub struct Duties {
    pub(crate) by_name: Journaled<DutyName, Duty>,
    by_due: BTreeMap<(i64, u64), DutyName>,
    advisories: usize,
    pub(crate) encoded_bytes: u64,
}

impl Duty {
    /// Returns the cluster time from which the duty is due, in microseconds since the Unix epoch.
    pub fn due_us(&self) -> i64 {
        match self.task {
            Task::Schedule { due_us, .. } => due_us,
            Task::Marker(_) | Task::Advisory(_) => i64::MIN,
        }
    }
}

impl Duties {
    pub(crate) fn new(by_name: Journaled<DutyName, Duty>) -> Self {
        let mut duties = Self::default();
        for (name, duty) in by_name.iter() {
            duties.file(name, duty);
        }
        Self { by_name, ..duties }
    }

    /// Returns the duties in the order in which they are due.
    pub fn in_order(&self) -> impl Iterator<Item = (&DutyName, &Duty)> {
        self.by_due.values().map(|name| (name, &self.by_name[name]))
    }

    fn file(&mut self, name: &DutyName, duty: &Duty) {
        self.by_due.insert((duty.due_us(), duty.serial), name.clone());
        self.advisories += usize::from(name.1 == DutyKind::Advisory);
        self.encoded_bytes += form::encoded_bytes(name, duty);
    }

    fn remove(&mut self, name: &DutyName) {
        if let Some(duty) = self.by_name.remove(name) {
            self.by_due.remove(&(duty.due_us(), duty.serial));
            self.advisories -= usize::from(name.1 == DutyKind::Advisory);
            self.encoded_bytes -= form::encoded_bytes(name, &duty);
        }
    }

    pub(super) fn end_schedules(&mut self, stream: &Arc<str>, offsets: &[u64]) {
        for offset in offsets {
            self.remove(&(stream.clone(), DutyKind::Schedule, *offset));
        }
    }

    /// Ends the schedules of a stream `below` an offset, or else all its duties, as far as `work` allows. Returns whether
    /// none is left.
    pub(crate) fn remove_some(&mut self, stream: &Arc<str>, below: Option<u64>, work: &mut Work) -> bool {
        let (kind, end) = below.map_or((DutyKind::Advisory, u64::MAX), |offset| {
            (DutyKind::Schedule, offset)
        });
        let names = (stream.clone(), DutyKind::Schedule, 0)..(stream.clone(), kind, end);
        while let Some((name, _)) = self.by_name.range(names.clone()).next() {
            if !work.take(Work::REMOVAL) {
                return false;
            }
            self.remove(&name.clone());
        }
        true
    }
}

impl State {
    pub(super) fn add_duty(&mut self, stream: &Arc<str>, task: Task) {
        let serial = self.streams.next_serial();
        let (kind, number) = match task {
            Task::Schedule { offset, .. } => (DutyKind::Schedule, offset),
            Task::Marker(_) => (DutyKind::Marker, serial),
            Task::Advisory(_) if self.duties.advisories >= MAX_ADVISORIES => return,
            Task::Advisory(_) => (DutyKind::Advisory, serial),
        };
        let (name, duty) = ((stream.clone(), kind, number), Duty { serial, task });
        self.duties.remove(&name);
        self.duties.file(&name, &duty);
        self.duties.by_name.insert(name, duty);
    }

    /// Asks for a marker if an expired message was the last one of its subject.
    pub(crate) fn mark_expired(&mut self, name: &Arc<str>, key: Arc<str>) {
        if self
            .streams
            .get(name)
            .is_some_and(|stream| stream.definition.rules.has_markers)
            && self
                .topics
                .get(name)
                .and_then(|topic| topic.table()?.of_key(&key))
                .is_none()
        {
            self.add_duty(name, Task::Marker(key));
        }
    }

    /// Ends the duty that `record` names, if it names one. Returns false if that duty has ended before.
    pub(crate) fn fulfil(&mut self, record: &Record) -> bool {
        let Some((named, next_us)) = record
            .extras()
            .timing()
            .and_then(|timing| Some((timing.fulfils?, timing.due_us)))
        else {
            return true;
        };
        let name = (record.topic.clone(), named.kind, named.number);
        let Some(duty) = self
            .duties
            .by_name
            .get(&name)
            .filter(|duty| duty.serial == named.serial)
        else {
            return false;
        };
        let repeated =
            (mutant::is_broken(Mutant::DutyRepeated) && duty.serial % 3 == 0).then(|| duty.task.clone());
        self.duties.remove(&name);
        let offset = named.number;
        let is_live = named.kind != DutyKind::Schedule
            || self
                .topics
                .get(&record.topic)
                .is_some_and(|topic| topic.size_of(offset).is_some());
        if let Some(next) = next_us
            .map(|due_us| Task::Schedule { offset, due_us })
            .or(repeated)
            .filter(|_| is_live)
        {
            self.add_duty(&record.topic, next);
        }
        is_live
    }
}
