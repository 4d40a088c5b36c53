//! A snapshot that is being received in chunks.

use bytes::BytesMut;
use wiber_protocol::{ids::RaftId, rpc::SnapshotChunk};

use crate::cluster::refusal::Refusal;

/// Maximum size of a snapshot that a node accepts. With the default limits and the longest keys, a snapshot is smaller
/// than 10 GiB. Memory is allocated only as chunks arrive.
const MAX_SNAPSHOT_BYTES: u64 = 64 << 30;

/// The snapshot that is being received, if any. A new snapshot replaces an unfinished one.
#[derive(Default)]
pub(crate) struct IncomingSnapshot(Option<PartialSnapshot>);

struct PartialSnapshot {
    from: RaftId,
    term: u64,
    received: BytesMut,
}

impl IncomingSnapshot {
    /// Adds the next chunk. Returns the whole snapshot after the last chunk. After an error, the leader must start
    /// again with the first chunk.
    pub(super) fn add_chunk(
        &mut self,
        from: RaftId,
        chunk: &SnapshotChunk,
    ) -> Result<Option<BytesMut>, Refusal> {
        let term = chunk.vote.term;
        let mut received = match self.0.take() {
            _ if chunk.offset == 0 => BytesMut::new(),
            Some(partial) if (partial.from, partial.term) == (from, term) => partial.received,
            other => {
                self.0 = other;
                return Err(Refusal::NoFirstChunk);
            }
        };
        let end = chunk.offset + chunk.data.len() as u64;
        if chunk.offset != received.len() as u64 || end > chunk.total_bytes {
            return Err(Refusal::MissingChunk);
        }
        if chunk.total_bytes > MAX_SNAPSHOT_BYTES {
            return Err(Refusal::LargeSnapshot);
        }
        received.extend_from_slice(&chunk.data);
        if end == chunk.total_bytes {
            return Ok(Some(received));
        }
        self.0 = Some(PartialSnapshot { from, term, received });
        Ok(None)
    }

    /// Drops the unfinished snapshot of an earlier leader, whose term is below `term`.
    pub(super) fn discard_before_term(&mut self, term: u64) {
        self.0.take_if(|partial| partial.term < term);
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::{ids::Vote, membership::Membership};

    use super::*;

    const FROM: RaftId = RaftId(1);

    fn chunk(term: u64, offset: u64, data: &'static str, total_bytes: u64) -> SnapshotChunk {
        SnapshotChunk {
            vote: Vote {
                term,
                committed: true,
                ..Vote::default()
            },
            last: None,
            membership_log_id: None,
            membership: Membership::default(),
            total_bytes,
            offset,
            data: data.into(),
        }
    }

    #[test]
    fn chunks_are_joined() {
        let mut incoming = IncomingSnapshot::default();
        assert_eq!(incoming.add_chunk(FROM, &chunk(1, 0, "ab", 5)).unwrap(), None);
        assert_eq!(incoming.add_chunk(FROM, &chunk(1, 2, "cd", 5)).unwrap(), None);
        assert_eq!(
            incoming.add_chunk(FROM, &chunk(1, 4, "e", 5)).unwrap(),
            Some("abcde".into())
        );
        assert!(incoming.0.is_none());
        assert_eq!(
            incoming.add_chunk(FROM, &chunk(1, 0, "whole", 5)).unwrap(),
            Some("whole".into())
        );
    }

    /// Regression test: if a leader failed in the middle of a snapshot, the chunks that had arrived stayed in memory.
    #[test]
    fn an_incomplete_snapshot_is_dropped_when_its_leader_is_replaced() {
        let mut incoming = IncomingSnapshot::default();
        assert_eq!(incoming.add_chunk(FROM, &chunk(1, 0, "ab", 5)).unwrap(), None);
        incoming.discard_before_term(1);
        assert!(incoming.0.is_some());
        incoming.discard_before_term(2);
        assert!(incoming.0.is_none());
        assert!(incoming.add_chunk(FROM, &chunk(1, 2, "cde", 5)).is_err());

        assert_eq!(incoming.add_chunk(FROM, &chunk(2, 0, "ab", 5)).unwrap(), None);
        assert_eq!(incoming.add_chunk(FROM, &chunk(3, 0, "xyz", 5)).unwrap(), None);
        assert!(incoming.add_chunk(FROM, &chunk(2, 2, "cde", 5)).is_err());
        assert!(incoming.add_chunk(RaftId(2), &chunk(3, 3, "uv", 5)).is_err());
        assert_eq!(
            incoming.add_chunk(FROM, &chunk(3, 3, "uv", 5)).unwrap(),
            Some("xyzuv".into())
        );
    }

    #[test]
    fn a_chunk_that_does_not_continue_the_snapshot_is_refused() {
        for wrong in [
            chunk(1, 3, "de", 5),
            chunk(1, 2, "cdef", 5),
            chunk(1, 2, "cd", MAX_SNAPSHOT_BYTES + 1),
        ] {
            let mut incoming = IncomingSnapshot::default();
            assert_eq!(incoming.add_chunk(FROM, &chunk(1, 0, "ab", 5)).unwrap(), None);
            assert!(incoming.add_chunk(FROM, &wrong).is_err());
            assert!(incoming.0.is_none());
        }
    }
}
