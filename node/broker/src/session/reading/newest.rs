//! Finds the last records of a topic, for `READ --last` and `HISTORY`.

use std::{collections::VecDeque, sync::Arc};

use wiber_state::{Filter, Query, Start, max_selection_steps};

use super::ReadEnd;
use crate::{
    budget::output::{Account, MemoryCharge},
    read::{
        fetch::{FetchError, PAGE_BYTES},
        render::WriteRecord,
    },
    replica::Replica,
};

/// Maximum number of records that a read fetches at once when it goes backwards from the end of a topic.
const BACKWARD_STEP_RECORDS: u64 = 1_024;

/// Pages of formatted lines that wait to be sent. Each page is charged to the output budget while it waits.
pub(super) type Pages = VecDeque<(Vec<u8>, MemoryCharge)>;

/// Returns the start position of the last `count` records of a topic. For a large `count`, walks backwards in several
/// steps, and releases the state's lock between the steps.
pub(super) async fn start_of_last(replica: &Replica, topic: &str, mut count: u64) -> Start {
    let mut before = u64::MAX;
    while count > max_selection_steps() {
        match replica.state.read().topics.get(topic) {
            Some(topic) if count < topic.records() => {
                before = topic.offset_back(before, max_selection_steps(), Filter::All);
            }
            _ => return Start::AtLeast(1),
        }
        count -= max_selection_steps();
        tokio::task::yield_now().await;
    }
    Start::Back { before, count }
}

/// Reads backwards until it reaches `max_bytes`, the query's limit or the topic's start. Returns the lines, oldest first.
pub(super) async fn read_newest_pages(
    replica: &Replica,
    account: &Arc<Account>,
    query: Query<'_>,
    max_bytes: usize,
    write: WriteRecord,
) -> Result<(Pages, ReadEnd), FetchError> {
    // First try without reserving memory, because most answers are short. If the answer turns out to be long, start
    // again and reserve `max_bytes` at once. Reserving step by step could deadlock, because several reads could each
    // hold some memory while they wait for more.
    let mut kept_bytes = 0;
    loop {
        let _room = account.reserve_answer_page(kept_bytes).await;
        let room_bytes = kept_bytes.max(PAGE_BYTES);
        if let Some((pages, end)) = read_back(replica, query, max_bytes, room_bytes, write).await? {
            let charged = pages.into_iter().map(|page| {
                let charge = account.charge(page.capacity());
                (page, charge)
            });
            return Ok((charged.collect(), end));
        }
        kept_bytes = max_bytes;
    }
}

/// Makes one attempt at the backward read for `read_newest_pages`. Returns `None` if the lines exceed `room_bytes`
/// before the read is complete.
async fn read_back(
    replica: &Replica,
    mut query: Query<'_>,
    max_bytes: usize,
    room_bytes: usize,
    write: WriteRecord,
) -> Result<Option<(VecDeque<Vec<u8>>, ReadEnd)>, FetchError> {
    let (mut pages, mut shown) = (VecDeque::new(), None);
    let (mut left_bytes, mut step) = (max_bytes, BACKWARD_STEP_RECORDS);
    loop {
        let count = step.min(query.limit);
        query.start = Start::Back {
            before: query.end,
            count,
        };
        let (page, unread) = replica.query(&query, PAGE_BYTES).await?;
        if !unread.is_empty() {
            // These records do not all fit in a page, so try half as many.
            step = count.div_ceil(2);
            continue;
        }
        let end = *shown.get_or_insert(ReadEnd::from(&unread));
        let (mut lines, mut starts) = (Vec::new(), Vec::with_capacity(page.len()));
        for committed in page.iter().filter(|committed| !replica.is_orphan(committed)) {
            starts.push(lines.len());
            write(committed, &mut lines);
        }
        let kept_from = start_of_fitting_lines(&starts, lines.len(), left_bytes, left_bytes == max_bytes);
        left_bytes -= (lines.len() - kept_from).min(left_bytes);
        lines.drain(..kept_from);
        pages.push_front(lines);
        query.limit -= starts.len() as u64;
        if kept_from > 0 || query.limit == 0 || (page.len() as u64) < count {
            return Ok(Some((pages, end)));
        }
        if max_bytes - left_bytes > room_bytes {
            return Ok(None);
        }
        (query.end, query.created_index) = (page[0].offset, unread.created_index);
        step = (step * 2).min(BACKWARD_STEP_RECORDS);
    }
}

/// Finds the last whole lines of a text that fit into `max_bytes`, and returns the byte position where they start.
/// `starts` lists the start of each line, and `end` is the text's length. If `needs_one` is set, includes the last line
/// even if it is too long.
fn start_of_fitting_lines(starts: &[usize], end: usize, max_bytes: usize, needs_one: bool) -> usize {
    let fits = starts.partition_point(|start| end - start > max_bytes);
    match starts.get(fits) {
        Some(start) => *start,
        None if needs_one => starts.last().copied().unwrap_or(end),
        None => end,
    }
}

#[cfg(test)]
mod tests {
    use super::start_of_fitting_lines;

    #[test]
    fn the_newest_lines_within_the_limit_are_kept_and_at_least_one_if_needed() {
        let (starts, end) = ([0, 10, 40], 50);
        for (max_bytes, needs_one, kept_from) in [
            (50, false, 0),
            (49, false, 10),
            (40, false, 10),
            (39, false, 40),
            (10, false, 40),
            (9, false, 50),
            (0, false, 50),
            (9, true, 40),
            (0, true, 40),
        ] {
            assert_eq!(
                start_of_fitting_lines(&starts, end, max_bytes, needs_one),
                kept_from,
                "{max_bytes} {needs_one}"
            );
        }
        assert_eq!(start_of_fitting_lines(&[], 0, 0, true), 0);
    }
}
