//! The encoding of the changes to a table. All numbers are varints.
//!
//! ```text
//! table = sweep_offset option · count · { removed offset }* · count · { row }*
//! row = offset · log_index · clock_ms      each as the difference to the previous row
//!     · ttl_ms · bytes · 2 × life + ends_key · key option
//! ```

use bytes::{BufMut, BytesMut};
use wiber_protocol::{
    codec::{DecodeError, Reader, put_option, put_optional_text, put_varint},
    stream_op::Life,
};

use super::{Row, Table};
use crate::mutant::{self, Mutant};

impl Table {
    /// Writes the changes since [`Self::mark_saved`], or all rows if `is_whole`.
    pub(crate) fn put(&self, out: &mut BytesMut, is_whole: bool) {
        put_option(out, self.sweep_offset);
        let first = if is_whole { 0 } else { self.saved_offset + 1 };
        let omits_removed = is_whole || mutant::is_broken(Mutant::GapsNotInCheckpoint);
        let removed: &[u64] = if omits_removed { &[] } else { &self.removed };
        put_varint(out, removed.len() as u64);
        for offset in removed {
            put_varint(out, *offset);
        }
        put_varint(out, self.count(first..u64::MAX));
        let mut previous = [0; 3];
        for row in self.starting_at(first) {
            for (previous, number) in previous.iter_mut().zip([row.offset, row.log_index, row.clock_ms]) {
                put_varint(out, number.wrapping_sub(std::mem::replace(previous, number)));
            }
            put_varint(out, row.ttl_ms);
            put_varint(out, row.bytes.into());
            out.put_u8((row.life as u8) << 1 | u8::from(row.ends_key));
            put_optional_text(out, row.key.as_deref());
        }
    }

    pub(crate) fn mark_saved(&mut self, high_watermark: u64) {
        self.saved_offset = high_watermark;
        self.removed = Vec::new();
    }

    /// Applies the changes that [`Self::put`] wrote. Keys and expiries are found only after [`Self::build_lookup`].
    pub(crate) fn read_changes(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        self.sweep_offset = reader.option("sweep offset")?;
        for _ in 0..reader.count("removed rows")? {
            self.take(reader.varint("removed row")?);
        }
        let mut rising = [0_u64; 3];
        for _ in 0..reader.count("rows")? {
            for number in &mut rising {
                *number = number.wrapping_add(reader.varint("row position")?);
            }
            let [offset, log_index, clock_ms] = rising;
            let (ttl_ms, bytes) = (
                reader.varint("row time to live")?,
                reader.varint_u32("row bytes")?,
            );
            let kind = reader.u8("row kind")?;
            self.push_row(Row {
                offset,
                log_index,
                clock_ms,
                ttl_ms,
                bytes,
                ends_key: kind & 1 == 1,
                life: *Life::ALL
                    .get(usize::from(kind >> 1))
                    .ok_or(DecodeError::unknown("row kind", kind))?,
                key: reader.optional_text("row key")?.map(Into::into),
            });
        }
        Ok(())
    }

    pub(crate) fn build_lookup(&mut self) {
        for row in self.rows.iter_mut() {
            self.lookup.add(row);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_corrected_date_of_a_saved_row_outlives_a_restart() {
        let (mut table, mut restored, mut saved) = (Table::default(), Table::default(), BytesMut::new());
        for (offset, life) in (1..).zip([Life::Lasting, Life::Plain, Life::Lasting]) {
            table.push(Row {
                offset,
                log_index: offset,
                clock_ms: 900,
                ttl_ms: 0,
                bytes: 1,
                key: None,
                ends_key: false,
                life,
            });
        }
        table.put(&mut saved, false);
        table.mark_saved(3);
        table.redate(2, |_, _| 5);
        table.put(&mut saved, false);
        let mut reader = Reader::new(saved.freeze());
        (0..2).for_each(|_| restored.read_changes(&mut reader).unwrap());
        assert!(restored.starting_at(0).eq(table.starting_at(0)));
        assert_eq!(
            restored.first_mortal().map(|row| (row.offset, row.clock_ms)),
            Some((2, 5))
        );
    }
}
