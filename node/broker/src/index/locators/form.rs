//! The file format of a locator: a hash table from a topic and an offset to the record's place in the log.
//!
//! ```text
//! file   = head_bytes: u32 · crc32c of head: u32 · head · { slot }* · { bucket }*
//! head   = version · first_index · last_index · last_position · log_hash · buckets · node_count · { node: bytes }*
//! slot   = start of the bucket, behind the slots: u32 · its length: u32 · its crc32c: u32
//! bucket = { row }*
//! row    = tag: u32 · crc32c: u32 · offset · index - first_index · position · start · length · lamport_gain
//!        · term · index - address · node
//! ```
//!
//! Fields without a type are varints.
//!
//! Topic names are not stored. Instead, a salted hash of the name chooses the bucket, provides the row's `tag`, and
//! seeds the record's checksum. So another topic's row is accepted by mistake only if both the tag and the checksum
//! collide, which is 64 bits.

use std::{io, ops::Range, sync::Arc};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use wiber_protocol::{
    codec::{DecodeError, Reader, put_bytes, put_varints},
    ids::LogId,
};
use wiber_storage::{DiskFile, FramePosition};

use crate::index::{Damage, file::checksum_mismatch};

const VERSION: u64 = 1;
const PREFIX_BYTES: u32 = 8;
const SLOT_BYTES: u32 = 12;
const ROW_VARINTS: usize = 9;
/// The number of consecutive offsets of a topic that share a bucket.
const BLOCK_OFFSETS: u64 = 64;
/// The average number of rows in a bucket.
const BUCKET_ROWS: usize = 16;

/// The salted hash of a topic's name within one locator file.
#[derive(Clone, Copy)]
pub(crate) struct TopicHash {
    pub tag: u32,
    bucket: u32,
    checksum: u32,
}

impl TopicHash {
    /// Returns the checksum of one of the topic's encoded records.
    pub(crate) fn checksum(self, record: &[u8]) -> u32 {
        crc32c::crc32c_append(self.checksum, record)
    }

    #[expect(clippy::cast_possible_truncation, reason = "it is a hash")]
    fn block_hash(self, offset: u64) -> u32 {
        self.bucket.wrapping_add((offset / BLOCK_OFFSETS) as u32)
    }
}

/// Where a record is stored in the log, and the metadata that a reader needs in addition to the record's bytes.
pub(crate) struct Row {
    pub offset: u64,
    /// `place` is the position of the log entry that currently holds the record. `bytes` is the record's byte range
    /// within that entry.
    pub place: FramePosition,
    pub bytes: Range<usize>,
    pub checksum: u32,
    /// Add this to the Lamport time that is encoded in the record to get the record's final Lamport time.
    pub lamport_gain: u64,
    /// The log entry that originally held the record.
    pub origin: LogId,
    /// The position of the record's node in [`Locator::nodes`].
    pub node: usize,
}

/// The header of a locator file. Such a file says where each record is stored within a range of log entries.
#[derive(Default)]
pub(crate) struct Locator {
    pub first_index: u64,
    pub last: FramePosition,
    /// The hash of the log up to the entry `last`. Comparing it with the log's own hash detects a locator file from a
    /// different log. It also salts all hashes in the file.
    pub log_hash: u64,
    pub nodes: Vec<Arc<str>>,
    pub file_bytes: u64,
    buckets: u32,
    head_bytes: u32,
}

impl Locator {
    pub(crate) fn is_empty(&self) -> bool {
        self.buckets == 0
    }

    /// Hashes a topic. `created_index` distinguishes the topic from a deleted topic with the same name.
    pub(crate) fn hash(&self, topic: &str, created_index: u64) -> TopicHash {
        let mut key = [0; blake3::KEY_LEN];
        key[..8].copy_from_slice(&self.log_hash.to_le_bytes());
        key[8..16].copy_from_slice(&created_index.to_le_bytes());
        let hash = blake3::keyed_hash(&key, topic.as_bytes());
        let mut words = &hash.as_bytes()[..];
        TopicHash {
            tag: words.get_u32_le(),
            bucket: words.get_u32_le(),
            checksum: words.get_u32_le(),
        }
    }

