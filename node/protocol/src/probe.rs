//! The UDP datagrams that nodes send to `port + 200` to measure each other's clocks.
//!
//! ```text
//! both    = "WBTP" · version u8 (1) · kind u8 (0 request, 1 answer) · flags u16 · cluster u128 · name u32 · nonce u64
//! request = both, zeros up to the size of an answer
//! answer  = both · machine u64 · run u64 · received i64 · sent i64 · wall ahead i64 · reading u32 · rate i32
//!         · cluster time ahead i64 · injected i64
//! ```
//! Integers are little-endian, and times are in nanoseconds. `name` is the CRC-32C of the node's name. An answer
//! repeats the random `nonce` of its request. Requests are as large as answers, so that nobody can use a node to
//! amplify traffic.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::{
    codec::{DecodeError, Reader},
    ids::ClusterId,
};

const MAGIC: &[u8; 4] = b"WBTP";
const VERSION: u8 = 1;
const KIND_REQUEST: u8 = 0;
const KIND_ANSWER: u8 = 1;
const HEAD_BYTES: usize = 36;
/// The size of every datagram in bytes.
pub const PROBE_BYTES: usize = HEAD_BYTES + 64;

const FLAG_STEADY: u16 = 1;
const FLAG_SYNCHRONISED: u16 = 2;
const FLAG_MAY_START_TIME: u16 = 4;
const FLAG_INJECTED: u16 = 8;
const FLAG_COURSE: u16 = 16;
const KNOWN_FLAGS: u16 = 31;

/// Maximum absolute value of a time in a datagram, in nanoseconds: about 126 years.
const MAX_TIME_NS: i64 = 4_000_000_000_000_000_000;
/// Maximum absolute rate difference in a datagram, in parts per billion.
const MAX_RATE_PPB: i32 = 10_000_000;

/// The fields that requests and answers share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeHead {
    /// The sender's cluster. `None` before the sender belongs to one.
    pub cluster: Option<ClusterId>,
    /// The [`name_crc`] of the sender.
    pub name: u32,
    pub nonce: u64,
}

/// How a node computes cluster time from its monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AnnouncedCourse {
    /// Cluster time minus the monotonic clock when the answer was sent, in nanoseconds.
    pub ahead_ns: i64,
    /// How much faster cluster time runs than the monotonic clock, in parts per billion.
    pub rate_ppb: i32,
    /// Whether the node promises that its conversion from the monotonic clock to cluster time changes only slowly
    /// during the next [`LEASE_MS`].
    pub is_steady: bool,
}

/// The clock readings of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockAnswer {
    /// The id of the machine whose clock the node reads, or 0 if unknown. Nodes on the same machine have the same id.
    pub machine: u64,
    /// A random id for the current run of the monotonic clock. When the id changes, earlier measurements of the clock
    /// are no longer valid.
    pub run: u64,
    /// The monotonic clock when the request arrived, in nanoseconds.
    pub received_ns: i64,
    /// The monotonic clock when the answer was sent, in nanoseconds.
    pub sent_ns: i64,
    /// The wall clock minus the monotonic clock, in nanoseconds.
    pub wall_ahead_ns: i64,
    /// Maximum error of `wall_ahead_ns`, in nanoseconds: the time between reading the two clocks.
    pub reading_ns: u32,
    pub course: Option<AnnouncedCourse>,
    pub is_synchronised: bool,
    /// Whether the node is ready to initialise cluster time from the nodes' wall clocks. All of these must hold:
    ///
    /// - The node is a voter.
    /// - The node sees that a majority of wall clocks agree.
    /// - The node has no cluster time yet, or its cluster time is ahead of these clocks and must be set back.
    pub may_found: bool,
    /// The injected error of the node's wall clock in nanoseconds, for display only.
    pub injected_ns: Option<i64>,
}

/// A datagram for measuring clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    Request(ProbeHead),
    Answer(ProbeHead, ClockAnswer),
}

/// How long other nodes can rely on [`AnnouncedCourse::is_steady`] after it was announced, in milliseconds.
pub const LEASE_MS: i64 = 1_500;

/// Returns the CRC-32C of a node's name. Datagrams carry this checksum instead of the name.
pub fn name_crc(name: &str) -> u32 {
    crc32c::crc32c(name.as_bytes())
}

