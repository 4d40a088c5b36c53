//! `wiber backup --list` and `--verify`.

use std::{collections::BTreeMap, fmt::Write as _, io, path::Path};

use anyhow::{Context as _, ensure};
use wiber_folder::backup::{Header, Reader};
use wiber_protocol::entry::Entry;
use wiber_state::Change;

use super::{
    catalog::{Base, Catalog, HEAD, Head, ListedPiece},
    open_file,
    read::{self, Until},
    s3::ProxyOptions,
    scrub,
    store::Store,
    stored, time_text,
};
use crate::output::{print, warn};

pub(super) fn list(place: &Path, proxy: &ProxyOptions) -> anyhow::Result<()> {
    let text = if Store::is_store_path(place) {
        describe(&read_checked_catalog(&Store::open(place, proxy)?)?)
    } else {
        let file = open_file(place).with_context(|| format!("cannot read {}", place.display()))?;
        describe_file(&file.header)
    };
    print(&text).map(drop)
}

/// Reads the catalog of backup files. Makes sure that each restorable range begins with a complete base, and
/// ends with an intact file of log entries.
fn read_checked_catalog(store: &Store) -> anyhow::Result<Catalog> {
    let (mut catalog, mut checked) = (Catalog::read_existing(store)?, 0);
    while let Some(range) = catalog.ranges().get(checked) {
        if let Some(fault) = catalog.find_base_fault(store, range.first)? {
            warn(&fault);
            catalog.bases.remove(&range.first);
        } else if let Some(last) = catalog.chain(range.first).last()
            && let Some(key) = scrub::damaged_piece(store, catalog.cluster_id, last)?
        {
            warn(&format!("{store}/{key} is damaged"));
            catalog.remove_piece(&key);
        } else {
            checked += 1;
        }
    }
    Ok(catalog)
}

fn describe_file(header: &Header) -> String {
    let (id, time, index) = (header.cluster_id, time_text(header.made_at_us), header.last_index);
    format!("cluster {id} at {time}, up to log entry {index}\n")
}

fn describe(catalog: &Catalog) -> String {
    let bytes = catalog.bases.values().flat_map(BTreeMap::values).sum::<u64>()
        + catalog.pieces.iter().map(|piece| piece.bytes).sum::<u64>();
    let (id, bases, pieces) = (catalog.cluster_id, catalog.bases.len(), catalog.pieces.len());
    let mut text = format!("cluster {id} (bases: {bases}, pieces: {pieces}, bytes: {bytes})\n");
    let ranges = catalog.ranges();
    for range in &ranges {
        let (first, last) = (range.first, range.last);
        // Round the start up, so that both printed times lie within the range and can be passed to `--at`.
        let from = time_text((first.time_us + 999_999) / 1_000_000 * 1_000_000);
        let from = if first.time_us / 1_000_000 == last.time_us / 1_000_000 {
            time_text(first.time_us)
        } else {
            from
        };
        let to = time_text(last.time_us);
        writeln!(
            text,
            "from {from} to {to}, log entries {} to {}",
            first.index, last.index
        )
        .expect("a string");
    }
    if ranges.is_empty() {
        text += "there is no complete base yet, so nothing can be restored\n";
    }
    text
}

/// Fails if this version cannot decode the entry. A restored node of this version would fail on the entry too.
fn check_decodable(entry: &Entry) -> anyhow::Result<()> {
    let decoded = Change::decode(entry).map(drop);
    decoded.with_context(|| format!("this version cannot read log entry {}", entry.log_id.index))
}

/// Checks that every entry of a backup file can be decoded, and returns the last entry.
fn check_file(file: Reader<impl io::Read>) -> anyhow::Result<Option<Entry>> {
    let mut entries = read::backup_from_file(file, Until::End)?.entries;
    entries.try_fold(None, |_, entry| {
        entry.and_then(|entry| check_decodable(&entry).map(|()| Some(entry)))
    })
}

pub(super) fn verify(place: &Path, proxy: &ProxyOptions) -> anyhow::Result<()> {
    if !Store::is_store_path(place) {
        let checked = open_file(place).and_then(|file| {
            let text = describe_file(&file.header);
            check_file(file).map(|_| text)
        });
        let text = checked.with_context(|| format!("cannot restore {}", place.display()))?;
        return print(&(text + "the backup is whole\n")).map(drop);
    }
    let store = Store::open(place, proxy)?;
    let mut catalog = Catalog::read_existing(&store)?;
    let mut faults = check_files(&store, &mut catalog);
    // Read the catalog again, because the writer may have deleted the oldest files during the check.
    let now = Catalog::read_existing(&store)?;
    let oldest = now
        .bases
        .keys()
        .next()
        .map_or(0, |base| base.index)
        .max(now.extent.kept_from);
    let is_kept = |base: &Base| base.index >= oldest;
    faults.retain(|fault| match fault.subject {
        Subject::After(index) => index >= oldest,
        Subject::Piece(piece) => {
            let mut bases = now.bases.keys().filter(|base| is_kept(base));
            now.pieces.contains(&piece) && bases.any(|base| base.may_use(piece))
        }
    });
    let mut faults: Vec<String> = faults.into_iter().map(|fault| fault.text).collect();
    catalog.bases.retain(|base, _| is_kept(base));
    if !matches!(Head::read(&store)?, Some(Ok(_))) {
        faults.push(format!(
            "{store}/{HEAD} is missing or damaged, so the newest pieces may be missing unseen"
        ));
    }
    print(&describe(&catalog))?;
    for fault in &faults {
        warn(fault);
    }
    ensure!(
        faults.is_empty() && !catalog.ranges().is_empty(),
        "the backup in {store} is not whole. If the cluster still runs, delete the damaged files and keep `wiber backup --follow` running: it takes a new base if the newest moment needs one"
    );
    print("the backup is whole\n").map(drop)
}