    pub(super) fn read(file: &dyn DiskFile) -> Result<Self, Damage> {
        let file_bytes = file.size_bytes()?;
        let mut prefix = read_part(file, file_bytes, 0, PREFIX_BYTES)?;
        let head_bytes = prefix.get_u32_le();
        let head = read_part(file, file_bytes, PREFIX_BYTES.into(), head_bytes)?;
        verify("head", prefix.get_u32_le(), crc32c::crc32c(&head))?;
        let mut reader = Reader::new(head);
        match reader.varint("version")? {
            VERSION => {}
            other => return Err(DecodeError::unknown("version", other).into()),
        }
        Ok(Self {
            first_index: reader.varint("first index")?,
            last: FramePosition {
                index: reader.varint("last index")?,
                position: reader.varint("last position")?,
            },
            log_hash: reader.varint("log hash")?,
            buckets: reader.varint_u32("buckets")?,
            nodes: reader.list("nodes", |reader| Ok(reader.string("node")?.into()))?,
            file_bytes,
            head_bytes,
        })
    }

    /// Reads the bucket that `offset` hashes to, and returns the topic's rows at or after `offset`, sorted by offset.
    /// The result includes the row of `offset` if the file has it. The locator must not be empty.
    pub(super) fn rows(
        &self,
        file: &dyn DiskFile,
        topic: TopicHash,
        offset: u64,
    ) -> Result<Vec<Row>, Damage> {
        let slot_at = |bucket: u32| u64::from(PREFIX_BYTES + self.head_bytes + bucket * SLOT_BYTES);
        let bucket = topic.block_hash(offset) % self.buckets;
        let mut slot = read_part(file, self.file_bytes, slot_at(bucket), SLOT_BYTES)?;
        let start = slot_at(self.buckets) + u64::from(slot.get_u32_le());
        let bytes = read_part(file, self.file_bytes, start, slot.get_u32_le())?;
        verify("bucket", slot.get_u32_le(), self.bucket_checksum(bucket, &bytes))?;
        let (mut reader, mut rows) = (Reader::new(bytes.clone()), Vec::new());
        while reader.remaining() > 0 {
            if reader.u32("tag")? == topic.tag {
                rows.extend(Some(self.read_row(&mut reader)?).filter(|row| row.offset >= offset));
            } else {
                reader.skip("row", row_bytes(&bytes[bytes.len() - reader.remaining()..]))?;
            }
        }
        rows.sort_by_key(|row| row.offset);
        // Keep one row per offset. A record can have two rows: one for its original entry, and one for the copy that
        // log cleaning made.
        rows.dedup_by_key(|row| row.offset);
        Ok(rows)
    }

    /// Returns a bucket's checksum. It is seeded with the log hash and the bucket number, so it also detects a bucket from
    /// another file or slot, and a zero-filled slot.
    #[expect(clippy::cast_possible_truncation, reason = "it is a hash")]
    fn bucket_checksum(&self, bucket: u32, bytes: &[u8]) -> u32 {
        crc32c::crc32c_append(self.log_hash as u32 ^ bucket, bytes)
    }

    fn read_row(&self, reader: &mut Reader) -> Result<Row, DecodeError> {
        let (checksum, offset) = (reader.u32("checksum")?, reader.varint("offset")?);
        let index = self.first_index.wrapping_add(reader.varint("entry")?);
        let position = reader.varint("position")?;
        let start = reader.varint_u32("start")? as usize;
        Ok(Row {
            offset,
            checksum,
            place: FramePosition { index, position },
            bytes: start..start + reader.varint_u32("length")? as usize,
            lamport_gain: reader.varint("Lamport time")?,
            origin: LogId {
                term: reader.varint("term")?,
                index: index.wrapping_sub(reader.varint("address")?),
            },
            node: reader.varint_u32("node")? as usize,
        })
    }
}

/// A locator file that is being built in memory. It takes about 45 bytes for each row.
pub(crate) struct LocatorDraft {
    pub locator: Locator,
    encoded: BytesMut,
    rows: Vec<EncodedRow>,
    /// The position in `rows` at which the current index segment begins.
    segment_start: usize,
}

struct EncodedRow {
    tag: u32,
    bucket: u32,
    bytes: Range<u32>,
}

impl LocatorDraft {
    pub(crate) fn new(first_index: u64, last: FramePosition, log_hash: u64) -> Self {
        Self {
            locator: Locator {
                first_index,
                last,
                log_hash,
                ..Locator::default()
            },
            encoded: BytesMut::new(),
            rows: Vec::new(),
            segment_start: 0,
        }
    }

    /// Returns the position of `name` in the locator's list of nodes, for [`Row::node`]. Adds the name if it is new.
    pub(crate) fn node_number(&mut self, name: &Arc<str>) -> usize {
        let nodes = &mut self.locator.nodes;
        nodes.iter().position(|known| known == name).unwrap_or_else(|| {
            nodes.push(name.clone());
            nodes.len() - 1
        })
    }

