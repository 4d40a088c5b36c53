//! The settings that the terminals of a page share, and their controls. The settings are part of the page's URL.

use leptos::prelude::*;
use leptos_router::{
    NavigateOptions,
    hooks::{use_location, use_navigate},
};
use wiber_api::words::group_digits;

use crate::{
    pages::no_scroll_options,
    reactive::{derived, memo},
    ui::parts::parameter,
};

/// The choices for how many lines a terminal keeps.
const LENGTHS: [usize; 3] = [200, DEFAULT_LENGTH, 10_000];
const DEFAULT_LENGTH: usize = 1_000;

#[derive(Clone, Copy)]
pub(super) struct Settings {
    pub search: Memo<String>,
    pub length: Memo<usize>,
    pub wraps: Memo<bool>,
    /// The name of the node whose terminal fills the window. Empty if no terminal is in full-screen mode.
    pub full: Memo<String>,
    change: Callback<(&'static str, String)>,
}

impl Settings {
    pub(super) fn from_url() -> Self {
        let (location, navigate) = (use_location(), use_navigate());
        let (path, query) = (location.pathname, location.search);
        let value = move |name: &str| parameter(&query.get(), name);
        let change = Callback::new(move |(name, value): (&'static str, String)| {
            let mut pairs: Vec<(String, String)> =
                serde_urlencoded::from_str(&query.get_untracked()).unwrap_or_default();
            pairs.retain(|(key, _)| key != name);
            pairs.extend((!value.is_empty()).then(|| (name.to_owned(), value)));
            let query = serde_urlencoded::to_string(pairs).expect("pairs of strings can be encoded");
            // Add a browser history entry only when the parameter `full` changes, so that the back button leaves
            // full-screen mode.
            let options = NavigateOptions {
                replace: name != "full",
                ..no_scroll_options()
            };
            navigate(
                format!("{}?{query}", path.get_untracked()).trim_end_matches('?'),
                options,
            );
        });
        Self {
            search: memo(move || value("search")),
            length: memo(move || {
                value("lines")
                    .parse()
                    .ok()
                    .filter(|length| LENGTHS.contains(length))
                    .unwrap_or(DEFAULT_LENGTH)
            }),
            wraps: memo(move || value("wrap") != "off"),
            full: memo(move || value("full")),
            change,
        }
    }

    /// Sets a parameter of the URL. An empty value removes it.
    pub(super) fn set(self, name: &'static str, value: &str) {
        self.change.run((name, value.to_owned()));
    }

    pub(super) fn controls(self) -> AnyView {
        let choice = move |text: String, is_on: Signal<bool>, name: &'static str, value: Signal<String>| {
            view! {
                <button type="button" class="word" aria-pressed=derived(move || is_on.get().to_string()) on:click=move |_| self.set(name, &value.get_untracked())>
                    {text}
                </button>
            }
            .into_any()
        };
        let lengths = LENGTHS.map(|length| {
            choice(
                group_digits(length as u64),
                derived(move || self.length.get() == length),
                "lines",
                length.to_string().into(),
            )
        });
        let other_wrap = derived(move || if self.wraps.get() { "off" } else { "" }.to_owned());
        view! {
            <div class="end tty-settings small needs-wasm">
                <input type="search" aria-label="Search the console output" placeholder="search" prop:value=self.search on:input=move |event| self.set("search", &event_target_value(&event)) />
                <span role="group" aria-label="Lines to keep"><i>"lines"</i>{Vec::from(lengths)}</span>
                {choice("wrap".to_owned(), self.wraps.into(), "wrap", other_wrap)}
            </div>
        }
        .into_any()
    }
}
