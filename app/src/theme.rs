//! The colour theme: light, dark, or the theme of the operating system. The browser stores the user's choice. The
//! script [`BEFORE_PAINT`] applies the choice before the first paint, so that the page never appears briefly in the
//! wrong theme.

use leptos::prelude::*;

use crate::reactive::derived;

/// The script in the document's head that applies the stored theme to `<html>`.
pub const BEFORE_PAINT: &str = "try{var t=localStorage.getItem('theme');\
    if(t==='light'||t==='dark')document.documentElement.dataset.theme=t}catch(e){}";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Theme {
    #[default]
    System,
    Light,
    Dark,
}

impl Theme {
    fn word(self) -> &'static str {
        match self {
            Self::System => "system",
            Self::Light => "light",
            Self::Dark => "dark",
        }
    }

    fn next(self) -> Self {
        match self {
            Self::System => Self::Light,
            Self::Light => Self::Dark,
            Self::Dark => Self::System,
        }
    }

    /// Returns the SVG path of the filled part of the icon on the theme button.
    fn shape(self) -> &'static str {
        match self {
            Self::System => "M6 1a5 5 0 0 1 0 10Z",
            Self::Light => "",
            Self::Dark => "M6 1a5 5 0 1 1-.01 0Z",
        }
    }
}

/// Reads and writes the user's theme in the browser's local storage.
#[cfg(feature = "hydrate")]
mod stored {
    use super::Theme;

    const STORAGE_KEY: &str = "theme";

    fn storage() -> Option<web_sys::Storage> {
        web_sys::window()?.local_storage().ok()?
    }

    pub(super) fn read() -> Theme {
        match storage()
            .and_then(|storage| storage.get_item(STORAGE_KEY).ok()?)
            .as_deref()
        {
            Some("light") => Theme::Light,
            Some("dark") => Theme::Dark,
            _ => Theme::System,
        }
    }

    /// Applies the theme to the document and stores it. If the browser does not allow local storage, the theme is still
    /// applied.
    pub(super) fn set(theme: Theme) {
        let Some(root) = web_sys::window().and_then(|window| window.document()?.document_element()) else {
            return;
        };
        if theme == Theme::System {
            let _ = root.remove_attribute("data-theme");
            let _ = storage().map(|storage| storage.remove_item(STORAGE_KEY));
        } else {
            let _ = root.set_attribute("data-theme", theme.word());
            let _ = storage().map(|storage| storage.set_item(STORAGE_KEY, theme.word()));
        }
    }
}

/// The button that changes the theme. Each click selects the next theme: the system's theme, light, dark, and then the
/// system's theme again.
#[component]
pub fn ThemeSwitch() -> impl IntoView {
    let theme = RwSignal::new(Theme::System);
    #[cfg(feature = "hydrate")]
    Effect::new(move |_| theme.set(stored::read()));
    let turn = move |_| {
        let next = theme.get_untracked().next();
        #[cfg(feature = "hydrate")]
        stored::set(next);
        theme.set(next);
    };
    view! {
        <button
            type="button"
            class="word theme needs-wasm"
            aria-label=move || format!("Theme: {}. Change it.", theme.get().word())
            on:click=turn
        >
            <svg class="icon line" viewBox="0 0 12 12" aria-hidden="true" focusable="false">
                <circle cx="6" cy="6" r="5" />
                <path class="filled" d=move || theme.get().shape() />
            </svg>
            <span class="theme-word">{derived(move || theme.get().word())}</span>
        </button>
    }
}
