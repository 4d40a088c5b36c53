//! The keyboard shortcuts, and the dialog of the settings, which lists them and switches them off (WCAG 2.1.4).
//!
//! [`Keys`] finds the action of a key press, and the module `listener` performs it.

#[cfg(feature = "hydrate")]
mod listener;

use leptos::{html::Dialog, prelude::*};

use crate::{pages::PAGES, theme::ThemeSwitch, zone};

/// After `g`, the next letter opens a page only if it is pressed within this time, in milliseconds.
pub const KEY_SEQUENCE_TIMEOUT_MS: f64 = 1_200.0;
/// The CSS selector of the message box.
pub const PUBLISH_BOX: &str = "[data-focus=\"publish\"]";

/// The action of a keyboard shortcut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyAction {
    /// Opens the page at this path.
    Go(&'static str),
    /// Moves the focus to the message box.
    Publish,
    Pause,
    ListKeys,
    /// Focuses the node in the row with this 0-based index. Focusing a node also selects it.
    SelectNode(u32),
    /// Presses the selected node's button with this name.
    Control(&'static str),
    /// Moves the focus down the list of events by this many rows.
    MoveInEvents(i32),
}

/// The shortcuts that the dialog lists, apart from the shortcuts that open a page.
const LISTED_SHORTCUTS: [(&str, &str); 11] = [
    ("m", "write a message"),
    ("p", "pause and resume"),
    ("j k", "earlier and later event in “What happened”"),
    ("← →", "previous and next event in the focused timeline"),
    ("↑ ↓", "lane above and below in the focused timeline"),
    ("← →", "previous and next step in the player; with Shift, event"),
    ("Space", "play and pause in the player"),
    ("1–9", "select a node on the Cluster page"),
    ("Shift+X", "kill the selected node"),
    ("Shift+R", "restart the selected node"),
    ("?", "open the settings"),
];

/// Maps key presses to actions.
#[derive(Clone, Copy, Debug, Default)]
pub struct Keys {
    /// The time at which `g` was pressed; `None` if another key was pressed after it.
    g_at_ms: Option<f64>,
    /// The time of the last letter that was no shortcut, or that followed one.
    typed_at_ms: Option<f64>,
}

impl Keys {
    /// Returns the action of a key press, if it has one. The caller must not pass keys that are typed into a text field
    /// or pressed with Ctrl, Alt or Meta.
    ///
    /// Somebody who types a sentence beside a text field triggers nothing in its middle.
    pub fn press(&mut self, key: &str, now_ms: f64) -> Option<KeyAction> {
        let is_typing = (self.typed_at_ms).is_some_and(|at_ms| now_ms - at_ms <= KEY_SEQUENCE_TIMEOUT_MS);
        let action = self.action(key, now_ms).filter(|_| !is_typing);
        let is_letter = key.chars().count() == 1 && key.starts_with(char::is_alphabetic);
        if is_letter && (is_typing || action.is_none() && self.g_at_ms.is_none()) || is_typing && key == " " {
            self.typed_at_ms = Some(now_ms);
        }
        action
    }

    fn action(&mut self, key: &str, now_ms: f64) -> Option<KeyAction> {
        let after_g = self
            .g_at_ms
            .take()
            .is_some_and(|g_at_ms| now_ms - g_at_ms <= KEY_SEQUENCE_TIMEOUT_MS);
        if after_g && let Some((_, href, _)) = PAGES.iter().find(|(letter, ..)| *letter == key) {
            return Some(KeyAction::Go(href));
        }
        match key {
            "g" => {
                self.g_at_ms = Some(now_ms);
                None
            }
            "m" => Some(KeyAction::Publish),
            "p" => Some(KeyAction::Pause),
            "?" => Some(KeyAction::ListKeys),
            "j" => Some(KeyAction::MoveInEvents(1)),
            "k" => Some(KeyAction::MoveInEvents(-1)),
            "X" => Some(KeyAction::Control("kill")),
            "R" => Some(KeyAction::Control("restart")),
            _ => key.parse::<u32>().ok()?.checked_sub(1).map(KeyAction::SelectNode),
        }
    }
}

/// A reference to the dialog that lists the shortcuts. Components get it from the Leptos context.
#[derive(Clone, Copy)]
struct KeyList(NodeRef<Dialog>);

/// The dialog that lists the shortcuts. This component also listens for key presses. It must be inside the router,
/// because some shortcuts open a page.
#[component]
pub fn KeyBoard() -> impl IntoView {
    let dialog = expect_context::<KeyList>().0;
    let enabled = RwSignal::new(true);
    #[cfg(feature = "hydrate")]
    listener::listen(dialog, enabled);
    let mut rows = Vec::from(PAGES.map(|(letter, _, name)| shortcut_row(&format!("g {letter}"), name)));
    rows.extend(LISTED_SHORTCUTS.map(|(keys, meaning)| shortcut_row(keys, meaning)));
    view! {
        <dialog class="keys" node_ref=dialog aria-labelledby="keys">
            <h2 id="keys">"Settings and keyboard shortcuts"</h2>
            <p class="preferences"><i>"Theme"</i><ThemeSwitch /><i>"Times in"</i>{zone::switch()}</p>
            <dl>{rows}</dl>
            <form method="dialog">
                <label>
                    <input type="checkbox" prop:checked=enabled on:change=move |event| enabled.set(event_target_checked(&event)) />
                    "Use single-key shortcuts"
                </label>
                <button class="btn" autofocus>"Close"</button>
            </form>
        </dialog>
    }
    .into_any()
}

fn shortcut_row(keys: &str, meaning: &'static str) -> AnyView {
    let keys: Vec<_> = keys
        .split(' ')
        .map(|key| view! { <kbd>{key.to_owned()}</kbd> }.into_any())
        .collect();
    view! { <dt>{keys}</dt><dd>{meaning}</dd> }.into_any()
}

/// Makes the shortcuts dialog available to the button in the header and to [`KeyBoard`].
pub fn provide_keys() {
    provide_context(KeyList(NodeRef::new()));
}

#[component]
pub fn KeysButton() -> impl IntoView {
    let dialog = expect_context::<KeyList>().0;
    let open = move |_| show(dialog);
    view! {
        <button type="button" class="word keys-button needs-wasm" on:click=open>
            <kbd>"?"</kbd>
            <span>"settings"</span>
        </button>
    }
}

fn show(dialog: NodeRef<Dialog>) {
    if let Some(dialog) = dialog.get_untracked()
        && !dialog.open()
    {
        // Opening the dialog fails only if the dialog is no longer on the page.
        let _ = dialog.show_modal();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g_and_a_letter_open_a_page() {
        let mut keys = Keys::default();
        assert_eq!(keys.press("g", 0.0), None);
        assert_eq!(keys.press("t", 300.0), Some(KeyAction::Go("/timeline")));
        assert_eq!(keys.press("t", 400.0), None);
    }

    #[test]
    fn a_late_letter_counts_on_its_own() {
        let mut keys = Keys::default();
        keys.press("g", 0.0);
        assert_eq!(keys.press("c", KEY_SEQUENCE_TIMEOUT_MS + 1.0), None);
        keys.press("g", 5_000.0);
        assert_eq!(keys.press("j", 5_100.0), Some(KeyAction::MoveInEvents(1)));
    }

    #[test]
    fn a_sentence_beside_a_text_field_triggers_nothing() {
        let (mut keys, mut now_ms) = (Keys::default(), 0.0);
        for letter in "do not let them pay, go to 1".chars() {
            now_ms += 300.0;
            assert_eq!(keys.press(&letter.to_string(), now_ms), None, "{letter}");
        }
        assert_eq!(keys.press("m", now_ms + 2_000.0), Some(KeyAction::Publish));
    }

    #[test]
    fn every_page_has_its_own_letter() {
        let letters: std::collections::HashSet<_> = PAGES.iter().map(|(letter, ..)| letter).collect();
        assert_eq!(letters.len(), PAGES.len());
    }
}
