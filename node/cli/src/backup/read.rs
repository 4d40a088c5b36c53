//! Reads a backup up to a given moment, to restore or to verify it. The backup is either a single file, or a *base*
//! followed by a chain of *pieces*.

use std::{collections::VecDeque, io::Read};

use anyhow::{Context as _, anyhow, bail, ensure};
use wiber_folder::{
    backup::{BackupKind, Piece, Reader, arrival_time_us},
    restore::Backup,
};
use wiber_protocol::entry::Entry;

use super::{
    catalog::{Base, Catalog, ListedPiece, Moment},
    store::Store,
    stored::{ChainReader, continuation, open_base},
    time_text,
};

/// Entries without a timestamp are buffered until an entry with a timestamp follows. This constant limits the total
/// size of the buffered entries.
const MAX_UNDATED_BYTES: usize = 64 << 20;

/// Where a restore ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Until {
    End,
    /// Microseconds since the Unix epoch.
    Time(i64),
    BeforeEntry(u64),
}

/// Reads the log entries of a backup, up to the point given by `until`.
pub(crate) struct Entries<'a, R> {
    base: Reader<R>,
    is_in_base: bool,
    pieces: Box<dyn Iterator<Item = (ListedPiece, anyhow::Result<Piece>)> + 'a>,
    /// The unread entries of the backup's current piece. `time_us` is the time of that piece, or of
    /// the base while that is being read.
    rest: std::vec::IntoIter<Entry>,
    time_us: i64,
    until: Until,
    /// `ahead` buffers the entries that were read but not returned yet. `last` is the most recently read entry.
    ahead: VecDeque<Entry>,
    last: Option<Entry>,
    /// The index of the first returned entry that is not yet known to precede `until`. This can happen to entries that
    /// have no time.
    unconfirmed: Option<u64>,
    has_ended: bool,
}

/// The error for a base that cannot be read. A restore from an earlier one may still work.
#[derive(Debug, thiserror::Error)]
#[error("{0:#}")]
pub(crate) struct BadBase(pub anyhow::Error);

pub(crate) fn backup_from_file<'a, R: Read>(
    base: Reader<R>,
    until: Until,
) -> anyhow::Result<Backup<Entries<'a, R>>> {
    let (index, time_us) = (base.header.last_index, base.header.made_at_us);
    match until {
        Until::Time(us) if us > time_us => bail!("it ends at {}", time_text(time_us)),
        Until::BeforeEntry(entry) if entry > index + 1 => bail!("it ends with log entry {index}"),
        _ => Ok(backup(base, Box::new(std::iter::empty()), until)),
    }
}

pub(super) fn backup_from_base<'a>(
    store: &'a Store,
    catalog: &'a Catalog,
    base: Base,
    until: Until,
) -> Result<Backup<Entries<'a, impl Read + use<'a>>>, BadBase> {
    let reader = open_base(store, catalog, base).map_err(BadBase)?;
    let until_us = match until {
        Until::Time(us) => us,
        Until::End | Until::BeforeEntry(_) => i64::MAX,
    };
    let pieces = ChainReader::new(store, catalog, base, base.index + 1, until_us);
    Ok(Backup {
        kind: BackupKind::Continuous,
        ..backup(reader, Box::new(pieces), until)
    })
}

fn backup<'a, R: Read>(
    mut base: Reader<R>,
    pieces: Box<dyn Iterator<Item = (ListedPiece, anyhow::Result<Piece>)> + 'a>,
    until: Until,
) -> Backup<Entries<'a, R>> {
    Backup {
        snapshot: std::mem::take(&mut base.snapshot),
        log_format: base.log_format,
        cut: base.last,
        kind: BackupKind::File,
        entries: Entries {
            time_us: base.header.made_at_us,
            base,
            is_in_base: true,
            pieces,
            rest: Vec::new().into_iter(),
            until,
            ahead: VecDeque::new(),
            last: None,
            unconfirmed: None,
            has_ended: false,
        },
    }
}

