//! Reads a page once a [`Meter`] has reserved memory for it.

use std::{pin::pin, time::Duration};

use futures_util::FutureExt as _;
use tokio::time::timeout;
use wiber_protocol::line::{Consistency, MAX_READ_BYTES, MAX_READ_RECORDS};

use super::{Read, ReadError, ReadFrom};
use crate::{Inner, Meter, Need, ReadPage, Room};

/// See [`Need::Page`].
const SMALL_PAGE_BYTES: usize = 1 << 20;
/// The longest wait for a memory reservation. The gateway may need 8 s to reclaim memory from clients that do not read.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(15);
/// If no strong read has received a record for this long, the cluster might have lost its majority. Strong reads then
/// release their memory and stop waiting for more, so that local reads can use it. Local reads need no majority.
const STRONG_READ_STALL_TIMEOUT: Duration = Duration::from_millis(200);
const NO_MEMORY_MESSAGE: &str = "other reads and slow clients use up the memory for pages; try again later";

impl Inner {
    /// Waits until `meter` has reserved memory for the record of a job, or for a page of jobs.
    pub(crate) async fn reserve_memory_for_jobs(&self, meter: &dyn Meter) -> Result<impl Send, &'static str> {
        let room = async {
            (
                self.job_read_turns.acquire().await,
                meter.room(Need::Record).await,
            )
        };
        timeout(RESERVATION_TIMEOUT, room)
            .await
            .map_err(|_| NO_MEMORY_MESSAGE)
    }

    /// Reads a page within the meter's budget. While the cluster has no majority, a strong read waits without reserving
    /// memory, so that local reads can use that memory.
    pub(super) async fn read_metered(&self, meter: &dyn Meter, read: &Read) -> Result<ReadPage, ReadError> {
        if read.consistency == Consistency::Strong {
            if let Some(result) = self
                .while_records_arrive(self.read_with_reservation(meter, read))
                .await
            {
                return result;
            }
            self.read_page(&Read::new(&read.topic, ReadFrom::Last).limit(0))
                .await?;
        }
        self.read_with_reservation(meter, read).await
    }

    async fn while_records_arrive<T>(&self, reading: impl Future<Output = T>) -> Option<T> {
        let mut reading = pin!(reading);
        loop {
            let before = self.nodes.strong_read_progress();
            let result = timeout(STRONG_READ_STALL_TIMEOUT, &mut reading).await.ok();
            if result.is_some() || self.nodes.strong_read_progress() == before {
                return result;
            }
        }
    }

    /// Reserves memory for a page, and reads the page. If memory is short, first tries a small page, which is usually
    /// enough. Only if it is not, waits for the memory for a large page.
    async fn read_with_reservation(&self, meter: &dyn Meter, read: &Read) -> Result<ReadPage, ReadError> {
        if read.max_bytes <= SMALL_PAGE_BYTES || read.limit == 1 {
            let _room = reserve_memory(meter, Need::Page).await?;
            return self.read_page(read).await;
        }
        let large = Need::LargePage(read.max_bytes.min(MAX_READ_BYTES));
        let _room = if let Some(room) = meter.room(large).now_or_never() {
            room
        } else {
            let room = reserve_memory(meter, Need::Page).await?;
            let page = self.read_page(&read.clone().max_bytes(SMALL_PAGE_BYTES)).await?;
            if !read.may_have_more_than(&page) {
                return Ok(page);
            }
            drop((page, room));
            reserve_memory(meter, large).await?
        };
        self.read_page(read).await
    }
}

impl Read {
    /// Returns whether `page` might have been cut short by the byte limit, so that a higher limit could return more
    /// records.
    fn may_have_more_than(&self, page: &ReadPage) -> bool {
        let has_older = self.from == ReadFrom::Last && page.first_offset() > page.log_start_offset.max(1);
        (1..self.limit.min(MAX_READ_RECORDS)).contains(&(page.records.len() as u64))
            && (has_older || page.next_offset <= page.high_watermark)
    }
}

async fn reserve_memory(meter: &dyn Meter, need: Need) -> Result<Room, ReadError> {
    timeout(RESERVATION_TIMEOUT, meter.room(need))
        .await
        .map_err(|_| ReadError::Unavailable(NO_MEMORY_MESSAGE.to_owned()))
}
