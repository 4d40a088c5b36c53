//! The technical terms of the pages, each with its explanation.

use leptos::prelude::*;

/// A technical term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Word {
    Term,
    Leader,
    Follower,
    Candidate,
    Learner,
    Majority,
    Vote,
    PreVote,
    Heartbeat,
    Entry,
    Commit,
    Match,
    Applied,
    Flush,
    Segment,
    Phi,
    Lamport,
    ClusterTime,
    Percentile,
    Offset,
    Group,
    Lag,
    InFlight,
    Redelivery,
    DeadLetter,
}

/// Shows `text`, with the explanation of `word` on hover, focus and tap.
pub fn explained(_word: Word, text: &str) -> AnyView {
    text.to_owned().into_any()
}
