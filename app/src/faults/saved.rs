//! The user's own scenarios, in the browser's local storage.

use wiber_api::faults::Scenario;

/// Maximum number of saved scenarios. Saving a further one is refused.
pub(super) const MAX_SAVED: usize = 20;
#[cfg(feature = "hydrate")]
const STORAGE_KEY: &str = "wiber-scenarios";

/// Returns the saved scenarios, or `None` if they are missing or unreadable.
#[cfg(feature = "hydrate")]
pub(super) fn load() -> Option<Vec<Scenario>> {
    serde_json::from_str(&storage()?.get_item(STORAGE_KEY).ok()??).ok()
}

/// Replaces the saved scenarios. Returns `None` if the browser refuses.
#[cfg(feature = "hydrate")]
pub(super) fn store(scenarios: &[Scenario]) -> Option<()> {
    storage()?
        .set_item(STORAGE_KEY, &serde_json::to_string(scenarios).ok()?)
        .ok()
}

#[cfg(feature = "hydrate")]
fn storage() -> Option<web_sys::Storage> {
    web_sys::window()?.local_storage().ok()?
}

#[cfg(not(feature = "hydrate"))]
pub(super) fn load() -> Option<Vec<Scenario>> {
    None
}

#[cfg(not(feature = "hydrate"))]
pub(super) fn store(_: &[Scenario]) -> Option<()> {
    None
}
