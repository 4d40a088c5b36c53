//! Sends the records of a consumer group to one of its members.
//!
//! The node keeps at most one small page of records in memory for each member. A member whose client has stopped
//! reading gets no further records.

mod compat;

use std::sync::Arc;

use wiber_broker::{
    Replica,
    delivery::{Feed, MembershipEnd, News},
    observe::counters::count_many,
    read::fetch::FetchError,
};
use wiber_protocol::{
    event::EventKind,
    ids::LogId,
    line::{Ended, Reply},
};
use wiber_state::Committed;

use super::{
    Clients,
    responder::{Delivery, OnSend, Pages},
    subscription::Form,
};

/// Maximum size of a page, in bytes of record bodies.
const PAGE_BYTES: usize = 256 << 10;

/// A member of a consumer group, on the connection of its client.
pub(super) struct Member {
    pub replica: Arc<Replica>,
    pub clients: Arc<Clients>,
    /// The topic, and the output format of its records.
    pub key: (String, Form),
    pub group: String,
    /// Identifies this subscription on its connection. Later subscriptions of the connection have higher numbers.
    pub number: u64,
    pub deliveries: Pages,
}

impl Member {
    /// Delivers the member's records until the membership ends, the connection is closed or the log cannot be read.
    pub(super) async fn run(self, mut feed: Feed) {
        loop {
            let processed = match feed.news().await {
                Ok(News::Skipped(first, last)) => self.skipped(first, last).await,
                Ok(News::Jobs) => self.send_jobs(&mut feed).await,
                Err(end) => self.end(end).await,
            };
            if processed.is_none() {
                return;
            }
        }
    }

    /// Sends one page. Like the other steps, returns `None` if the task must end.
    async fn send_jobs(&self, feed: &mut Feed) -> Option<()> {
        let room = self.deliveries.room().await;
        let (jobs, sending) = match feed.read(PAGE_BYTES).await {
            Ok(page) => page,
            Err(FetchError::Incomplete) => return Some(()),
            Err(error) => {
                feed.dismiss();
                return self.fail(&error).await;
            }
        };
        let Some((first, last)) = jobs.first().zip(jobs.last()) else {
            return Some(());
        };
        let (places, count, mut lines) = (
            [first, last].map(|job| Place::of(&job.committed)),
            jobs.len(),
            Vec::new(),
        );
        for job in jobs {
            job.write(&self.group, &mut lines);
        }
        drop(room);
        self.send(lines, count, places, Box::new(move || sending.confirm()))
            .await
    }

    async fn skipped(&self, first: u64, last: u64) -> Option<()> {
        let skipped = Reply::Skipped {
            topic: &self.key.0,
            group: &self.group,
            first,
            last,
        };
        self.deliver(Some(line(skipped)), false, None).await
    }

    async fn end(&self, end: MembershipEnd) -> Option<()> {
        let pattern = &self.key.0;
        let ended = |reason| line(Reply::Ended { pattern, reason });
        let line = match end {
            MembershipEnd::NotLeader => ended(Ended::NotLeader),
            MembershipEnd::NoSuchGroup => ended(Ended::NoSuchGroup),
            // `Ended` is exhaustive, and only members of `WORK` get this line.
            MembershipEnd::TimedOut => format!("ENDED {pattern} timed_out\n").into_bytes(),
        };
        self.deliver(Some(line), true, None).await.and(None)
    }

    /// Closes the connection after a read error.
    async fn fail(&self, error: &FetchError) -> Option<()> {
        tracing::error!(target: "storage", "cannot read {} for the group {}: {error}", self.key.0, self.group);
        self.deliver(None, true, None).await.and(None)
    }

    /// Sends the lines of `count` records.
    async fn send(
        &self,
        lines: Vec<u8>,
        count: usize,
        [first, last]: [Place; 2],
        on_send: OnSend,
    ) -> Option<()> {
        self.deliver(Some(lines), false, Some(on_send)).await?;
        count_many(&self.clients.broker.counters().delivered, count);
        let trace = self.clients.broker.trace();
        if trace.allow_step(
            EventKind::Deliver,
            trace.follows(&(first.log_id.index..=last.log_id.index)),
        ) {
            trace.local(EventKind::Deliver, last.log_id.term, |event| {
                event.log_index = Some(last.log_id.index);
                event.topic = Some(self.key.0.clone());
                event.offset = Some(last.offset);
                event.record_lamports = Some([first.lamport, last.lamport]);
                event.records = u32::try_from(count).ok();
                event.detail = Some(format!(
                    "{} to {} up to offset {}",
                    self.key.0, self.group, last.offset
                ));
            });
        }
        Some(())
    }

    /// Sends lines to the responder of the connection. Returns `None` if the connection is closed.
    async fn deliver(&self, page: Option<Vec<u8>>, last: bool, on_send: Option<OnSend>) -> Option<()> {
        let delivery = Delivery {
            key: self.key.clone(),
            number: self.number,
            page: page.map(Arc::new),
            last,
            on_send,
        };
        self.deliveries.send(delivery).await
    }
}

/// The position of a record, for the trace.
struct Place {
    offset: u64,
    lamport: u64,
    log_id: LogId,
}

impl Place {
    fn of(committed: &Committed) -> Self {
        Self {
            offset: committed.offset,
            lamport: committed.lamport,
            log_id: committed.log_id,
        }
    }
}

fn line(reply: Reply<'_>) -> Vec<u8> {
    let mut line = Vec::new();
    reply.write(&mut line);
    line
}