/// Something that `--verify` has found. It counts only if its `subject` has not expired meanwhile.
struct Fault {
    subject: Subject,
    text: String,
}

#[derive(Clone, Copy)]
enum Subject {
    /// The base that ends with this entry, or the gap that follows this entry.
    After(u64),
    Piece(ListedPiece),
}

/// Reads the files of a base. Returns its last entry, unless the base is thin: pieces are checked separately, so that
/// each is read only once.
fn check_base(store: &Store, catalog: &Catalog, base: Base) -> anyhow::Result<Option<Entry>> {
    let reader = stored::open_base(store, catalog, base)?;
    if base.pieces_from.is_some() {
        return Ok(None);
    }
    check_file(reader)
}

/// Returns the gaps in the listed files, except those after which the writer has knowingly begun anew.
fn unexplained_gaps(store: &Store, listed: &Catalog) -> Vec<Fault> {
    let is_explained = |index: u64| {
        let mut later = listed.bases.keys().filter(|base| base.index > index);
        let next = later.find(|base| listed.missing_entries(**base, base.index).is_empty());
        next.is_some_and(|base| {
            stored::parts_of(store, listed.cluster_id, *base).is_ok_and(|parts| parts.follows_gap)
        })
    };
    let mut gaps = Vec::new();
    let end = listed.end().unwrap_or_default();
    for range in listed.ranges() {
        if range.last.index < end.index && !is_explained(range.last.index) {
            gaps.push(Fault {
                subject: Subject::After(range.last.index),
                text: listed.describe_gap_after(range.last.index),
            });
        }
    }
    for &base in listed.bases.keys() {
        if let Some(missing) = listed.missing_entries(base, base.index).first()
            && !is_explained(base.index)
        {
            gaps.push(Fault {
                subject: Subject::After(base.index),
                text: listed.describe_gap(missing),
            });
        }
    }
    gaps
}

/// Reads every file, and removes the bad ones from the catalog.
fn check_files(store: &Store, catalog: &mut Catalog) -> Vec<Fault> {
    let (id, listed, mut faults) = (catalog.cluster_id, catalog.clone(), Vec::new());
    let mut base_ends = BTreeMap::new();
    for &base in listed.bases.keys() {
        match check_base(store, &listed, base) {
            Ok(last) => base_ends.extend(last.map(|last| (base.index, last.checksum()))),
            Err(error) => {
                catalog.bases.remove(&base);
                faults.push(Fault {
                    subject: Subject::After(base.index),
                    text: format!("{error:#}"),
                });
            }
        }
    }
    let (mut last, mut bad_pieces) = (None::<Entry>, Vec::new());
    for (name, piece) in stored::read_pieces(store, id, listed.pieces.iter().copied().collect()) {
        let previous = last
            .as_ref()
            .filter(|last| (name.first..=name.end.index + 1).contains(&(last.log_id.index + 1)));
        let checked = piece.and_then(|piece| {
            let checksums = piece
                .entries
                .iter()
                .map(|entry| (entry.log_id.index, entry.checksum()));
            let mut checksums = checksums.chain(piece.previous.map(|checksum| (name.first - 1, checksum)));
            let fits_bases =
                checksums.all(|(index, own)| base_ends.get(&index).is_none_or(|base| *base == own));
            let entries = stored::continuation(piece, previous).filter(|_| fits_bases);
            let key = Catalog::piece_key(id, name);
            let mut entries = entries.with_context(|| format!("{store}/{key} has another history"))?;
            entries
                .iter()
                .try_for_each(check_decodable)
                .map(|()| entries.pop())
        });
        match checked {
            Ok(end) => last = end.or(last),
            Err(error) => {
                catalog.pieces.remove(&name);
                bad_pieces.push(Fault {
                    subject: Subject::Piece(name),
                    text: format!("{error:#}"),
                });
            }
        }
    }
    bad_pieces.extend(unexplained_gaps(store, &listed));
    let ranges = catalog.ranges();
    for mut fault in bad_pieces {
        let index = match fault.subject {
            Subject::After(index) => index,
            Subject::Piece(piece) => piece.end.index.saturating_sub(1),
        };
        if let Some(before) = ranges.iter().rfind(|range| range.last.index <= index) {
            fault.text = format!("{}; {}", fault.text, read::last_moment_text(before.last));
        }
        faults.push(fault);
    }
    faults
}
