//! Tests that entries of released log formats are applied exactly as their releases applied them. Otherwise a node's
//! state would differ from that of the other nodes, and from its own state before a restart.
//!
//! The expected checksums come from running the same random logs on a release: for the formats 1 to 4, on 6999ccec.
//! A change of the generator must not alter these logs.

use bytes::BytesMut;
use wiber_protocol::put;

use super::random_log::RandomLog;

const ENTRIES: u64 = 1_500;

/// Returns the checksum of all outcomes and deliveries of a log, and of its saved state at the end of each index segment.
fn checksum(log: RandomLog, format: u32) -> u32 {
    let (mut log, mut sum) = (log.up_to_format(format), 0);
    for _ in 0..ENTRIES {
        let applied = log.step();
        let grants: Vec<_> = applied.deliveries.iter().map(|of| &of.grants).collect();
        let told = format!("{:?} {grants:?} {:?}", applied.outcomes, applied.woken);
        // `DeliveryGrant` is called `Grant` in the releases that computed the expected checksums. Rename it in the
        // `Debug` output, so that the checksums match.
        sum = crc32c::crc32c_append(sum, told.replace("DeliveryGrant", "Grant").as_bytes());
        if log.state.index.growing.is_empty() {
            sum = crc32c::crc32c_append(sum, &log.state.snapshot().encode().unwrap());
        }
    }
    sum
}

#[test]
fn logs_about_everything_give_the_released_outcomes_and_states() {
    let sums = [0, 1, 2, 3].map(|seed| checksum(RandomLog::new(seed), 4));
    assert_eq!(sums, [0x3c16_e673, 0x9a2b_d1dc, 0x8cda_df39, 0xe560_57be]);
}

#[test]
fn logs_about_jobs_give_the_released_outcomes_and_states() {
    let sums = [0, 1, 2, 3, 4, 5, 6, 7].map(|seed| checksum(RandomLog::about_jobs(seed), 4));
    assert_eq!(
        sums,
        [
            0x14d9_e919,
            0xa905_0ad9,
            0x5e3c_6d8b,
            0x62a4_966c,
            0xa722_75fa,
            0x3dbf_fe5c,
            0x5236_f150,
            0xbe86_dca2
        ]
    );
}

/// The expected checksum comes from running the same logs on release a80f61d9.
#[test]
fn logs_about_queues_give_the_released_outcomes_and_states_of_format_5() {
    let sum = (0..4).fold(0, |sum, seed| sum ^ checksum(RandomLog::about_queue(seed), 5));
    assert_eq!(sum, 0x0fc3_64ad);
}

/// Returns the checksum of a log of 2,500 entries. It has only encoded bytes, so no name in the code can change it.
fn checksum_of_bytes(log: RandomLog, format: u32) -> u32 {
    let mut log = log.up_to_format(format);
    let mut sum = 0;
    for _ in 0..2_500 {
        let mut bytes = BytesMut::new();
        put!(&mut bytes, log.step().outcomes);
        if log.state.index.growing.is_empty() {
            // A snapshot ends with its own CRC, so the CRC of its bytes in their order would not depend on them.
            bytes.extend(log.state.snapshot().encode().unwrap().iter().rev());
        }
        sum = crc32c::crc32c_append(sum, &bytes);
    }
    assert_eq!(log.state.log_format(), format);
    sum
}

/// Returns a checksum for each of the formats 6, 7 and 8. The expected ones come from release aed63070b.
fn checksums_of_formats_6_to_8(begin: fn(u64) -> RandomLog) -> [u32; 3] {
    [6, 7, 8].map(|format| (0..3).fold(0, |sum, seed| sum ^ checksum_of_bytes(begin(seed), format)))
}

#[test]
fn logs_about_everything_give_the_released_bytes_of_formats_6_to_8() {
    assert_eq!(
        checksums_of_formats_6_to_8(RandomLog::new),
        [0x8a22_fd06, 0xdf35_c59a, 0x027c_56a6]
    );
}

#[test]
fn logs_about_queues_give_the_released_bytes_of_formats_6_to_8() {
    assert_eq!(
        checksums_of_formats_6_to_8(RandomLog::about_queue),
        [0xdaae_dfda, 0x9624_b0b1, 0x9e5e_8ba6]
    );
}

#[test]
fn logs_about_chats_give_the_released_bytes_of_formats_6_to_8() {
    assert_eq!(
        checksums_of_formats_6_to_8(RandomLog::about_chats),
        [0x7c63_d072, 0x379e_ef2e, 0xa9b6_0d4d]
    );
}
