//! The scroll position of the list.
//!
//! The list is a reversed flex column. So it shows its end without wasm, and stays there when messages arrive. Its
//! `scrollTop` is 0 at the end, and negative above.

use leptos::{html::Div, prelude::*, wasm_bindgen::JsCast as _, web_sys::HtmlElement};

use super::request::Request;

/// The next page loads when the user scrolls this close to an end, in pixels.
const LOAD_MORE_DISTANCE_PX: i32 = 400;

#[derive(Clone, Copy)]
pub(super) struct Scroller {
    pub(super) node: NodeRef<Div>,
    /// The last known `scrollTop`. If the actual value differs, the user has scrolled.
    top: StoredValue<i32>,
    is_adjusting: StoredValue<bool>,
}

impl Scroller {
    pub(super) fn new() -> Self {
        Self {
            node: NodeRef::new(),
            top: StoredValue::new(0),
            is_adjusting: StoredValue::new(false),
        }
    }

    /// Handles a scroll event. Returns whether the user scrolled up. If the user is nearing an end of the list, also
    /// returns the request that loads more messages there.
    pub(super) fn handle_scroll(self) -> (bool, Option<Request>) {
        let Some(list) = self.list() else {
            return (false, None);
        };
        let (old, top) = (self.top.get_value(), list.scroll_top());
        self.top.set_value(top);
        if top < old.min(-1) {
            let above = list.scroll_height() - list.client_height() + top;
            (true, (above < LOAD_MORE_DISTANCE_PX).then_some(Request::Older))
        } else {
            (
                false,
                (top > old && -top < LOAD_MORE_DISTANCE_PX).then_some(Request::Newer),
            )
        }
    }

    pub(super) fn show_end(self) {
        self.scroll_to(0);
    }

    /// Shows the top or the end of the list, once its new lines are rendered.
    pub(super) fn open(self, at_top: bool) {
        self.show_end();
        if at_top {
            request_animation_frame(move || {
                self.scroll_to(-self.list().map_or(0, |list| list.scroll_height()));
            });
        }
    }

    /// Keeps the visible lines in place when the next frame adds or removes other lines. Some browsers lack scroll
    /// anchoring, so the list would jump.
    pub(super) fn keep_position(self) {
        let Some(list) = self.list().filter(|_| !self.is_adjusting.get_value()) else {
            return;
        };
        let top = list.scroll_top();
        let first = list.query_selector("li").ok().flatten();
        let lines: Vec<_> = std::iter::successors(first, leptos::web_sys::Element::next_element_sibling)
            .map(|line| (line.unchecked_ref::<HtmlElement>().offset_top(), line))
            .filter(|(y, _)| *y >= top)
            .collect();
        self.is_adjusting.set_value(true);
        request_animation_frame(move || {
            self.is_adjusting.try_set_value(false);
            if let Some((y, line)) = lines.iter().find(|(_, line)| line.is_connected()) {
                let shift = line.unchecked_ref::<HtmlElement>().offset_top() - y;
                if shift != 0 {
                    self.scroll_to(top + shift);
                }
            }
        });
    }

    /// Scrolls as little as needed to show the message at `offset`.
    pub(super) fn reveal(self, offset: u64) {
        if let Some(list) = self.list()
            && let Ok(Some(line)) = list.query_selector(&format!("[data-offset='{offset}']"))
        {
            let line: HtmlElement = line.unchecked_into();
            let lowest = line.offset_top() + line.offset_height() - list.client_height();
            self.scroll_to(list.scroll_top().max(lowest).min(line.offset_top()));
        }
    }

    fn scroll_to(self, top: i32) {
        if let Some(list) = self.list() {
            list.set_scroll_top(top);
            self.top.set_value(list.scroll_top());
        }
    }

    fn list(self) -> Option<HtmlElement> {
        self.node.try_get_untracked()?.map(Into::into)
    }
}
