//! Wakes tasks that wait for new records of a topic, or for a log entry to be applied.
//!
//! A slow task does not delay other tasks. It gets only the newest position, not every position in between.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use wiber_protocol::{
    chat::{
        conversation::{MARKERS_TOPIC, marked_side, people_of},
        rooms::{Access, RoomEvent},
    },
    jobs::QUEUE_GROUP,
    record::Record,
    rpc::PublishOutcome,
    stream_op::StreamOp,
};
use wiber_state::{Command, Key, State};

use super::{
    conversation_news::ConversationNews,
    job_signals::JobSignals,
    patterns::{PatternWatch, Patterns, Scope},
};

/// The minimum number of topics in the table before a sweep runs. A sweep removes the topics that no task watches.
const MIN_TOPICS_TO_PRUNE: usize = 1024;

/// Tells waiting tasks the applied log index and the newest offset of each watched topic.
#[derive(Default)]
pub(crate) struct Watermarks {
    applied: watch::Sender<u64>,
    /// The sender for [`Self::background_work`]. Its value is the last seen `[streams_revision, consumers_revision]`.
    background_work: watch::Sender<Option<[u64; 2]>>,
    topics: Mutex<WatchedTopics>,
    patterns: Arc<Mutex<Patterns>>,
    pub jobs: Arc<JobSignals>,
    pub conversations: ConversationNews,
}

#[derive(Default)]
struct WatchedTopics {
    /// The channel of each watched topic. The map is sorted, so that every run of a simulation notifies the tasks in
    /// the same order.
    by_topic: BTreeMap<String, watch::Sender<u64>>,
    /// When the table has this many topics, those that no task watches are removed.
    sweep_at: usize,
}

