//! Answers another node's request for marks of this node's committed log. A *mark* is the fingerprint of a log at one
//! entry: index, term, the entry's checksum, and a hash over the log up to there.

use std::io;

use wiber_protocol::rpc::{HistoryReply, HistoryRequest, MAX_LOG_MARKS};
use wiber_storage::Mark;

use super::{
    Histories,
    compare::{sample_indexes, to_message},
    deleted::MARKS_PER_TERM,
};
use crate::platform::runtime;

impl Histories {
    /// Returns the requested marks (fingerprints of the log at given entries). An index beyond the committed log is
    /// clamped to its last entry.
    pub(crate) async fn answer(&self, request: HistoryRequest) -> io::Result<HistoryReply> {
        if request.at.len() > MAX_LOG_MARKS {
            let (count, limit) = (request.at.len(), MAX_LOG_MARKS);
            return Err(io::Error::other(format!(
                "the request asks for {count} marks, the limit is {limit}"
            )));
        }
        let committed = self.log.committed();
        let marks = self.marks(request.at).await;
        let marks = marks.map_err(|error| io::Error::other(format!("cannot read the log: {error}")))?;
        Ok(HistoryReply {
            committed,
            marks: marks.iter().map(|mark| mark.as_ref().map(to_message)).collect(),
        })
    }

    /// Returns the log's fingerprint (its *mark*) at each index in `at`. An index that is too high is lowered to the
    /// last entry that is both committed and flushed.
    pub(crate) async fn marks(&self, at: Vec<u64>) -> io::Result<Vec<Option<Mark>>> {
        let Some(last) = self.log.durable_committed() else {
            return Ok(vec![None; at.len()]);
        };
        let purged = self.log.log().purged().map(|(_, index)| index);
        if let ([index], Some((mark, then))) = (&at[..], *self.last_mark.lock())
            && (mark.index, then) == (last.min(*index), purged)
        {
            return Ok(vec![Some(mark)]);
        }
        let (log, deleted) = (self.log.log().clone(), self.deleted.clone());
        let mark = move |index| Ok(log.mark(index)?.or_else(|| deleted.mark(index)));
        let read = runtime::blocking(move || at.into_iter().map(|index| mark(index.min(last))).collect());
        let marks: io::Result<Vec<_>> = read.await?;
        if let Ok(&[Some(mark)]) = marks.as_deref() {
            *self.last_mark.lock() = Some((mark, purged));
        }
        marks
    }

    /// Picks sample indexes up to `last`. If two nodes cannot compare the hashes of their logs, they compare the
    /// entries at these indexes instead.
    ///
    /// The sample includes the first entries of the last term, because every node keeps their fingerprints even after
    /// deleting them.
    pub(crate) fn comparable_indexes(&self, last: u64) -> Vec<u64> {
        let mut at = sample_indexes(last);
        if let Some((start, _)) = self.log.log().terms(0, last + 1).last() {
            at.extend(start.saturating_sub(1)..=last.min(start + u64::from(MARKS_PER_TERM)));
        }
        at.extend(self.deleted.newest_mark_indexes(last));
        at
    }
}
