//! Decides what a user's tokens allow on a channel. Everything else is denied.
//!
//! The nodes check whether a topic is a queue or a room, in which tokens grant nothing, and who is blocked.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::Deserialize;
pub(super) use wiber_protocol::chat::rooms::{PERSONAL_PREFIX, Right, RightSet};
use wiber_protocol::chat::{
    calls::{Listable, matches_wildcard},
    conversation::{people_of, sorted_topic, topic_of},
    rooms::is_open_to_users,
};

/// One item of the list `caps` in a user's JWT: some channels, and what the user may do in them.
#[derive(Debug, Deserialize)]
pub(super) struct Capability {
    channels: Vec<String>,
    #[serde(rename = "match")]
    matching: Option<Matching>,
    allow: RightSet,
}

#[derive(Debug, Deserialize)]
enum Matching {
    /// `*` stands for any text.
    #[serde(rename = "wildcard")]
    Wildcard,
}

impl Capability {
    /// Returns the conversations of `user` that this item names literally, in their canonical spelling.
    fn own_conversations(&self, user: &str) -> impl Iterator<Item = String> {
        let literal = self
            .channels
            .iter()
            .filter(|name| self.matching.is_none() || !name.contains('*'));
        literal
            .map(|name| sorted_topic(name).unwrap_or_else(|| name.clone()))
            .filter(move |name| is_conversation_of(user, name))
    }

    fn covers_channel(&self, channel: &str) -> bool {
        self.channels.iter().any(|name| match self.matching {
            Some(Matching::Wildcard) => matches_wildcard(name, channel),
            None => name == channel,
        })
    }
}

/// The rights of one socket.
#[derive(Debug, Default)]
pub(super) struct Rights {
    pub has_conversations: bool,
    /// The calls that need a claim, and that the token names.
    pub calls: Vec<&'static str>,
    /// The capabilities from the token's claim `caps`. The first one that matches a channel decides, as in Centrifugo.
    caps: Vec<Capability>,
    /// The user's conversations that a cap names literally, with that cap's rights. No other grant adds to them.
    capped: BTreeMap<String, RightSet>,
    /// The channels that the token lists in its JWT claim `channels`. The user can only subscribe to these.
    pub claimed: BTreeSet<String>,
    /// The rights from the claim `allow` of each subscription token, by channel. An entry is removed when its
    /// subscription ends.
    pub by_token: HashMap<String, RightSet>,
}

impl Rights {
    pub(super) fn set_caps(&mut self, user: &str, caps: Vec<Capability>) {
        self.capped.clear();
        for cap in &caps {
            for name in cap.own_conversations(user) {
                // The first cap decides, but one that allows nothing closes the conversation from any place.
                let allowed = self.capped.entry(name).or_insert(cap.allow);
                if cap.allow.is_empty() {
                    *allowed = cap.allow;
                }
            }
        }
        self.caps = caps;
    }

    /// Returns the rights of the cap that names this conversation, in any spelling.
    fn cap_on(&self, channel: &str) -> Option<RightSet> {
        if self.capped.is_empty() {
            return None;
        }
        self.capped
            .get(sorted_topic(channel).as_deref().unwrap_or(channel))
            .copied()
    }

    /// Returns the user's own conversations for which [`Self::permits`] grants [`Right::Subscribe`].
    pub(super) fn listable(&self) -> Listable {
        let is_conversation = |name: &&String| people_of(name).is_some();
        let mut listable = Listable {
            has_sorted: self.has_conversations,
            closed: (self.capped.iter())
                .filter(|(_, allowed)| !allowed.has(Right::Subscribe))
                .map(|(name, _)| name.clone())
                .collect(),
            granted: self
                .claimed
                .iter()
                .chain(self.by_token.keys())
                .filter(is_conversation)
                .cloned()
                .collect(),
            rules: Vec::new(),
        };
        for cap in &self.caps {
            let names = (cap.channels.iter()).filter(|name| {
                if name.contains('*') {
                    cap.matching.is_some()
                } else {
                    is_conversation(name)
                }
            });
            listable
                .rules
                .extend(names.map(|name| (name.clone(), cap.allow.has(Right::Subscribe))));
        }
        listable
    }

    pub(super) fn permits(&self, user: &str, right: Right, channel: &str) -> bool {
        let subscribes = right == Right::Subscribe;
        if let Some(owner) = channel.strip_prefix(PERSONAL_PREFIX) {
            return subscribes && owner == user;
        }
        if self.cap_on(channel).is_some_and(|allowed| !allowed.has(right)) {
            return false;
        }
        if self.has_conversations && is_conversation_of(user, channel) {
            return true;
        }
        let cap = self.caps.iter().find(|cap| cap.covers_channel(channel));
        is_open_to_users(channel)
            && (cap.is_some_and(|cap| cap.allow.has(right))
                || self
                    .by_token
                    .get(channel)
                    .is_some_and(|allowed| subscribes || allowed.has(right))
                || subscribes && self.claimed.contains(channel))
    }
}

/// Returns whether `channel` is the canonical name of one of `user`'s conversations.
pub(super) fn is_conversation_of(user: &str, channel: &str) -> bool {
    people_of(channel).is_some_and(|[first, second]| {
        (first == user || second == user) && topic_of(&first, &second).is_ok_and(|topic| topic == channel)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_stands_for_any_text_and_the_other_parts_do_not_overlap() {
        for (pattern, yes, no) in [
            ("a", "a", "ab"),
            ("a.*", "a.b.c", "ba.c"),
            ("a*a", "aa", "a"),
            ("*b*c*", "abc", "cb"),
        ] {
            assert!(
                matches_wildcard(pattern, yes) && !matches_wildcard(pattern, no),
                "{pattern}"
            );
        }
    }

    #[test]
    fn the_first_cap_that_names_a_channel_decides() {
        let caps =
            r#"[{"channels":["a.x","b*"],"allow":[]},{"channels":["*"],"match":"wildcard","allow":["sub"]}]"#;
        let rights = Rights {
            caps: serde_json::from_str(caps).unwrap(),
            ..Rights::default()
        };
        assert_eq!(
            ["a.x", "a.y", "bc"].map(|channel| rights.permits("ada", Right::Subscribe, channel)),
            [false, true, true]
        );
    }

    #[test]
    fn a_name_cannot_reach_into_the_conversation_of_others() {
        assert!(is_conversation_of("a:b", "dm:a%3Ab:c"));
        for (user, channel) in [
            ("a:b", "dm:a:b:c"),
            ("a%3Ab", "dm:a%3Ab:c"),
            ("a", "dm:%61:b"),
            ("a", "dm:A:b"),
        ] {
            assert!(!is_conversation_of(user, channel), "{user} in {channel}");
        }
    }
}
