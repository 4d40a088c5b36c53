//! Copies one stream in one pass. Afterwards, the copy matches the source as it was at the start of the pass.
//!
//! The order of the steps matters. The pass reads the consumers before the stream, so no consumer's position is past a
//! message that the copy lacks. It applies deletions before it adds new messages, so the copy does not hit the stream's
//! limits and discard messages.

use std::{
    fmt,
    io::{self, IsTerminal as _},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use anyhow::ensure;
use wiber_protocol::import::{
    Answer, MAX_REQUEST_BYTES, MAX_UNACKNOWLEDGED, Message, Position, SourceConsumer, Step, Unacknowledged,
};

use super::{
    messages::Messages,
    snapshot::{self, ConsumerState},
    source::{Consumer, Source, Stream},
    target::Target,
};
use crate::{output::warn, progress::Progress};

/// The import asks the source for a list of deleted sequences only if there are at most this many. A longer list would
/// not fit into an answer. The import then reads the stored messages instead, to find the gaps.
const MAX_LISTED_GAPS: u64 = 2_000_000;
const RANGES_AT_ONCE: usize = 65_536;
/// The source may delete an expired message this much later than Wiber.
const EXPIRY_DELAY: Duration = Duration::from_secs(2);
/// How often a progress line is printed if there is no terminal.
const PROGRESS_PERIOD: Duration = Duration::from_secs(5);

pub(super) struct PassResult {
    copied: u64,
    messages: u64,
    pub origin: SourceState,
}

/// The source NATS stream and its consumers, as they were when a round of copying began.
pub(super) struct SourceState {
    stream: Stream,
    consumers: Vec<Consumer>,
}

impl SourceState {
    /// Returns whether the source's clients have changed anything since this round of copying began.
    pub(super) async fn has_changed(&self, source: &mut Source) -> anyhow::Result<bool> {
        let (then, name) = (&self.stream, self.stream.name());
        let now = source.stream(name, false).await?;
        Ok(now.state.last_seq != then.state.last_seq
            || (now.state.messages != then.state.messages && !then.has_expiry())
            || now.config != then.config
            || source.consumers(name).await?.durable != self.consumers)
    }
}

impl fmt::Display for PassResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { copied, messages, .. }, consumers) = (self, self.origin.consumers.len());
        let plural = |count: u64| if count == 1 { "" } else { "s" };
        let (first, second) = (plural(*copied), plural(consumers as u64));
        write!(
            f,
            "copied {copied} message{first}, now {messages} in all, and {consumers} consumer{second}"
        )
    }
}

pub(super) async fn run(source: &mut Source, target: &Target<'_>, name: &str) -> anyhow::Result<PassResult> {
    let consumers = source.consumers(name).await?;
    let is_open = |consumer: &Consumer| consumer.num_ack_pending + consumer.num_redelivered > 0;
    let states = if consumers.durable.iter().any(is_open) {
        snapshot::consumer_states(source, name).await?
    } else {
        [].into()
    };
    let (stream, copy) = begin(source, target, name).await?;
    let config = stream.config.to_string();
    target.step(&stream, Step::Configure { config }).await?;
    let copied = append(source, target, &stream, copy.last).await?;
    let placed = consumers
        .durable
        .iter()
        .map(|consumer| consumer_position(consumer, states.get(&consumer.name)));
    let size = |consumer: &SourceConsumer| {
        consumer.config.len()
            + 40 * (consumer.position.unacknowledged.len() + consumer.position.given_up.len())
    };
    for consumers in split_into_batches(placed.collect(), size) {
        for remark in target.step(&stream, Step::Consumers { consumers }).await?.remarks {
            warn(&format!("{name}: {remark}"));
        }
    }
    if !consumers.temporary.is_empty() {
        let names = consumers.temporary.join(", ");
        warn(&format!(
            "{name}: left out the consumers without a durable name: {names}"
        ));
    }
    let end = Step::End {
        consumers: consumers
            .durable
            .iter()
            .map(|consumer| consumer.name.clone())
            .collect(),
        last_us: Some(stream.state.last_ts.0).filter(|us| *us > 0),
    };
    let copy = target.step(&stream, end).await?;
    let (messages, is_exact) = (stream.state.messages, !stream.has_expiry() && copy.can_continue);
    let origin = SourceState {
        stream,
        consumers: consumers.durable,
    };
    ensure!(
        !is_exact || copy.messages == messages || origin.has_changed(source).await?,
        "the source has {messages} messages, but Wiber has {}",
        copy.messages
    );
    Ok(PassResult {
        copied,
        messages: copy.messages,
        origin,
    })
}