impl Probe {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(PROBE_BYTES);
        let (head, kind, flags) = match self {
            Self::Request(head) => (head, KIND_REQUEST, 0),
            Self::Answer(head, answer) => (head, KIND_ANSWER, answer_flags(answer)),
        };
        out.put_slice(MAGIC);
        out.put_u8(VERSION);
        out.put_u8(kind);
        out.put_u16_le(flags);
        out.put_u128_le(head.cluster.map_or(0, |id| id.0));
        out.put_u32_le(head.name);
        out.put_u64_le(head.nonce);
        if let Self::Answer(_, answer) = self {
            out.put_u64_le(answer.machine);
            out.put_u64_le(answer.run);
            out.put_i64_le(answer.received_ns);
            out.put_i64_le(answer.sent_ns);
            out.put_i64_le(answer.wall_ahead_ns);
            out.put_u32_le(answer.reading_ns);
            out.put_i32_le(answer.course.map_or(0, |course| course.rate_ppb));
            out.put_i64_le(answer.course.map_or(0, |course| course.ahead_ns));
            out.put_i64_le(answer.injected_ns.unwrap_or(0));
        }
        out.resize(PROBE_BYTES, 0);
        out.freeze()
    }

    /// Decodes a datagram. Fails if its size is wrong or a time is out of range.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        if bytes.len() != PROBE_BYTES {
            let (what, found, limit) = ("probe size", bytes.len() as u64, PROBE_BYTES as u64);
            return Err(DecodeError::TooLarge { what, found, limit });
        }
        let mut reader = Reader::new(Bytes::copy_from_slice(bytes));
        let magic = reader.take("probe magic", MAGIC.len())?;
        if &magic[..] != MAGIC {
            return Err(DecodeError::unknown("probe magic", (&magic[..]).get_u32_le()));
        }
        expect_byte("probe version", reader.u8("probe version")?, VERSION)?;
        let kind = reader.u8("probe kind")?;
        let flags = reader.u16("probe flags")?;
        if flags & !KNOWN_FLAGS != 0 {
            return Err(DecodeError::unknown("probe flags", flags));
        }
        let cluster = reader.u128("probe cluster")?;
        let head = ProbeHead {
            cluster: (cluster != 0).then_some(ClusterId(cluster)),
            name: reader.u32("probe name")?,
            nonce: reader.u64("probe nonce")?,
        };
        if kind == KIND_REQUEST {
            return Ok(Self::Request(head));
        }
        expect_byte("probe kind", kind, KIND_ANSWER)?;
        Ok(Self::Answer(head, read_answer(&mut reader, flags)?))
    }
}

fn answer_flags(answer: &ClockAnswer) -> u16 {
    let set = |flag: u16, holds: bool| if holds { flag } else { 0 };
    set(FLAG_STEADY, answer.course.is_some_and(|course| course.is_steady))
        | set(FLAG_SYNCHRONISED, answer.is_synchronised)
        | set(FLAG_MAY_START_TIME, answer.may_found)
        | set(FLAG_INJECTED, answer.injected_ns.is_some())
        | set(FLAG_COURSE, answer.course.is_some())
}

fn read_answer(reader: &mut Reader, flags: u16) -> Result<ClockAnswer, DecodeError> {
    let has = |flag: u16| flags & flag != 0;
    let machine = reader.u64("probe machine")?;
    let run = reader.u64("probe run")?;
    let received_ns = read_time(reader, "probe received")?;
    let sent_ns = read_time(reader, "probe sent")?;
    let wall_ahead_ns = read_time(reader, "probe wall clock")?;
    let reading_ns = reader.u32("probe reading")?;
    let rate_ppb = reader.u32("probe rate")?.cast_signed();
    if rate_ppb.unsigned_abs() > MAX_RATE_PPB.unsigned_abs() {
        return Err(DecodeError::TooLarge {
            what: "probe rate",
            found: u64::from(rate_ppb.unsigned_abs()),
            limit: u64::from(MAX_RATE_PPB.unsigned_abs()),
        });
    }
    let ahead_ns = read_time(reader, "probe cluster time")?;
    let injected_ns = read_time(reader, "probe injected")?;
    Ok(ClockAnswer {
        machine,
        run,
        received_ns,
        sent_ns,
        wall_ahead_ns,
        reading_ns,
        course: has(FLAG_COURSE).then_some(AnnouncedCourse {
            ahead_ns,
            rate_ppb,
            is_steady: has(FLAG_STEADY),
        }),
        is_synchronised: has(FLAG_SYNCHRONISED),
        may_found: has(FLAG_MAY_START_TIME),
        injected_ns: has(FLAG_INJECTED).then_some(injected_ns),
    })
}

