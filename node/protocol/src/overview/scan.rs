//! Builds an [`Overview`] in one pass over the topics. Memory use does not grow with the number of topics, for two
//! reasons. The scan keeps only the highest-ranked rows. And the topics of a family (same name prefix) arrive
//! consecutively, so the scan completes one family at a time.

use std::{cmp::Reverse, collections::BTreeMap};

use super::{Overview, OverviewQuery, TopicFamily, TopicOrder, TopicRow, TopicTotals};
use crate::{
    group_report::GroupSummary, line::TopicDetails, pattern::Pattern, progress::Harm,
    settings::TopicSettings, topic_op::Discard,
};

/// Maximum number of topics on a page, summed over all families (sets of topics with the same name prefix).
const PAGE_ROWS: usize = 50;
/// The most name prefixes (families) that topics are grouped under. Topics with further prefixes are listed ungrouped.
const MAX_FAMILIES: usize = 11;
/// Maximum length of [`Overview::trouble`].
const MAX_TROUBLE_ROWS: usize = 3;
/// Maximum length of [`TopicRow::groups`].
const MAX_GROUPS_PER_ROW: usize = 12;

/// The values that a scan needs to filter, count and rank a topic.
#[derive(Clone, Copy)]
pub struct TopicFacts<'a> {
    pub name: &'a str,
    pub records: u64,
    pub bytes: u64,
    pub records_per_s: f64,
    pub last_log_index: u64,
    pub settings: Option<&'a TopicSettings>,
}

/// An overview in progress.
pub struct Scan {
    query: OverviewQuery,
    pattern: Option<Pattern>,
    /// The rank and the name of the last topic on the previous page.
    after: Option<(u64, String)>,
    groups: BTreeMap<String, Vec<GroupSummary>>,
    current: TopicFamily,
    others: TopicFamily,
    troubled: TopicFamily,
    overview: Overview,
}

impl Scan {
    pub fn new(query: OverviewQuery, all_groups: Vec<GroupSummary>) -> Self {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for group in all_groups {
            groups.entry(group.topic.clone()).or_default().push(group);
        }
        let after = query.after.split_once(':');
        Self {
            pattern: Pattern::new(&query.filter)
                .ok()
                .filter(|pattern| !pattern.is_literal()),
            after: after.and_then(|(rank, name)| Some((rank.parse().ok()?, name.to_owned()))),
            query,
            groups,
            current: TopicFamily::default(),
            others: TopicFamily::default(),
            troubled: TopicFamily {
                is_troubled: true,
                ..TopicFamily::default()
            },
            overview: Overview::default(),
        }
    }

    /// Adds a topic. The caller must add the topics in name order. Calls `details` only if the topic ranks among the
    /// top rows so far.
    pub fn add(&mut self, topic: TopicFacts<'_>, details: &dyn Fn() -> TopicDetails) {
        let groups = self.groups.remove(topic.name).unwrap_or_default();
        let row = || topic.into_row(details(), groups.clone());
        self.overview.all.add(&topic.totals());
        let severity = topic.severity(&groups);
        if severity > 0 {
            self.overview.trouble_count += 1;
            self.overview.full_count += u64::from(topic.is_full());
            insert_if_top_ranked(&mut self.overview.trouble, severity, topic.name, row);
        }
        if !self.matches(topic.name) {
            return;
        }
        self.overview.matching += 1;
        let rank = topic.rank(self.query.sort, &groups);
        if let Some((last_rank, last_name)) = &self.after
            && (Reverse(rank), topic.name) <= (Reverse(*last_rank), last_name.as_str())
        {
            self.overview.skipped += 1;
            return;
        }
        let family = if severity > 0 {
            &mut self.troubled
        } else {
            self.family_of(topic.name)
        };
        family.totals.add(&topic.totals());
        insert_if_top_ranked(&mut family.rows, rank, topic.name, row);
    }

    /// Like [`Self::add`], for a topic from the answer to `TOPICS`.
    pub fn add_listed(&mut self, topic: &TopicDetails) {
        let facts = TopicFacts {
            name: &topic.topic,
            records: topic.records,
            bytes: topic.bytes,
            records_per_s: topic.records_per_s,
            last_log_index: 0,
            settings: topic.settings.as_ref(),
        };
        self.add(facts, &|| topic.clone());
    }

    pub fn finish(mut self) -> Overview {
        self.close_family();
        let mut troubled = std::mem::take(&mut self.troubled);
        if self.overview.families.is_empty() {
            self.merge_into_ungrouped(std::mem::take(&mut troubled));
        }
        troubled.rows.truncate(PAGE_ROWS / 2);
        let Self {
            mut overview, others, ..
        } = self;
        if overview.families.is_empty() && others.totals.topics > PAGE_ROWS as u64 {
            overview.next_after = others
                .rows
                .last()
                .map(|row| format!("{}:{}", row.rank, row.details.topic));
        }
        if !others.rows.is_empty() {
            insert_family(&mut overview.families, others);
        }
        if overview.matching > PAGE_ROWS as u64 {
            let share = (PAGE_ROWS - troubled.rows.len()) / overview.families.len().max(1);
            for family in &mut overview.families {
                family.rows.truncate(share);
            }
        }
        if !troubled.rows.is_empty() {
            overview.families.insert(0, troubled);
        }
        overview.trouble.truncate(MAX_TROUBLE_ROWS);
        overview
    }

