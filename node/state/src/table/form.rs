//! The encoding of the changes to a table. All numbers are varints. Below, `·` separates consecutive fields, `|`
//! separates alternatives, and `{ x }*` repeats `x` as often as the preceding `count` says.
//!
//! ```text
//! table = sweep_offset option · count · { removed offset }* · count · { row }*
//! row = offset · log_index · clock_ms      each as the difference to the previous row
//!     · ttl_ms · bytes · 256 × terms + 8 × is_light + 2 × life + ends_key · key
//!     | 0 · bytes · key                    a light row with the next offset, and otherwise like the previous one
//! key = 0 | 1 · text | 2 + n               none, a text, or the text number n of this table
//! ```
//!
//! Light rows (`Row::is_light`) exist from log format 3 on. Only they use the two short forms: the row that begins with
//! 0, and the key `2 + n`. `terms` (a job's `DeliveryTerms`) exist from log format 5 on.

use std::collections::HashMap;

use bytes::BytesMut;
use wiber_protocol::codec::{DecodeError, Reader, put_option, put_optional_text, put_varint, put_varints};

use super::{
    DeliveryTerms, RowTable,
    row::{PackedRow, key_id, key_number},
};
use crate::mutant::{self, Mutant};

impl RowTable {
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
        let (mut previous, mut numbered, mut texts) = (PackedRow::default(), HashMap::new(), 0);
        for numbers in self.rows.within(first..u64::MAX) {
            let row = self.row(numbers);
            if row.is_light
                && row.offset == previous[0] + 1
                && [1, 2, 3, 5].iter().all(|at| numbers[*at] == previous[*at])
            {
                put_varints(out, &[0, row.bytes.into()]);
            } else {
                put_varints(out, &[0, 1, 2].map(|at| numbers[at].wrapping_sub(previous[at])));
                put_varints(out, &[row.ttl_ms, row.bytes.into(), row.kind()]);
            }
            let repeated = key_id(numbers).filter(|id| row.is_light && self.keys.versions(*id).count() > 1);
            if let Some(number) = repeated
                .map(|id| *numbered.entry(id).or_insert(texts))
                .filter(|number| *number < texts)
            {
                put_varint(out, 2 + number);
            } else {
                put_optional_text(out, row.key());
                texts += u64::from(row.key.is_some());
            }
            previous = numbers;
        }
    }

    pub(crate) fn mark_saved(&mut self, high_watermark: u64) {
        self.saved_offset = high_watermark;
        self.removed = Vec::new();
    }

    /// Applies the changes that [`Self::put`] wrote.
    pub(crate) fn read_changes(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        self.sweep_offset = reader.option("sweep offset")?;
        for _ in 0..reader.count("removed rows")? {
            self.remove_row(reader.varint("removed row")?);
        }
        let ([mut offset, mut log_index, mut clock_ms, mut ttl_ms, mut kind], mut texts) =
            ([0_u64; 5], Vec::new());
        for _ in 0..reader.count("rows")? {
            let step = reader.varint("row position")?;
            offset = offset.wrapping_add(step.max(1));
            if step > 0 {
                log_index = log_index.wrapping_add(reader.varint("row entry")?);
                clock_ms = clock_ms.wrapping_add(reader.varint("row clock")?);
                ttl_ms = reader.varint("row time to live")?;
            }
            let bytes = reader.varint_u32("row bytes")?.into();
            if step > 0 {
                kind = reader.varint("row kind")?;
            }
            if kind % 256 >= 16 || DeliveryTerms::from_number(kind >> 8).is_none() {
                return Err(DecodeError::unknown("row kind", kind));
            }
            let key = match reader.varint_u32("row key")? {
                0 => None,
                1 => Some(*texts.push_mut(self.keys.add(reader.string("row key")?.into(), offset))),
                number => {
                    let id = *texts
                        .get(number as usize - 2)
                        .ok_or(DecodeError::unknown("row key", number))?;
                    self.keys.add_version(id, offset);
                    Some(id)
                }
            };
            self.push_row([offset, log_index, clock_ms, ttl_ms, bytes, kind, key_number(key)]);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::stream_op::Life;

    use super::*;
    use crate::Row;

    #[test]
    fn only_light_rows_have_a_short_form_and_spare_the_limit() {
        let keys = ["orders.europe.new", "orders.america.new", "orders.asia.new"].map(Into::into);
        for (light_from, limited, sizes) in [
            (0, 3, 4_000..5_000),
            (501, 503, 14_000..16_000),
            (1_001, 1_000, 25_000..27_000),
        ] {
            let (mut table, mut restored, mut saved) =
                (RowTable::default(), RowTable::default(), BytesMut::new());
            for (offset, key) in (1..=1_000).zip(keys.iter().cycle()) {
                table.push(Row {
                    offset,
                    log_index: offset / 50,
                    clock_ms: 9,
                    ttl_ms: 0,
                    bytes: 300,
                    key: Some(key),
                    ends_key: offset == 700,
                    life: Life::Plain,
                    is_light: offset >= light_from,
                    terms: DeliveryTerms::NONE,
                });
            }
            table.put(&mut saved, true);
            assert!(sizes.contains(&saved.len()), "{}", saved.len());
            restored.read_changes(&mut Reader::new(saved.freeze())).unwrap();
            assert!(
                restored.starting_at(0).eq(table.starting_at(0))
                    && restored.versions(&keys[1]).eq((2..1_000).step_by(3))
            );
            assert_eq!(restored.rows_towards_limit(), limited);
        }
    }

    #[test]
    fn a_corrected_date_of_a_saved_row_outlives_a_restart() {
        let (mut table, mut restored, mut saved) =
            (RowTable::default(), RowTable::default(), BytesMut::new());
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
                is_light: false,
                terms: DeliveryTerms::NONE,
            });
        }
        table.put(&mut saved, false);
        table.mark_saved(3);
        table.correct_times(2, |_, _| 5);
        table.put(&mut saved, false);
        let mut reader = Reader::new(saved.freeze());
        (0..2).for_each(|_| restored.read_changes(&mut reader).unwrap());
        assert!(restored.starting_at(0).eq(table.starting_at(0)));
        assert_eq!(
            restored.first_expiring().map(|row| (row.offset, row.clock_ms)),
            Some((2, 5))
        );
    }
}
