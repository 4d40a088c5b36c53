//! Binary encoding and decoding for log entries, records and node-to-node frames.
//!
//! Fixed-size integers are little-endian. Counts, lengths and list indexes are LEB128 varints. Whatever the bytes
//! contain, decoding never panics, and never allocates memory for more list items than the input has bytes.

mod wire;

use bytes::{Buf, BufMut, Bytes, BytesMut};

pub use self::wire::{Compact, Fixed, Variants, Wire};

/// An error in encoded bytes. `what` names the field that could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("{what}: needs {need} bytes, {have} left")]
    Short {
        what: &'static str,
        need: usize,
        have: usize,
    },
    #[error("{what}: unknown value {found}, possibly from a newer version")]
    Unknown { what: &'static str, found: u64 },
    #[error("{what}: {found} is over the limit of {limit}")]
    TooLarge {
        what: &'static str,
        found: u64,
        limit: u64,
    },
    #[error("{what}: not UTF-8")]
    NotUtf8 { what: &'static str },
    #[error("{what}: checksum is {found:08x}, expected {expected:08x}")]
    Checksum {
        what: &'static str,
        expected: u32,
        found: u32,
    },
    #[error("{what}: {left} unexpected bytes at the end")]
    Trailing { what: &'static str, left: usize },
}

impl DecodeError {
    pub fn unknown(what: &'static str, found: impl Into<u64>) -> Self {
        Self::Unknown {
            what,
            found: found.into(),
        }
    }
}

/// Decodes fields from the front of a byte buffer. Returned slices share the buffer's memory.
#[derive(Clone, Debug)]
pub struct Reader {
    buf: Bytes,
}

impl Reader {
    #[inline]
    pub fn new(buf: Bytes) -> Self {
        Self { buf }
    }

    pub(crate) fn starts_with(&self, prefix: &[u8]) -> bool {
        self.buf.starts_with(prefix)
    }

    pub fn remaining(&self) -> usize {
        self.buf.len()
    }

    /// Returns an error unless at least `len` bytes remain.
    #[inline]
    fn ensure_remaining(&self, what: &'static str, len: usize) -> Result<(), DecodeError> {
        let have = self.buf.len();
        if len > have {
            return Err(DecodeError::Short {
                what,
                need: len,
                have,
            });
        }
        Ok(())
    }

    /// Returns the next `len` bytes. The slice shares the input's memory.
    #[inline]
    pub fn take(&mut self, what: &'static str, len: usize) -> Result<Bytes, DecodeError> {
        self.ensure_remaining(what, len)?;
        Ok(self.buf.split_to(len))
    }

    /// Like [`Self::take`], but appends the bytes to `out`.
    #[inline]
    pub fn copy_to(&mut self, what: &'static str, len: usize, out: &mut Vec<u8>) -> Result<(), DecodeError> {
        self.ensure_remaining(what, len)?;
        out.extend_from_slice(&self.buf[..len]);
        self.buf.advance(len);
        Ok(())
    }

    #[inline]
    pub fn skip(&mut self, what: &'static str, len: usize) -> Result<(), DecodeError> {
        self.ensure_remaining(what, len)?;
        self.buf.advance(len);
        Ok(())
    }

    // Reads one byte. The integer readers do not call `take`, because creating its slices would take most of the
    // decoding time.

    #[inline]
    pub fn u8(&mut self, what: &'static str) -> Result<u8, DecodeError> {
        self.ensure_remaining(what, 1)?;
        Ok(self.buf.get_u8())
    }

    pub fn u16(&mut self, what: &'static str) -> Result<u16, DecodeError> {
        self.ensure_remaining(what, 2)?;
        Ok(self.buf.get_u16_le())
    }

    pub fn u32(&mut self, what: &'static str) -> Result<u32, DecodeError> {
        self.ensure_remaining(what, 4)?;
        Ok(self.buf.get_u32_le())
    }

    pub fn u64(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        self.ensure_remaining(what, 8)?;
        Ok(self.buf.get_u64_le())
    }

    pub fn u128(&mut self, what: &'static str) -> Result<u128, DecodeError> {
        self.ensure_remaining(what, 16)?;
        Ok(self.buf.get_u128_le())
    }

    /// Reads a byte that is 0 (false) or 1 (true).
    pub fn flag(&mut self, what: &'static str) -> Result<bool, DecodeError> {
        match self.u8(what)? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(DecodeError::unknown(what, other)),
        }
    }

    /// Reads one byte as an index into `all`, and returns that item. `all` is typically the list of variants of an enum
    /// without fields.
    pub fn variant<T: Copy>(&mut self, what: &'static str, all: &[T]) -> Result<T, DecodeError> {
        let tag = self.u8(what)?;
        all.get(usize::from(tag))
            .copied()
            .ok_or(DecodeError::unknown(what, tag))
    }

    /// Reads an unsigned LEB128 integer of at most 64 bits.
    #[inline(always)]
    #[expect(
        clippy::inline_always,
        reason = "the call would take longer than reading one byte"
    )]
    pub fn varint(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        match self.buf.first() {
            Some(&byte @ ..0x80) => {
                self.buf.advance(1);
                Ok(byte.into())
            }
            _ => self.long_varint(what),
        }
    }

    #[inline(never)]
    fn long_varint(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        let mut value = 0_u64;
        for (at, shift) in (0..64).step_by(7).enumerate() {
            let Some(&byte) = self.buf.get(at) else {
                return Err(DecodeError::Short {
                    what,
                    need: 1,
                    have: 0,
                });
            };
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                break;
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                self.buf.advance(at + 1);
                return Ok(value);
            }
        }
        Err(DecodeError::TooLarge {
            what,
            found: u64::MAX,
            limit: u64::MAX,
        })
    }

    /// Reads the number of items in a list. Each item needs at least one byte, so a number above the count of remaining
    /// bytes is an error. Without this check, corrupt input could cause a large allocation.
    #[inline]
    pub fn count(&mut self, what: &'static str) -> Result<usize, DecodeError> {
        let found = self.varint(what)?;
        let limit = self.buf.len() as u64;
        if found > limit {
            return Err(DecodeError::TooLarge { what, found, limit });
        }
        usize::try_from(found).map_err(|_| DecodeError::TooLarge { what, found, limit })
    }

    /// Reads a varint length and then that many bytes. The returned slice shares the input's memory.
    #[inline]
    pub fn bytes(&mut self, what: &'static str) -> Result<Bytes, DecodeError> {
        let len = self.count(what)?;
        self.take(what, len)
    }

    /// Reads a varint length and then a UTF-8 string of that many bytes.
    pub fn string(&mut self, what: &'static str) -> Result<String, DecodeError> {
        self.text_as(what)
    }

    /// Like [`Self::string`], but returns any type that can be built from a `&str`. Allocates only once.
    #[inline]
    pub(crate) fn text_as<T: for<'a> From<&'a str>>(&mut self, what: &'static str) -> Result<T, DecodeError> {
        let len = self.count(what)?;
        self.ensure_remaining(what, len)?;
        let text = std::str::from_utf8(&self.buf[..len])
            .map(T::from)
            .map_err(|_| DecodeError::NotUtf8 { what })?;
        self.buf.advance(len);
        Ok(text)
    }

    pub fn varint_u32(&mut self, what: &'static str) -> Result<u32, DecodeError> {
        let found = self.varint(what)?;
        u32::try_from(found).map_err(|_| DecodeError::TooLarge {
            what,
            found,
            limit: u64::from(u32::MAX),
        })
    }

    /// Reads what [`put_option`] wrote.
    pub fn option(&mut self, what: &'static str) -> Result<Option<u64>, DecodeError> {
        self.flag(what)?.then(|| self.varint(what)).transpose()
    }

    /// Reads what [`put_optional_text`] wrote.
    pub fn optional_text(&mut self, what: &'static str) -> Result<Option<String>, DecodeError> {
        self.flag(what)?.then(|| self.string(what)).transpose()
    }

    /// Reads a count, and then that many items.
    pub fn list<T>(
        &mut self,
        what: &'static str,
        mut read: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let count = self.count(what)?;
        let mut list = Vec::with_capacity(count.min(1024));
        for _ in 0..count {
            list.push(read(self)?);
        }
        Ok(list)
    }

    /// Returns all remaining bytes. They share the input's memory.
    pub fn rest(self) -> Bytes {
        self.buf
    }

    /// Returns an error if bytes remain.
    pub fn finish(self, what: &'static str) -> Result<(), DecodeError> {
        match self.buf.len() {
            0 => Ok(()),
            left => Err(DecodeError::Trailing { what, left }),
        }
    }
}

