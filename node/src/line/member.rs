//! Sends the records of a consumer group to one of its members.
//!
//! The node keeps at most one small page of records in memory for each member. A member whose client has stopped
//! reading gets no further records.

use std::sync::Arc;

use wiber_broker::{
    Replica,
    delivery::consumer_groups::{Assignment, DeliveredRecord, MemberHandle, MembershipEnd, Receipt},
    observe::counters::count_many,
    read::fetch::FetchError,
};
use wiber_protocol::{
    event::EventKind,
    ids::LogId,
    line::{Ended, HandedOut, Reply},
};
use wiber_state::{
    Committed, Query, Start,
    mutant::{self, Mutant},
};

use super::{
    Clients,
    responder::{Delivery, Pages},
    subscription::Form,
};

/// Maximum size of a page, in bytes of record bodies.
const PAGE_BYTES: usize = 64 << 10;
/// Maximum number of records to read from the log at once, including records for other members.
const SPAN_OFFSETS: u64 = 64;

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
    /// Delivers assigned records until the membership ends, the connection is closed or the log cannot be read.
    pub(super) async fn run(self, mut handle: MemberHandle) {
        loop {
            let processed = match handle.next().await {
                Ok(assignment) => self.process(assignment, &handle).await,
                Err(end) => {
                    let reason = match end {
                        MembershipEnd::NotLeader => Ended::NotLeader,
                        MembershipEnd::NoSuchGroup => Ended::NoSuchGroup,
                    };
                    let pattern = &self.key.0;
                    self.deliver(Some(line(Reply::Ended { pattern, reason })), true, None)
                        .await;
                    return;
                }
            };
            if processed.is_none() {
                return;
            }
        }
    }

    /// Delivers the records of an assignment. Returns `None` if the connection is closed or the log cannot be read.
    async fn process(&self, assignment: Assignment, handle: &MemberHandle) -> Option<()> {
        if let Some((first, last)) = assignment.skipped {
            let skipped = Reply::Skipped {
                topic: &self.key.0,
                group: &self.group,
                first,
                last,
            };
            self.deliver(Some(line(skipped)), false, None).await?;
        }
        let mut rest = &assignment.delivered[..];
        while let Some(first) = rest.first() {
            let span = rest.partition_point(|delivered| delivered.offset < first.offset + SPAN_OFFSETS);
            let query = Query {
                end: rest[span - 1].offset + 1,
                ..Query::new(&self.key.0, Start::AtLeast(first.offset))
            };
            let room = self.deliveries.room().await;
            let (page, next) = match self.replica.query(&query, PAGE_BYTES).await {
                Ok((page, _)) if page.is_empty() => (page, query.end),
                Ok((page, unread)) => (page, unread.next_offset()),
                Err(FetchError::Incomplete) => continue,
                Err(error) => {
                    let (topic, offset) = (&self.key.0, first.offset);
                    tracing::error!(target: "storage", "cannot read {topic} at offset {offset}: {error}");
                    self.deliver(None, true, None).await;
                    return None;
                }
            };
            let (passed, later) = rest.split_at(rest.partition_point(|delivered| delivered.offset < next));
            let deleted: Vec<u64> = passed
                .iter()
                .map(|delivered| delivered.offset)
                .filter(|offset| {
                    page.binary_search_by_key(offset, |committed| committed.offset)
                        .is_err()
                })
                .collect();
            drop(room);
            self.write(page, passed, handle.receipt(passed)).await?;
            for offset in deleted {
                handle.report_deleted(offset).await;
            }
            rest = later;
        }
        Some(())
    }

    /// Returns the delivery of each record in `page`, or `None` for a record that is not assigned to this member now.
    fn wanted(&self, page: &[Committed], delivered: &[DeliveredRecord]) -> Vec<Option<DeliveredRecord>> {
        let state = self.replica.state();
        let group = state.groups.get(&self.key.0, &self.group);
        let of = |committed: &Committed| {
            let at = delivered
                .binary_search_by_key(&committed.offset, |delivered| delivered.offset)
                .ok()?;
            let is_current = |delivered: &DeliveredRecord| {
                group.is_some_and(|group| group.deliveries(delivered.offset) == delivered.delivery)
                    || mutant::is_broken(Mutant::HandOutUnchecked)
            };
            Some(delivered[at]).filter(is_current)
        };
        page.iter().map(of).collect()
    }

    /// Delivers the records of a page that belong to this member.
    async fn write(
        &self,
        page: Vec<Committed>,
        delivered: &[DeliveredRecord],
        receipt: Receipt,
    ) -> Option<()> {
        let (mut lines, mut count, mut last) = (Vec::new(), 0, None);
        for (committed, wanted) in page.iter().zip(self.wanted(&page, delivered)) {
            let Some(wanted) = wanted else { continue };
            let how = HandedOut {
                group: Some((&self.group, wanted.delivery)),
                late: false,
            };
            committed.view().write_record_with(how, &mut lines);
            count += 1;
            last = Some(committed);
        }
        let Some(last) = last else { return Some(()) };
        // Only the lines may wait for the client.
        let [first, last] = [&page[0], last].map(Place::of);
        drop(page);
        self.deliver(Some(lines), false, Some(receipt)).await?;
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
    async fn deliver(&self, page: Option<Vec<u8>>, last: bool, receipt: Option<Receipt>) -> Option<()> {
        let delivery = Delivery {
            key: self.key.clone(),
            number: self.number,
            page,
            last,
            receipt,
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
