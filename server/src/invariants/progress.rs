//! Checks that the commit index never decreases, and that offsets have no gaps. `before` and `now` are consecutive reports
//! of one process. Reports are not compared across a restart: the node stores its commit index without a flush, so it may
//! restart with an older one.

use wiber_api::{
    invariants::Violation,
    words::{count_with_noun, group_digits},
};
use wiber_protocol::status::NodeStatus;

use super::{Outcome, violation};

pub(super) fn check_commit_index(before: &NodeStatus, now: &NodeStatus) -> Outcome {
    if now.commit_index >= before.commit_index {
        return Ok(1);
    }
    let facts = format!(
        "The commit index of {} fell from {} to {} without a restart.",
        now.id,
        group_digits(before.commit_index),
        group_digits(now.commit_index)
    );
    Err(violation(facts, &[&now.id], Some(before.commit_index)))
}

/// Checks that offsets have no gaps, by comparing two statuses of a node.
///
/// Each record takes one offset, so the topics' newest offsets together must not rise by more than the number of new
/// records. A smaller rise proves nothing, because some new records could be in deleted or unlisted topics.
pub(super) fn check_gapless_offsets(before: &NodeStatus, now: &NodeStatus) -> Outcome {
    if before.topics == now.topics {
        return Ok(0);
    }
    let stored = now.record_count.saturating_sub(before.record_count);
    let (mut rise, mut in_new_topics, mut largest) = (0, 0, (0, ""));
    for topic in &now.topics {
        if let Some(earlier) = newest_offset(before, &topic.name) {
            let own = topic.high_watermark.saturating_sub(earlier);
            rise += own;
            largest = largest.max((own, topic.name.as_str()));
        } else {
            in_new_topics += topic.high_watermark;
        }
    }
    if rise <= stored {
        return Ok(if rise == stored || rise + in_new_topics == stored {
            stored
        } else {
            0
        });
    }
    let facts = format!(
        "{} stored {}, but its offsets rose by {}, most of all in the topic {}.",
        now.id,
        count_with_noun(stored, "message", "messages"),
        group_digits(rise),
        largest.1
    );
    Err(violation(facts, &[&now.id], Some(now.applied_index)))
}

/// Checks that two nodes that have applied the same entries have also assigned the same offsets.
pub(super) fn check_same_offsets(one: &NodeStatus, other: &NodeStatus) -> Result<(), Violation> {
    if (one.cluster_id, one.applied_index) != (other.cluster_id, other.applied_index)
        || one.topics == other.topics
    {
        return Ok(());
    }
    for topic in &one.topics {
        if let Some(offset) =
            newest_offset(other, &topic.name).filter(|offset| *offset != topic.high_watermark)
        {
            let facts = format!(
                "After entry {}, the topic {} ends at offset {} on {}, but at {} on {}.",
                group_digits(one.applied_index),
                wiber_api::bidi::isolate_bidi(&topic.name),
                group_digits(topic.high_watermark),
                one.id,
                group_digits(offset),
                other.id
            );
            return Err(violation(facts, &[&one.id, &other.id], Some(one.applied_index)));
        }
    }
    Ok(())
}

fn newest_offset(status: &NodeStatus, name: &str) -> Option<u64> {
    status
        .topics
        .iter()
        .find(|topic| topic.name == name)
        .map(|topic| topic.high_watermark)
}