/// Appends `value` as an unsigned LEB128 integer.
#[inline]
pub fn put_varint(out: &mut BytesMut, mut value: u64) {
    loop {
        let [low, ..] = value.to_le_bytes();
        value >>= 7;
        if value == 0 {
            out.put_u8(low & 0x7f);
            return;
        }
        out.put_u8(low | 0x80);
    }
}

/// Appends each number as a varint.
pub fn put_varints(out: &mut BytesMut, numbers: &[u64]) {
    for number in numbers {
        put_varint(out, *number);
    }
}

/// Returns the number of bytes that [`put_varint`] writes for `value`.
pub fn varint_len(value: u64) -> usize {
    let bits = 64 - (value | 1).leading_zeros() as usize;
    bits.div_ceil(7)
}

/// Appends the varint length of `bytes`, then `bytes`.
#[inline]
pub fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.put_slice(bytes);
}

/// Writes a flag that says whether `value` is present. If so, writes the number as a varint after the flag.
pub fn put_option(out: &mut BytesMut, value: Option<u64>) {
    out.put_u8(u8::from(value.is_some()));
    if let Some(value) = value {
        put_varint(out, value);
    }
}

/// Writes a flag that says whether `text` is present. If so, writes its length and its bytes after the flag.
pub fn put_optional_text(out: &mut BytesMut, text: Option<&str>) {
    out.put_u8(u8::from(text.is_some()));
    if let Some(text) = text {
        put_bytes(out, text.as_bytes());
    }
}

