//! The messages from one press of *Publish*, and their results. They are sent one at a time.

use std::collections::VecDeque;

use serde::Deserialize;
use wiber_api::words::{count_with_noun, group_digits};

use super::draft::Outgoing;
use crate::api::ApiError;

#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct Published {
    pub(super) offset: Option<u64>,
    duplicate: bool,
}

#[derive(Debug, Default)]
pub(super) struct Outbox {
    pub(super) waiting: VecDeque<Outgoing>,
    pub(super) stored: Vec<Published>,
    /// Whether an earlier attempt may already have stored the first waiting message.
    is_unknown: bool,
}

impl Outbox {
    pub(super) fn new(requests: Vec<Outgoing>) -> Self {
        Self {
            waiting: requests.into(),
            ..Self::default()
        }
    }

    pub(super) fn confirm(&mut self, published: Published) {
        self.waiting.pop_front();
        self.stored.push(published);
        self.is_unknown = false;
    }

    /// Records a failed attempt, and returns its description. Empties the outbox if it is certain that nothing was stored.
    pub(super) fn fail(&mut self, error: &ApiError) -> String {
        self.is_unknown |= !error.is_refusal() && error.status != Some(503);
        let reason = if self.is_unknown {
            "No confirmation arrived, so the message may or may not be stored. Trying again within ten minutes cannot store it twice.".to_owned()
        } else {
            format!(
                "Not published: {}",
                error.detail.trim_start_matches("Not published: ")
            )
        };
        if !self.stored.is_empty() {
            return format!("{} The next one failed. {reason}", self.progress());
        }
        if !self.is_unknown {
            self.waiting.clear();
        }
        reason
    }

    pub(super) fn progress(&self) -> String {
        format!(
            "Published {} of {}.",
            self.stored.len(),
            self.stored.len() + self.waiting.len()
        )
    }

    pub(super) fn summary(&self) -> String {
        let duplicates = self.stored.iter().filter(|one| one.duplicate).count() as u64;
        let new = count_with_noun(self.stored.len() as u64 - duplicates, "message", "messages");
        let offset = self.stored.last().and_then(|last| last.offset);
        let at = offset.map_or_default(|offset| format!(" at offset {}", group_digits(offset)));
        match (self.stored.len(), duplicates) {
            (_, 0) if offset.is_none() => format!("Stored {new} for later delivery."),
            (1, 0) => format!("Published{at}."),
            (1, _) => format!("Duplicate: this id is already stored{at}. Nothing was added."),
            (_, 0) => format!("Published {new}, the last{at}."),
            _ => format!(
                "Published {new}. {} already stored.",
                count_with_noun(duplicates, "duplicate was", "duplicates were")
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_that_may_be_stored_is_kept_and_never_called_unpublished() {
        let outbox = || {
            Outbox::new(vec![Outgoing {
                query: String::new(),
                http_headers: Vec::new(),
                body: Vec::new(),
            }])
        };
        let error = |status| ApiError {
            detail: "No leader.".to_owned(),
            status,
        };
        let (mut refused, mut unknown) = (outbox(), outbox());
        assert_eq!(refused.fail(&error(Some(503))), "Not published: No leader.");
        unknown.fail(&error(None));
        assert!(!unknown.fail(&error(Some(503))).contains("Not published"));
        assert_eq!((refused.waiting.len(), unknown.waiting.len()), (0, 1));
    }
}
