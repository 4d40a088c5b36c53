//! The steps of one election, as `GET /api/trace/election` returns them.

use serde::{Deserialize, Serialize};

/// The elections that the nodes' trace events have recorded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ElectionTrace {
    /// `null` if the election was not recorded.
    pub story: Option<ElectionStory>,
    /// Up to 24 recorded elections around this one, newest first.
    pub elections: Vec<ElectionResult>,
}

/// The result of an election.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ElectionResult {
    pub term: u64,
    pub winner: Option<String>,
    /// In cluster time: microseconds since the Unix epoch.
    pub at_us: i64,
}

/// One election. Times are microseconds since its first step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ElectionStory {
    pub result: ElectionResult,
    /// One sentence: who won and why.
    pub headline: String,
    /// How long the nodes waited for their leader before the first one acted.
    pub silence_us: i64,
    /// How long the election took, from its first step. Any later steps show what happened after the election.
    pub took_us: i64,
    pub steps: Vec<ElectionStep>,
    /// Where the voters' logs ended before the election, as far as that was recorded.
    #[serde(default)]
    pub logs: Vec<ElectionLog>,
    /// The voters that had the winner's first entry only in memory when it was committed.
    #[serde(default)]
    pub unflushed: Vec<String>,
    /// The last entry that the winner knew to be committed before the election, or 0.
    #[serde(default)]
    pub commit_index: u64,
}

/// The end of a voter's log. A leader that was not heard again had at least this entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ElectionLog {
    pub node: String,
    pub last_index: u64,
    pub last_term: u64,
}

/// One step of an election.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ElectionStep {
    pub at_us: i64,
    /// One to three words.
    pub label: String,
    pub sentence: String,
    pub explanation: String,
    /// The step's technical name.
    pub jargon: String,
    /// Every voter after this step.
    pub nodes: Vec<ElectionNode>,
    pub arrows: Vec<ElectionArrow>,
    /// The text of the messages that the arrows stand for.
    pub speech: String,
    /// The candidate whose votes this step counts.
    pub candidate: Option<String>,
}

impl ElectionStep {
    /// Returns whether the step's arrows ask for votes or answer such a request.
    pub fn is_of_ballots(&self) -> bool {
        self.jargon.contains("vote")
    }
}

/// A voter at one step. `null` stands for a fact that is not known at this step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ElectionNode {
    pub id: String,
    pub role: ElectionRole,
    pub term: Option<u64>,
    pub last_index: Option<u64>,
    /// The node's vote in the term of the election.
    pub voted_for: Option<String>,
}

/// What a voter does at one step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum ElectionRole {
    Leader,
    #[default]
    Follower,
    Candidate,
    /// The other nodes receive no messages from this voter.
    Silent,
    /// Its process has ended.
    Gone,
}

/// A message between two voters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ElectionArrow {
    pub from: String,
    pub to: String,
    /// True if the message seems to be lost: the trace of the election shows no reaction to it.
    pub lost: bool,
}
