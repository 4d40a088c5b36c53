//! The problems that need an operator's attention, as the page, `/api/attention` and `wiber status` describe them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use wiber_protocol::{
    gateway::UserOutage,
    group_report::GroupList,
    jobs::QUEUE_GROUP,
    lanes::LaneWait,
    overview::Overview,
    progress::{Harm, Progress},
    queue_list::QueueTotals,
    status::{NodeStatus, Outlook, Verdict},
};

use crate::{
    bidi::isolate_bidi,
    people::ChatHealth,
    words::{count_with_noun, group_digits, group_name, percent_encode, rough_duration},
};

/// The topic of the sample conversation.
pub const SAMPLE_CHAT: &str = "sample.chat";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[expect(
    clippy::struct_excessive_bools,
    reason = "they are independent keys of its JSON"
)]
pub struct Attention {
    /// The problems, most urgent first. If many topics and groups have problems, the last items only say how many more there
    /// are.
    pub items: Vec<AttentionItem>,
    /// The total number of problems, including the ones that `items` does not list individually.
    pub count: u64,
    /// How old the listed problems of topics and groups are, in milliseconds. Only set if they cannot be refreshed now.
    pub age_ms: Option<u64>,
    /// The totals over all queues, if known. They have the same age as the items.
    #[serde(default)]
    pub queues: Option<QueueTotals>,
    /// Whether the cluster is known to have no topic.
    pub is_empty: bool,
    /// Whether the topics of the sample traffic exist.
    pub has_sample: bool,
    /// Whether the sample traffic is stopped, and the cluster has few topics.
    pub can_start_sample: bool,
    /// Whether the order 4711, an example order in the sample traffic, has been shipped. Set only while the sample
    /// traffic runs.
    pub is_sample_solved: Option<bool>,
    /// Whether the topic `sample.chat` of the sample conversation exists.
    #[serde(default)]
    pub has_sample_chat: bool,
    /// Whether the sample conversation is stopped, and the cluster has few topics.
    #[serde(default)]
    pub can_start_sample_chat: bool,
    /// Only present if this gateway has a port for an application's users.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chat: Option<ChatHealth>,
    /// The number of open reports in the queue of `--app-reports`.
    #[serde(default)]
    pub open_reports: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AttentionItem {
    pub text: String,
    /// The path of the page with the details.
    pub path: String,
    /// For an item about a consumer group, the names of its problems. These names are used to dismiss the problems.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub harms: Vec<String>,
}

impl AttentionItem {
    pub fn new(text: impl Into<String>, path: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            path: path.into(),
            harms: Vec::new(),
        }
    }
}

/// The ids of the jobs that are mentioned in a group's problems, by `(queue, offset)`. If an id is empty or missing,
/// the text just says "a job".
///
/// The group's report contains no ids, because all users can read reports. A caller with the right to see ids looks
/// them up separately.
pub type JobIds = BTreeMap<(String, u64), String>;

impl Attention {
    /// Lists the topics that are full and the groups that have problems. Both reports must be unfiltered and sorted
    /// worst first.
    pub fn from_reports(topics: &Overview, groups: &GroupList, ids: &JobIds) -> Self {
        let rows = topics.families.iter().flat_map(|family| &family.rows);
        let full: Vec<_> = rows
            .filter(|row| row.is_full)
            .map(|row| &row.details.topic)
            .collect();
        let harmed: Vec<_> = groups
            .groups
            .iter()
            .map(|of| &of.summary)
            .filter(|of| of.is_in_trouble())
            .collect();
        let rest = |all: u64, listed: usize, [one, many]: [&str; 2], path: &str| {
            let more = all.saturating_sub(listed as u64);
            (more > 0).then(|| AttentionItem::new(count_with_noun(more, one, many), path))
        };
        let of_topics = full.iter().map(|name| {
            AttentionItem::new(
                format!("{} is full", isolate_bidi(name)),
                format!("/topics/{}", percent_encode(name)),
            )
        });
        let of_groups = harmed.iter().map(|of| AttentionItem {
            text: format!(
                "{}: {}",
                group_name(&of.topic, &of.group),
                describe_harms_with_ids(&of.group, &of.progress(), &|offset| ids
                    .get(&(of.topic.clone(), offset))
                    .cloned())
            ),
            path: format!(
                "/topics/{}/groups/{}",
                percent_encode(&of.topic),
                percent_encode(&of.group)
            ),
            harms: of
                .progress()
                .harms
                .iter()
                .map(|harm| harm.word().to_owned())
                .collect(),
        });
        let more = [
            rest(
                topics.full_count,
                full.len(),
                ["more topic is full", "more topics are full"],
                "/topics",
            ),
            rest(
                groups.trouble_count,
                harmed.len(),
                ["more group is in trouble", "more groups are in trouble"],
                "/groups",
            ),
        ];
        Self {
            items: of_topics
                .chain(of_groups)
                .chain(more.into_iter().flatten())
                .collect(),
            count: topics.full_count.max(full.len() as u64) + groups.trouble_count,
            is_empty: topics.all.topics == 0,
            ..Self::default()
        }
    }
}

