//! Encodes a byte string as a patch against its previous version. The writer needs only a small [`Signature`] of that
//! version.
//!
//! Both versions are split into blocks at content-defined boundaries, as in Muthitacharoen and others, "A Low-bandwidth
//! Network File System" (2001). So an insertion changes only the block around it, and the patch copies all other
//! blocks. In the layout below, `·` separates fields and `{ }*` repeats. Each repetition has literal new bytes, and
//! then the range to copy from the previous version.
//!
//! ```text
//! patch = length · crc32c u32 · { new bytes · start · length }*
//! ```

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hasher as _},
    ops::Range,
};

use bytes::{BufMut, Bytes, BytesMut};
use wiber_protocol::codec::{DecodeError, Reader, put_bytes, put_varint, put_varints};

const MIN_BLOCK_BYTES: usize = 64;
const MAX_BLOCK_BYTES: usize = 2_048;
/// Sets the block boundaries: a block ends wherever the top `BOUNDARY_BITS` bits of the rolling hash are all zero.
const BOUNDARY_BITS: u32 = 7;

/// Summarizes one version of a byte string as `(hash, start position)` for each block. A signature takes less than a
/// tenth of the string's size.
#[derive(Default)]
pub(super) struct Signature(Vec<(u64, usize)>);

impl Signature {
    /// Returns whether the signature has so few blocks that keeping it for the next patch is not worth the memory.
    pub(super) fn is_small(&self) -> bool {
        self.0.len() < 4
    }
}

fn blocks(bytes: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let (mut start, mut rolling) = (0, 0_u64);
    bytes.iter().enumerate().filter_map(move |(at, byte)| {
        let mixed = (u64::from(*byte) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        rolling = (rolling << 1).wrapping_add(mixed ^ mixed.rotate_left(29));
        let len = at + 1 - start;
        let is_end = len >= MIN_BLOCK_BYTES && rolling.leading_zeros() >= BOUNDARY_BITS;
        (is_end || len == MAX_BLOCK_BYTES || at + 1 == bytes.len())
            .then(|| std::mem::replace(&mut start, at + 1)..at + 1)
    })
}

/// Writes a patch that turns the previous version into `bytes`. `previous` is the signature of the previous version.
/// Returns the signature of `bytes`.
pub(super) fn put(out: &mut BytesMut, previous: &Signature, bytes: &[u8]) -> Signature {
    put_varint(out, bytes.len() as u64);
    out.put_u32_le(crc32c::crc32c(bytes));
    let known: HashMap<u64, usize> = (previous.0.iter().enumerate().rev())
        .map(|(at, (hash, _))| (*hash, at))
        .collect();
    let mut put_step = |new: Range<usize>, copied: Range<usize>| {
        put_bytes(out, &bytes[new]);
        put_varints(out, &[copied.start as u64, copied.len() as u64]);
    };
    let (mut signature, mut new, mut copied, mut following) = (Vec::new(), 0..0, 0..0, 0);
    for block in blocks(bytes) {
        let mut hasher = DefaultHasher::new();
        hasher.write(&bytes[block.clone()]);
        let hash = hasher.finish();
        signature.push((hash, block.start));
        // Several blocks of the previous version can have this hash. Prefer the block right after the range that is
        // being copied, so that the range just grows.
        let follows = previous.0.get(following).is_some_and(|(next, _)| *next == hash);
        let found = follows.then_some(following).or_else(|| known.get(&hash).copied());
        if !copied.is_empty() && !follows {
            put_step(new, copied);
            (new, copied) = (block.start..block.start, 0..0);
        }
        if let Some(at) = found {
            let start = previous.0[at].1;
            copied = if copied.is_empty() { start } else { copied.start }..start + block.len();
            following = at + 1;
        } else {
            new.end = block.end;
        }
    }
    if !bytes.is_empty() {
        put_step(new, copied);
    }
    signature.shrink_to_fit();
    Signature(signature)
}

/// Reads a patch and returns the new version. `previous` supplies the previous version, and is called only if the patch
/// copies from it. Fails if the patch was made against a different version.
pub(super) fn read(reader: &mut Reader, previous: impl Fn() -> Bytes) -> Result<Bytes, DecodeError> {
    let (len, expected) = (
        reader.varint_u32("patch length")? as usize,
        reader.u32("patch checksum")?,
    );
    let (mut out, mut base) = (BytesMut::with_capacity(len), None);
    while out.len() < len {
        out.put_slice(&reader.bytes("new bytes")?);
        let start = reader.varint_u32("copied start")? as usize;
        let end = start + reader.varint_u32("copied length")? as usize;
        if start < end {
            let base: &Bytes = base.get_or_insert_with(&previous);
            out.put_slice(base.get(start..end).ok_or(DecodeError::Short {
                what: "patched bytes",
                need: end,
                have: base.len(),
            })?);
        }
    }
    match crc32c::crc32c(&out) {
        found if found == expected => Ok(out.freeze()),
        found => Err(DecodeError::Checksum {
            what: "patched bytes",
            expected,
            found,
        }),
    }
}

/// Passes over a patch.
pub(super) fn skip(reader: &mut Reader) -> Result<(), DecodeError> {
    let len = reader.varint("patch length")?;
    reader.u32("patch checksum")?;
    let mut passed = 0;
    while passed < len {
        passed += reader.bytes("new bytes")?.len() as u64;
        reader.varint("copied start")?;
        passed += u64::from(reader.varint_u32("copied length")?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbered_job_text(count: u64) -> Vec<u8> {
        (0..count)
            .flat_map(|number| format!("job {number};").into_bytes())
            .collect()
    }

    fn patch(old: &[u8], new: &[u8]) -> Bytes {
        let (signature, mut out) = (
            put(&mut BytesMut::new(), &Signature::default(), old),
            BytesMut::new(),
        );
        put(&mut out, &signature, new);
        out.freeze()
    }

    fn apply(patch: Bytes, old: &[u8]) -> Result<Bytes, DecodeError> {
        let mut reader = Reader::new(patch);
        let new = read(&mut reader, || Bytes::copy_from_slice(old))?;
        reader.finish("patch").map(|()| new)
    }

    #[test]
    fn a_patch_has_the_size_of_the_change() {
        for old in [numbered_job_text(50_000), vec![7; 500_000]] {
            let mut new = old[10..].to_vec();
            new.splice(200_000..200_003, *b"something longer");
            new.extend(b"the end");
            let patch = patch(&old, &new);
            assert!(patch.len() < 4 * MAX_BLOCK_BYTES, "{}", patch.len());
            assert_eq!(apply(patch, &old).unwrap(), new);
        }
    }

    #[test]
    fn any_version_can_follow_any_other() {
        let (head, tail) = (numbered_job_text(300), numbered_job_text(900)[5_000..].to_vec());
        let versions = [
            vec![],
            vec![1],
            [&head[..], &tail].concat(),
            [&tail[..], &head].concat(),
            head,
        ];
        for old in &versions {
            for new in &versions {
                assert_eq!(apply(patch(old, new), old).unwrap(), new);
            }
        }
    }

    #[test]
    fn a_patch_for_another_version_is_refused() {
        let (old, mut other) = (numbered_job_text(1_000), numbered_job_text(1_000));
        other[4_000] ^= 1;
        assert!(apply(patch(&old, &old), &other).is_err());
        assert!(apply(patch(&old, &old), &[]).is_err());
    }
}
