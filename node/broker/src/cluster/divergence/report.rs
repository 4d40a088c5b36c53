//! Describes a conflict between committed logs for the administrator: what differs, what only this node has, and how to
//! recover.

use wiber_protocol::ids::RaftId;

use crate::{
    history::{
        Histories,
        standing::{Conflict, MajorityVerdict},
    },
    replica::Replica,
};

/// Maximum number of topics in a report. Further topics are only counted.
const MAX_TOPICS: usize = 10;

const RECOVERY_ADVICE: &str = "To make this node's history the cluster's: stop all nodes, start this one with \
    --force-new-cluster, and the others with --rebuild. To give up the entries that only this node has: start it with \
    --rebuild, which sets its folder aside and deletes nothing";

impl Histories {
    /// If this node lacks an entry that another member has committed, returns that member and a description.
    pub(crate) fn describe_missing_entry(&self) -> Option<(RaftId, String)> {
        let (entry, member) = self.known_committed()?;
        (!self.log.has(entry)).then(|| (member, self.missing_entry_text(entry, member)))
    }
}

/// Describes a conflict from the view of a node whose committed log agrees with a majority.
pub(super) fn majority_node_report(histories: &Histories, conflict: &Conflict) -> String {
    format!(
        "{} committed other entries than this node and a majority, from entry {} on: nothing is sent to or accepted \
         from there. Its own /status shows what only it has, and the ways out",
        describe_other_nodes(histories, conflict),
        conflict.from
    )
}

/// Returns the report for a node that goes out of service because of a conflict. `messages` is a sentence about the
/// messages that only this node has.
pub(super) fn lone_node_report(
    histories: &Histories,
    standing: &MajorityVerdict,
    conflict: &Conflict,
    messages: &str,
) -> String {
    let why = match standing {
        MajorityVerdict::Outvoted(_) => "this node can be in no majority",
        _ => {
            "no majority shows which ones are right. The other members may decide this once they are connected"
        }
    };
    format!(
        "{} committed other entries than this node, from entry {} on, and {why}. {messages}. {RECOVERY_ADVICE}",
        describe_other_nodes(histories, conflict),
        conflict.from
    )
}

fn describe_other_nodes(histories: &Histories, conflict: &Conflict) -> String {
    let names = conflict.others.iter().map(|id| histories.names.name_of(*id));
    let mut names: Vec<String> = names.collect();
    names.sort();
    names.join(" and ")
}

/// Describes the messages in this node's log, starting at the entry `from`. Also reports how many entries follow this
/// node's commit index. Clients may have received acknowledgements for those entries too, if this node was killed
/// before it learnt that they were committed.
pub(super) async fn describe_own_messages(replica: &Replica, from: u64) -> String {
    let committed = replica.log.durable_committed().unwrap_or(0);
    // Wait until all committed entries are applied, which is not yet the case right after the node's start.
    replica.await_applied(committed).await;
    let last = replica.log.log().last().map_or(0, |(_, index)| index);
    let later = match last.saturating_sub(committed) {
        0 => String::new(),
        1 => ". One later log entry may have been acknowledged, too".to_owned(),
        count => format!(". {count} later log entries may have been acknowledged, too"),
    };
    describe_committed_messages(replica, from).await + &later
}

async fn describe_committed_messages(replica: &Replica, from: u64) -> String {
    let mut topics: Vec<(String, u64)> = {
        let state = replica.state.read();
        let touched = state
            .topics
            .iter()
            .filter(|(_, topic)| topic.last_log_index >= from && topic.records() > 0);
        touched
            .map(|(name, topic)| (name.to_owned(), topic.high_watermark))
            .collect()
    };
    topics.sort();
    let (mut count, mut shown) = (0, Vec::new());
    let total = topics.len();
    for (at, (topic, last)) in topics.into_iter().enumerate() {
        // If the log cannot be read, count the topic from offset 1. The report should overstate the affected messages
        // rather than understate them.
        let first = replica
            .first_offset_after_index(&topic, 0, from.saturating_sub(1))
            .await;
        let first = first.unwrap_or(1).min(last + 1);
        count += replica
            .state
            .read()
            .topics
            .get(&topic)
            .map_or(0, |topic| topic.count(first..last + 1));
        if at < MAX_TOPICS {
            shown.push(format!("{topic} {first} to {last}"));
        }
    }
    let shown = shown.join(", ");
    match total {
        0 => "This node has no messages there".to_owned(),
        total if total > MAX_TOPICS => format!(
            "This node has {count} messages there (offsets: {shown}, and {} more topics)",
            total - MAX_TOPICS
        ),
        _ => format!("This node has {count} messages there (offsets: {shown})"),
    }
}