/// Reads a time and checks its range, so that adding and subtracting times cannot overflow.
fn read_time(reader: &mut Reader, what: &'static str) -> Result<i64, DecodeError> {
    let found = reader.u64(what)?.cast_signed();
    if found.unsigned_abs() > MAX_TIME_NS.unsigned_abs() {
        return Err(DecodeError::TooLarge {
            what,
            found: found.unsigned_abs(),
            limit: MAX_TIME_NS.unsigned_abs(),
        });
    }
    Ok(found)
}

fn expect_byte(what: &'static str, found: u8, expected: u8) -> Result<(), DecodeError> {
    if found == expected {
        return Ok(());
    }
    let found = u64::from(found);
    Err(DecodeError::Unknown { what, found })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_head() -> impl Strategy<Value = ProbeHead> {
        (any::<u128>(), any::<u32>(), any::<u64>()).prop_map(|(cluster, name, nonce)| ProbeHead {
            cluster: (cluster != 0).then_some(ClusterId(cluster)),
            name,
            nonce,
        })
    }

    fn any_answer() -> impl Strategy<Value = ClockAnswer> {
        let time = || -MAX_TIME_NS..=MAX_TIME_NS;
        (
            (any::<u64>(), any::<u64>(), any::<u32>()),
            (time(), time(), time(), time()),
            (
                -MAX_RATE_PPB..=MAX_RATE_PPB,
                any::<bool>(),
                any::<bool>(),
                any::<bool>(),
            ),
            proptest::option::of(time()),
        )
            .prop_map(
                |((machine, run, reading_ns), times, flags, injected_ns)| ClockAnswer {
                    machine,
                    run,
                    received_ns: times.0,
                    sent_ns: times.1,
                    wall_ahead_ns: times.2,
                    reading_ns,
                    course: flags.1.then_some(AnnouncedCourse {
                        ahead_ns: times.3,
                        rate_ppb: flags.0,
                        is_steady: flags.2,
                    }),
                    is_synchronised: flags.2,
                    may_found: flags.3,
                    injected_ns,
                },
            )
    }

    proptest! {
        #[test]
        fn a_datagram_decodes_to_itself(head in any_head(), answer in any_answer()) {
            for probe in [Probe::Request(head), Probe::Answer(head, answer)] {
                let bytes = probe.encode();
                prop_assert_eq!(bytes.len(), PROBE_BYTES);
                prop_assert_eq!(Probe::decode(&bytes), Ok(probe));
            }
        }

        #[test]
        fn arbitrary_datagrams_do_not_panic(
            mut bytes in proptest::collection::vec(any::<u8>(), PROBE_BYTES),
            len in 0..PROBE_BYTES,
        ) {
            prop_assert!(Probe::decode(&bytes[..len]).is_err());
            let _ = Probe::decode(&bytes);
            bytes[..6].copy_from_slice(b"WBTP\x01\x01");
            bytes[6..8].copy_from_slice(&31_u16.to_le_bytes());
            if let Ok(Probe::Answer(_, answer)) = Probe::decode(&bytes) {
                prop_assert!(answer.sent_ns.checked_add(answer.wall_ahead_ns).is_some());
            }
        }
    }

    #[test]
    fn an_impossible_time_is_refused() {
        let mut bytes = vec![0; PROBE_BYTES];
        bytes[..6].copy_from_slice(b"WBTP\x01\x01");
        assert!(Probe::decode(&bytes).is_ok());
        bytes[HEAD_BYTES + 16..HEAD_BYTES + 24].copy_from_slice(&i64::MAX.to_le_bytes());
        let error = Probe::decode(&bytes).unwrap_err().to_string();
        assert!(
            error.starts_with("probe received: 9223372036854775807 is over"),
            "{error}"
        );
    }
}
