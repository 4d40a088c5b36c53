//! The sections of the reference, and the tags of the OpenAPI document.
//!
//! Client generators create one module per tag, so a released operation must keep its tag. Sections only organize the
//! reference page, and can change.

use serde_json::{Value, json};

/// A section of the reference.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    Simple,
    Messages,
    Topics,
    Queues,
    Groups,
    Sockets,
    Cluster,
    Functions,
    Gateway,
    Login,
    Other,
    Dashboard,
}

impl Section {
    pub(super) const ALL: [Self; 12] = [
        Self::Simple,
        Self::Messages,
        Self::Topics,
        Self::Queues,
        Self::Groups,
        Self::Sockets,
        Self::Cluster,
        Self::Functions,
        Self::Gateway,
        Self::Login,
        Self::Other,
        Self::Dashboard,
    ];

    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Simple => "Simple forms",
            Self::Messages => "Messages",
            Self::Topics => "Topics",
            Self::Queues => "Queues",
            Self::Groups => "Consumer groups",
            Self::Sockets => "WebSockets",
            Self::Cluster => "Cluster",
            Self::Functions => "Server functions",
            Self::Gateway => "Gateway",
            Self::Login => "Login",
            Self::Other => "Other ways",
            Self::Dashboard => "Dashboard",
        }
    }

    /// Returns the tag of the routes that are declared in this section.
    pub(super) fn tag(self) -> &'static str {
        match self {
            Self::Simple => "Older forms",
            Self::Queues => Self::Groups.title(),
            _ => self.title(),
        }
    }

    /// Returns the OpenAPI tag object of this section, or `None` if the section has no tag of its own. Viewers show
    /// `x-displayName` instead of the tag's name.
    pub(super) fn tag_object(self) -> Option<Value> {
        let title = match self {
            Self::Queues | Self::Other => return None,
            Self::Groups => "Queues and consumer groups",
            _ => self.title(),
        };
        Some(json!({"name": self.tag(), "x-displayName": title, "description": self.purpose()}))
    }

    /// Says when to use the section's routes.
    pub(super) fn purpose(self) -> &'static str {
        match self {
            Self::Simple => {
                "The simple way to start a cluster, send and follow lines of text, and kill a node."
            }
            Self::Messages => "Publish, read and follow messages with keys, headers or binary bodies.",
            Self::Topics => "List, configure and delete topics.",
            Self::Queues => {
                "Add, find, retry and cancel jobs by their ids, run them as a worker, and steer a queue."
            }
            Self::Groups => "Share the records of a topic among the members of a group.",
            Self::Sockets => "Follow messages and the cluster as they change.",
            Self::Cluster => "Inspect and control the nodes.",
            Self::Functions => {
                "The same operations, for callers that send all arguments in the body of a `POST`."
            }
            Self::Gateway => "Monitor the gateway itself.",
            Self::Login => "Log a browser in and out.",
            Self::Other => {
                "These routes overlap with those above, and stay supported. You need the ones about jobs only for a consumer group that is not a queue."
            }
            Self::Dashboard => "The dashboard's own pages and requests.",
        }
    }
}
