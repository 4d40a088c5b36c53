//! Limits a user to some subjects of a stream. The same rule applies on every port.
//!
//! A right is a list of patterns. A pattern that matches a stream's name normally grants all of the stream's subjects.
//! But if the list also has patterns that match only some of those subjects, the user is *limited* to the matching
//! subjects.
//!
//! On the client port, the subject of a record is its key.

use wiber_protocol::pattern::Pattern;
use wiber_state::Streams;

use super::{Forbidden, Rights, TopicRight};

/// The subject that the rights check uses when a request concerns a whole stream.
const ALL_SUBJECTS: &str = ">";

/// The subjects that a request reads or changes.
#[derive(Clone, Copy)]
pub struct SubjectUse<'a> {
    pub right: TopicRight,
    /// The topic's name. For a subscription, this can also be a pattern of topic names.
    pub topic: &'a str,
    /// A subject, or a pattern of subjects.
    pub subject: &'a str,
}

impl<'a> SubjectUse<'a> {
    /// Describes a publish for the rights check. The subject is the message's key, or the topic's name if there is no
    /// key.
    pub fn publish(topic: &'a str, key: Option<&'a str>) -> Self {
        Self {
            right: TopicRight::Publish,
            topic,
            subject: key.unwrap_or(topic),
        }
    }

    /// Describes a read of `key`, or of all records if `key` is `None`.
    pub fn read(topic: &'a str, key: Option<&'a str>) -> Self {
        Self {
            right: TopicRight::Subscribe,
            topic,
            subject: key.unwrap_or(ALL_SUBJECTS),
        }
    }

    /// Describes the deletion of `key`, or a change of the whole topic if `key` is `None`.
    pub fn manage(topic: &'a str, key: Option<&'a str>) -> Self {
        Self {
            right: TopicRight::Manage,
            ..Self::read(topic, key)
        }
    }

    /// Returns whether a read can reach a stream's records without naming the stream: through a wildcard in `topic`, or
    /// through the copies in a dead-letter topic.
    fn is_indirect(&self) -> bool {
        matches!(self.right, TopicRight::Subscribe)
            && matches!(self.topic.split('.').next(), Some("dead" | "*" | ">"))
    }

    /// Returns whether this request can read records of `stream` through a wildcard or a dead-letter topic. See
    /// `is_indirect`.
    fn reads_indirectly(&self, stream: &str) -> bool {
        let mut parts = self.topic.split('.').skip(1).skip_while(|part| *part == "dead");
        match (parts.next(), parts.next()) {
            (None, _) => self.topic != "dead" || stream == "dead",
            (Some(">"), _) | (Some("*"), Some(_)) => true,
            // Also match a shortened stream name. When a dead-letter topic's name would be too long, it contains
            // `<start of name>~<hash>` in place of the full stream name.
            (Some(name), Some(_)) => {
                name == stream
                    || name
                        .rsplit_once('~')
                        .is_some_and(|(start, _)| stream.starts_with(start))
            }
            (Some(_), None) => false,
        }
    }
}

/// Returns whether the pattern `granted` can limit a user to some subjects of `stream`. Two kinds of pattern never
/// limit a user: NATS reply inboxes (`_INBOX.>`), and patterns that match the stream's name.
fn can_limit(granted: &Pattern, stream: &str) -> bool {
    let is_inbox = matches!(granted.as_str().split('.').next(), Some("_inbox" | "_INBOX"));
    !is_inbox && !granted.matches(stream)
}

impl Rights {
    /// Returns whether the user might be limited to some of the subjects in `used`. If so, the rights check needs the
    /// streams' definitions.
    #[inline]
    pub(crate) fn depends_on_streams(&self, used: SubjectUse<'_>) -> bool {
        let Self::Of(client) = self else {
            return false;
        };
        let granted = client.granted_topics(used.right).0;
        // Rule out a topic with a dot in its name, because a stream's name cannot contain a dot.
        let may_be_stream =
            || !used.topic.contains('.') && granted.0.iter().any(|one| can_limit(one, used.topic));
        (used.is_indirect() || may_be_stream()) && !granted.cover(ALL_SUBJECTS)
    }