    fn matches(&self, name: &str) -> bool {
        match (self.query.filter.strip_prefix('^'), &self.pattern) {
            (Some(start), _) => name.starts_with(start),
            (None, Some(pattern)) => pattern.matches(name),
            (None, None) => name.contains(&self.query.filter),
        }
    }

    fn family_of(&mut self, name: &str) -> &mut TopicFamily {
        let has_families = self.query == OverviewQuery::default();
        let Some(end) = name.find(['.', ':', '/']).filter(|_| has_families) else {
            return &mut self.others;
        };
        if self.current.prefix != name[..=end] {
            self.close_family();
            name[..=end].clone_into(&mut self.current.prefix);
        }
        &mut self.current
    }

    fn close_family(&mut self) {
        let (family, families) = (std::mem::take(&mut self.current), &mut self.overview.families);
        let dissolved = if family.totals.topics > 1 {
            insert_family(families, family);
            if families.len() <= MAX_FAMILIES {
                return;
            }
            families.remove(MAX_FAMILIES)
        } else {
            family
        };
        self.merge_into_ungrouped(dissolved);
    }

    fn merge_into_ungrouped(&mut self, dissolved: TopicFamily) {
        self.others.totals.add(&dissolved.totals);
        for row in dissolved.rows {
            insert_if_top_ranked(&mut self.others.rows, row.rank, &row.details.topic, || {
                row.clone()
            });
        }
    }
}

/// Inserts a topic into the sorted `rows`, if it is among the best [`PAGE_ROWS`].
fn insert_if_top_ranked(rows: &mut Vec<TopicRow>, rank: u64, name: &str, row: impl FnOnce() -> TopicRow) {
    let is_better =
        |other: &TopicRow| (Reverse(other.rank), other.details.topic.as_str()) < (Reverse(rank), name);
    if !rows.get(PAGE_ROWS - 1).is_some_and(is_better) {
        rows.insert(rows.partition_point(is_better), TopicRow { rank, ..row() });
        rows.truncate(PAGE_ROWS);
    }
}

fn insert_family(families: &mut Vec<TopicFamily>, family: TopicFamily) {
    let key = |family: &TopicFamily| (family.rows.first().map(|row| row.rank), family.totals.topics);
    families.insert(
        families.partition_point(|other| key(other) >= key(&family)),
        family,
    );
}

impl TopicTotals {
    fn add(&mut self, other: &Self) {
        self.topics += other.topics;
        self.records += other.records;
        self.bytes += other.bytes;
        self.records_per_s += other.records_per_s;
    }
}

impl TopicFacts<'_> {
    fn totals(self) -> TopicTotals {
        TopicTotals {
            topics: 1,
            records: self.records,
            bytes: self.bytes,
            records_per_s: self.records_per_s,
        }
    }

    fn is_full(self) -> bool {
        self.settings.is_some_and(|settings| {
            settings.discard == Discard::New
                && (settings.max_records.is_some_and(|max| self.records >= max)
                    || settings
                        .max_bytes
                        .is_some_and(|max| self.bytes + self.bytes / self.records.max(1) > max))
        })
    }

    /// Returns how urgently the topic needs attention. 0 means that it needs none.
    fn severity(self, groups: &[GroupSummary]) -> u64 {
        let worst = groups.iter().map(|group| group.progress().rank().0).max();
        (if self.is_full() {
            Harm::ALL.len() + 1
        } else {
            worst.unwrap_or(0)
        }) as u64
    }

    fn rank(self, order: TopicOrder, groups: &[GroupSummary]) -> u64 {
        match order {
            // Rank by whether the topic is busy, not by its exact rate. The rate fluctuates, so the rows would keep
            // changing places.
            TopicOrder::Attention => {
                4 * self.severity(groups)
                    + 2 * u64::from(!groups.is_empty())
                    + u64::from(self.records_per_s > 0.0)
            }
            // Use the bits as the rank, because the bits of positive floats have the same order as their values.
            TopicOrder::Rate => self.records_per_s.to_bits(),
            TopicOrder::Lag => groups.iter().map(|group| group.lag + 1).max().unwrap_or(0),
            TopicOrder::Size => self.bytes,
            TopicOrder::Newest => self.last_log_index,
            TopicOrder::Name => 0,
        }
    }

    fn into_row(self, details: TopicDetails, mut groups: Vec<GroupSummary>) -> TopicRow {
        let (group_count, dead_letters) = (
            groups.len() as u64,
            groups.iter().map(|group| group.dead_letters).sum(),
        );
        groups.sort_by_key(|group| Reverse((group.progress().rank().0, group.lag)));
        groups.truncate(MAX_GROUPS_PER_ROW);
        TopicRow {
            details,
            is_full: self.is_full(),
            groups,
            group_count,
            dead_letters,
            rank: 0,
        }
    }
}
