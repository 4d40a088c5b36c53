//! Loads records for a single reader. Each load waits for free space in the memory budget of the client connections.

use std::{
    ops::Range,
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::time::sleep;
use wiber_client::{Consistency, Holding, Need, Read, ReadError, ReadFrom};

use super::wanted::ReaderSpec;
use crate::{
    budget::{Budget, Charge},
    event::Record,
    feed::Feed,
};

const PAGE_BYTES: usize = 128 << 10;
/// The size of a page while memory is scarce. Also, a reader can copy a record of up to this size from a feed without
/// reserving memory.
pub(super) const SMALL_PAGE_BYTES: usize = 4 << 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Page {
    pub records: std::vec::IntoIter<Arc<Record>>,
    /// The position after the page. `behind` is the number of offsets from there to the topic's end.
    pub next: u64,
    pub behind: u64,
    _charge: Charge,
}

pub(super) enum PageResult {
    Records(Box<Page>),
    /// The records below this offset are deleted.
    Deleted(u64),
    Failed(String),
    /// The feed has changed during the read, so the reader must ask the feed again.
    Obsolete,
}

fn page(connection: &Arc<dyn Budget>, records: Vec<Arc<Record>>, next: u64, behind: u64) -> PageResult {
    PageResult::Records(Box::new(Page {
        _charge: Charge::new(
            connection.clone(),
            records.iter().map(|record| record.bytes).sum(),
        ),
        records: records.into_iter(),
        next,
        behind,
    }))
}

/// Returns a page with one large record, once the memory budget has room for it. Returns `Obsolete` if the feed has
/// dropped the record in the meantime.
pub(super) async fn load_large_record(
    connection: Arc<dyn Budget>,
    record: Weak<Record>,
    position: u64,
) -> PageResult {
    let _room = acquire_when_drained(&*connection, || connection.room(Need::Record)).await;
    record.upgrade().map_or(PageResult::Obsolete, |record| {
        page(&connection, vec![record], position + 1, 0)
    })
}

/// Waits until the client has read its earlier records, and then acquires a resource with `acquire`. The client's other
/// readers may queue more records meanwhile. In that case, releases the resource and waits again.
async fn acquire_when_drained<F: Future>(connection: &dyn Budget, acquire: impl Fn() -> F) -> F::Output {
    loop {
        if let Some(pause) = connection.pause() {
            pause.await;
        }
        let acquired = acquire().await;
        if connection.pause().is_none() {
            return acquired;
        }
    }
}

/// Reads the first page of `offsets` from the log of a node that has all offsets below `required_end`.
pub(super) async fn read(
    wanted: ReaderSpec,
    feed: Arc<Feed>,
    offsets: Range<u64>,
    required_end: u64,
) -> PageResult {
    let turn = acquire_when_drained(&*wanted.connection, || {
        wanted.connection.acquire_catch_up_permit()
    })
    .await;
    let mut reason = String::new();
    // Try a local read first, because it needs no majority. A local read finds nothing if the answering node lags
    // behind the feed's node. In that case, fall back to a strong read, which waits for the lagging node or uses
    // another node.
    for consistency in [Consistency::Local, Consistency::Strong] {
        match Box::pin(read_once(&wanted, &feed, (&offsets, required_end), consistency)).await {
            Ok(Some(paged)) => return paged,
            Ok(None) => "no node has the next records yet".clone_into(&mut reason),
            Err(error) => reason = error.to_string(),
        }
        if feed.has_ended() {
            return PageResult::Obsolete;
        }
    }
    drop(turn);
    sleep(RETRY_INTERVAL).await;
    PageResult::Failed(reason)
}

/// Reads one page with the given `consistency`. Returns `None` if the answering node lags. Also returns `None` if the
/// topic was recreated, so that the node and the feed have different topics of the same name.
async fn read_once(
    wanted: &ReaderSpec,
    feed: &Feed,
    (offsets, required_end): (&Range<u64>, u64),
    consistency: Consistency,
) -> Result<Option<PageResult>, ReadError> {
    let (connection, topic, tails) = (&wanted.connection, &*wanted.name.0, &wanted.feeds.tails);
    let room = connection.room(Need::Page).await;
    let read = Read::new(topic, ReadFrom::Offset(offsets.start))
        .limit(offsets.end - offsets.start)
        .max_bytes(if connection.is_scarce(Holding::Queued) {
            SMALL_PAGE_BYTES
        } else {
            PAGE_BYTES
        })
        .consistency(consistency);
    let read = wanted.key.as_deref().into_iter().fold(read, Read::key);
    let (found, source) = match tails.page(&read).await {
        Err(ReadError::OffsetOutOfRange { .. }) => {
            drop(room);
            let end = tails.end_of(topic).await;
            let end = end.map_err(|error| ReadError::Unavailable(error.to_string()))?;
            let is_deleted = end.log_start_offset > offsets.start
                && feed.incarnation().matches_node(&end.cluster, end.origin);
            return Ok(is_deleted.then_some(PageResult::Deleted(end.log_start_offset)));
        }
        other => other?,
    };
    // Check that the topic was not deleted and created again. An older log format does not report when a topic was
    // created. But its offsets never restart, so treat the topic as the same.
    let is_same_topic =
        source.is_none_or(|(cluster, origin)| feed.incarnation().matches_node(&cluster, origin));
    let next = found.next_offset.min(offsets.end);
    let records = found.records.into_iter().filter(|record| record.offset < next);
    let records = records.map(|record| Record::new(record.into(), None)).collect();
    let behind = (found.high_watermark + 1).saturating_sub(next);
    let is_current = consistency == Consistency::Strong || found.high_watermark + 1 >= required_end;
    Ok(
        (is_same_topic && is_current && next > offsets.start)
            .then(|| page(connection, records, next, behind)),
    )
}
