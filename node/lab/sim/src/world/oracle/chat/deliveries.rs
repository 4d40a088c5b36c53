//! Checks that a gateway's readers and news get each message once and in order.

use super::{Talk, Verdict, require};

impl Talk {
    pub(crate) fn newest(&self) -> u64 {
        self.now.end
    }

    pub(crate) fn newest_at(&self, log_index: u64) -> u64 {
        self.at(log_index).end
    }

    /// Checks a record that a reader gets after the offset `last`. Only deleted messages may lie in between.
    pub(crate) fn check_delivered(&self, last: u64, offset: u64, id: &str) -> Verdict {
        require(
            offset == last + 1 || (last + 1..=self.now.trimmed + 1).contains(&offset),
            || format!("offset {offset} is delivered after {last}"),
        )?;
        let stored = self
            .between(offset - 1, offset)
            .next()
            .map(|(_, message)| &*message.id);
        require(stored == Some(id), || {
            format!("offset {offset} is {id} instead of {stored:?}")
        })
    }

    /// Checks that the messages before the offset `to` are deleted.
    pub(crate) fn check_skipped(&self, to: u64) -> Verdict {
        require(to <= self.now.trimmed + 1, || {
            format!("stored messages before {to} are skipped")
        })
    }

    /// Checks a news item that follows the one for the offset `last`. An item stands for one person's messages in one entry.
    pub(crate) fn check_announced(&self, last: u64, offset: u64) -> Verdict {
        let covered: Vec<_> = self
            .between(last, offset)
            .map(|(_, of)| (of.log_index, of.side))
            .collect();
        require(
            last < offset && offset <= self.now.end && covered.iter().all(|of| *of == covered[0]),
            || format!("offset {offset} is announced after {last}"),
        )
    }
}