    pub(crate) fn add(&mut self, topic: TopicHash, row: &Row) {
        let (start, out) = (length_as_u32(self.encoded.len()), &mut self.encoded);
        out.put_u32_le(row.checksum);
        let numbers: [u64; ROW_VARINTS] = [
            row.offset,
            row.place.index - self.locator.first_index,
            row.place.position,
            row.bytes.start as u64,
            row.bytes.len() as u64,
            row.lamport_gain,
            row.origin.term,
            row.place.index.wrapping_sub(row.origin.index),
            row.node as u64,
        ];
        put_varints(out, &numbers);
        self.rows.push(EncodedRow {
            tag: topic.tag,
            bucket: topic.block_hash(row.offset),
            bytes: start..length_as_u32(out.len()),
        });
    }

    /// Ends an index segment, and removes its rows of the topics with these tags, which must be sorted.
    pub(crate) fn end_segment(&mut self, omitted_tags: &[u32]) {
        let is_omitted = |row: &mut EncodedRow| omitted_tags.binary_search(&row.tag).is_ok();
        self.rows
            .extract_if(self.segment_start.., is_omitted)
            .for_each(drop);
        self.segment_start = self.rows.len();
    }

    /// Returns the file's header, and the bytes of the whole file.
    pub(super) fn encode(self) -> (Locator, BytesMut) {
        let Self {
            mut locator,
            encoded,
            mut rows,
            ..
        } = self;
        locator.buckets = length_as_u32(rows.len().div_ceil(BUCKET_ROWS));
        for row in &mut rows {
            row.bucket %= locator.buckets;
        }
        rows.sort_unstable_by_key(|row| row.bucket);
        let head = encode_head(&locator);
        locator.head_bytes = length_as_u32(head.len());
        let slots_start = PREFIX_BYTES as usize + head.len();
        let slots_end = slots_start + (locator.buckets * SLOT_BYTES) as usize;
        let mut out = BytesMut::with_capacity(slots_end + encoded.len() + rows.len() * size_of::<u32>());
        out.put_u32_le(locator.head_bytes);
        out.put_u32_le(crc32c::crc32c(&head));
        out.put_slice(&head);
        out.resize(slots_end, 0);
        let mut rows = rows.iter().peekable();
        for bucket in 0..locator.buckets {
            let start = out.len();
            while let Some(row) = rows.next_if(|row| row.bucket == bucket) {
                out.put_u32_le(row.tag);
                out.put_slice(&encoded[row.bytes.start as usize..row.bytes.end as usize]);
            }
            let (len, checksum) = (out.len() - start, locator.bucket_checksum(bucket, &out[start..]));
            let mut slot = &mut out[slots_start + (bucket * SLOT_BYTES) as usize..];
            for word in [length_as_u32(start - slots_end), length_as_u32(len), checksum] {
                slot.put_u32_le(word);
            }
        }
        locator.file_bytes = out.len() as u64;
        (locator, out)
    }
}

/// Returns the length of a row without decoding it. `bytes` begins after the row's tag. For an incomplete row, the result
/// exceeds the length of `bytes`.
fn row_bytes(bytes: &[u8]) -> usize {
    let (mut end, mut varints) = (size_of::<u32>(), 0);
    while varints < ROW_VARINTS {
        varints += usize::from(bytes.get(end).is_none_or(|byte| *byte < 0x80));
        end += 1;
    }
    end
}

fn encode_head(locator: &Locator) -> BytesMut {
    let (mut head, last) = (BytesMut::new(), locator.last);
    put_varints(
        &mut head,
        &[VERSION, locator.first_index, last.index, last.position],
    );
    put_varints(
        &mut head,
        &[
            locator.log_hash,
            locator.buckets.into(),
            locator.nodes.len() as u64,
        ],
    );
    for node in &locator.nodes {
        put_bytes(&mut head, node.as_bytes());
    }
    head
}

fn length_as_u32(len: usize) -> u32 {
    u32::try_from(len).expect("a locator covers about as much as a full index segment, far below 4 GiB")
}

/// Reads `len` bytes of `file` at `position`. Checks `len` against the file's size before allocating, because `len` may
/// come from damaged data.
fn read_part(file: &dyn DiskFile, file_bytes: u64, position: u64, len: u32) -> io::Result<Bytes> {
    if position + u64::from(len) > file_bytes {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let mut bytes = vec![0; len as usize];
    file.read_at(&mut bytes, position)?;
    Ok(bytes.into())
}

fn verify(what: &'static str, expected: u32, found: u32) -> Result<(), Damage> {
    if expected == found {
        Ok(())
    } else {
        Err(checksum_mismatch(what, expected, found))
    }
}