/// Begins a round of copying. Messages that the source stream has deleted are deleted from the copy, too. Returns the
/// source stream as it was at the start, and the state of the copy.
async fn begin(source: &mut Source, target: &Target<'_>, name: &str) -> anyhow::Result<(Stream, Answer)> {
    let stream = source.stream(name, false).await?;
    let config = stream.config.to_string();
    let check = Step::Check {
        config: config.clone(),
        consumers: Vec::new(),
    };
    let copy = target.step(&stream, check).await?;
    let reason = if !copy.can_continue {
        "Wiber has stored a scheduled message, a marker or an advisory of its own"
    } else if copy.last > stream.state.last_seq {
        "the source ends before the copy"
    } else {
        let copy = target
            .step(
                &stream,
                Step::Begin {
                    config: config.clone(),
                },
            )
            .await?;
        if copy.last == 0 {
            return Ok((stream, copy));
        }
        let (stream, kept, copy) = delete(source, target, stream, copy).await?;
        if copy.messages >= kept {
            return Ok((stream, copy));
        }
        tokio::time::sleep(EXPIRY_DELAY).await;
        let (stream, kept, later) = delete(source, target, stream, copy.clone()).await?;
        if copy.messages >= kept {
            return Ok((stream, later));
        }
        "Wiber has deleted messages that the source still has"
    };
    warn(&format!("{name}: {reason}, so the stream is copied anew"));
    let stream = source.stream(name, false).await?;
    target.step(&stream, Step::Discard).await?;
    let copy = target.step(&stream, Step::Begin { config }).await?;
    Ok((stream, copy))
}

/// Deletes from the copy the messages that the source stream no longer has.
///
/// Returns `(source stream, count, state of the copy)`. `count` is how many messages the source has up to the copy's
/// last sequence number.
async fn delete(
    source: &mut Source,
    target: &Target<'_>,
    stream: Stream,
    mut copy: Answer,
) -> anyhow::Result<(Stream, u64, Answer)> {
    let is_listed = stream.state.num_deleted <= MAX_LISTED_GAPS;
    let mut stream = source.stream(stream.name(), is_listed).await?;
    let (first, last) = (stream.state.first_seq.clamp(1, copy.last + 1), copy.last);
    let mut ranges = vec![(0, first - 1)];
    let mut gap = |first: u64, last: u64| match ranges.last_mut() {
        Some((_, end)) if *end + 1 == first => *end = last,
        _ => ranges.extend((first <= last).then_some((first, last))),
    };
    if is_listed {
        let mut deleted = std::mem::take(&mut stream.state.deleted);
        deleted.sort_unstable();
        deleted.dedup();
        let own = deleted
            .into_iter()
            .filter(|sequence| (first..=last).contains(sequence));
        own.for_each(|sequence| gap(sequence, sequence));
    } else {
        let (mut stored, mut next) = (
            Messages::open(source, &stream, (first, last), false).await?,
            first,
        );
        while let Some(messages) = stored.next_batch(source).await? {
            for message in messages {
                gap(next, message.sequence - 1);
                next = message.sequence + 1;
            }
        }
        gap(next, last);
    }
    for some in ranges.chunks(RANGES_AT_ONCE) {
        copy = target
            .step(
                &stream,
                Step::Delete {
                    ranges: some.to_vec(),
                },
            )
            .await?;
    }
    let deleted: u64 = ranges.iter().map(|(first, last)| last + 1 - first).sum();
    Ok((stream, last + 1 - deleted, copy))
}