/// Maps a signed integer to an unsigned one, so that values near zero have short varints.
pub fn zigzag(value: i64) -> u64 {
    (value.cast_unsigned() << 1) ^ (value >> 63).cast_unsigned()
}

/// Reverses [`zigzag`].
pub fn unzigzag(value: u64) -> i64 {
    (value >> 1).cast_signed() ^ -(value & 1).cast_signed()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_varint_decodes_to_itself(value: u64) {
            let mut out = BytesMut::new();
            put_varint(&mut out, value);
            prop_assert_eq!(out.len(), varint_len(value));
            let mut reader = Reader::new(out.freeze());
            prop_assert_eq!(reader.varint("v"), Ok(value));
            prop_assert_eq!(reader.remaining(), 0);
        }

        #[test]
        fn zigzag_is_invertible(value: i64) {
            prop_assert_eq!(unzigzag(zigzag(value)), value);
        }
    }

    #[test]
    fn a_varint_of_more_than_64_bits_is_refused() {
        let mut reader = Reader::new(Bytes::from_static(&[0xff; 11]));
        assert!(matches!(reader.varint("v"), Err(DecodeError::TooLarge { .. })));
    }

    #[test]
    fn a_count_never_exceeds_the_bytes_that_are_left() {
        let mut reader = Reader::new(Bytes::from_static(&[0x7f, 0, 0]));
        assert_eq!(
            reader.count("c"),
            Err(DecodeError::TooLarge {
                what: "c",
                found: 127,
                limit: 2
            })
        );
    }
}
