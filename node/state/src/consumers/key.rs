//! The name of a consumer, and of its dead-letter topic.

use std::sync::{Arc, LazyLock};

pub use wiber_protocol::dead_topic::dead_letter_topic;
use wiber_protocol::{
    codec::Compact,
    group_op::{nats_consumer, nats_group},
    jobs::QUEUE_GROUP,
    wire,
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    #[default]
    Group,
    Nats,
}

/// The name of a consumer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub topic: Arc<str>,
    pub kind: Kind,
    pub name: Arc<str>,
}

wire! { Compact:
    struct Key { topic, kind, name }
    enum Kind [Group, Nats]
}

impl Key {
    pub fn group(topic: impl Into<Arc<str>>, name: impl Into<Arc<str>>) -> Self {
        Self {
            topic: topic.into(),
            kind: Kind::Group,
            name: name.into(),
        }
    }

    pub fn nats(stream: impl Into<Arc<str>>, name: impl Into<Arc<str>>) -> Self {
        Self {
            kind: Kind::Nats,
            ..Self::group(stream, name)
        }
    }

    /// Builds a key from a consumer's name as it appears in the list of groups. The inverse of [`Self::listed_name`].
    pub fn from_listed_name(topic: impl Into<Arc<str>>, listed: &str) -> Self {
        match nats_consumer(listed) {
            Some(name) => Self::nats(topic, name),
            None => Self::group(topic, listed),
        }
    }

    /// Returns the consumer's name as it appears in the list of groups.
    pub fn listed_name(&self) -> String {
        match self.kind {
            Kind::Group => self.name.to_string(),
            Kind::Nats => nats_group(&self.name),
        }
    }

    /// Returns the key of the group `workers` of the queue `name`.
    pub fn queue(name: impl Into<Arc<str>>) -> Self {
        static GROUP: LazyLock<Arc<str>> = LazyLock::new(|| QUEUE_GROUP.into());
        Self::group(name, GROUP.clone())
    }

    pub fn is_queue(&self) -> bool {
        self.kind == Kind::Group && *self.name == *QUEUE_GROUP
    }

    pub fn dead_topic(&self) -> String {
        dead_letter_topic(&self.topic, &self.name)
    }
}
