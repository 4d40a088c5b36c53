//! The texts of the cluster events that come from a node's statuses and from its trace.

use wiber_api::{
    log_match::discarded_entries,
    words::{count_with_noun, group_digits, join_with_and},
};
use wiber_protocol::{
    event::{EventKind, TraceEvent},
    status::{Formation, MemberList, NodeStatus, Role},
};

use super::EventText;

/// A node that waits for others is listed as an event only after this time, because a short wait is normal when nodes
/// start together.
const USUAL_WAIT_MS: u64 = 2_000;

/// Compares two successive statuses of a node and returns a cluster event for each important change. Leaves out warnings
/// that one of the `others` has already reported.
pub(in crate::cluster) fn events_from_status(
    before: Option<&NodeStatus>,
    after: &NodeStatus,
    others: &[&NodeStatus],
) -> Vec<EventText> {
    let id = &after.id;
    let mut sentences = Vec::new();
    let mut say = |text: String, alarm: bool| {
        sentences.push(EventText {
            term: after.term,
            text,
            alarm,
        });
    };
    let same_run = before.filter(|before| before.pid == after.pid);
    if let Some(before) = same_run.filter(|before| before.role == Role::Leader && after.role != Role::Leader)
    {
        let why = if after.term > before.term {
            format!(": it has learned of term {}", after.term)
        } else {
            String::new()
        };
        let open = match before.last_log_index.saturating_sub(before.commit_index) {
            0 => String::new(),
            count => format!(
                " It had not committed {}: the next leader commits those that it has, and the others are discarded.",
                count_with_noun(count, "entry", "entries")
            ),
        };
        say(format!("{id} no longer leads{why}.{open}"), false);
    }
    if let Some(entries) = before.and_then(|before| discarded_entries(before, after)) {
        let count = count_with_noun(entries.count, "entry", "entries");
        let first = group_digits(entries.first_index);
        say(
            format!("{id} has discarded {count} from index {first} on, and takes the leader’s instead."),
            false,
        );
    }
    let was_waiting = same_run.is_some_and(is_waiting);
    let was_joining = same_run.is_some_and(|before| before.formation == Formation::Joining);
    if (was_waiting || was_joining) && after.formation == Formation::Formed {
        say(format!("{id} is a member of the cluster."), false);
    }
    match &after.formation {
        Formation::Waiting { missing } if is_waiting(after) && !was_waiting => {
            say(
                format!(
                    "{id} has no data yet and waits for {} to form a cluster.",
                    join_with_and(missing)
                ),
                false,
            );
        }
        Formation::Joining if !was_joining => {
            say(
                format!("{id} has no data yet and asks the cluster to add it as a new member."),
                false,
            );
        }
        Formation::Waiting { .. } | Formation::Joining | Formation::Formed => {}
    }
    for warning in &after.warnings {
        if before
            .iter()
            .chain(others)
            .all(|known| !known.warnings.contains(warning))
        {
            say(format!("{id} reports: {}.", warning.trim_end_matches('.')), true);
        }
    }
    sentences
}

/// Writes the text of the cluster event for a node that takes no part in the cluster. Returns `None` if the node takes
/// part, or could be about to join.
pub(in crate::cluster) fn non_participation_event(
    status: &NodeStatus,
    members: &MemberList,
) -> Option<EventText> {
    if members.asks_to_join(status) {
        return None;
    }
    let why = members.why_no_part(status)?;
    Some(EventText {
        term: status.term,
        text: format!("{}.", why.trim_end_matches('.')),
        alarm: true,
    })
}

/// Returns whether a node without data waits for other nodes to form a new cluster.
fn is_waiting(status: &NodeStatus) -> bool {
    status.uptime_ms >= USUAL_WAIT_MS
        && matches!(&status.formation, Formation::Waiting { missing } if !missing.is_empty())
}

/// Writes the text of the cluster event for a trace event. Returns `None` for minor events, such as a node becoming a
/// follower. Single votes are not listed, because the winner's event names the voters.
pub(in crate::cluster) fn event_from_trace(event: &TraceEvent) -> Option<EventText> {
    let id = &event.node;
    let detail = event.detail_text();
    let (text, alarm) = match event.kind {
        EventKind::Role => (
            format!("{id} {}", detail.filter(|detail| !detail.starts_with("follows"))?),
            false,
        ),
        EventKind::Fault => (format!("{id}: {}", detail?), true),
        _ => return None,
    };
    let stop = if text.ends_with('.') { "" } else { "." };
    Some(EventText {
        term: event.term,
        text: format!("{text}{stop}").replace("'s ", "’s "),
        alarm,
    })
}
