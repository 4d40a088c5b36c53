//! The part of a user's rights that a node needs to list and count the user's conversations.

use std::collections::BTreeSet;

use crate::{
    chat::conversation::sorted_topic, codec::Compact, pattern::Pattern, topic_op::CONVERSATION_PREFIX, wire,
};

/// Which of a person's own conversations a token may subscribe to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listable {
    /// All whose names are sorted.
    pub has_sorted: bool,
    /// These are closed in any spelling, whatever else is granted.
    pub closed: BTreeSet<String>,
    pub granted: BTreeSet<String>,
    /// Names with wildcards, and whether they are granted. The first one that matches decides.
    pub rules: Vec<(String, bool)>,
}

wire! { Compact: struct Listable { has_sorted, closed, granted, rules } }

impl Listable {
    pub fn contains(&self, topic: &str) -> bool {
        let sorted = sorted_topic(topic);
        if self.closed.contains(sorted.as_deref().unwrap_or(topic)) {
            return false;
        }
        let rule = || self.rules.iter().find(|(name, _)| matches_wildcard(name, topic));
        (self.has_sorted && sorted.is_none()
            || self.granted.contains(topic)
            || rule().is_some_and(|(_, is_granted)| *is_granted))
            && (!topic.contains(['*', '>']) || Pattern::new(topic).is_ok_and(|name| name.is_literal()))
    }
}

/// Matches a name in which `*` stands for any text. A conversation matches only if the pattern begins with `dm:`, too.
pub fn matches_wildcard(pattern: &str, channel: &str) -> bool {
    if channel.starts_with(CONVERSATION_PREFIX) && !pattern.starts_with(CONVERSATION_PREFIX) {
        return false;
    }
    let mut parts = pattern.split('*');
    let (Some(first), Some(last)) = (parts.next(), parts.next_back()) else {
        return pattern == channel;
    };
    let middle = channel
        .strip_prefix(first)
        .and_then(|rest| rest.strip_suffix(last));
    middle
        .and_then(|middle| parts.try_fold(middle, |rest, part| Some(rest.split_once(part)?.1)))
        .is_some()
}
