//! Describes the log entries and segments around an index.

use std::{io, ops::RangeInclusive, sync::Arc};

use wiber_protocol::{
    chat::{op::ChatChange, update::ChatUpdate},
    codec::DecodeError,
    entry::{Cut, Entry, EntryKind},
    log_page::{EntrySummary, LogPage, PAGE_ENTRIES, PAGE_SEGMENTS, SegmentSummary, around},
    membership::Membership,
    record::Batch,
    upkeep::Upkeep,
};
use wiber_state::Command;

use crate::{platform::runtime, replica::Replica};

impl Replica {
    /// Describes the log around the entry `index`, without message bodies.
    pub(crate) async fn log_page(self: Arc<Self>, index: u64) -> io::Result<LogPage> {
        runtime::blocking(move || read_log_page(&self, index)).await?
    }

    /// Describes those of the entries that the log still has, without message bodies.
    pub(crate) async fn log_entries(
        self: Arc<Self>,
        indexes: RangeInclusive<u64>,
    ) -> io::Result<Vec<EntrySummary>> {
        runtime::blocking(move || read_summaries(&self, indexes)).await?
    }
}

fn read_log_page(replica: &Replica, wanted: u64) -> io::Result<LogPage> {
    let log = replica.log.log();
    let mut page = LogPage {
        commit_index: replica.log.committed().map_or(0, |at| at.index),
        flushed_index: log.flushed_index().unwrap_or(0),
        first_index: log.purged().map_or(0, |(_, index)| index + 1),
        last_index: log.last().map_or(0, |(_, index)| index),
        entries: Vec::new(),
        segments: segments_around(wanted, &log.segments()),
    };
    page.entries = read_summaries(
        replica,
        around(wanted, page.first_index..=page.last_index, PAGE_ENTRIES),
    )?;
    Ok(page)
}

fn read_summaries(replica: &Replica, indexes: impl Iterator<Item = u64>) -> io::Result<Vec<EntrySummary>> {
    let mut summaries = Vec::new();
    // Read one entry at a time, because an entry can have several megabytes.
    for index in indexes {
        for stored in replica.log.log().read(index, index + 1, usize::MAX)? {
            let summary = Entry::decode(stored.bytes).and_then(|entry| summary(&entry));
            summaries.push(summary.map_err(io::Error::other)?);
        }
    }
    Ok(summaries)
}

fn segments_around(index: u64, all: &[(u64, u64)]) -> Vec<SegmentSummary> {
    let holder = all
        .partition_point(|(first, _)| *first <= index)
        .saturating_sub(1);
    let places = around(
        holder as u64,
        0..=all.len().saturating_sub(1) as u64,
        PAGE_SEGMENTS,
    );
    let shown = all
        .iter()
        .enumerate()
        .filter(|(place, _)| places.contains(&(*place as u64)));
    shown
        .map(|(place, &(first_index, bytes))| SegmentSummary {
            first_index,
            last_index: all.get(place + 1).map(|(next, _)| next.saturating_sub(1)),
            bytes,
        })
        .collect()
}

const MARKER_DETAIL: &str = "stores how far a person has read";

fn describe_chat_change(change: &ChatChange) -> &'static str {
    match change {
        ChatChange::Join { .. } => "adds or changes a participant",
        ChatChange::Leave { .. } => "removes a participant",
        ChatChange::Block { .. } => "changes a block",
        ChatChange::Erase { .. } | ChatChange::Wiped { .. } => "erases a user of an application",
        ChatChange::BeginAnnouncing | ChatChange::Pass(_) => {
            "moves the position from which messages get jobs"
        }
    }
}

fn describe_hidden_topic_record(topic: &str) -> Option<&'static str> {
    match topic {
        wiber_protocol::chat::conversation::MARKERS_TOPIC => Some(MARKER_DETAIL),
        wiber_protocol::chat::people::REMOVALS_TOPIC => Some("removes a user of an application"),
        _ => None,
    }
}

