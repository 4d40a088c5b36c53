//! The role of a user who logged in with a token. The page only explains the role; the gateway enforces it.

use leptos::prelude::*;

use crate::prefix::prefixed;

/// What the holder of a token may do. Each role includes the ones before it.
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

    /// Returns a sentence that tells users what they may do.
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

/// Passes the [`UserRole`] context from the server to the browser. A user who needs no token has no such context.
pub fn share_role() {
    // A function pointer lets this call share its wasm code with the one in `share_prefix`.
    let name: fn() -> String = || use_context().map_or("", UserRole::name).to_owned();
    if let Some(role) = UserRole::from_name(&SharedValue::new_str(name).into_inner()) {
        provide_context(role);
    }
}

/// Returns whether the user has at least the role `needed`.
pub fn may(needed: UserRole) -> bool {
    use_context::<UserRole>().is_none_or(|role| role >= needed)
}

/// The line below the page's header that names the user's role.
#[component]
pub fn RoleNote() -> impl IntoView {
    use_context().map(|role: UserRole| {
        view! {
            <aside class="role-note">
                {role.explanation()}
                <a href=prefixed("/login") rel="external">"Change role or log out"</a>
            </aside>
        }
        .into_any()
    })
}
