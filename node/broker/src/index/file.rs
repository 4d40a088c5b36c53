//! The file format of a sealed index segment.
//!
//! ```text
//!   0  magic            8 bytes "WIBERPRT"
//!   8  version u32      4 if checkpoint and delta are packed (`wiber_state::Packer`), otherwise 3
//!  12  group u32        Raft group; group and cluster are the log's stamp
//!  16  cluster u128
//!  32  first_index u64
//!  40  last_index u64
//!  48  last_term u64
//!  56  bytes u64        size of the log entries
//!  64  clock_ms u64     replicated clock after the last entry
//!  72  lengths 4 × u32  checkpoint, delta, ids, tables, in bytes
//!  88  counts 3 × u32   rows of the tables: entries, rejected, runs
//! 100  crc32c 4 × u32   checkpoint, delta, ids, tables
//! 116  weight u64       of all records in the entries
//! 124  crc32c u32       of bytes 0..124
//! 128  checkpoint, delta, ids, tables
//! ```
//!
//! Integers are little-endian. Each section has its own checksum, so that it can be read alone. When a node starts, it
//! reads the deltas and checkpoints since the full checkpoint, and the ids of the newest segments. It reads the tables of a
//! segment only when a reader needs records of that segment.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use wiber_protocol::{
    codec::{DecodeError, Reader},
    ids::LogId,
};
use wiber_state::{
    Checkpoint, Delta, Packer, RememberedId, SavedState, SealedSegment, SegmentChanges, SegmentContents,
    SegmentMeta, Tables,
};
use wiber_storage::{DiskFile, Stamp};

use super::Damage;

const MAGIC: &[u8; 8] = b"WIBERPRT";
/// The version of the format. Segments of another version are rebuilt from the log.
const VERSION: u32 = 3;
const VERSION_PACKED: u32 = 4;
/// The file version that Wiber's first release wrote. Such files can still be read. They have a list of topics instead
/// of the delta section.
const VERSION_WITH_TOPICS: u32 = 2;
const HEADER_BYTES: usize = 128;

/// The decoded header of a segment's file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub meta: SegmentMeta,
    version: u32,
    lengths: [u32; 4],
    counts: [u32; 3],
    checksums: [u32; 4],
}

#[derive(Clone, Copy)]
enum Section {
    Checkpoint = 0,
    Delta = 1,
    Ids = 2,
    Tables = 3,
}

impl Section {
    const NAMES: [&'static str; 4] = ["checkpoint", "delta", "ids", "tables"];
}

/// Encodes the whole file of a segment.
pub(super) fn encode(segment: &SealedSegment, stamp: Stamp, packer: &mut Packer) -> Bytes {
    let (version, [checkpoint, delta]) = if let Some(sections) = packer.pack(segment) {
        (VERSION_PACKED, sections)
    } else {
        let mut delta = BytesMut::new();
        segment.delta.put(&mut delta, segment.after.log_format());
        (VERSION, [segment.after.encode(), delta.freeze()])
    };
    let mut ids = BytesMut::with_capacity(segment.ids.len() * RememberedId::BYTES);
    for id in &segment.ids {
        id.put(&mut ids);
    }
    let tables = segment.contents.tables.bytes();
    let (entries, rejected, runs) = segment.contents.tables.row_counts();
    let sections: [&[u8]; 4] = [&checkpoint, &delta, &ids, tables];
    let size: usize = sections.iter().map(|section| section.len()).sum();
    let mut out = BytesMut::with_capacity(HEADER_BYTES + size);
    out.put_slice(MAGIC);
    out.put_u32_le(version);
    out.put_u32_le(stamp.group);
    out.put_u128_le(stamp.cluster);
    let meta = &segment.meta;
    for word in [
        meta.first_index,
        meta.last.index,
        meta.last.term,
        meta.bytes,
        meta.clock_ms,
    ] {
        out.put_u64_le(word);
    }
    for section in sections {
        out.put_u32_le(length_as_u32(section.len()));
    }
    for count in [entries, rejected, runs] {
        out.put_u32_le(length_as_u32(count));
    }
    for section in sections {
        out.put_u32_le(crc32c::crc32c(section));
    }
    out.put_u64_le(meta.weight);
    out.put_u32_le(crc32c::crc32c(&out));
    for section in sections {
        out.put_slice(section);
    }
    out.freeze()
}

fn length_as_u32(len: usize) -> u32 {
    u32::try_from(len).expect("the sections of a segment are far below 4 GiB")
}

/// Reads the header of `file`. Returns an error if the header is damaged or belongs to another log.
pub(super) fn read_header(file: &dyn DiskFile, stamp: Stamp) -> Result<Header, Damage> {
    let mut bytes = vec![0; HEADER_BYTES];
    file.read_at(&mut bytes, 0)?;
    let mut header = Bytes::from(bytes);
    let expected = (&header[HEADER_BYTES - 4..]).get_u32_le();
    let found = crc32c::crc32c(&header[..HEADER_BYTES - 4]);
    let magic = header.split_to(8);
    if &*magic != MAGIC || expected != found {
        return Err(checksum_mismatch("header", expected, found));
    }
    let version = header.get_u32_le();
    if !(VERSION_WITH_TOPICS..=VERSION_PACKED).contains(&version) {
        return Err(Damage::Bad(DecodeError::Unknown {
            what: "index segment version",
            found: u64::from(version),
        }));
    }
    let (group, cluster) = (header.get_u32_le(), header.get_u128_le());
    if (Stamp { cluster, group }) != stamp {
        return Err(Damage::Foreign);
    }
    let meta = SegmentMeta {
        first_index: header.get_u64_le(),
        last: {
            let index = header.get_u64_le();
            let term = header.get_u64_le();
            LogId { term, index }
        },
        bytes: header.get_u64_le(),
        clock_ms: header.get_u64_le(),
        weight: 0,
    };
    Ok(Header {
        version,
        lengths: std::array::from_fn(|_| header.get_u32_le()),
        counts: std::array::from_fn(|_| header.get_u32_le()),
        checksums: std::array::from_fn(|_| header.get_u32_le()),
        meta: SegmentMeta {
            weight: header.get_u64_le(),
            ..meta
        },
    })
}

impl Header {
    /// Reads the segment's metadata, and the changes that the segment makes to the state `saved`. For a file written by
    /// Wiber's first release, part of the metadata is computed from the file's list of topics.
    pub(super) fn changes(
        &self,
        file: &dyn DiskFile,
        saved: &SavedState,
    ) -> Result<(SegmentMeta, SegmentChanges), Damage> {
        let (checkpoint, delta) = (
            self.section(file, Section::Checkpoint)?,
            self.section(file, Section::Delta)?,
        );
        let mut meta = self.meta.clone();
        let delta = match self.version {
            VERSION_PACKED => return Ok((meta, saved.unpack(checkpoint, delta)?)),
            VERSION_WITH_TOPICS => Delta::from_old_segment(&mut meta, checkpoint.clone(), delta)?,
            _ => Delta::read(&mut Reader::new(delta))?,
        };
        Ok((meta, SegmentChanges::new(Checkpoint::decode(checkpoint)?, delta)))
    }