fn summary(entry: &Entry) -> Result<EntrySummary, DecodeError> {
    let mut summary = EntrySummary {
        index: entry.log_id.index,
        term: entry.log_id.term,
        bytes: entry.bytes().len() as u64,
        ..EntrySummary::default()
    };
    let payload = entry.payload();
    let (kind, detail) = match entry.kind {
        EntryKind::Blank => ("blank", Some("a new leader begins its term".to_owned())),
        EntryKind::Records => {
            summary.records = Batch::count(payload.clone())?;
            let first = Batch::decode_some(payload, |ordinal| ordinal == 0)?.records.pop();
            summary.topic = first.as_ref().map(|record| record.topic.to_string());
            let detail = match first {
                None => Some("advances the replicated clock".to_owned()),
                Some(record) if let Some(detail) = describe_hidden_topic_record(&record.topic) => {
                    summary.topic = None;
                    Some(detail.to_owned())
                }
                Some(record) => match Command::classify(&record) {
                    Command::Group(op) => Some(format!("updates the group {}", op.group)),
                    Command::Work(op) => Some(format!("updates the group {}", op.group)),
                    Command::Topic(_) | Command::Stream(_) => Some("changes the topic".to_owned()),
                    Command::Schedule(op) => Some(format!("changes the schedule {}", op.name)),
                    Command::Steer(..) => Some("retries or cancels jobs".to_owned()),
                    Command::Mark(_) => Some(MARKER_DETAIL.to_owned()),
                    Command::Chat(change) => {
                        summary.topic.take_if(|topic| topic.is_empty());
                        Some(describe_chat_change(change).to_owned())
                    }
                    Command::Update(ChatUpdate::Import(_)) => Some("imports a chat".to_owned()),
                    Command::Update(_) => Some("changes a chat".to_owned()),
                    Command::Note { .. } => None,
                    Command::Restore(_) => Some("restores a topic from a backup".to_owned()),
                    Command::Step(_) => Some("stores a step of a job".to_owned()),
                    Command::Signal(_) => Some("sends a signal to a job".to_owned()),
                    Command::Revoke(_) => {
                        summary.topic = None;
                        Some("revokes a client's lost connections".to_owned())
                    }
                    Command::Publish | Command::Release | Command::DeadLetter { .. } => {
                        summary.id = Some(record.id);
                        None
                    }
                },
            };
            ("records", detail)
        }
        EntryKind::Membership => {
            let members = Membership::decode(payload)?.members.into_values();
            let mut names: Vec<String> = members.map(|member| member.name).collect();
            names.sort();
            (
                "membership",
                Some(format!("the members are {}", names.join(", "))),
            )
        }
        EntryKind::Cut => describe_cut(Cut::decode(payload)?.last_index),
        EntryKind::Upkeep => describe_upkeep(Upkeep::decode(payload)?, &mut summary),
    };
    Ok(EntrySummary {
        kind: kind.to_owned(),
        detail,
        ..summary
    })
}

fn describe_cut(last_index: u64) -> (&'static str, Option<String>) {
    ("cut", Some(format!("deletes the log up to entry {last_index}")))
}

/// Returns the entry's kind and its detail. A chunk also sets the number of records in `summary`.
fn describe_upkeep(upkeep: Upkeep, summary: &mut EntrySummary) -> (&'static str, Option<String>) {
    match upkeep {
        Upkeep::Limits(_) => ("limits", Some("sets the limits of the cluster".to_owned())),
        Upkeep::MaxEndedJobs(_) => ("limits", Some("sets the limit of ended jobs".to_owned())),
        Upkeep::Policy(_) => (
            "limits",
            Some("sets the retention and the largest message".to_owned()),
        ),
        Upkeep::Format(format, _) => (
            "limits",
            Some(format!("switches to log format {format} and sets the limits")),
        ),
        Upkeep::Expire { last_index } => (
            "expire",
            Some(format!("retention deletes records up to entry {last_index}")),
        ),
        Upkeep::Compact(topics) => (
            "limits",
            Some(format!("converts {} topics to log format 8", topics.len())),
        ),
        Upkeep::Split(splits) => (
            "expire",
            Some(format!(
                "dates the oldest records of {} topics, for their limits",
                splits.len()
            )),
        ),
        Upkeep::Gap(_) => (
            "expire",
            Some("counts the time since the restored backup".to_owned()),
        ),
        Upkeep::Chunk(chunk) => {
            summary.records = chunk.records.len() as u64;
            let (first, last) = (chunk.first_index, chunk.last_index);
            (
                "chunk",
                Some(format!("copies the live records of entries {first} to {last}")),
            )
        }
        Upkeep::Erase => (
            "cut",
            Some("asks cleaning to delete the log up to here".to_owned()),
        ),
        Upkeep::CancelErase => ("cut", Some("cancels `wiber clean`".to_owned())),
        Upkeep::FreeDone => (
            "cut",
            Some("deletes done jobs early, because a disk is nearly full".to_owned()),
        ),
        Upkeep::ForgetDeleted => (
            "expire",
            Some("forgets deleted topics early, because memory is short".to_owned()),
        ),
        Upkeep::DeleteOrphans(_) => (
            "expire",
            Some("deletes the edits and reactions of messages that are gone".to_owned()),
        ),
        Upkeep::Seal => (
            "cut",
            Some("ends a step in which the log can be deleted".to_owned()),
        ),
        Upkeep::Cut { last_index } => describe_cut(last_index),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_listed_segments_surround_the_entry_and_only_the_newest_is_open() {
        let all: Vec<(u64, u64)> = (0..20).map(|place| (place * 100, 1)).collect();
        let middle = &segments_around(799, &all)[2];
        assert_eq!((middle.first_index, middle.last_index), (700, Some(799)));
        assert_eq!(segments_around(u64::MAX, &all)[4].last_index, None);
    }
}
