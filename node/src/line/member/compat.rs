//! Sends the records that the leader's coordinator assigns, before log format 3.

use wiber_broker::{
    delivery::compat::{Assignment, DeliveredRecord, MemberHandle, Receipt},
    read::fetch::FetchError,
};
use wiber_protocol::line::HandedOut;
use wiber_state::{
    Committed, Query, Start,
    mutant::{self, Mutant},
};

use super::{Member, PAGE_BYTES, Place};

/// Maximum number of records to read from the log at once, including records for other members.
const SPAN_OFFSETS: u64 = 64;

impl Member {
    /// Like [`Self::run`].
    pub(in crate::line) async fn run_coordinated(self, mut handle: MemberHandle) {
        loop {
            let processed = match handle.next().await {
                Ok(assignment) => self.process(assignment, &handle).await,
                Err(end) => self.end(end).await,
            };
            if processed.is_none() {
                return;
            }
        }
    }

    /// Delivers the records of an assignment. Returns `None` if the connection is closed or the log cannot be read.
    async fn process(&self, assignment: Assignment, handle: &MemberHandle) -> Option<()> {
        if let Some((first, last)) = assignment.skipped {
            self.skipped(first, last).await?;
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
                Err(error) => return self.fail(&error).await,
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
        self.send(lines, count, [first, last], Box::new(move || receipt.confirm()))
            .await
    }
}
