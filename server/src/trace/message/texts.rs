//! Builds the sentences that describe what happened to a message, and which steps are missing from the trace.

use wiber_api::{
    message::{MessageStep as Step, MessageWay},
    words::{count_word, duration_from_us, join_with_and},
};

use super::{TracedMessage, facts::MessageFacts};
use crate::trace::exchange::TimeCorrections;

const MISSING_STEPS_EXPLANATION: &str = "Under load, only some messages are traced in every step. The gateway keeps ten minutes, and \
    a killed node loses its last events.";

pub(super) fn explanation(subject: &TracedMessage, facts: &MessageFacts<'_>, way: &MessageWay) -> String {
    let (node, leader) = (&subject.node, facts.leader.unwrap_or_default());
    let missing = join_with_and(&way.missing.iter().map(|step| step.name()).collect::<Vec<_>>());
    if let Some(commit) = facts.inherited_commit() {
        return format!(
            "The leader changed on the way. {leader} appended it, and {} had a copy and committed it in term {}. A \
             publisher that got no OK sends it again, and its id prevents a duplicate. Not recorded: {missing}.",
            commit.node, commit.term
        );
    }
    if !way.missing.is_empty() {
        return format!("Not recorded: {missing}. {MISSING_STEPS_EXPLANATION}");
    }
    let intake = if node == leader {
        format!("The leader, {leader}, took it")
    } else {
        format!("{node} passed it to the leader, {leader}")
    };
    let enough = match facts.voters() {
        1 => "Its disk is the only one that counts".to_owned(),
        voters => format!(
            "Then {} of {} disks had it, which is enough",
            count_word(voters / 2 + 1),
            count_word(voters)
        ),
    };
    format!("{intake}. {enough}.{}", longest_wait(way).unwrap_or_default())
}

fn longest_wait(way: &MessageWay) -> Option<String> {
    let safe_us = way.safe_us?;
    let before = way
        .spans
        .iter()
        .take_while(|span| span.step != Step::Acknowledged);
    let longest = before
        .filter(|span| span.waited)
        .max_by_key(|span| span.took_us())?;
    let node = &longest.node;
    let what = match longest.step {
        Step::Flushed => format!("{node}’s disk"),
        Step::Appended => format!("{node}’s queue"),
        Step::Committed => format!("{node} learning of the majority"),
        _ => format!("handing it to {node}, inside the sender and on the network"),
    };
    let late = way
        .spans
        .iter()
        .filter(|span| span.step == Step::Flushed && span.end_us.is_none_or(|us| us > safe_us));
    let late: Vec<&str> = late.map(|span| span.node.as_str()).collect();
    let late = if late.is_empty() {
        String::new()
    } else {
        format!("; nobody waited for {}", join_with_and(&late))
    };
    Some(format!(
        " {}\u{a0}% of the time went to {what}{late}.",
        (longest.took_us()? * 100).checked_div(safe_us)?
    ))
}

pub(super) fn notes(facts: &MessageFacts<'_>, shifts: &TimeCorrections<'_>) -> Vec<String> {
    let absent = facts
        .replicas
        .iter()
        .filter(|replica| replica.append.or(replica.flush).is_none());
    let absent: Vec<&str> = absent.map(|replica| replica.node).collect();
    let absent = (!absent.is_empty()).then(|| {
        format!(
            "No copy on {} was recorded: down, behind or not traced.",
            join_with_and(&absent)
        )
    });
    let moved = shifts.0.iter().map(|(node, us)| {
        format!(
            "{node}’s clock was off by more than the network delay, so its times are moved by {}.",
            duration_from_us(us.abs())
        )
    });
    absent.into_iter().chain(moved).collect()
}
