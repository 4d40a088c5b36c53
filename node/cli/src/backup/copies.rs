//! Gets entries from the nodes that lie before the writer's position, and stores them as pieces. Merges and thin bases
//! need such copies.

use std::ops::RangeInclusive;

use anyhow::{Context as _, bail};
use wiber_folder::backup::{Piece, arrival_time_us};

use super::{
    catalog::{Catalog, ListedPiece, Moment},
    follow::Follower,
};

impl Follower<'_> {
    /// Stores the `wanted` entries as a piece, or as many of them as a node sends at once. Returns `None` if the cluster
    /// has cut them. The range must not begin at 0.
    pub(super) fn copy_entries(&self, wanted: &RangeInclusive<u64>) -> anyhow::Result<Option<ListedPiece>> {
        let Some((mut piece, _)) = self.fetch(&mut 0, wanted.start() - 1, None)? else {
            return Ok(None);
        };
        self.confirm_history()?;
        piece.entries.retain(|entry| wanted.contains(&entry.log_id.index));
        // The time of an entry's arrival is a substitute, because some entries have none.
        let known_us = piece
            .entries
            .last()
            .and_then(|last| self.progress.lock().catalog.time_of(last.log_id.index));
        let arrival_us = piece.entries.iter().rev().find_map(arrival_time_us);
        piece.time_us = known_us.unwrap_or(arrival_us.unwrap_or(0).min(piece.time_us).max(0));
        self.store_copy(&piece).map(Some)
    }

    /// Fails unless the cluster's log still continues the backup. Without this check, entries of a cluster that has
    /// returned to older data could replace the backup's own.
    fn confirm_history(&self) -> anyhow::Result<()> {
        let position = self.progress.lock().position;
        if let Some((at, checksum)) = position
            && self.fetch(&mut 0, at.index, checksum)?.is_some()
        {
            return Ok(());
        }
        bail!("the cluster has deleted log entries before they were stored")
    }

    /// Stores `piece`, and adds it to the catalog.
    pub(super) fn store_copy(&self, piece: &Piece) -> anyhow::Result<ListedPiece> {
        let last = piece.entries.last().context("the node has sent no log entries")?;
        let bytes = piece.encode();
        let listed = ListedPiece {
            first: piece.first_index,
            end: Moment {
                index: last.log_id.index,
                time_us: piece.time_us,
            },
            bytes: bytes.len() as u64,
        };
        let key = Catalog::piece_key(self.cluster_id, listed);
        self.retry_request(|| self.store.put(&key, &bytes))
            .inspect_err(|_| self.progress.lock().record_failed_piece(listed))?;
        self.progress.lock().catalog.pieces.insert(listed);
        Ok(listed)
    }
}
