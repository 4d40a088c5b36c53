//! A `GROUP` line with all of its fields. This is a separate type because a new field in [`GroupLine`] would break
//! programs that build it with struct literals.

use std::ops::Deref;

use serde::{Deserialize, Serialize};

use super::{
    GroupLine, RecordLineError,
    listing::{GROUP_VERB, parse, write},
};
use crate::jobs::JobCounts;

/// A consumer group with the counts of its jobs. The group's basic fields are in `line`, and are also reachable through
/// `Deref`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(
    feature = "schema",
    schemars(rename = "Group", description = "A consumer group of a topic.")
)]
#[non_exhaustive]
pub struct GroupDetails {
    #[serde(flatten)]
    pub line: GroupLine,
    /// Missing before log format 3, and from a node of an older release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counts: Option<JobCounts>,
    /// Present if the group is paused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
}

impl GroupDetails {
    pub fn write(&self, out: &mut Vec<u8>) {
        write(GROUP_VERB, self, out);
    }

    /// Parses a line without its line end. Returns `None` if it is not a `GROUP` line.
    pub fn parse(line: &str) -> Option<Result<Self, RecordLineError>> {
        parse(GROUP_VERB, line)
    }
}

impl Deref for GroupDetails {
    type Target = GroupLine;

    fn deref(&self) -> &GroupLine {
        &self.line
    }
}

impl From<GroupLine> for GroupDetails {
    fn from(line: GroupLine) -> Self {
        Self {
            line,
            counts: None,
            paused: false,
        }
    }
}