impl Watermarks {
    /// Notifies the tasks that watch one of these `topics`. `newest` returns the newest offset of a topic.
    pub(crate) fn notify_topics<'a>(
        &self,
        topics: impl IntoIterator<Item = &'a str>,
        newest: impl Fn(&str) -> u64,
    ) {
        let watched = self.topics.lock();
        if watched.by_topic.is_empty() {
            return;
        }
        for topic in topics {
            if let Some(sender) = watched.by_topic.get(topic) {
                sender.send_replace(newest(topic));
            }
        }
    }

    /// Wakes the readers whose patterns match something in the log entry `log_index`. A pattern of topics is compared
    /// with `grown`, the topics that received new records. A pattern of NATS subjects is compared with the entry's
    /// `records`.
    pub(crate) fn notify_patterns<'a>(
        &self,
        log_index: u64,
        records: &[Record],
        grown: impl Iterator<Item = &'a Arc<str>>,
    ) {
        let roots = &self.patterns.lock().roots;
        if let Some(topics) = roots.get(&Scope::Topics) {
            grown.for_each(|topic| topics.wake_matching(topic, log_index));
        }
        for run in records
            .chunk_by(|a, b| a.topic == b.topic)
            .take_while(|_| !roots.is_empty())
        {
            let topic = &run[0].topic;

            let [Some(subjects), Some(consumers)] =
                [Scope::Subjects, Scope::Consumers].map(|scope| roots.get(&scope(topic.clone())))
            else {
                continue;
            };
            let touch_group =
                |group| consumers.wake_matching(&Key::from_listed_name(topic.clone(), group).name, log_index);
            for record in run {
                match Command::classify(record) {
                    Command::Stream(StreamOp::Consumer(name, _)) => consumers.wake_matching(name, log_index),
                    Command::Work(op) => touch_group(&op.group),
                    Command::Group(op) => touch_group(&op.group),
                    Command::Stream(_) | Command::Topic(_) | Command::Restore(_) => {
                        consumers.wake_all(log_index);
                    }
                    Command::Steer(..) => touch_group(QUEUE_GROUP),
                    Command::Schedule(_)
                    | Command::Revoke(_)
                    | Command::Mark(_)
                    | Command::Chat(_)
                    | Command::Update(_) => {}
                    Command::Publish
                    | Command::Release
                    | Command::Note { .. }
                    | Command::Step(_)
                    | Command::Signal(_)
                    | Command::DeadLetter { .. } => {
                        subjects.wake_matching(record.extras().key.as_deref().unwrap_or(topic), log_index);
                    }
                }
            }
        }
    }

    /// For each stored record with a key, passes the record's offset to the readers that follow that key.
    pub(crate) fn notify_keys(&self, records: &[Record], outcomes: &[PublishOutcome]) {
        let roots = &self.patterns.lock().roots;
        if !matches!(roots.last_key_value(), Some((Scope::Keys(_), _))) {
            return;
        }
        let mut outcomes = outcomes;
        for run in records.chunk_by(|a, b| a.topic == b.topic) {
            let of_run = outcomes.split_off(..run.len()).unwrap_or_default();
            let Some(keys) = roots.get(&Scope::Keys(run[0].topic.clone())) else {
                continue;
            };
            for (record, outcome) in run.iter().zip(of_run) {
                if let (Some(key), PublishOutcome::Published { offset, .. }) = (&record.extras().key, outcome)
                {
                    keys.wake_matching(key, *offset);
                }
            }
        }
    }

    /// Wakes the readers that follow a person's conversations, if the log entry could have changed those conversations
    /// or their read markers.
    pub(crate) fn notify_people(
        &self,
        log_index: u64,
        records: &[Record],
        trimmed: &mut dyn Iterator<Item = &Arc<str>>,
    ) {
        let roots = &self.patterns.lock().roots;
        if !matches!(roots.first_key_value(), Some((Scope::Person(_), _))) {
            return;
        }
        let written = records.iter().map(|record| match &record.extras().key {
            Some(key) if *record.topic == *MARKERS_TOPIC => marked_side(key).unwrap_or_default().0,
            _ => &record.topic,
        });
        for person in written
            .chain(trimmed.map(|topic| &**topic))
            .filter_map(people_of)
            .flatten()
        {
            if let Some(watchers) = roots.get(&Scope::Person(person.into())) {
                watchers.wake_all(log_index);
            }
        }
    }

    /// Wakes the readers whose lists the changes of rooms and blocks may have changed. Never holds two locks.
    pub(crate) fn notify_participants(&self, log_index: u64, events: &[RoomEvent], state: &RwLock<State>) {
        let watchers = {
            let roots = &self.patterns.lock().roots;
            if !matches!(roots.first_key_value(), Some((Scope::Person(_), _))) {
                return;
            }
            roots.len() as u64
        };
        let (mut people, large_rooms) = state.read().concerned_by(events, watchers);
        if !large_rooms.is_empty() {
            let as_person = |scope: &Scope| match scope {
                Scope::Person(person) => Some(person.clone()),
                _ => None,
            };
            let watched: Vec<_> = self.patterns.lock().roots.keys().map_while(as_person).collect();
            let rooms = &state.read().rooms;
            let is_in_one = |person: &Arc<str>| {
                large_rooms
                    .iter()
                    .any(|room| rooms.access(room, person) != Access::Outsider)
            };
            people.extend(watched.into_iter().filter(is_in_one));
        }
        let roots = &self.patterns.lock().roots;
        for watchers in people
            .into_iter()
            .filter_map(|person| roots.get(&Scope::Person(person)))
        {
            watchers.wake_all(log_index);
        }
    }

    /// Registers a reader that is woken when a new record matches one of `patterns`. As with [`Self::watch_topic`],
    /// call this before reading the existing records, or records that arrive in between are missed.
    pub(crate) fn watch_patterns(&self, patterns: Vec<(Scope, String)>) -> PatternWatch {
        PatternWatch::new(&self.patterns, patterns)
    }

    /// Returns whether a task waits for a topic, a pattern, a job or the news.
    pub(crate) fn is_watched(&self) -> bool {
        if !self.patterns.lock().roots.is_empty()
            || self.jobs.has_waits()
            || self.conversations.changed.receiver_count() > 0
        {
            return true;
        }
        // Remove the topics that have lost their watchers, so that the next call does not pass them again.
        let by_topic = &mut self.topics.lock().by_topic;
        while let Some(first) = by_topic.first_entry()
            && first.get().receiver_count() == 0
        {
            first.remove();
        }
        !by_topic.is_empty()
    }

    /// Returns the argument of the last [`Self::advance`], or 0.
    pub(crate) fn announced(&self) -> u64 {
        *self.applied.borrow()
    }

    /// Notifies the receivers of [`Self::watch_applied`] that the entry at `log_index` is applied.
    pub(crate) fn advance(&self, log_index: u64) {
        self.applied.send_replace(log_index);
    }

    /// Notifies the receivers of [`Self::background_work`] if `state` has work for them, or if a stream or NATS
    /// consumer has changed.
    pub(crate) fn notify_background_work(&self, state: &State) {
        let (streams, consumers) = (&state.streams, &state.consumers);
        let revisions = Some([streams.streams_revision, streams.consumers_revision]);
        let has_work = consumers.due_dead_letters().next().is_some()
            || consumers.push_consumers().next().is_some()
            || streams.tasks.by_due_time().next().is_some();
        self.background_work
            .send_if_modified(|known| std::mem::replace(known, revisions) != revisions || has_work);
    }

    /// Like [`Self::watch_applied`], but skips the entries that do not concern background tasks. Waking those tasks for
    /// every entry would slow each commit.
    ///
    /// Notifies only if a stream or NATS consumer has changed, or if there is work to do for a dead letter, a push
    /// consumer or the leader.
    pub(crate) fn background_work(&self) -> watch::Receiver<Option<[u64; 2]>> {
        self.background_work.subscribe()
    }

    /// Notifies all receivers after a snapshot has replaced the state. `log_index` is the snapshot's last entry.
    pub(crate) fn reset(&self, log_index: u64) {
        self.background_work.send_replace(None);
        self.jobs.wake_all();
        self.conversations.reset(log_index);
        for sender in self.topics.lock().by_topic.values() {
            sender.send_modify(|_| {});
        }
        let first_skipped = *self.applied.borrow() + 1;
        for (scope, root) in &self.patterns.lock().roots {
            root.wake_all(if matches!(scope, Scope::Keys(_)) {
                0
            } else {
                first_skipped
            });
        }
        self.applied.send_replace(log_index);
    }

    /// Returns a receiver of the index of the last applied log entry.
    pub(crate) fn watch_applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Returns a receiver that reports new records of the topic `name` from now on. Read the existing records only
    /// after this call. Otherwise, you miss the records that arrive in between.
    pub(crate) fn watch_topic(&self, name: &str) -> watch::Receiver<u64> {
        let mut watched = self.topics.lock();
        if let Some(sender) = watched.by_topic.get(name) {
            return sender.subscribe();
        }
        if watched.by_topic.len() >= watched.sweep_at {
            watched.by_topic.retain(|_, sender| sender.receiver_count() > 0);
            watched.sweep_at = MIN_TOPICS_TO_PRUNE.max(watched.by_topic.len() * 2);
        }
        let sender = watch::Sender::new(0);
        let receiver = sender.subscribe();
        watched.by_topic.insert(name.to_owned(), sender);
        receiver
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::record::Extras;

    use super::*;

    #[test]
    fn a_receiver_is_notified_of_its_own_topic_only() {
        let marks = Watermarks::default();
        let (mut a, b) = (marks.watch_topic("a"), marks.watch_topic("b"));
        marks.notify_topics(["a", "c"], |_| 7);
        marks.advance(3);
        assert_eq!(*a.borrow_and_update(), 7);
        assert!(!b.has_changed().expect("the sender is not dropped"));
        assert_eq!(*marks.watch_applied().borrow(), 3);
    }

    #[test]
    fn a_record_wakes_only_the_readers_of_its_key() {
        let marks = Watermarks::default();
        let watch = |key: String| marks.watch_patterns(vec![(Scope::Keys("t".into()), key)]);
        let watches: Vec<_> = (0..5_000).map(|number| watch(format!("job-{number}"))).collect();
        let records =
            [("other", "job-1"), ("t", "job-2"), ("t", "job-3"), ("t", "job-3")].map(|(topic, key)| {
                let extras = Extras {
                    key: Some(key.into()),
                    ..Extras::default()
                };
                Record {
                    topic: topic.into(),
                    extras: Some(extras.into()),
                    ..Record::default()
                }
            });
        let stored = |offset| PublishOutcome::Published { offset, lamport: 0 };
        marks.notify_keys(
            &records,
            &[stored(1), PublishOutcome::Conflict, stored(7), stored(8)],
        );
        let woken = watches
            .iter()
            .enumerate()
            .filter(|(_, watch)| watch.changed.has_changed().unwrap());
        assert_eq!(
            woken
                .map(|(at, watch)| (at, watch.take_first_match()))
                .collect::<Vec<_>>(),
            [(3, 7)]
        );
        marks.reset(100);
        assert!(watches.iter().all(|watch| watch.take_first_match() == 0));
    }

    #[test]
    fn background_tasks_wake_for_a_changed_stream_and_a_snapshot_but_not_for_every_entry() {
        let (marks, mut state) = (Watermarks::default(), State::default());
        marks.notify_background_work(&state);
        let mut work = marks.background_work();
        let mut is_woken = || work.borrow_and_update().has_changed();
        marks.notify_background_work(&state);
        assert!(!is_woken());
        state.streams.streams_revision += 1;
        marks.notify_background_work(&state);
        assert!(is_woken());
        marks.reset(7);
        assert!(is_woken());
    }

    #[test]
    fn topics_without_receivers_are_removed() {
        let marks = Watermarks::default();
        let kept = marks.watch_topic("kept");
        for n in 0..4 * MIN_TOPICS_TO_PRUNE {
            marks.watch_topic(&n.to_string());
        }
        assert!(marks.topics.lock().by_topic.len() <= 2 * MIN_TOPICS_TO_PRUNE);
        marks.notify_topics(["kept"], |_| 1);
        assert_eq!(*kept.borrow(), 1);
    }
}