/// Returns why the cluster can neither store nor deliver messages, or `None` if there is no outage.
pub fn outage_reason(verdict: &Verdict) -> Option<&'static str> {
    match verdict.outlook {
        Outlook::NoMajority => Some("the cluster is out: no majority of its nodes answers"),
        Outlook::Electing | Outlook::LeaderCutOff => Some("the cluster is out: it has no leader"),
        _ => None,
    }
}

/// Says why gateways refuse all users: the causes that gateways have reported to these nodes, and the `known` ones.
pub fn user_outage_items<'a>(
    statuses: impl Iterator<Item = &'a NodeStatus>,
    known: &[UserOutage],
) -> Vec<AttentionItem> {
    let reported = statuses
        .flat_map(|status| &status.warnings)
        .filter_map(|text| UserOutage::from_warning(text));
    let all: BTreeSet<_> = reported.chain(known.iter().copied()).collect();
    all.into_iter()
        .map(|outage| AttentionItem::new(outage.warning(), "/clients"))
        .collect()
}

pub fn format_job_count(count: u64) -> String {
    count_with_noun(count, "job", "jobs")
}

/// Describes all problems (harms) of a group. Empty if the group has none.
pub fn describe_harms(group: &str, progress: &Progress) -> String {
    describe_harms_with_ids(group, progress, &|_| None)
}

fn describe_harms_with_ids(
    group: &str,
    progress: &Progress,
    id_at: &dyn Fn(u64) -> Option<String>,
) -> String {
    let clauses: Vec<_> = progress
        .harms
        .iter()
        .map(|harm| {
            describe_harm(
                group,
                *harm,
                progress,
                mentioned_job_offset(*harm, progress).and_then(id_at).as_deref(),
            )
        })
        .collect();
    clauses.join("; ")
}

/// Returns the offset of the job that the description of `harm` mentions, if any.
pub fn mentioned_job_offset(harm: Harm, of: &Progress) -> Option<u64> {
    match harm {
        Harm::Hung if of.timeouts == 0 => of.longest_job,
        Harm::Poison => of.most_failed_job,
        _ => None,
    }
}

/// Describes one problem (harm) of a group. For a queue, the text mentions neither offsets nor dead letters. `id` is
/// the id of the job at [`mentioned_job_offset`].
pub fn describe_harm(group: &str, harm: Harm, of: &Progress, id: Option<&str>) -> String {
    let (counts, is_queue) = (of.awake(), group == QUEUE_GROUP);
    let job = match (mentioned_job_offset(harm, of), id) {
        (Some(offset), _) if !is_queue => format!("job {}", group_digits(offset)),
        (_, Some(id)) if !id.is_empty() => format!("job {}", isolate_bidi(id)),
        _ => "a job".to_owned(),
    };
    match harm {
        Harm::Lost => count_with_noun(counts.lost, "lost job", "lost jobs"),
        Harm::Failing => format!("every job has failed for {}", rough_duration(of.failing_ms)),
        Harm::Hung if of.timeouts > 0 => format!(
            "a worker hangs: no job done for {}, and {} timed out",
            rough_duration(of.stalled_ms),
            count_with_noun(of.timeouts, "attempt", "attempts")
        ),
        Harm::Hung => format!(
            "a worker may hang: {job} has run for {}",
            rough_duration(of.longest_ms)
        ),
        Harm::NoWorker if of.lacks_worker_for_steps => "no worker that knows steps".to_owned(),
        Harm::NoWorker => format!(
            "no worker for {}",
            format_job_count(counts.waiting + counts.retrying)
        ),
        Harm::Parked => count_with_noun(of.parked_keys, "parked key", "parked keys"),
        Harm::Unreliable => format!("{:.0}\u{a0}% of the attempts fail", 100.0 * of.failed_share),
        Harm::Poison => format!("{job} has failed {} times", group_digits(of.most_failures)),
        Harm::Stalled => format!(
            "no job done for {}, with {} waiting",
            rough_duration(of.stalled_ms),
            group_digits(counts.waiting)
        ),
        Harm::Behind => format!(
            "{}, the oldest for {}",
            describe_backlog(group, of),
            rough_duration(of.oldest_ms.unwrap_or(0))
        ),
        Harm::Dead if is_queue => count_with_noun(counts.dead, "dead job", "dead jobs"),
        Harm::Dead => count_with_noun(counts.dead, "dead letter", "dead letters"),
        _ => harm.word().to_owned(),
    }
}