    /// Fails if the request, described by `used`, touches a stream subject that the user has no right to. Does not
    /// check the right to the topic itself; the caller must do that.
    pub(crate) fn check_subjects(&self, used: SubjectUse<'_>, streams: &Streams) -> Result<(), Forbidden> {
        let check = |topic, defined| self.check_in_stream(SubjectUse { topic, ..used }, defined);
        if used.is_indirect() {
            let mut reached = streams.iter().filter(|(name, _)| used.reads_indirectly(name));
            return reached.try_for_each(|(name, stream)| check(name, &stream.definition.subjects));
        }
        let stream = streams.get(used.topic);
        stream.map_or(Ok(()), |stream| check(used.topic, &stream.definition.subjects))
    }

    /// Like [`Self::check_subjects`], for the single stream `used.topic`. The parameter `defined` lists that stream's
    /// subjects.
    pub(crate) fn check_in_stream(&self, used: SubjectUse<'_>, defined: &[Pattern]) -> Result<(), Forbidden> {
        let Self::Of(client) = self else {
            return Ok(());
        };
        let (granted, right) = client.granted_topics(used.right);
        let named = || (granted.0.iter()).filter(|one| defined.iter().any(|subjects| one.overlaps(subjects)));
        let is_limited = || {
            named().any(|one| can_limit(one, used.topic))
                && !defined.iter().all(|subjects| granted.cover(subjects.as_str()))
        };
        if named().any(|one| one.covers(used.subject)) || !is_limited() {
            return Ok(());
        }
        let named: Vec<&str> = named().map(Pattern::as_str).collect();
        Err(Forbidden::Subjects {
            user: client.name.clone(),
            right,
            stream: used.topic.to_owned(),
            granted: named.join(", "),
        })
    }

    /// Like [`Self::check_subjects`], for reading through a NATS consumer with these `filters`. An empty list means all
    /// subjects.
    pub(crate) fn check_filters(
        &self,
        stream: &str,
        filters: &[Pattern],
        streams: &Streams,
    ) -> Result<(), Forbidden> {
        let check = |subject| self.check_subjects(SubjectUse::read(stream, subject), streams);
        if filters.is_empty() {
            return check(None);
        }
        filters.iter().try_for_each(|filter| check(Some(filter.as_str())))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{
        super::{GrantedTopics, User},
        *,
    };

    fn may_publish(granted: &[&str], defined: &[&str], key: Option<&str>) -> bool {
        let patterns = |texts: &[&str]| {
            texts
                .iter()
                .map(|text| Pattern::new(text).unwrap())
                .collect::<Vec<_>>()
        };
        let rights = Rights::Of(Arc::new(User {
            name: "shop".into(),
            publish: GrantedTopics(patterns(granted)),
            subscribe: GrantedTopics(Vec::new()),
            manage: GrantedTopics(Vec::new()),
            monitor: false,
            inbox: GrantedTopics::default(),
        }));
        let used = SubjectUse::publish("S", key);
        let is_allowed = rights.check_in_stream(used, &patterns(defined)).is_ok();
        assert!(is_allowed || rights.depends_on_streams(used));
        is_allowed
    }

    #[test]
    fn only_rights_that_name_a_part_of_the_subjects_limit_a_user() {
        for key in [None, Some("s.b"), Some("elsewhere"), Some("s.>")] {
            for granted in [&["S"][..], &["S", "elsewhere"], &["S", "s.>"], &["*"], &[">"]] {
                assert!(may_publish(granted, &["s.>"], key), "{granted:?} {key:?}");
            }
            assert!(may_publish(&["S"], &["S", "s.>"], key), "S names the topic");
            assert!(
                !may_publish(&["S", "s.a.>", "elsewhere"], &["s.>"], key),
                "{key:?}"
            );
        }
        assert!(may_publish(&["S", "s.a.>"], &["s.>"], Some("s.a.1")));
        assert!(may_publish(&["S", "s.a.>"], &["S", "s.>"], None));
        assert!(!may_publish(&["S", "s.>"], &["s.>", "t.>"], Some("t.1")));
    }

    #[test]
    fn wildcards_and_dead_letters_reach_a_stream() {
        let reaches = |topic| {
            let used = SubjectUse::read(topic, None);
            used.is_indirect() && used.reads_indirectly("S")
        };
        for topic in [
            "*",
            ">",
            "dead.>",
            "dead.S.g",
            "dead.*.g",
            "*.S.*",
            "dead.dead.S.g.h",
        ] {
            assert!(reaches(topic), "{topic}");
        }
        for topic in ["dead", "dead.S", "dead.T.g", "*.eu", "orders.>"] {
            assert!(!reaches(topic), "{topic}");
        }
    }
}
