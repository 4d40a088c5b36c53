//! Topic patterns for subscriptions.
//!
//! Dots separate the parts of a topic name and of a pattern. In a pattern, the part `*` matches exactly one part. The
//! part `>` must be the last one and matches one or more parts. A pattern without `*` and `>` matches only the topic
//! with that name. The syntax and its meaning are those of NATS subjects.

mod map;

pub use self::map::PatternMap;

/// A topic name or a topic pattern, as a single word.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Pattern(String);

/// The error for a pattern in which `>` is not the last part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("in a topic pattern, > must be the last part; it matches one or more parts")]
pub struct MisplacedRest;

const ANY_PART: &str = "*";
const REST: &str = ">";

impl std::fmt::Display for Pattern {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl Pattern {
    /// Parses a topic name or a topic pattern.
    pub fn new(text: &str) -> Result<Self, MisplacedRest> {
        let mut parts = text.split('.').rev();
        parts.next();
        if parts.any(|part| part == REST) {
            return Err(MisplacedRest);
        }
        Ok(Self(text.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the text before the first wildcard. The name of every matching topic begins with it.
    pub fn prefix(&self) -> &str {
        let literal = self
            .0
            .split('.')
            .take_while(|part| *part != ANY_PART && *part != REST);
        let len: usize = literal.map(|part| part.len() + 1).sum();
        &self.0[..len.min(self.0.len())]
    }

    /// Returns whether the pattern is a plain topic name, without `*` and `>`.
    pub fn is_literal(&self) -> bool {
        !self.0.split('.').any(|part| part == ANY_PART || part == REST)
    }

    /// Returns whether this pattern matches every topic that the pattern `other` matches.
    pub fn covers(&self, other: &str) -> bool {
        // Taken as a name, a `*` or `>` of `other` is matched only by a wildcard. A `*` is too narrow for `>`, though.
        let is_open_ended = |pattern: &str| pattern.rsplit('.').next() == Some(REST);
        self.matches(other) && (is_open_ended(&self.0) || !is_open_ended(other))
    }

    /// Returns whether some topic name matches both patterns.
    pub fn overlaps(&self, other: &Self) -> bool {
        let (mut own, mut others) = (self.0.split('.'), other.0.split('.'));
        loop {
            match (own.next(), others.next()) {
                (None, None) | (Some(REST), Some(_)) | (Some(_), Some(REST)) => return true,
                (Some(a), Some(b)) if a == b || a == ANY_PART || b == ANY_PART => {}
                _ => return false,
            }
        }
    }

    /// Returns whether the pattern matches the topic name.
    pub fn matches(&self, topic: &str) -> bool {
        // For such short parts, splitting bytes is quicker than splitting text.
        let is_dot = |byte: &u8| *byte == b'.';
        let mut parts = topic.as_bytes().split(is_dot);
        for wanted in self.0.as_bytes().split(is_dot) {
            match (wanted, parts.next()) {
                (b">", Some(_)) => return true,
                (b"*", Some(_)) => {}
                (wanted, Some(part)) if wanted == part => {}
                _ => return false,
            }
        }
        parts.next().is_none()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn matches(pattern: &str, topic: &str) -> bool {
        Pattern::new(pattern).expect("a pattern").matches(topic)
    }

    #[test]
    fn a_star_matches_one_part_and_a_final_gt_matches_one_or_more() {
        for (pattern, topics, others) in [
            ("orders", &["orders"][..], &["orders.eu", "order", "Orders"][..]),
            (
                "orders.*",
                &["orders.eu", "orders."],
                &["orders", "orders.eu.new", "x.eu"],
            ),
            ("*.eu", &["orders.eu"], &["eu", "orders.eu.new"]),
            (
                "orders.*.new",
                &["orders.eu.new"],
                &["orders.new", "orders.eu.old"],
            ),
            (
                "orders.>",
                &["orders.eu", "orders.eu.new"],
                &["orders", "ordersx.eu"],
            ),
            (">", &["a", "a.b", "dm:a:b"], &[]),
            ("*", &["a", "dm:a:b"], &["a.b"]),
            ("a.*b", &["a.*b"], &["a.xb"]),
        ] {
            for topic in topics {
                assert!(matches(pattern, topic), "{pattern} {topic}");
            }
            for topic in others {
                assert!(!matches(pattern, topic), "{pattern} {topic}");
            }
        }
    }

    #[test]
    fn gt_must_be_the_last_part() {
        assert!(Pattern::new("a.>.b").is_err() && Pattern::new(">.a").is_err());
        assert!(Pattern::new("a.>").is_ok() && Pattern::new("a.>b.c").is_ok());
    }

    proptest! {
        #[test]
        fn a_pattern_covers_another_if_it_matches_all_its_topics(wide in "([a*]\\.){0,2}[a*>]", narrow in "([ab*]\\.){0,2}[ab*>]") {
            let topics = ["x", "x.x.x.x"].map(|rest| narrow.replace('*', "x").replace('>', rest));
            let expected = topics.iter().all(|topic| matches(&wide, topic));
            prop_assert_eq!(Pattern::new(&wide).expect("a pattern").covers(&narrow), expected);
        }

        #[test]
        fn a_name_matches_itself_and_patterns_made_from_it(parts in proptest::collection::vec("[a-z]{0,3}", 1..5), at: prop::sample::Index) {
            let topic = parts.join(".");
            prop_assert!(matches(&topic, &topic));
            prop_assert!(Pattern::new(&topic).expect("a name").is_literal());
            let at = at.index(parts.len());
            let mut with_star = parts.clone();
            with_star[at] = ANY_PART.to_owned();
            prop_assert!(matches(&with_star.join("."), &topic));
            let mut with_rest = parts[..at].to_vec();
            with_rest.push(REST.to_owned());
            prop_assert!(matches(&with_rest.join("."), &topic));
        }
    }
}
