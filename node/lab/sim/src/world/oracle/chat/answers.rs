//! Checks the answers that people get. `floor` is the newest entry that any node had applied when the call began. An
//! answer must follow from the log at that entry or a later one, which makes it strongly consistent.

use wiber_protocol::chat::{
    calls::{HistoryPage, NewMessage, Start},
    conversation::{Conversation, side_of},
};

use super::{Chat, Sent, Talk, Verdict, Version, require, side};
use crate::topic_names::CONVERSATIONS;

impl Talk {
    fn since(&self, floor: u64) -> impl Iterator<Item = Version> + Clone {
        let later = self.versions.range(floor + 1..).map(|(_, version)| *version);
        std::iter::once(self.at(floor)).chain(later)
    }

    fn exists_since(&self, floor: u64) -> bool {
        self.at(floor).exists() && self.at(floor).deleted == self.now.deleted
    }

    pub(crate) fn begin_send(&mut self, message: &NewMessage) {
        let sent = self.sent.entry(message.id.clone()).or_insert_with(|| Sent {
            message: message.clone(),
            calls: 0,
            offsets: Vec::new(),
        });
        sent.calls += 1;
    }

    pub(crate) fn check_stored(&self, id: &str, offset: Option<u64>) -> Verdict {
        let offsets = &self.sent[id].offsets;
        require(offset.is_some_and(|offset| offsets.contains(&offset)), || {
            format!("{id} is acknowledged at {offset:?}, but stored at {offsets:?}")
        })
    }

    pub(crate) fn check_refused(&mut self, id: &str) -> Verdict {
        let sent = self.sent.get_mut(id).expect("the call has begun");
        sent.calls -= 1;
        require(sent.calls > 0 || sent.offsets.is_empty(), || {
            format!("{id} is refused, but stored")
        })
    }

    /// A position may be refused only if it is past the end, or if later messages are deleted.
    pub(crate) fn check_lost(&self, floor: u64, offset: u64) -> Verdict {
        require(!(self.now.trimmed..=self.at(floor).end).contains(&offset), || {
            format!("the position {offset} is refused in {:?}", self.now)
        })
    }

    pub(crate) fn begin_read(&mut self, topic: &str, person: &str, offset: u64) {
        let seen = &mut self.seen[side(topic, person)];
        *seen = offset.max(*seen);
    }

    pub(crate) fn check_read(
        &self,
        floor: u64,
        (topic, person): (&str, &str),
        asked: u64,
        read: u64,
    ) -> Verdict {
        let (before, side) = (self.at(floor), side(topic, person));
        let expected = before.rows[side].max(asked.min(before.end))..=self.now.rows[side];
        require(expected.contains(&read) || !self.exists_since(floor), || {
            format!("the marker is answered as {read}, but the log gives {expected:?}")
        })
    }

    pub(crate) fn check_history(&self, floor: u64, start: Start, limit: u64, page: &HistoryPage) -> Verdict {
        let end = page.high_watermark;
        require((self.at(floor).end..=self.now.end).contains(&end), || {
            format!("a history that ends at {end} is stale or wrong")
        })?;
        let found: Vec<_> = page.messages.iter().map(|of| (of.offset, &of.id)).collect();
        // A purge can overtake the read at any offset.
        let is_right = (self.at(floor).trimmed..=self.now.trimmed).any(|trimmed| {
            let back = |last: u64| (last.saturating_sub(limit).max(trimmed), last);
            let (after, last) = match start {
                Start::Oldest => (trimmed, trimmed + limit),
                Start::After(offset) => (offset, offset + limit),
                Start::Newest => back(end),
                Start::Before(offset) => back(offset.saturating_sub(1).min(end)),
            };
            (self.between(after, last.min(end)).map(|(at, of)| (at, &of.id))).eq(found.iter().copied())
        });
        require(is_right, || {
            format!("{limit} messages from {start:?} are {found:?} in {:?}", self.now)
        })
    }

    /// A node reads the hidden markers, the counts and the last line one after the other.
    fn has_row(&self, floor: u64, side: usize, row: &Conversation) -> bool {
        let has_marker = |side, read| self.since(floor).any(|at| at.rows[side] == read);
        let shown = (row.last.as_ref()).map(|last| {
            (
                last.offset,
                last.text.as_ref().and_then(|text| text.split(' ').next()),
            )
        });
        let has_counts = |at: Version| {
            let last = self.between(at.trimmed, at.end).rfind(|(_, of)| !of.is_quiet);
            let is_purged = last.is_some_and(|(offset, _)| offset <= self.now.trimmed);
            at.exists()
                && (row.high_watermark, row.unread) == (at.end, self.unread(&at, side, row.read))
                && (shown == last.map(|(offset, of)| (offset, Some(&*of.id))) || shown.is_none() && is_purged)
        };
        has_marker(side, row.read)
            && has_marker(super::side(&row.topic, &row.with), row.read_by_other)
            && self.since(floor).any(has_counts)
    }
}

impl Chat {
    fn talks_of(&self, person: &str) -> impl Iterator<Item = (&'static str, usize, &Talk)> {
        let all = CONVERSATIONS.into_iter().zip(&self.0);
        all.filter_map(move |(name, talk)| Some((name, side_of(name, person)?, talk)))
    }

    /// Checks the first page of a list.
    pub(crate) fn check_list(
        &mut self,
        floor: u64,
        person: &str,
        rows: &[Conversation],
        has_more: bool,
    ) -> Verdict {
        for row in rows {
            let talk = self.talk(&row.topic);
            require(talk.has_row(floor, side(&row.topic, person), row), || {
                let versions: Vec<_> = talk.since(floor).collect();
                format!("a list is stale or wrong: it has {row:?}, but the log gives {versions:?}")
            })?;
        }
        let lasting: Vec<_> = self
            .talks_of(person)
            .filter(|(.., talk)| talk.exists_since(floor))
            .collect();
        let names = rows.iter().map(|row| &*row.topic);
        let found: Vec<_> = names
            .filter(|name| lasting.iter().any(|(of, ..)| of == name))
            .collect();
        let changes = lasting.iter().flat_map(|(.., talk)| talk.versions.range(floor..));
        let has_order = changes.map(|(index, _)| *index).chain([floor]).any(|index| {
            let mut sorted = lasting.clone();
            sorted.sort_by_key(|(name, _, talk)| (std::cmp::Reverse(talk.at(index).listed), *name));
            sorted.truncate(if has_more { found.len() } else { usize::MAX });
            sorted.iter().map(|(name, ..)| name).eq(&found)
        });
        require(has_order, || {
            format!("a list is stale or wrong: it has the order {found:?}")
        })
    }

    /// The sum must be exact, unless the person's conversations changed during the call.
    pub(crate) fn check_unread_total(&self, floor: u64, person: &str, total: u64) -> Verdict {
        let (mut least, mut most) = (0, 0);
        for (_, side, talk) in self.talks_of(person) {
            let with_marker = |of: Version| {
                talk.since(floor)
                    .map(move |at| talk.unread(&at, side, of.rows[side]))
            };
            let counts = talk.since(floor).flat_map(with_marker);
            least += counts.clone().min().unwrap_or(0);
            most += counts.max().unwrap_or(0);
        }
        require((least..=most).contains(&total), || {
            format!("unread_total is {total}, but the log gives {least} to {most}")
        })
    }
}
