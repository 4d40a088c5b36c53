//! Gets entries from the nodes that lie before the writer's position, and stores them as pieces. Merges and thin bases
//! need such copies.

use anyhow::{Context as _, bail};
use wiber_folder::backup::Piece;

use super::{
    catalog::{Catalog, ListedPiece, Moment},
    follow::Follower,
};

impl Follower<'_> {
    /// Fetches the entries that follow the entry `after`. Returns `None` if the cluster has cut them.
    pub(super) fn fetch_again(&self, after: u64) -> anyhow::Result<Option<Piece>> {
        let fetched = self.fetch(&mut 0, after, None)?;
        Ok(fetched.map(|(piece, _)| piece))
    }

    /// Fails unless the cluster's log still continues the backup. Without this check, entries of a cluster that has
    /// returned to older data could replace the backup's own.
    pub(super) fn confirm_history(&self) -> anyhow::Result<()> {
        let position = self.progress.lock().position;
        if let Some((at, checksum)) = position
            && self.fetch(&mut 0, at.index, checksum)?.is_some()
        {
            return Ok(());
        }
        bail!("the cluster has deleted log entries before they were stored")
    }

    /// Stores `piece`, and adds it to the catalog.
    pub(super) fn store_copy(&self, piece: &Piece) -> anyhow::Result<()> {
        let last = piece.entries.last().context("a stored piece needs an entry")?;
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
        Ok(())
    }
}
