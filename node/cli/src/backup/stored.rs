//! Reads and checks the stored files of a continuous backup: bases, pieces and chains of pieces.

use std::{
    borrow::Cow,
    collections::VecDeque,
    io::{self, Read},
    thread,
};

use anyhow::{Context as _, bail, ensure};
use bytes::{Buf as _, Bytes};
use wiber_folder::backup::{Encoder, HEADER_BYTES, Header, Piece, Reader};
use wiber_protocol::{entry::Entry, ids::ClusterId};

use super::{
    catalog::{Base, Catalog, ListedPiece, Parts},
    store::Store,
};
use crate::output::warn;

/// Limits on the pieces that are fetched at the same time: their number, and their total size.
const PIECES_AT_ONCE: usize = 16;
const BYTES_AT_ONCE: u64 = 32 << 20;

/// A reader that calls the function `F` for one part after another, and yields the parts as one stream.
pub(super) struct Concatenated<F>(pub F, pub Bytes);

impl<F: FnMut() -> anyhow::Result<Option<Bytes>>> Read for Concatenated<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.1.is_empty() {
            match (self.0)().map_err(|error| io::Error::other(format!("{error:#}")))? {
                Some(part) => self.1 = part,
                None => return Ok(0),
            }
        }
        let len = buffer.len().min(self.1.len());
        self.1.copy_to_slice(&mut buffer[..len]);
        Ok(len)
    }
}

fn fetch(store: &Store, key: &str) -> anyhow::Result<Bytes> {
    store
        .get(key)?
        .with_context(|| format!("{store}/{key} is missing"))
}

pub(super) fn parts_of(store: &Store, cluster_id: ClusterId, base: Base) -> anyhow::Result<Parts> {
    let key = Catalog::base_key(cluster_id, base, None);
    serde_json::from_slice(&fetch(store, &key)?).with_context(|| format!("{store}/{key} is damaged"))
}

/// Reads only the header of a base.
pub(super) fn header_of(store: &Store, cluster_id: ClusterId, base: Base) -> anyhow::Result<Header> {
    let key = Catalog::base_key(cluster_id, base, Some(1));
    let mut start = fetch(store, &key)?;
    start.truncate(HEADER_BYTES);
    let (header, _) = Header::decode(start).with_context(|| format!("{store}/{key}"))?;
    Ok(header)
}

/// Opens a base as a backup file. The pieces of a thin base are read only when their entries are.
pub(super) fn open_base<'a>(
    store: &'a Store,
    catalog: &'a Catalog,
    base: Base,
) -> anyhow::Result<Reader<impl Read + use<'a>>> {
    let cluster_id = catalog.cluster_id;
    let mut checksums = (1..).zip(parts_of(store, cluster_id, base)?.checksums);
    let mut shared = base.pieces_from.map(|first| SharedEntries {
        pieces: ChainReader::new(store, catalog, base, first, i64::MAX),
        encoder: Some(Encoder::default()),
        last: None,
    });
    let next = move || {
        let Some((number, checksum)) = checksums.next() else {
            return shared.as_mut().map_or(Ok(None), SharedEntries::next_bytes);
        };
        let key = Catalog::base_key(cluster_id, base, Some(number));
        let part = fetch(store, &key)?;
        ensure!(crc32c::crc32c(&part) == checksum, "{store}/{key} is damaged");
        if let Some(shared) = &mut shared {
            shared.add_stored_part(&part);
        }
        Ok(Some(part))
    };
    let reader = Reader::new(Concatenated(next, Bytes::new()))?;
    ensure!(
        (reader.header.cluster_id, reader.header.last_index) == (cluster_id, base.index),
        "{store}/{} belongs to another backup",
        Catalog::base_key(cluster_id, base, Some(1))
    );
    Ok(reader)
}

pub(super) fn read_piece(store: &Store, cluster_id: ClusterId, listed: ListedPiece) -> anyhow::Result<Piece> {
    let key = Catalog::piece_key(cluster_id, listed);
    let piece = Piece::decode(fetch(store, &key)?).with_context(|| format!("{store}/{key}"))?;
    let last = piece.entries.last().map(|entry| entry.log_id.index);
    ensure!(
        (piece.cluster_id, piece.first_index, last) == (cluster_id, listed.first, Some(listed.end.index)),
        "{store}/{key} belongs to another backup"
    );
    Ok(piece)
}

