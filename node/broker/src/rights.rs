//! Decides what a client may do, without I/O. `docs/operate/security.md` lists the rights and what each one allows.

mod subjects;

use std::sync::Arc;

use wiber_protocol::{
    config::UserEntry,
    pattern::{MisplacedRest, Pattern},
};

pub use self::subjects::SubjectUse;

/// The rights of a connection or of an HTTP request.
#[derive(Clone)]
pub enum Rights {
    All,
    Of(Arc<User>),
}

/// A right that concerns the whole cluster.
#[derive(Clone, Copy)]
pub enum ClusterRight {
    /// Read status, events and metrics. They contain the names of all topics, but no message bodies.
    Monitor,
    /// Change members and inject faults.
    Operate,
    /// Download a backup, which contains all messages.
    Backup,
}

/// A right that concerns single topics.
#[derive(Clone, Copy)]
pub enum TopicRight {
    Publish,
    Subscribe,
    Manage,
}

/// The right that a user lacks for a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Forbidden {
    #[error("forbidden: the user {user} lacks the right `{right}` for {topic} in cluster.yaml")]
    Topic {
        user: String,
        right: &'static str,
        topic: String,
    },
    #[error(
        "forbidden: in the stream {stream}, the user {user} has the right `{right}` only for the subjects {granted} in cluster.yaml"
    )]
    Subjects {
        user: String,
        right: &'static str,
        stream: String,
        granted: String,
    },
    /// The user tried to declare a queue without the necessary rights. The error text must not reveal whether the queue
    /// exists.
    #[error(
        "forbidden: the user {user} lacks the right `publish` or `subscribe` for {queue} in cluster.yaml; only creating or changing a queue needs `manage`"
    )]
    Queue { user: String, queue: String },
    #[error("forbidden: the user {user} needs {needed} in cluster.yaml")]
    Cluster { user: String, needed: &'static str },
    #[error(
        "forbidden: another user has added this job; on the gateway, cancelling it needs the role operate"
    )]
    JobOfOther,
}

/// A user of `cluster.yaml`.
pub struct User {
    pub name: String,
    publish: GrantedTopics,
    subscribe: GrantedTopics,
    manage: GrantedTopics,
    monitor: bool,
    /// The topics for the replies to this user's requests. The user may always read them.
    inbox: GrantedTopics,
}

/// The topic patterns that a right covers.
#[derive(Default)]
struct GrantedTopics(Vec<Pattern>);

impl GrantedTopics {
    fn new(patterns: &[String]) -> Result<Self, MisplacedRest> {
        patterns
            .iter()
            .map(|text| Pattern::new(text))
            .collect::<Result<_, _>>()
            .map(Self)
    }

    fn contain(&self, topic: &str) -> bool {
        self.0.iter().any(|granted| granted.includes(topic))
    }

    fn cover(&self, pattern: &str) -> bool {
        self.0.iter().any(|granted| granted.includes_all(pattern))
    }
}

impl User {
    pub fn new(entry: &UserEntry) -> Result<Self, MisplacedRest> {
        Ok(Self {
            name: entry.name.clone(),
            publish: GrantedTopics::new(&entry.publish)?,
            subscribe: GrantedTopics::new(&entry.subscribe)?,
            manage: GrantedTopics::new(&entry.manage)?,
            monitor: entry.monitor,
            inbox: GrantedTopics::new(&[format!("_inbox.{}.*", entry.name)])?,
        })
    }

    /// Returns the topic patterns that the user holds `right` for, and the name of that right in `cluster.yaml`.
    fn granted_topics(&self, right: TopicRight) -> (&GrantedTopics, &'static str) {
        match right {
            TopicRight::Publish => (&self.publish, "publish"),
            TopicRight::Subscribe => (&self.subscribe, "subscribe"),
            TopicRight::Manage => (&self.manage, "manage"),
        }
    }

    fn require(&self, is_granted: bool, right: &'static str, topic: &str) -> Result<(), Forbidden> {
        is_granted.then_some(()).ok_or_else(|| Forbidden::Topic {
            user: self.name.clone(),
            right,
            topic: topic.to_owned(),
        })
    }
}

