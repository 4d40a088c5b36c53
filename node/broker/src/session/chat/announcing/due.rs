//! Finds the jobs that a queue of `--app-queue` is waiting for.

use std::{ops::ControlFlow, sync::Arc};

use bytes::Bytes;
use serde_json::{Value, json};
use wiber_protocol::chat::{
    message::{Envelope, Event, EventKind},
    op::{ANNOUNCEMENT_JOB, Advance},
    update::ChatRole,
};
use wiber_state::{
    Committed, Query, Start,
    mutant::{self, Mutant},
};

use crate::{
    read::{fetch::FetchError, visit::Direction},
    replica::Replica,
    session::chat::summaries::cost_of,
};

/// One call reads records of at most this cost, so that large messages do not make it time out.
const MAX_COST: u64 = 4_096;
const EMPTIED_JOB: &str = "emptied";

pub(super) struct Announcement {
    pub lamport: u64,
    pub name: &'static str,
    pub body: Bytes,
    pub is_quiet: bool,
    pub advance: Option<Advance>,
    pub role: Option<ChatRole>,
}

impl Announcement {
    fn new(name: &'static str, data: &Value, lamport: u64) -> Self {
        Self {
            lamport,
            name,
            body: data.to_string().into(),
            is_quiet: false,
            advance: None,
            role: None,
        }
    }
}

/// The jobs that are due, and the moves over offsets that get none.
#[derive(Default)]
pub(super) struct Due {
    pub jobs: Vec<Announcement>,
    pub passes: Vec<Advance>,
    limit: u64,
    has_events: bool,
    cost: u64,
}

/// The records of one topic that wait for their jobs.
struct Waiting {
    /// From the first of them to just after the last.
    next: Advance,
    /// If the first one is an erasure's notice, its messages up to this offset have their jobs.
    erased: u64,
}

impl Due {
    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty() && self.passes.is_empty()
    }

    fn is_full(&self) -> bool {
        (self.jobs.len() + self.passes.len()) as u64 >= self.limit || self.cost >= MAX_COST
    }

    /// Adds a job that moves the position `next.from` to the offset `to`.
    fn push(&mut self, mut job: Announcement, next: &mut Advance, to: u64) {
        job.advance = Some(Advance { to, ..next.clone() });
        next.from = to;
        self.jobs.push(job);
    }

    /// Adds a job for each message that `notice` has deleted. Returns false if there is no room for all.
    fn add_deleted(&mut self, notice: &Committed, target: u64, waiting: &mut Waiting) -> bool {
        let Waiting { next, erased } = waiting;
        let channel = next.channel.clone();
        let job = |offset| {
            Announcement::new(
                EventKind::Deleted.name(),
                &json!({"channel": &*channel, "offset": offset}),
                notice.lamport,
            )
        };
        let mut last = job(target);
        if let Some(erasure) = notice.record.extras().erasure()
            && !mutant::is_broken(Mutant::ErasureUntold)
        {
            let told = if next.from == notice.offset { *erased } else { 0 };
            // `apply` compares `after` before the job moves the position.
            let mut after = *erased;
            for offset in erasure.earlier.offsets().filter(|offset| *offset > told) {
                if self.is_full() {
                    return false;
                }
                let role = Some(ChatRole::ErasureJob { after, offset });
                self.push(Announcement { role, ..job(offset) }, next, notice.offset);
                after = offset;
            }
            last.role = Some(ChatRole::ErasureJob { after, offset: 0 });
        }
        self.push(last, next, notice.offset + 1);
        true
    }

    /// Returns false if there is no room for all jobs of the record.
    fn add_record(&mut self, stored: &Committed, waiting: &mut Waiting) -> bool {
        let envelope = Envelope::from(&stored.record);
        let mut data =
            json!({"channel": &*waiting.next.channel, "offset": stored.offset, "user": envelope.person()});
        let name = match envelope.event {
            Some(Event {
                kind: EventKind::Deleted,
                target,
            }) => {
                return !self.has_events || self.add_deleted(stored, target, waiting);
            }
            Some(Event { kind, target }) if self.has_events => {
                data["offset"] = target.into();
                data["record"] = stored.offset.into();
                kind.name()
            }
            _ => ANNOUNCEMENT_JOB,
        };
        let job = Announcement {
            is_quiet: envelope.is_quiet,
            ..Announcement::new(name, &data, stored.lamport)
        };
        self.push(job, &mut waiting.next, stored.offset + 1);
        true
    }

    /// Adds the jobs of one topic, as far as there is room.
    async fn add(&mut self, replica: &Replica, mut waiting: Waiting) -> Result<(), FetchError> {
        let channel = waiting.next.channel.clone();
        let query = Query {
            end: waiting.next.to,
            created_index: Some(waiting.next.created),
            ..Query::new(&channel, Start::AtLeast(waiting.next.from))
        };
        let mut visit = |stored: Committed| {
            let is_whole = self.add_record(&stored, &mut waiting);
            waiting.erased = 0;
            self.cost += cost_of(&stored);
            if is_whole && !self.is_full() {
                return ControlFlow::Continue(());
            }
            waiting.next.to = stored.offset + u64::from(is_whole);
            ControlFlow::Break(())
        };
        match replica.visit(query, Direction::Forwards, &mut visit).await {
            Ok(()) => self
                .passes
                .extend(Some(waiting.next).filter(|next| next.from < next.to)),
            // The topic has been replaced, and has lost its position.
            Err(FetchError::OutOfRange { .. }) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// Goes round the topics with waiting messages, beginning after `last_topic`, so that a busy one starves no other.
pub(super) async fn collect(
    replica: &Replica,
    queue: &str,
    last_topic: &mut Arc<str>,
    limit: u64,
) -> Result<Due, FetchError> {
    let most = usize::try_from(limit).unwrap_or(1);
    let mut due = Due {
        limit,
        ..Due::default()
    };
    let all_waiting: Vec<_> = {
        let state = replica.state.read();
        let queues = &state.app_queues;
        due.has_events = queues.has_events(queue);
        // These come first. A deleted topic's offsets can begin again, and its new messages must not be dropped.
        for (channel, before) in queues.emptied(queue, "").take(most) {
            let job = Announcement::new(EMPTIED_JOB, &json!({"channel": &**channel, "before": before}), 0);
            let role = Some(ChatRole::EmptiedJob {
                channel: channel.clone(),
                before,
            });
            due.jobs.push(Announcement { role, ..job });
        }
        let earlier = queues
            .waiting(queue, "")
            .take_while(|(name, _)| **name <= *last_topic);
        let queue = Arc::from(queue);
        let round = queues.waiting(&queue, last_topic).chain(earlier);
        let waiting = round.filter_map(|(name, from)| {
            let topic = (state.topics.existing(name)).filter(|_| !state.restores.is_restoring(name))?;
            let next = Advance {
                channel: name.clone(),
                created: topic.created_index,
                from,
                to: topic.high_watermark + 1,
            };
            Some(Waiting {
                next,
                erased: queues.erased_up_to(&queue, name),
            })
        });
        waiting.take(most).collect()
    };
    let mut failure = None;
    for waiting in all_waiting {
        if due.is_full() {
            break;
        }
        *last_topic = waiting.next.channel.clone();
        // A topic that cannot be read must not hold up the others.
        failure = failure.or(due.add(replica, waiting).await.err());
    }
    failure.filter(|_| due.is_empty()).map_or(Ok(due), Err)
}
