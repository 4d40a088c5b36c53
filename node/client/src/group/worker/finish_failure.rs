//! Classifies why a job's results were not stored. Only a failure that the job itself caused is allowed to use up one
//! of its attempts.

use wiber_protocol::{
    line::{InputLimits, WorkRefusal},
    record::MAX_BODY_BYTES,
};

use crate::{PublishError, Refusal, group::work::WorkError};

/// Why a finish has failed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FinishFailure {
    /// A topic is full, a limit is reached, or an access right is missing. The next job would fail in the same way.
    NoRoom,
    /// The disks are full, or no node answers.
    Outage,
    /// A message is larger than this cluster's `max_message`.
    AboveLimit,
    /// A message is invalid or too large for the default limits, or this user lacks the right to store the result that
    /// the job asks for. Another attempt would run the job's side effects again, and then fail in the same way.
    Hopeless,
    /// A message's condition, such as an expected offset, is not met, or the client does not recognize the refusal.
    OfJob,
}

impl FinishFailure {
    /// Classifies `error`. Returns `None` if the job no longer belongs to this worker.
    pub(super) fn from_error(error: &WorkError) -> Option<Self> {
        Some(match error {
            WorkError::Unavailable(_) | WorkError::Unknown(_) => Self::Outage,
            WorkError::Refused(WorkRefusal::NeedsUpgrade, _) => Self::NoRoom,
            WorkError::Refused(..) => Self::OfJob,
            WorkError::Rejected(text) => Self::from_error_text(text),
            WorkError::Message(refused) => match &refused.error {
                PublishError::TooManyTopics { .. } => Self::NoRoom,
                PublishError::TooLarge { max_bytes } if *max_bytes < MAX_BODY_BYTES as u64 => {
                    Self::AboveLimit
                }
                PublishError::TooLarge { .. } | PublishError::IdExpired { .. } => Self::Hopeless,
                PublishError::Rejected(text) => Self::from_error_text(text),
                _ => Self::OfJob,
            },
            _ => return None,
        })
    }

    fn from_error_text(text: &str) -> Self {
        match Refusal::of(text) {
            Some(
                Refusal::Unsupported
                | Refusal::TopicFull
                | Refusal::TooManyTracked { .. }
                | Refusal::TooManyDelayed { .. },
            ) => Self::NoRoom,
            _ if text.starts_with("ERR forbidden") && text.contains("results.") => Self::Hopeless,
            _ if text.starts_with("ERR forbidden") => Self::NoRoom,
            _ if text.starts_with("ERR too_many_") || text.starts_with("ERR needs_upgrade") => Self::NoRoom,
            _ if text.starts_with("ERR usage") || text.starts_with("ERR bad_") => Self::Hopeless,
            _ if text.contains(InputLimits::LARGE_BATCH) => Self::Hopeless,
            _ => Self::OfJob,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_right_that_every_job_needs_is_waited_for() {
        let of = |topic| {
            FinishFailure::from_error_text(&format!(
                "ERR forbidden: the user w lacks the right publish for {topic}"
            ))
        };
        assert!(of("shouted") == FinishFailure::NoRoom && of("results.words") == FinishFailure::Hopeless);
    }
}
