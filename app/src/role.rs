//! The role of a user who logged in with a token. The page only explains the role; the gateway enforces it.

use leptos::prelude::*;
use wiber_api::role::UserRole;

use crate::prefix::prefixed;

/// A Leptos context. True if the gateway was started by `wiber up` or `./dev run`, which means that the cluster is for
/// experiments.
#[derive(Clone, Copy)]
pub struct IsPlayground(pub bool);

/// A Leptos context. True if the gateway has a port for an application's users.
#[derive(Clone, Copy)]
pub struct ServesUsers(pub bool);

/// Passes the contexts [`UserRole`], [`IsPlayground`] and [`ServesUsers`] from the server to the browser. A user who needs no token has no role.
pub fn share_role() {
    // Use a function pointer instead of a closure, to keep the wasm file small. Each closure has its own type, so
    // `SharedValue::new_str` would be compiled once for this call and once for the call in `share_prefix`.
    let name: fn() -> String = || use_context().map_or("", UserRole::name).to_owned();
    if let Some(role) = UserRole::from_name(&SharedValue::new_str(name).into_inner()) {
        provide_context(role);
    }
    let mark: fn() -> String = || {
        use_context()
            .filter(|IsPlayground(is)| *is)
            .map_or("", |_| "up")
            .to_owned()
    };
    provide_context(IsPlayground(!SharedValue::new_str(mark).into_inner().is_empty()));
    let mark: fn() -> String = || {
        use_context()
            .filter(|ServesUsers(serves)| *serves)
            .map_or("", |_| "users")
            .to_owned()
    };
    provide_context(ServesUsers(!SharedValue::new_str(mark).into_inner().is_empty()));
}

/// Returns whether the user has at least the role `needed`.
pub fn has_role(needed: UserRole) -> bool {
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
