//! Topic patterns for subscriptions.
//!
//! Dots separate the parts of a topic name and of a pattern. In a pattern, the part `*` matches exactly one part. The
//! part `>` must be the last one and matches one or more parts. A pattern without `*` and `>` matches only the topic
//! with that name. The syntax and its meaning are those of NATS subjects.
//!
//! Subscriptions and rights have one more rule: a first `*` matches no conversation. Users choose the names in a
//! conversation's topic, so a message to `x.paid` would otherwise reach the subscribers of `*.paid`.

mod map;

pub use self::map::PatternMap;

/// The name prefix of conversation topics. Such a topic gets its own settings with its first message, so the
/// cluster-wide `retention` does not apply to it.
pub const CONVERSATION_PREFIX: &str = "dm:";

/// A topic name or a topic pattern, as a single word.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Pattern(String);

/// The error for a pattern such as `a.>.b`: `>` must be the last part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("in a topic pattern, > must be the last part; it matches one or more parts")]
pub struct MisplacedRest;

const ONE_PART_WILDCARD: &str = "*";
const TAIL_WILDCARD: &str = ">";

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
        if parts.any(|part| part == TAIL_WILDCARD) {
            return Err(MisplacedRest);
        }
        Ok(Self(text.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the text before the first wildcard. The name of every matching topic begins with it.
    pub fn prefix(&self) -> &str {
        if self.is_literal() {
            return &self.0;
        }
        let literal = self
            .0
            .split('.')
            .take_while(|part| *part != ONE_PART_WILDCARD && *part != TAIL_WILDCARD);
        let len: usize = literal.map(|part| part.len() + 1).sum();
        &self.0[..len.min(self.0.len())]
    }

    /// Returns whether the pattern is a plain topic name, without `*` and `>`.
    pub fn is_literal(&self) -> bool {
        !self.0.bytes().any(|byte| matches!(byte, b'*' | b'>'))
            || !self
                .0
                .split('.')
                .any(|part| part == ONE_PART_WILDCARD || part == TAIL_WILDCARD)
    }

    /// Returns whether this pattern matches every topic that the pattern `other` matches.
    pub fn covers(&self, other: &str) -> bool {
        // Match `other` as if it were a topic name. That alone would wrongly let `a.*` cover `a.>`, so if `other` ends
        // in `>`, `self` must end in `>` too.
        let is_open_ended = |pattern: &str| pattern.rsplit('.').next() == Some(TAIL_WILDCARD);
        self.matches(other) && (is_open_ended(&self.0) || !is_open_ended(other))
    }

    /// Returns whether a subscription or a right with this pattern includes the topic.
    pub fn includes(&self, topic: &str) -> bool {
        !self.passes_over(topic) && self.matches(topic)
    }

    /// Returns whether a right with this pattern includes every topic that the pattern `other` includes.
    pub fn includes_all(&self, other: &str) -> bool {
        !self.passes_over(other) && self.covers(other)
    }

    /// Returns whether `name` begins as a conversation does, and the first part of this pattern is `*`.
    fn passes_over(&self, name: &str) -> bool {
        matches!(self.0.as_bytes(), b"*" | [b'*', b'.', ..]) && name.starts_with(CONVERSATION_PREFIX)
    }

    /// Returns whether some topic name matches both patterns.
    pub fn overlaps(&self, other: &Self) -> bool {
        let Some(equal) = common_parts_len(self.0.as_bytes(), other.0.as_bytes()) else {
            return true;
        };
        let (mut own, mut others) = (self.0[equal..].split('.'), other.0[equal..].split('.'));
        loop {
            match (own.next(), others.next()) {
                (None, None) | (Some(TAIL_WILDCARD), Some(_)) | (Some(_), Some(TAIL_WILDCARD)) => {
                    return true;
                }
                (Some(a), Some(b)) if a == b || a == ONE_PART_WILDCARD || b == ONE_PART_WILDCARD => {}
                _ => return false,
            }
        }
    }

    /// Returns whether the pattern matches the topic name.
    pub fn matches(&self, topic: &str) -> bool {
        // `pattern` and `name` always begin at the start of a part.
        let (mut pattern, mut name) = (self.0.as_bytes(), topic.as_bytes());
        loop {
            (pattern, name) = match pattern {
                b">" => return true,
                b"*" => return first_dot(name).is_none(),
                [b'*', b'.', rest @ ..] => match first_dot(name) {
                    Some(dot) => (rest, &name[dot + 1..]),
                    None => return false,
                },
                _ => match common_parts_len(pattern, name) {
                    None => return true,
                    Some(0) => return false,
                    Some(bytes) => (&pattern[bytes..], &name[bytes..]),
                },
            };
        }
    }

    /// Returns an upper bound for the running time of [`Self::matches`], in units of about three nanoseconds. Log
    /// format 4 uses this cost to limit the work in each step of a search.
    pub fn cost(&self) -> u64 {
        16 + self.0.len() as u64
    }
}

/// Returns the position of the first dot. Most parts are short, and for them a loop is quicker than `memchr`.
fn first_dot(name: &[u8]) -> Option<usize> {
    const SHORT_PART_BYTES: usize = 16;
    let near = name.iter().take(SHORT_PART_BYTES).position(|byte| *byte == b'.');
    near.or_else(|| Some(SHORT_PART_BYTES + memchr::memchr(b'.', name.get(SHORT_PART_BYTES..)?)?))
}

/// Returns the length in bytes of the leading parts that two names share, including their dots: 4 for `a.b.c` and
/// `a.b.d`. Returns `None` if the names are equal.
fn common_parts_len(a: &[u8], b: &[u8]) -> Option<usize> {
    let words = a.as_chunks::<8>().0.iter().zip(b.as_chunks::<8>().0);
    let mut equal = 8 * words.take_while(|(a, b)| a == b).count();
    equal += a[equal..]
        .iter()
        .zip(&b[equal..])
        .take_while(|(a, b)| a == b)
        .count();
    (equal < a.len().max(b.len())).then(|| {
        a[..equal]
            .iter()
            .rposition(|byte| *byte == b'.')
            .map_or(0, |dot| dot + 1)
    })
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
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn a_name_matches_if_each_of_its_parts_does(
            pattern in r"(abcdefg\.)?((a|\*|\*a|>a|)\.){0,3}(a|\*|>|>a|)",
            name in r"(abcdefg\.)?((a|b{15,17}|\*|\*a|>a|)\.){0,3}(a|\*|>|>a|)",
        ) {
            let [wanted, parts] = [&pattern, &name].map(|text| text.split('.').collect::<Vec<_>>());
            let has_length = wanted.len() == parts.len() || (wanted.last() == Some(&TAIL_WILDCARD) && wanted.len() < parts.len());
            let mut pairs = wanted.iter().zip(&parts);
            let expected = has_length && pairs.all(|(wanted, part)| wanted == part || [ONE_PART_WILDCARD, TAIL_WILDCARD].contains(wanted));
            prop_assert_eq!(matches(&pattern, &name), expected);
        }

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
            with_star[at] = ONE_PART_WILDCARD.to_owned();
            prop_assert!(matches(&with_star.join("."), &topic));
            let mut with_rest = parts[..at].to_vec();
            with_rest.push(TAIL_WILDCARD.to_owned());
            prop_assert!(matches(&with_rest.join("."), &topic));
        }
    }
}