impl Rights {
    /// Returns an empty set of rights, for a port's tasks that act for no user.
    pub fn none() -> Self {
        Self::only_managing(GrantedTopics::default())
    }

    /// Returns the rights to watch and to operate the cluster, without reading or publishing a message.
    pub fn without_messages() -> Self {
        Self::only_managing(GrantedTopics(Pattern::new(">").into_iter().collect()))
    }

    fn only_managing(manage: GrantedTopics) -> Self {
        Self::Of(Arc::new(User {
            name: "-".to_owned(),
            publish: GrantedTopics::default(),
            subscribe: GrantedTopics::default(),
            manage,
            monitor: false,
            inbox: GrantedTopics::default(),
        }))
    }

    /// Fails unless the user has `right` for `topic`. The name is taken literally: `*` and `>` in it are not wildcards.
    #[inline]
    pub(crate) fn check_name(&self, right: TopicRight, topic: &str) -> Result<(), Forbidden> {
        let Self::Of(user) = self else {
            return Ok(());
        };
        let (topics, name) = user.granted_topics(right);
        user.require(topics.contain(topic), name, topic)
    }

    /// Returns whether `topic` is one of this user's inbox topics, which receive the replies to the user's requests.
    pub(crate) fn has_inbox(&self, topic: &str) -> bool {
        matches!(self, Self::Of(user) if user.inbox.contain(topic))
    }

    /// Fails unless the user may read `topic`.
    pub(crate) fn check_read(&self, topic: &str) -> Result<(), Forbidden> {
        if self.has_inbox(topic) {
            return Ok(());
        }
        self.check_name(TopicRight::Subscribe, topic)
    }

    /// Fails unless the user may read every topic that `pattern` matches.
    pub(crate) fn check_follow(&self, pattern: &str) -> Result<(), Forbidden> {
        if matches!(self, Self::Of(user) if user.inbox.cover(pattern)) {
            return Ok(());
        }
        self.check_topic(TopicRight::Subscribe, pattern)
    }

    pub(crate) fn may_publish(&self, subject: &str) -> bool {
        match self {
            Self::All => true,
            Self::Of(user) => user.publish.contain(subject),
        }
    }

    /// Returns whether the user may read everything that `pattern` matches.
    pub(crate) fn may_subscribe(&self, pattern: &str) -> bool {
        match self {
            Self::All => true,
            Self::Of(user) => user.subscribe.cover(pattern),
        }
    }

    /// Fails unless the user has `right` for every topic that `pattern` matches.
    pub(crate) fn check_topic(&self, right: TopicRight, pattern: &str) -> Result<(), Forbidden> {
        let Self::Of(user) = self else {
            return Ok(());
        };
        let (topics, name) = user.granted_topics(right);
        user.require(topics.cover(pattern), name, pattern)
    }

    /// Fails if `right` is missing.
    pub(crate) fn check_cluster(&self, right: ClusterRight) -> Result<(), Forbidden> {
        let Self::Of(user) = self else {
            return Ok(());
        };
        let operates = user.manage.cover(">");
        let (is_granted, needed) = match right {
            ClusterRight::Monitor => (operates || user.monitor, "`monitor: true`"),
            ClusterRight::Operate => (operates, "the right `manage` for >"),
            ClusterRight::Backup => (
                operates && user.subscribe.cover(">"),
                "the rights `manage` and `subscribe` for >",
            ),
        };
        is_granted.then_some(()).ok_or_else(|| Forbidden::Cluster {
            user: user.name.clone(),
            needed,
        })
    }

    /// Returns whether the user has `right` for at least one topic.
    pub(crate) fn has_any(&self, right: TopicRight) -> bool {
        match self {
            Self::All => true,
            Self::Of(user) => !user.granted_topics(right).0.0.is_empty(),
        }
    }

    /// Returns whether the user is allowed to see `topic` and its groups in listings.
    pub(crate) fn may_list(&self, topic: &str) -> bool {
        match self {
            Self::All => true,
            Self::Of(user) => user.monitor || user.subscribe.contain(topic) || user.manage.contain(topic),
        }
    }
}
