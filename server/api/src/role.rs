//! The roles of the users who log in with a token.

/// The permissions of a token's holder. Each role includes all permissions of the roles before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UserRole {
    /// May see the state of the cluster, but no message.
    Look,
    /// May also publish and read messages.
    Publish,
    /// May also control nodes, members and consumer groups.
    Operate,
}

impl UserRole {
    pub const ALL: [Self; 3] = [Self::Look, Self::Publish, Self::Operate];

    pub fn name(self) -> &'static str {
        match self {
            Self::Look => "look",
            Self::Publish => "publish",
            Self::Operate => "operate",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.name() == name)
    }

    /// Returns a sentence that explains this role's permissions to the user.
    pub fn explanation(self) -> &'static str {
        match self {
            Self::Look => {
                "Your role is look: you can watch the cluster, but not read messages or change anything."
            }
            Self::Publish => {
                "Your role is publish: you can publish and read messages, but not control the cluster."
            }
            Self::Operate => "Your role is operate: you can do everything.",
        }
    }
}
