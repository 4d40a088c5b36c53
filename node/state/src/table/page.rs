//! Packs up to 256 items of `N` numbers each into few bits. A *slot* is an item's position in the page.
//!
//! Each of the `N` columns is approximated by the line `base + slot * step`, and an item stores only its *distance*
//! from that line. So a column that is constant or rises evenly takes no bits.

use crate::sorted::partition_point;

pub(super) const MAX_ITEMS: usize = 256;

#[derive(Clone, Copy, Debug)]
struct Column {
    base: u64,
    step: u32,
    /// The bit position of this column within a packed item. The column takes `bits` bits. They store how far the value
    /// is from its linear estimate: `base` plus `step` times the item's position in the page.
    shift: u16,
    bits: u16,
}

#[derive(Clone, Debug)]
pub(super) struct Page<const N: usize> {
    columns: [Column; N],
    words: Box<[u64]>,
    /// One bit for each position in the page. It is set while the item there has not been removed.
    live: [u64; MAX_ITEMS / 64],
    item_bits: u16,
    slots: u16,
}

impl Column {
    /// Fits a line with the slope `step` to `values`. The arithmetic wraps, so any value can be encoded.
    fn fit(values: impl Iterator<Item = u64>, step: u32) -> Self {
        let distances = (0..)
            .zip(values)
            .map(|(at, value)| value.wrapping_sub(at * u64::from(step)).cast_signed());
        let (least, most) = distances.fold((i64::MAX, i64::MIN), |(least, most), value| {
            (least.min(value), most.max(value))
        });
        let bits = u16::try_from(most.abs_diff(least).bit_width()).expect("at most 64");
        Self {
            base: least.cast_unsigned(),
            step,
            shift: 0,
            bits,
        }
    }

    fn predicted_value(self, slot: usize) -> u64 {
        self.base.wrapping_add(slot as u64 * u64::from(self.step))
    }
}

impl<const N: usize> Page<N> {
    /// Packs `items`, which must not be empty.
    pub(super) fn from_items(items: &[[u64; N]]) -> Self {
        let (last, mut item_bits) = (items.len() - 1, 0);
        let columns: [Column; N] = std::array::from_fn(|at| {
            let fit = |step| Column::fit(items.iter().map(|item| item[at]), step);
            let step =
                u32::try_from(items[last][at].saturating_sub(items[0][at]) / last.max(1) as u64).unwrap_or(0);
            let level = fit(0);
            let best = (step > 0)
                .then(|| fit(step))
                .filter(|sloped| sloped.bits < level.bits)
                .unwrap_or(level);
            item_bits += best.bits;
            Column {
                shift: item_bits - best.bits,
                ..best
            }
        });
        let mut page = Self {
            columns,
            words: vec![0; (items.len() * usize::from(item_bits)).div_ceil(64)].into(),
            live: mask_below(items.len()),
            item_bits,
            slots: u16::try_from(items.len()).expect("at most MAX_ITEMS"),
        };
        for (at, column) in columns
            .into_iter()
            .enumerate()
            .filter(|(_, column)| column.bits > 0)
        {
            for (slot, item) in items.iter().enumerate() {
                let ((word, bit), distance) = (
                    page.bit_position(slot, column),
                    item[at].wrapping_sub(column.predicted_value(slot)),
                );
                page.words[word] |= distance << bit;
                if bit + usize::from(column.bits) > 64 {
                    page.words[word + 1] |= distance >> (64 - bit);
                }
            }
        }
        page
    }

    fn bit_position(&self, slot: usize, column: Column) -> (usize, usize) {
        let bit = slot * usize::from(self.item_bits) + usize::from(column.shift);
        (bit / 64, bit % 64)
    }

    /// Returns one column's value for the item at position `slot`. Works even if the item has been removed.
    pub(super) fn column_value(&self, slot: usize, column: usize) -> u64 {
        let column = self.columns[column];
        if column.bits == 0 {
            return column.predicted_value(slot);
        }
        let (word, bit) = self.bit_position(slot, column);
        let mut distance = self.words[word] >> bit;
        if bit + usize::from(column.bits) > 64 {
            distance |= self.words[word + 1] << (64 - bit);
        }
        column
            .predicted_value(slot)
            .wrapping_add(distance & (u64::MAX >> (64 - column.bits)))
    }

    pub(super) fn is_live(&self, slot: usize) -> bool {
        self.live[slot / 64] >> (slot % 64) & 1 == 1
    }

    pub(super) fn get(&self, slot: usize) -> Option<[u64; N]> {
        self.is_live(slot)
            .then(|| std::array::from_fn(|column| self.column_value(slot, column)))
    }

    pub(super) fn items(&self) -> impl Iterator<Item = [u64; N]> {
        (0..self.slots()).filter_map(|slot| self.get(slot))
    }

    pub(super) fn slots(&self) -> usize {
        self.slots.into()
    }

    pub(super) fn first_live(&self) -> usize {
        let word = self.live.iter().position(|word| *word != 0).unwrap_or(0);
        word * 64 + self.live[word].trailing_zeros() as usize
    }

    /// Counts the items before `slot`.
    pub(super) fn count(&self, slot: usize) -> usize {
        self.live
            .iter()
            .zip(mask_below(slot))
            .map(|(live, mask)| (live & mask).count_ones() as usize)
            .sum()
    }

    /// Returns the first slot whose value in column 0 is at least `key`.
    pub(super) fn slot_from(&self, key: u64) -> usize {
        if let Column {
            base,
            step: 1,
            bits: 0,
            ..
        } = self.columns[0]
        {
            return usize::try_from(key.saturating_sub(base))
                .map_or(self.slots(), |slot| slot.min(self.slots()));
        }
        partition_point(0..self.slots(), |slot| self.column_value(slot, 0) < key)
    }

    pub(super) fn remove(&mut self, slot: usize) {
        self.live[slot / 64] &= !(1 << (slot % 64));
    }

    #[cfg(test)]
    pub(super) fn heap_bytes(&self) -> usize {
        size_of_val(&*self.words)
    }
}

/// Returns a bit mask in which exactly the lowest `slot` bits are set.
fn mask_below(slot: usize) -> [u64; MAX_ITEMS / 64] {
    std::array::from_fn(|word| match slot.saturating_sub(word * 64) {
        bits @ ..64 => (1 << bits) - 1,
        _ => u64::MAX,
    })
}