/// Reads the pieces of a backup. Fetches several at a time, but returns them in order.
pub(super) fn read_pieces(
    store: &Store,
    cluster_id: ClusterId,
    mut listed: VecDeque<ListedPiece>,
) -> impl Iterator<Item = (ListedPiece, anyhow::Result<Piece>)> {
    let rounds = std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = |piece: &&ListedPiece| {
            bytes += piece.bytes;
            bytes <= BYTES_AT_ONCE
        };
        let count = listed.iter().take(PIECES_AT_ONCE).take_while(fits).count().max(1);
        let round: Vec<_> = listed.drain(..count.min(listed.len())).collect();
        let read = thread::scope(|scope| {
            let spawn = |&piece| scope.spawn(move || (piece, read_piece(store, cluster_id, piece)));
            let threads: Vec<_> = round.iter().map(spawn).collect();
            let results = threads
                .into_iter()
                .map(|thread| thread.join().expect("reading does not panic"));
            results.collect::<Vec<_>>()
        });
        Some(read).filter(|read| !read.is_empty())
    });
    rounds.flatten()
}

/// Returns the entries of `piece` that follow the entry `last`, or `None` if the piece belongs to a different log history.
pub(super) fn continuation(piece: Piece, last: Option<&Entry>) -> Option<Vec<Entry>> {
    let Some(last) = last else {
        return Some(piece.entries);
    };
    let (mut entries, known) = (
        piece.entries,
        (last.log_id.index + 1).checked_sub(piece.first_index)?,
    );
    let shared = entries
        .drain(..usize::try_from(known).ok()?.min(entries.len()))
        .next_back();
    let checksum = shared.map_or(piece.previous, |entry| Some(entry.checksum()));
    checksum
        .is_none_or(|checksum| checksum == last.checksum())
        .then_some(entries)
}

/// Reads a chain of pieces. If a piece cannot be read but other pieces have its entries, reads those instead.
pub(super) struct ChainReader<'a> {
    store: &'a Store,
    /// The catalog without the pieces that could not be read.
    catalog: Cow<'a, Catalog>,
    base: Base,
    next: u64,
    until_us: i64,
    pieces: Box<dyn Iterator<Item = (ListedPiece, anyhow::Result<Piece>)> + 'a>,
}

impl<'a> ChainReader<'a> {
    /// See [`Catalog::chain_from`] for the parameters.
    pub(super) fn new(store: &'a Store, catalog: &'a Catalog, base: Base, next: u64, until_us: i64) -> Self {
        let chain = catalog.chain_from(base, next, until_us).collect();
        Self {
            store,
            catalog: Cow::Borrowed(catalog),
            base,
            next,
            until_us,
            pieces: Box::new(read_pieces(store, catalog.cluster_id, chain)),
        }
    }

    /// Changes to a chain without the piece `bad`. Returns false if no other pieces have its entries.
    fn bypass(&mut self, bad: ListedPiece) -> bool {
        self.catalog.to_mut().pieces.remove(&bad);
        let chain: VecDeque<_> = self
            .catalog
            .chain_from(self.base, self.next, self.until_us)
            .collect();
        let is_covered = chain.back().is_some_and(|last| last.end.index >= bad.end.index);
        if is_covered {
            self.pieces = Box::new(read_pieces(self.store, self.catalog.cluster_id, chain));
        }
        is_covered
    }
}

impl Iterator for ChainReader<'_> {
    type Item = (ListedPiece, anyhow::Result<Piece>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (listed, piece) = self.pieces.next()?;
            if let Err(error) = &piece
                && self.bypass(listed)
            {
                warn(&format!("{error:#}; reading its entries from other pieces"));
                continue;
            }
            self.next = listed.end.index + 1;
            return Some((listed, piece));
        }
    }
}

/// The rest of the backup file that a thin base stands for: the entries from its pieces, and the file's end.
struct SharedEntries<'a> {
    pieces: ChainReader<'a>,
    /// `None` once the file has ended.
    encoder: Option<Encoder>,
    last: Option<Entry>,
}

impl SharedEntries<'_> {
    fn add_stored_part(&mut self, part: &[u8]) {
        if let Some(encoder) = &mut self.encoder {
            encoder.add_encoded(part);
        }
    }

    fn next_bytes(&mut self) -> anyhow::Result<Option<Bytes>> {
        let base = self.pieces.base;
        let Some(encoder) = self.encoder.as_mut().filter(|_| self.pieces.next <= base.index) else {
            return Ok(self.encoder.take().map(Encoder::end));
        };
        let Some((listed, piece)) = self.pieces.next() else {
            bail!(
                self.pieces
                    .catalog
                    .describe_gap_after(self.pieces.next.saturating_sub(1))
            );
        };
        let key = Catalog::piece_key(self.pieces.catalog.cluster_id, listed);
        let mut entries =
            continuation(piece?, self.last.as_ref()).with_context(|| format!("{key} has another history"))?;
        entries.retain(|entry| entry.log_id.index <= base.index);
        let bytes = encoder.encode_entries(entries.iter().map(Entry::bytes));
        self.last = entries.pop();
        Ok(Some(bytes))
    }
}