/// Says why the jobs of a lane do not start.
pub fn describe_lane_wait(group: &str, why: LaneWait) -> String {
    match why {
        _ if group != QUEUE_GROUP => why.text().to_owned(),
        // Mention both sleep and backoff, because a lane counts its sleeping and retrying jobs together.
        LaneWait::Backoff => "the end of a sleep or a backoff".to_owned(),
        _ => why.text().replace("group", "queue"),
    }
}

/// Describes the backlog: how many jobs wait, and which limit holds them back.
pub fn describe_backlog(group: &str, of: &Progress) -> String {
    let limit = of
        .held_by
        .map(|why| format!(" ({})", describe_lane_wait(group, why).replace('\'', "’")));
    count_with_noun(of.awake().waiting, "job waits", "jobs wait") + &limit.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use wiber_protocol::group_report::ListedGroup;

    use super::*;

    #[test]
    fn a_queue_has_its_own_name_and_no_name_reorders_a_sentence() {
        for (topic, name, expected) in [
            ("mails", "workers", "mails: 2"),
            ("דואר", "workers", "\u{2068}דואר\u{2069}: 2"),
            ("a\u{202e}", "\u{2067}g", "�g on a�: 2"),
        ] {
            let mut groups = GroupList::default();
            let line = &mut groups.groups.push_mut(ListedGroup::default()).summary.line;
            (line.topic, line.group, line.dead_letters) = (topic.into(), name.into(), 2);
            let text = &Attention::from_reports(&Overview::default(), &groups, &JobIds::new()).items[0].text;
            assert!(text.starts_with(expected), "{text}");
        }
    }

    #[test]
    fn the_harms_of_a_queue_name_no_offset_letter_or_group() {
        let progress = Progress {
            harms: Harm::ALL.map(|(_, harm)| harm).into(),
            longest_job: Some(77),
            most_failed_job: Some(77),
            held_by: Some(LaneWait::Rate),
            ..Progress::default()
        };
        for word in ["77", "letter", "group"] {
            assert!(describe_harms("audit", &progress).contains(word), "{word}");
            assert!(!describe_harms(QUEUE_GROUP, &progress).contains(word), "{word}");
        }
    }

    #[test]
    fn the_count_includes_what_is_not_listed() {
        let mut group = ListedGroup::default();
        (
            group.summary.topic,
            group.summary.group,
            group.summary.dead_letters,
        ) = ("a b".into(), "g".into(), 2);
        let groups = GroupList {
            trouble_count: 5_000,
            groups: vec![group, ListedGroup::default()],
            ..GroupList::default()
        };
        let attention = Attention::from_reports(
            &Overview {
                full_count: 1,
                ..Overview::default()
            },
            &groups,
            &JobIds::new(),
        );
        let texts = attention
            .items
            .iter()
            .map(|item| item.text.replace('\u{a0}', " "))
            .collect::<Vec<_>>();
        assert_eq!(
            texts,
            [
                "g on a b: 2 dead letters",
                "1 more topic is full",
                "4,999 more groups are in trouble"
            ]
        );
        assert_eq!(
            (attention.count, &*attention.items[0].path),
            (5_001, "/topics/a%20b/groups/g")
        );
    }
}
