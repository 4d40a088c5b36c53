//! MD5 (RFC 1321), for the header `Content-MD5`. Object Lock demands a checksum, and every S3 server knows this one.

use std::{array, sync::LazyLock};

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the RFC defines the table so"
)]
static SINES: LazyLock<[u32; 64]> =
    LazyLock::new(|| array::from_fn(|at| (f64::from(at as u32 + 1).sin().abs() * 4_294_967_296.0) as u32));

pub(super) fn digest(bytes: &[u8]) -> Vec<u8> {
    let (blocks, rest) = bytes.as_chunks();
    let mut end = [rest, &[0x80]].concat();
    end.resize((end.len() + 8).next_multiple_of(64) - 8, 0);
    end.extend((8 * bytes.len() as u64).to_le_bytes());
    let start = [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476];
    let state = blocks.iter().chain(end.as_chunks().0).fold(start, add_block);
    state.map(u32::to_le_bytes).concat()
}

fn add_block(state: [u32; 4], block: &[u8; 64]) -> [u32; 4] {
    let (words, sines) = (block.as_chunks::<4>().0, &*SINES);
    let [mut a, mut b, mut c, mut d] = state;
    for (step, sine) in sines.iter().enumerate() {
        let (mixed, word, shifts) = match step / 16 {
            0 => ((b & c) | (!b & d), step, &[7, 12, 17, 22]),
            1 => ((d & b) | (!d & c), 5 * step + 1, &[5, 9, 14, 20]),
            2 => (b ^ c ^ d, 3 * step + 5, &[4, 11, 16, 23]),
            _ => (c ^ (b | !d), 7 * step, &[6, 10, 15, 21]),
        };
        let word = u32::from_le_bytes(words[word % 16]);
        let sum = a.wrapping_add(*sine).wrapping_add(word).wrapping_add(mixed);
        (a, b, c, d) = (d, b.wrapping_add(sum.rotate_left(shifts[step % 4])), b, c);
    }
    array::from_fn(|at| state[at].wrapping_add([a, b, c, d][at]))
}

#[cfg(test)]
mod tests {
    #[test]
    fn digests_are_those_of_md5sum_around_the_end_of_a_block() {
        for (length, expected) in [
            (0, "d41d8cd98f00b204e9800998ecf8427e"),
            (55, "6912ee65fff2d9f9ce2508cddf8bcda0"),
            (56, "51fdd1acda72405dfdfa03fcb85896d7"),
            (64, "b2d3f56bc197fd985d5965079b5e7148"),
            (200, "fb7001d34b8e82c9b579be5005d5b0a5"),
        ] {
            let digest = super::digest(&(0..length).collect::<Vec<u8>>());
            assert_eq!(data_encoding::HEXLOWER.encode(&digest), expected);
        }
    }
}
