//! The `/topics` response of the admin port: totals over all topics, and one page of the highest-ranked topics.

mod scan;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use self::scan::{Scan, TopicFacts};
use crate::{group_report::GroupSummary, line::TopicDetails};

/// The order of the topics in an overview.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum TopicOrder {
    /// Topics with problems first, then topics with groups, then busy topics. Without a filter, the topics are grouped
    /// in families by their name prefix.
    #[default]
    Attention,
    Rate,
    Lag,
    Size,
    /// The topic that was written last comes first.
    Newest,
    Name,
}

impl TopicOrder {
    pub const ALL: [Self; 6] = [
        Self::Attention,
        Self::Rate,
        Self::Lag,
        Self::Size,
        Self::Newest,
        Self::Name,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Attention => "attention",
            Self::Rate => "rate",
            Self::Lag => "lag",
            Self::Size => "size",
            Self::Newest => "newest",
            Self::Name => "name",
        }
    }
}

/// Selects a page of the overview.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct OverviewQuery {
    /// Selects topics by name: a substring of the name, `^` followed by a prefix of the name, or a topic pattern.
    pub filter: String,
    /// The order of the topics.
    pub sort: TopicOrder,
    /// The value of `next_after` on the previous page.
    pub after: String,
}

/// An overview of the topics.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Overview {
    /// All topics, whatever the filter.
    pub all: TopicTotals,
    /// The cluster's limit of topics, if known.
    pub max_topics: Option<u64>,
    /// True if the overview covers only the first topics in order of name. This can happen if the nodes run an older
    /// version, or if the gateway's rights are limited.
    pub is_partial: bool,
    /// How long ago the gateway got this overview from a node.
    pub age_ms: u64,
    /// The number of topics that are full, or have dead letters, newly lost jobs or a group that does not keep up.
    pub trouble_count: u64,
    /// The number of topics that are in trouble and full.
    #[serde(default)]
    pub full_count: u64,
    /// The topics in the worst trouble.
    pub trouble: Vec<TopicRow>,
    /// The number of topics that match the filter.
    pub matching: u64,
    /// The number of matching topics on earlier pages.
    pub skipped: u64,
    /// The listed topics, grouped by name prefix. An ungrouped list has a single family without a prefix.
    pub families: Vec<TopicFamily>,
    /// The value of `after` for the next page. `null` on the last page.
    pub next_after: Option<String>,
}

/// Sums over several topics.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TopicTotals {
    pub topics: u64,
    pub records: u64,
    pub bytes: u64,
    pub records_per_s: f64,
}

/// The topics whose names are equal up to the first `.`, `:` or `/`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TopicFamily {
    /// Empty for the topics that are in no other family.
    pub prefix: String,
    /// Whether this is the special family that collects the topics in trouble, whatever their names. Its `prefix` is
    /// empty.
    #[serde(default)]
    pub is_troubled: bool,
    /// The sums over all topics of the family, including those that `rows` leaves out.
    pub totals: TopicTotals,
    pub rows: Vec<TopicRow>,
}

/// A topic with its consumer groups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TopicRow {
    pub details: TopicDetails,
    /// Whether the topic would refuse a message of its average size.
    pub is_full: bool,
    /// The least healthy groups, the worst one first.
    pub groups: Vec<GroupSummary>,
    pub group_count: u64,
    /// The number of stored dead letters of all groups.
    pub dead_letters: u64,
    /// Topics of a higher rank are listed first.
    #[serde(skip)]
    rank: u64,
}