/// Copies the messages that follow the sequence `after`. Returns how many were copied.
async fn append(
    source: &mut Source,
    target: &Target<'_>,
    stream: &Stream,
    mut after: u64,
) -> anyhow::Result<u64> {
    let (first, last) = (stream.state.first_seq.max(after + 1), stream.state.last_seq);
    let mut reader = Messages::open(source, stream, (first, last), true).await?;
    let mut progress = Progress::new(Some((last + 1).saturating_sub(first))).with_verb("copied");
    let (mut copied, mut said, mut next) = (0, Instant::now(), reader.next_batch(source).await?);
    let result = async {
        while let Some(messages) = next.take() {
            let store = async {
                let size = |message: &Message| {
                    32 + message.subject.len() + message.headers.len() + message.body.len()
                };
                for messages in split_into_batches(messages, size) {
                    let (last, count) = (messages[messages.len() - 1].sequence, messages.len() as u64);
                    ensure!(
                        size(&messages[0]) < MAX_REQUEST_BYTES - (64 << 10),
                        "message {} has {} bytes, and Wiber takes at most 8 MiB: delete it in the source",
                        messages[0].sequence,
                        messages[0].body.len()
                    );
                    target
                        .step(
                            stream,
                            Step::Append {
                                after,
                                messages,
                                last,
                            },
                        )
                        .await?;
                    (after, copied) = (last, copied + count);
                }
                Ok(())
            };
            let (stored, read) = tokio::join!(store, reader.next_batch(source));
            next = stored.and(read)?;
            progress.show(copied, after + 1 - first);
            if !io::stderr().is_terminal() && said.elapsed() > PROGRESS_PERIOD {
                warn(&format!("{}: at sequence {after} of {last}", stream.name()));
                said = Instant::now();
            }
        }
        let messages = Vec::new();
        target
            .step(
                stream,
                Step::Append {
                    after,
                    messages,
                    last,
                },
            )
            .await
    }
    .await;
    progress.clear();
    result.map(|_| copied)
}

/// Splits `items` into batches, one for each request. A large item gets a batch of its own.
fn split_into_batches<T>(items: Vec<T>, size: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let (mut lists, mut bytes): (Vec<Vec<T>>, _) = (Vec::new(), 0);
    for item in items {
        bytes += size(&item);
        match lists.last_mut().filter(|_| bytes <= MAX_REQUEST_BYTES / 2) {
            Some(list) => list.push(item),
            None => bytes = size(&lists.push_mut(vec![item])[0]),
        }
    }
    lists
}

fn consumer_position(consumer: &Consumer, state: Option<&ConsumerState>) -> SourceConsumer {
    let state = state.filter(|state| {
        !state.pending.is_empty() || (consumer.num_ack_pending == 0 && state.delivered == consumer.delivered)
    });
    let (delivered, floor) = state.map_or((consumer.delivered, consumer.ack_floor), |of| {
        (of.delivered, of.ack_floor)
    });
    let mut position = Position {
        created_us: consumer.created.0,
        delivered: (delivered.consumer_seq, delivered.stream_seq),
        ack_floor: (floor.consumer_seq, floor.stream_seq),
        ..Position::default()
    };
    if let Some(state) = state {
        let now_ns = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_nanos();
        let backoff = consumer.config["backoff"]
            .as_array()
            .map_or(&[][..], Vec::as_slice);
        for (&offset, pending) in state.pending.iter().take(MAX_UNACKNOWLEDGED + 1) {
            let again = state.redelivered.get(&offset).copied().unwrap_or(0);
            let began_ns = u128::try_from(pending.timestamp).unwrap_or(0);
            // Compute when to redeliver the message. Its worker has stopped, so do not wait for the acknowledgement
            // timeout. Wait only for a backoff, or for a delay that the worker requested.
            let wait = backoff
                .iter()
                .take(usize::try_from(again + 1).unwrap_or(usize::MAX))
                .next_back();
            let wait = wait.or((began_ns > now_ns).then_some(&consumer.config["ack_wait"]));
            let due_ns = wait
                .and_then(serde_json::Value::as_u64)
                .map_or(0, |ns| began_ns + u128::from(ns));
            position.unacknowledged.push(Unacknowledged {
                offset,
                delivery: pending.sequence,
                attempts: again + 1,
                wait_ms: u64::try_from(due_ns.saturating_sub(now_ns) / 1_000_000).unwrap_or(u64::MAX),
            });
        }
        let given_up = state
            .redelivered
            .keys()
            .filter(|offset| !state.pending.contains_key(offset));
        position.given_up = given_up.take(MAX_UNACKNOWLEDGED).copied().collect();
    }
    SourceConsumer {
        config: consumer.config.to_string(),
        position,
        unacknowledged_count: Some(consumer.num_ack_pending).filter(|count| *count > 0 && state.is_none()),
    }
}
