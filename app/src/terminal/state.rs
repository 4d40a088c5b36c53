//! The state of one terminal.

use leptos::{html, prelude::*};

use super::{Settings, lines::Lines};
use crate::{live::Live, reconnect::Link};

/// The state that the parts of one terminal share.
#[derive(Clone, Copy)]
pub(super) struct Screen {
    pub id: StoredValue<String>,
    pub live: Live,
    pub settings: Settings,
    pub lines: RwSignal<Lines>,
    pub link: RwSignal<Link>,
    /// A message from the gateway that explains why no new lines arrive.
    pub notice: RwSignal<String>,
    /// Whether the user has paused this terminal. New lines then wait in `lines`.
    pub paused: RwSignal<bool>,
    /// True if a user action has changed the lines. The change is then drawn even if the terminal is paused.
    pub must_draw: StoredValue<bool>,
    pub copied: RwSignal<bool>,
    /// The element that contains the lines. Only the module `draw` changes its content.
    pub blocks: NodeRef<html::Div>,
    /// The element that scrolls.
    pub view: NodeRef<html::Div>,
    /// The last scroll position, in pixels.
    #[cfg(feature = "hydrate")]
    pub scroll_top: StoredValue<i32>,
}

impl Screen {
    pub(super) fn is_following(self) -> bool {
        !self.paused.get() && !self.live.paused()
    }

    /// Changes the lines at the user's request.
    pub(super) fn edit(self, change: impl FnOnce(&mut Lines)) {
        self.must_draw.set_value(true);
        self.lines.update(change);
    }

    pub(super) fn toggle_pause(self) {
        self.paused.set(self.is_following());
        if self.live.paused_untracked() {
            self.live.set_paused(false);
        }
    }

    pub(super) fn is_full(self) -> bool {
        self.settings.full.get() == self.id.get_value()
    }

    pub(super) fn toggle_full(self) {
        let id = self.id.get_value();
        self.settings.set("full", if self.is_full() { "" } else { &id });
    }
}