    /// Checks every section, and returns their size.
    pub(super) fn verify(&self, file: &dyn DiskFile) -> Result<u64, Damage> {
        let sections = [Section::Checkpoint, Section::Delta, Section::Ids, Section::Tables];
        sections
            .into_iter()
            .map(|section| Ok(self.section(file, section)?.len() as u64))
            .sum()
    }

    pub(super) fn ids(&self, file: &dyn DiskFile) -> Result<Vec<RememberedId>, Damage> {
        let mut reader = Reader::new(self.section(file, Section::Ids)?);
        let mut ids = Vec::with_capacity(reader.remaining() / RememberedId::BYTES);
        while reader.remaining() > 0 {
            ids.push(RememberedId::read(&mut reader)?);
        }
        Ok(ids)
    }

    pub(super) fn tables(&self, file: &dyn DiskFile) -> Result<Tables, Damage> {
        let bytes = self.section(file, Section::Tables)?;
        let [entries, rejected, runs] = self.counts.map(|count| count as usize);
        Ok(Tables::new(
            self.meta.first_index,
            (entries, rejected, runs),
            bytes,
        )?)
    }

    /// Reads the tables, and takes their topics from the delta.
    pub(super) fn contents(&self, file: &dyn DiskFile) -> Result<SegmentContents, Damage> {
        let delta = self.section(file, Section::Delta)?;
        let delta = match self.version {
            VERSION_PACKED => Delta::read_packed(delta)?,
            VERSION_WITH_TOPICS => {
                let checkpoint = self.section(file, Section::Checkpoint)?;
                Delta::from_old_segment(&mut self.meta.clone(), checkpoint, delta)?
            }
            _ => Delta::read(&mut Reader::new(delta))?,
        };
        Ok(SegmentContents {
            tables: self.tables(file)?,
            topics: delta.listed_topics()?,
        })
    }

    fn section(&self, file: &dyn DiskFile, section: Section) -> Result<Bytes, Damage> {
        let at = section as usize;
        let before: u64 = self.lengths[..at].iter().map(|len| u64::from(*len)).sum();
        let position = HEADER_BYTES as u64 + before;
        let len = u64::from(self.lengths[at]);
        // Check the file's size, because the file may be truncated even though its header is valid.
        if position + len > file.size_bytes()? {
            return Err(Damage::Bad(DecodeError::Short {
                what: Section::NAMES[at],
                need: self.lengths[at] as usize,
                have: 0,
            }));
        }
        let mut bytes = vec![0; self.lengths[at] as usize];
        file.read_at(&mut bytes, position)?;
        let found = crc32c::crc32c(&bytes);
        if found != self.checksums[at] {
            return Err(checksum_mismatch(Section::NAMES[at], self.checksums[at], found));
        }
        Ok(bytes.into())
    }
}

pub(super) fn checksum_mismatch(what: &'static str, expected: u32, found: u32) -> Damage {
    Damage::Bad(DecodeError::Checksum {
        what,
        expected,
        found,
    })
}
