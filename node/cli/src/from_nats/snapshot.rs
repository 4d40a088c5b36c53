//! Finds out which messages of a NATS consumer are unacknowledged.
//!
//! The NATS API reports only how many there are, so this module reads a snapshot of the stream. From `nats-server` 2.15
//! on, the snapshot begins with the consumers' states. This works only for a single server: a NATS cluster's snapshots
//! omit the unacknowledged messages.
//!
//! A snapshot is an archive (`server/archive` of `nats-server`), compressed as an S2 stream (`klauspost/compress`).

use std::collections::BTreeMap;

use anyhow::{Context as _, bail, ensure};
use bytes::{Buf as _, Bytes};
use serde::Deserialize;
use serde_json::json;
use wiber_protocol::codec::{DecodeError, Reader};

use super::{
    connection::TIMEOUT,
    source::{self, Refused, SequencePair, Source},
};

const MAGIC: &[u8] = b"NATSARC1";
/// Maximum number of bytes that are read from the start of a snapshot.
const MAX_BYTES: usize = 256 << 20;

#[derive(Deserialize)]
pub(super) struct ConsumerState {
    pub delivered: SequencePair,
    pub ack_floor: SequencePair,
    #[serde(default)]
    pub pending: BTreeMap<u64, Pending>,
    /// How often each message was redelivered, keyed by the message's sequence.
    #[serde(default)]
    pub redelivered: BTreeMap<u64, u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Pending {
    pub sequence: u64,
    /// When the acknowledgement timeout began, in nanoseconds since the Unix epoch. After a `nak` with a delay, this
    /// time can be in the future.
    pub timestamp: i64,
}

type States = BTreeMap<String, ConsumerState>;

/// Returns each consumer's state, keyed by name. The map is empty if the source does not provide the states.
pub(super) async fn consumer_states(source: &mut Source, stream: &str) -> anyhow::Result<States> {
    let version: Vec<u32> = source
        .connection
        .info
        .version
        .split('.')
        .map_while(|part| part.parse().ok())
        .collect();
    if version[..] < [2, 15][..] {
        return Ok(States::new());
    }
    let subject = source.connection.subscribe().await?;
    let request = json!({ "deliver_subject": subject, "window_size": 1 << 20 }).to_string();
    let replies = source
        .connection
        .send(&format!("{}.STREAM.SNAPSHOT.{stream}", source.api), &[request])
        .await?;
    let (mut compressed, mut archive) = (Vec::new(), Archive::default());
    while !archive.is_past_consumers
        && let Some(received) = source.connection.next_message(TIMEOUT).await?
    {
        if received.subject == subject {
            if !received.reply.is_empty() {
                source.connection.acknowledge(&received.reply).await?;
            }
            compressed.extend_from_slice(&received.body);
            // A failure here is not fatal. Without the states, some messages are delivered twice, and the import warns about
            // that.
            let read = unpack(&mut compressed, &mut archive.bytes).and_then(|()| archive.read());
            if read.is_err() || received.body.is_empty() {
                break;
            }
        } else if received.subject.is_empty() || replies.contains(&received.subject) {
            match source::parse::<serde::de::IgnoredAny>(&received) {
                Err(error) if error.is::<Refused>() => break,
                begun => drop(begun?),
            }
        }
    }
    source.connection.unsubscribe().await?;
    Ok(archive.states)
}

#[derive(Default)]
struct Archive {
    bytes: Vec<u8>,
    /// The number of bytes that were read.
    at: usize,
    states: States,
    is_past_consumers: bool,
}

impl Archive {
    /// Parses the archive entries that have arrived completely.
    fn read(&mut self) -> anyhow::Result<()> {
        #[derive(Deserialize)]
        struct SavedConsumer {
            state: ConsumerState,
        }
        ensure!(
            self.bytes.iter().zip(MAGIC).all(|(own, magic)| own == magic) && self.bytes.len() < MAX_BYTES
        );
        self.at = self.at.max(MAGIC.len());
        while let Some(rest) = self.bytes.get(self.at..).filter(|_| !self.is_past_consumers) {
            let mut head = Reader::new(Bytes::copy_from_slice(&rest[..rest.len().min(50)]));
            let numbers: Result<Vec<u64>, DecodeError> = (0..5).map(|_| head.varint("entry")).collect();
            let Ok([name_bytes, _time, sequence, _headers, bytes]) = numbers.as_deref() else {
                break;
            };
            self.is_past_consumers = *sequence > 0 || *name_bytes == 0;
            let start = rest.len().min(50) - head.rest().len();
            let content = start.saturating_add(usize::try_from(*name_bytes)?);
            let end = content.saturating_add(usize::try_from(*bytes)?);
            if self.is_past_consumers || end > rest.len() {
                break;
            }
            if let Some(name) = str::from_utf8(&rest[start..content])?.strip_prefix("consumers/") {
                let saved: SavedConsumer = serde_json::from_slice(&rest[content..end])?;
                self.states.insert(name.to_owned(), saved.state);
            }
            self.at += end;
        }
        Ok(())
    }
}

/// Decompresses each complete chunk in `compressed`, appends the result to `out`, and removes the chunk from
/// `compressed`.
fn unpack(compressed: &mut Vec<u8>, out: &mut Vec<u8>) -> anyhow::Result<()> {
    while let [kind, a, b, c, ref rest @ ..] = compressed[..]
        && let Some(mut chunk) = rest.get(..usize::from(a) | usize::from(b) << 8 | usize::from(c) << 16)
    {
        let (len, start) = (chunk.len(), out.len());
        if kind <= 1 {
            let checksum = chunk.try_get_u32_le()?;
            if kind == 0 {
                decode_block(chunk, out)?;
            } else {
                out.extend_from_slice(chunk);
            }
            ensure!(
                checksum
                    == crc32c::crc32c(&out[start..])
                        .rotate_right(15)
                        .wrapping_add(0xa282_ead8)
            );
        }
        compressed.drain(..4 + len);
    }
    Ok(())
}

/// Decodes a Snappy block with the S2 extension: a copy with the distance 0 reuses the previous distance.
fn decode_block(mut block: &[u8], out: &mut Vec<u8>) -> anyhow::Result<()> {
    fn read_uint(block: &mut &[u8], bytes: usize) -> anyhow::Result<usize> {
        Ok(usize::try_from(block.try_get_uint_le(bytes)?)?)
    }
    // Skip the decoded length at the start of the block. It needs no check, because the checksum covers it as well.
    while block.try_get_u8()? >= 0x80 {}
    let (start, mut distance) = (out.len(), 0);
    while !block.is_empty() {
        let tag = read_uint(&mut block, 1)?;
        let len = match (tag & 3, tag >> 2) {
            (0, short) => {
                let len = if short < 60 {
                    short
                } else {
                    read_uint(&mut block, short - 59)?
                } + 1;
                let (literal, rest) = block.split_at_checked(len).context("cut off")?;
                out.extend_from_slice(literal);
                block = rest;
                continue;
            }
            (1, bits) => match ((bits >> 3) << 8 | read_uint(&mut block, 1)?, bits & 7) {
                (0, 5) => read_uint(&mut block, 1)? + 8,
                (0, 6) => read_uint(&mut block, 2)? + (1 << 8) + 4,
                (0, 7) => read_uint(&mut block, 3)? + (1 << 16) + 4,
                (0, len) => len + 4,
                (new, len) => {
                    distance = new;
                    len + 4
                }
            },
            (kind, len) => {
                distance = read_uint(&mut block, if kind == 2 { 2 } else { 4 })?;
                len + 1
            }
        };
        if distance == 0 || distance > out.len() - start || out.len() + len > MAX_BYTES {
            bail!("a copy lies outside its block");
        }
        for _ in 0..len {
            out.push(out[out.len() - distance]);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_has_literals_copies_and_repeats() {
        let decode = |block: &[u8]| {
            let mut out = Vec::new();
            decode_block(block, &mut out)
                .map(|()| String::from_utf8(out).unwrap())
                .ok()
        };
        // The block encodes: the literal `ab`, a copy of 4 bytes from distance 2, the literal `c`, and a copy of 10
        // bytes that reuses the distance 2.
        assert_eq!(
            decode(b"\x11\x04ab\x01\x02\x00c\x15\x00\x02").unwrap(),
            "abababcbcbcbcbcbc"
        );
        assert_eq!([decode(b"\x05\x00a\x01\x02"), decode(b"\x05\x10a")], [None, None]);
    }
}