impl<R: Read> Entries<'_, R> {
    fn next_index(&self) -> u64 {
        let last = self.last.as_ref().map(|entry| entry.log_id.index + 1);
        last.unwrap_or(self.base.header.first_index)
    }

    fn read(&mut self) -> anyhow::Result<Option<Entry>> {
        if self.is_in_base {
            let entry = self.base.next_entry().map_err(|error| {
                let (next, needed) = (self.next_index(), self.base.needed_index);
                let rest = (next > needed + 1 && next <= self.base.header.last_index)
                    .then(|| format!("; the entries before it can be restored with --before-entry {next}"));
                BadBase(anyhow!("{error}{}", rest.unwrap_or_default()))
            })?;
            if entry.is_some() {
                return Ok(entry);
            }
            self.is_in_base = false;
        }
        loop {
            if let Some(entry) = self.rest.next() {
                return Ok(Some(entry));
            }
            let (index, time_us) = (self.next_index().saturating_sub(1), self.time_us);
            let whole = Moment { index, time_us };
            if matches!(self.until, Until::Time(us) if us <= time_us) {
                return Ok(None);
            }
            let Some((listed, piece)) = self.pieces.next() else {
                return Ok(None);
            };
            let entries = piece.and_then(|piece| {
                let key = Catalog::piece_key(piece.cluster_id, listed);
                continuation(piece, self.last.as_ref()).with_context(|| format!("{key} has another history"))
            });
            let entries = entries.map_err(|error| anyhow!("{error:#}; {}", last_moment_text(whole)))?;
            (self.rest, self.time_us) = (entries.into_iter(), listed.end.time_us.max(time_us));
        }
    }

    /// Returns the next entry if its time is known to be at most `us`.
    ///
    /// Some entries have no time, such as a deletion by retention. Such an entry qualifies if a later entry does, or if
    /// its backup file ends at or before `us`.
    fn read_until(&mut self, us: i64) -> anyhow::Result<Option<Entry>> {
        let (mut bytes, mut is_ready) = (0, !self.ahead.is_empty());
        while !is_ready {
            let entry = self.read()?;
            let time_us = entry.as_ref().filter(|_| self.time_us > us).map(arrival_time_us);
            let Some(entry) = entry.filter(|_| time_us.flatten() <= Some(us)) else {
                return match self.unconfirmed {
                    Some(index) if index > self.base.needed_index => {
                        bail!(
                            "the log entries from {index} on have no time; restore with --before-entry {index}"
                        )
                    }
                    Some(_) => bail!("it begins after {}", time_text(us)),
                    None => Ok(None),
                };
            };
            bytes += entry.payload().len();
            is_ready = time_us != Some(None) || bytes > MAX_UNDATED_BYTES;
            self.last = Some(entry.clone());
            self.ahead.push_back(entry);
            if is_ready {
                let first = self
                    .unconfirmed
                    .or(self.ahead.front().map(|entry| entry.log_id.index));
                self.unconfirmed = first.filter(|_| time_us == Some(None));
            }
        }
        Ok(self.ahead.pop_front())
    }

    fn next_entry(&mut self) -> anyhow::Result<Option<Entry>> {
        let index = self
            .ahead
            .front()
            .map_or(self.next_index(), |entry| entry.log_id.index);
        let entry = match self.until {
            Until::BeforeEntry(end) if index >= end => None,
            Until::Time(us) => self.read_until(us)?,
            _ => self.read()?,
        };
        let needed = self.base.needed_index;
        ensure!(
            entry.is_some() || index > needed.max(1) || self.until == Until::End,
            "the earliest moment that it has is that of log entry {}",
            needed.max(1)
        );
        if self.ahead.is_empty() {
            self.last = entry.clone().or(self.last.take());
        }
        Ok(entry)
    }
}

impl<R: Read> Iterator for Entries<'_, R> {
    type Item = anyhow::Result<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = (!self.has_ended).then(|| self.next_entry().transpose())?;
        self.has_ended = !matches!(next, Some(Ok(_)));
        next
    }
}

pub(super) fn last_moment_text(Moment { index, time_us }: Moment) -> String {
    let time = time_text(time_us);
    format!(
        "the last moment before it is {time}, which --before-entry {} restores",
        index + 1
    )
}

impl Catalog {
    /// Returns the bases that can restore the moment `until`, best first. Also returns the time of that
    /// moment, if it is known.
    pub(super) fn bases_for(&self, until: Until) -> anyhow::Result<(Vec<Base>, Option<i64>)> {
        let (ranges, end) = (self.ranges(), self.end().unwrap_or_default());
        let is_before = |moment: Moment| match until {
            Until::End => true,
            Until::Time(us) => moment.time_us <= us,
            Until::BeforeEntry(index) => moment.index < index,
        };
        let reaches = |moment: Moment| match until {
            Until::End => moment.index >= end.index,
            Until::Time(us) => moment.time_us >= us,
            Until::BeforeEntry(index) => moment.index + 1 >= index,
        };
        let earlier = self.bases.keys().rev().filter(|base| is_before(base.moment()));
        let mut bases: Vec<_> = earlier
            .copied()
            .filter(|base| self.last_restorable_moment(*base).is_some_and(reaches))
            .collect();
        if matches!(until, Until::BeforeEntry(_)) {
            // Also try the first base that ends at or after the wanted entry. It contains the whole log as it
            // was then. If that includes the wanted entry, the restore can stop partway through this backup.
            bases.extend(self.bases.keys().find(|base| !is_before(base.moment())));
        }
        if !bases.is_empty() {
            let time_us = match until {
                Until::End => ranges.last().map(|range| range.last.time_us),
                Until::Time(us) => Some(us),
                Until::BeforeEntry(_) => None,
            };
            return Ok((bases, time_us));
        }
        let Some((oldest, newest)) = ranges.first().zip(ranges.last()) else {
            bail!(self.describe_unusable_bases());
        };
        match ranges.iter().rfind(|range| is_before(range.first.moment())) {
            None => bail!(
                "it begins at {}{}",
                time_text(oldest.first.time_us + 999_999),
                if let Until::Time(us) = until {
                    format!(", after {}", time_text(us))
                } else {
                    String::new()
                }
            ),
            Some(range) if range.last.index >= end.index => {
                let (time, index) = (time_text(newest.last.time_us), newest.last.index);
                bail!(
                    "it ends at {time}, with log entry {index}; without a moment, the restore takes that one"
                )
            }
            Some(range) => bail!(
                "{}; {}",
                self.describe_gap_after(range.last.index),
                last_moment_text(range.last)
            ),
        }
    }

    /// Says why no base can be restored.
    fn describe_unusable_bases(&self) -> String {
        let missing = self
            .newest_base()
            .map(|base| self.missing_entries(base, base.index));
        match missing.as_deref() {
            Some([gap, ..]) => self.describe_gap(gap),
            _ => "it has no complete base yet".to_owned(),
        }
    }
}
