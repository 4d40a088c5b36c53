//! The keyboard shortcuts. `g` and then a letter opens a page, `m` moves the focus to the message box, `p` pauses or
//! resumes the page, and `?` lists the shortcuts.
//!
//! [`Keys`] finds the action of a key press, and the module `listener` performs it.

use leptos::{html::Dialog, prelude::*};

use crate::pages::PAGES;

/// After `g`, the next letter opens a page only if it is pressed within this time, in milliseconds.
pub const SEQUENCE_MS: f64 = 1_200.0;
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
}

/// Maps key presses to actions.
#[derive(Clone, Copy, Debug, Default)]
pub struct Keys {
    /// The time at which `g` was pressed; `None` if another key was pressed after it.
    g_at_ms: Option<f64>,
}

impl Keys {
    /// Returns the action of a key press, if it has one. The caller must not pass keys that are typed into a text field
    /// or pressed with Ctrl, Alt or Meta.
    pub fn press(&mut self, key: &str, now_ms: f64) -> Option<KeyAction> {
        let after_g = self
            .g_at_ms
            .take()
            .is_some_and(|g_at_ms| now_ms - g_at_ms <= SEQUENCE_MS);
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
            _ => None,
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
    #[cfg(feature = "hydrate")]
    listener::listen(dialog);
    view! {
        <dialog class="keys" node_ref=dialog aria-labelledby="keys">
            <h2 id="keys">"Keyboard shortcuts"</h2>
            <dl>
                {PAGES
                    .map(|(letter, _, name)| {
                        view! {
                            <dt>
                                <kbd>"g"</kbd>
                                " "
                                <kbd>{letter}</kbd>
                            </dt>
                            <dd>{name}</dd>
                        }
                    })}
                <dt>
                    <kbd>"m"</kbd>
                </dt>
                <dd>"write a message"</dd>
                <dt>
                    <kbd>"p"</kbd>
                </dt>
                <dd>"pause and resume"</dd>
                <dt>
                    <kbd>"Tab"</kbd>
                </dt>
                <dd>"next control; a focused control shows what it does"</dd>
                <dt>
                    <kbd>"?"</kbd>
                </dt>
                <dd>"show this list"</dd>
            </dl>
            <form method="dialog">
                <button class="btn">"Close"</button>
            </form>
        </dialog>
    }
    .into_any()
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
            <span>"keys"</span>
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

#[cfg(feature = "hydrate")]
mod listener {
    use gloo_timers::future::TimeoutFuture;
    use leptos::{
        ev, html::Dialog, leptos_dom::helpers::window_event_listener, prelude::*, task::spawn_local,
    };
    use leptos_router::hooks::use_navigate;
    use wasm_bindgen::JsCast;
    use web_sys::{HtmlElement, KeyboardEvent};

    use super::{KeyAction, Keys, PUBLISH_BOX, show};
    use crate::live::use_live;

    pub(super) fn listen(dialog: NodeRef<Dialog>) {
        let live = use_live();
        let navigate = use_navigate();
        // The router would resolve `/` to the prefix without a final slash, which differs from the navigation's link.
        let go = move |path| {
            let options = leptos_router::NavigateOptions {
                resolve: false,
                ..Default::default()
            };
            navigate(&crate::prefix::prefixed(path), options);
        };
        let keys = StoredValue::new(Keys::default());
        let handle = window_event_listener(ev::keydown, move |event| {
            if event.ctrl_key() || event.alt_key() || event.meta_key() || is_typing(&event) {
                return;
            }
            let key = event.key();
            let action = keys
                .try_update_value(|keys| keys.press(&key, event.time_stamp()))
                .flatten();
            let Some(action) = action else { return };
            event.prevent_default();
            match action {
                KeyAction::Go(href) => go(href),
                KeyAction::Pause => live.set_paused(!live.paused_untracked()),
                KeyAction::ListKeys => show(dialog),
                KeyAction::Publish => {
                    if !focus_publish() {
                        go("/");
                        spawn_local(focus_publish_when_rendered());
                    }
                }
            }
        });
        on_cleanup(move || handle.remove());
    }

    fn is_typing(event: &KeyboardEvent) -> bool {
        event
            .target()
            .and_then(|target| target.dyn_into::<HtmlElement>().ok())
            .is_some_and(|element| {
                matches!(element.tag_name().as_str(), "INPUT" | "TEXTAREA" | "SELECT")
                    || element.is_content_editable()
            })
    }

    /// Moves the focus to the message box as soon as the page with the box is rendered. Gives up after a second.
    async fn focus_publish_when_rendered() {
        for _ in 0..20 {
            TimeoutFuture::new(50).await;
            if focus_publish() {
                return;
            }
        }
    }

    fn focus_publish() -> bool {
        document()
            .query_selector(PUBLISH_BOX)
            .ok()
            .flatten()
            .and_then(|element| element.dyn_into::<HtmlElement>().ok())
            .is_some_and(|element| element.focus().is_ok())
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
        assert_eq!(keys.press("c", SEQUENCE_MS + 1.0), None);
        keys.press("g", 5_000.0);
        assert_eq!(keys.press("p", 5_100.0), Some(KeyAction::Pause));
    }

    #[test]
    fn every_page_has_its_own_letter() {
        let letters: std::collections::HashSet<_> = PAGES.iter().map(|(letter, ..)| letter).collect();
        assert_eq!(letters.len(), PAGES.len());
    }
}
