//! Remembers the topic and the id of each submitted record until the client gets its answer.
//!
//! The ids are stored in a single string, which saves an allocation for each id.

use std::sync::Arc;

use wiber_protocol::{
    group_op::GroupOp, job_op::StepAction, record::Record, topic_op::TopicAction, work_op::WorkOp,
};
use wiber_state::Command;

#[derive(Debug, Default)]
pub struct RecordNames {
    /// The records' topics, run-length encoded. Each item is `(topic, index after the run's last record)`.
    topics: Vec<(Arc<str>, usize)>,
    ids: String,
    /// Where each id ends in `ids`, as a byte position.
    ends: Vec<usize>,
    /// The requests other than `PUB`, each with the index of its record.
    special: Vec<(usize, Request)>,
    /// Copies of the messages that were sent with a job's step. If the step is refused, `find_duplicates` uses them to
    /// find the duplicate ids. Each item is `(index of the step's record, index of the message's record, message)`.
    pub(super) of_steps: Vec<(usize, usize, Record)>,
}

/// The kind of client request that produced a record. For a plain `PUB`, no `Request` is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    Publish,
    Enqueue,
    /// A record with a job's result or error. It directly follows the record that acknowledges or fails the job, and
    /// gets no separate reply.
    Note,
    Group(GroupOp),
    /// A worker's answer to a delivery, which the worker identifies by its receipt.
    Work(WorkOp),
    /// A job's acknowledgement that is committed together with new messages, which follow this record. The client gets
    /// no separate reply for the acknowledgement. The fields are `(group, number of messages that follow)`.
    Finish(String, usize),
    /// A request to store one step of a running job, sent by the job's handler. The fields are `(queue, number of
    /// messages that follow)`. The client gets one reply for the request and its messages together.
    Step(Arc<str>, usize),
    CreateTopic,
    SetTopic,
    PurgeTopic,
    DeleteTopic,
    /// Cancels the delayed message with this id.
    Cancel(String),
}

impl From<&TopicAction> for Request {
    fn from(op: &TopicAction) -> Self {
        match op {
            TopicAction::Create { .. } => Self::CreateTopic,
            TopicAction::Set(_) => Self::SetTopic,
            TopicAction::Purge { .. } => Self::PurgeTopic,
            TopicAction::Delete => Self::DeleteTopic,
            TopicAction::Cancel { id } => Self::Cancel(id.clone()),
        }
    }
}

impl RecordNames {
    pub(super) fn from_records(records: &[Record]) -> Self {
        let mut named = Self {
            topics: Vec::new(),
            ids: String::with_capacity(records.iter().map(|record| record.id.len()).sum()),
            ends: Vec::with_capacity(records.len()),
            special: Vec::new(),
            of_steps: Vec::new(),
        };
        for (at, record) in records.iter().enumerate() {
            named.ids.push_str(&record.id);
            named.ends.push(named.ids.len());
            let count = named.ends.len();
            let tied = || {
                records[at..]
                    .iter()
                    .take_while(|record| record.extras().with_next)
                    .count()
            };
            let request = match Command::classify(record) {
                Command::Group(op) => Some(Request::Group(op.clone())),
                Command::Work(op) if record.extras().with_next => {
                    Some(Request::Finish(op.group.clone(), tied()))
                }
                Command::Step(op) => {
                    let messages = (at + 1..)
                        .zip(&records[at + 1..=at + tied()])
                        .filter(|(_, message)| {
                            matches!(op.action, StepAction::Value { .. })
                                && message.client_id
                                && message.extras().terms().is_none_or(|terms| terms.is_sole)
                        });
                    named
                        .of_steps
                        .extend(messages.map(|(own, message)| (at, own, message.clone())));
                    Some(Request::Step(op.queue.clone(), tied()))
                }
                Command::Work(op) => Some(Request::Work(op.clone())),
                Command::Topic(op) => Some(op.into()),
                Command::Note { .. } => Some(Request::Note),
                _ if record.extras().terms().is_some_and(|terms| !terms.is_sole) => Some(Request::Enqueue),
                _ => record.binary_safe.then_some(Request::Publish),
            };
            named.special.extend(request.map(|request| (at, request)));
            match named.topics.last_mut() {
                Some((topic, end)) if *topic == record.topic => *end = count,
                _ => named.topics.push((Arc::clone(&record.topic), count)),
            }
        }
        named
    }

    #[expect(clippy::len_without_is_empty, reason = "a submission has records")]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the client's request for each record, in order. `None` means `PUB`.
    pub fn requests(&self) -> impl Iterator<Item = Option<&Request>> {
        let mut special = self.special.iter().peekable();
        (0..self.len()).map(move |at| {
            special
                .next_if(|(place, _)| *place == at)
                .map(|(_, request)| request)
        })
    }

    /// Returns the topic and the id of each record, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let starts = std::iter::once(0).chain(self.ends.iter().copied());
        let ids = starts.zip(&self.ends).map(|(start, end)| &self.ids[start..*end]);
        let mut runs = self.topics.iter();
        let mut run = runs.next();
        ids.enumerate().filter_map(move |(at, id)| {
            if run.is_some_and(|(_, end)| at == *end) {
                run = runs.next();
            }
            run.map(|(topic, _)| (&**topic, id))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_record_keeps_its_topic_and_its_id() {
        let pairs = [("a", "1"), ("a", "22"), ("b", "3"), ("a", ""), ("a", "55")];
        let records: Vec<Record> = pairs
            .iter()
            .map(|(topic, id)| Record {
                topic: (*topic).into(),
                id: (*id).to_owned(),
                client_id: false,
                node: "n1".into(),
                ts_us: 0,
                corrected_us: 0,
                error_bound_us: 0,
                synchronised: false,
                lamport: 0,
                headers: Vec::new(),
                body: "x".into(),
                ..Record::default()
            })
            .collect();
        let named = RecordNames::from_records(&records);
        assert_eq!(named.len(), pairs.len());
        assert_eq!(named.iter().collect::<Vec<_>>(), pairs);
        assert_eq!(RecordNames::default().iter().count(), 0);
    }
}
