//! Moves the marker that says how far a person has read a conversation.
//!
//! A marker is an ordinary record of [`MARKERS_TOPIC`], so `apply` has no rule for it. Its key is `<side> <topic>`, and its body is
//! `<origin> <offset>`. It is written with `expect_key`, so a late or repeated write cannot move it back.

use wiber_protocol::{
    conversation::{MARKERS_FORMAT, MARKERS_TOPIC, side_of},
    record::{Extras, Record},
    rpc::PublishOutcome,
    settings::TopicPolicy,
    topic_op::TopicAction,
};
use wiber_state::{
    State,
    mutant::{self, Mutant},
};

use super::Extent;
use crate::{
    broker::Route,
    session::{AccessError, ReadError, Session},
    write::PublishResult,
};

/// Markers take at most one in this many of the cluster's tracked records. A further marker replaces the oldest one.
const SHARE_OF_TRACKED: u64 = 4;
/// How often a write may lose against other writes of the same marker. After that, the client is told to try again.
const ATTEMPTS: usize = 16;

/// Why a marker was not moved.
#[derive(Debug, thiserror::Error)]
pub enum MarkError {
    #[error(transparent)]
    Read(#[from] ReadError),
    /// An operator must act first. The text says how.
    #[error("{0}")]
    Refused(String),
    /// The marker may have moved. It is safe to try again.
    #[error("the read marker was not committed in time")]
    Unconfirmed,
}

pub(super) fn key(topic: &str, side: usize) -> String {
    format!("{side} {topic}")
}

/// Returns the offset in a marker's body, or 0 if the topic's offsets have begun again since it was written.
pub(super) fn offset_in(body: &[u8], origin: u64) -> u64 {
    let offset = body.strip_prefix(format!("{origin} ").as_bytes());
    offset
        .and_then(|offset| str::from_utf8(offset).ok()?.parse().ok())
        .unwrap_or(0)
}

/// Returns the change that gives the topic of the markers its budget, unless it has that budget.
fn budget_change(state: &State) -> Option<TopicAction> {
    let mut settings = TopicPolicy::DEFAULT;
    settings.keep_per_key = Some(1);
    settings.max_records = Some(
        state
            .cluster_limits()
            .tracked_records
            .div_ceil(SHARE_OF_TRACKED)
            .max(1),
    );
    match state.topics.existing(MARKERS_TOPIC) {
        None => Some(TopicAction::Create {
            settings,
            from_one: false,
        }),
        Some(topic) => (topic.settings() != Some(&settings)).then(|| TopicAction::Set(settings.chosen())),
    }
}

impl Session {
    /// Notes that `person` has read `topic` up to `offset`, and returns where the marker stands. It never moves back, nor past
    /// the end. Like an acknowledgement, this needs the right to read the topic.
    pub async fn mark_read(&self, topic: &str, person: &str, offset: u64) -> Result<u64, MarkError> {
        self.check_reader(topic).map_err(ReadError::from)?;
        let stamper = self.broker.stamper();
        for _ in 0..ATTEMPTS {
            let replica = self.strong_replica().await.map_err(ReadError::from)?;
            let found = Extent::with_markers(&replica, topic)
                .await
                .map_err(ReadError::from)?;
            let (Some(side), Some((extent, read))) = (side_of(topic, person), found) else {
                return Ok(0);
            };
            let offset = offset.min(extent.high_watermark);
            if offset <= read[side] {
                return Ok(read[side]);
            }
            if replica.log_format.current() < MARKERS_FORMAT {
                return Err(MarkError::Refused(self.format_refusal(MARKERS_FORMAT)));
            }
            let (change, moment) = (budget_change(&replica.state.read()), stamper.moment());
            let record = if let Some(change) = change {
                stamper.topic_op(&moment, MARKERS_TOPIC.into(), None, change)
            } else {
                let expected = extent.markers[side].unwrap_or(0);
                let extras = Extras {
                    key: Some(key(topic, side)),
                    expect_key: (!mutant::is_broken(Mutant::MarkerUnconditional)).then_some(expected),
                    ..Extras::default()
                };
                let body = format!("{} {offset}", extent.origin);
                Record {
                    extras: extras.boxed(),
                    ..stamper.record(&moment, MARKERS_TOPIC.into(), None, body.into())
                }
            };
            if Self::is_marked(self.commit(vec![record], Route::Known).await)? {
                self.memory.own_writes.expect_change(&replica);
                return Ok(offset);
            }
        }
        Err(MarkError::Unconfirmed)
    }

    /// Returns whether a commit has stored a marker. After `false`, the state has changed, and another attempt can succeed.
    fn is_marked(result: PublishResult) -> Result<bool, MarkError> {
        use PublishOutcome as Outcome;
        let reason = match result {
            PublishResult::Committed(outcomes) | PublishResult::Forwarded(outcomes) => match outcomes[..] {
                [Outcome::Published { .. }] => return Ok(true),
                [Outcome::KeyMismatch { .. } | Outcome::TopicChanged { .. } | Outcome::TopicExists] => {
                    return Ok(false);
                }
                [Outcome::TooManyTopics] => "read markers need a topic: raise limits.max_topics",
                [Outcome::TooManyTracked] => {
                    "a read marker is a tracked record: raise limits.max_tracked_records"
                }
                _ => return Err(MarkError::Unconfirmed),
            },
            PublishResult::NoRoom => "the leader's disk is full, or those of its followers: free some space",
            PublishResult::NotLeader | PublishResult::Unreachable(_) => {
                return Err(ReadError::from(AccessError::NotLeader).into());
            }
            PublishResult::Unknown => return Err(MarkError::Unconfirmed),
        };
        Err(MarkError::Refused(reason.to_owned()))
    }
}
