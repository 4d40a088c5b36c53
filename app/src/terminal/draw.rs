//! Draws the lines of a terminal, once per animation frame, and handles scrolling and copying.

use gloo_timers::future::TimeoutFuture;
use leptos::{ev, prelude::*, task::spawn_local};
use wasm_bindgen_futures::JsFuture;
use web_sys::Element;

use super::{
    lines::{Frame, Lines},
    state::Screen,
};
use crate::markup::{Markup, append_to, markup};

/// The number of lines in a block. The browser skips the layout of blocks that are scrolled out of view.
const BLOCK_LINES: usize = 100;
/// Maximum distance from the end, in pixels, at which the terminal counts as scrolled to the end.
const END_TOLERANCE_PX: i32 = 6;
/// The time for which the copy button shows "copied", in milliseconds.
const COPIED_MS: u32 = 1_500;

pub(super) fn keep_drawn(screen: Screen) {
    let (settings, is_scheduled) = (screen.settings, StoredValue::new(false));
    Effect::new(move |_| {
        screen.edit(|lines| {
            lines.page_zone = screen.live.utc_offset_min();
            lines.search(&settings.search.get());
        });
    });
    Effect::new(move |_| {
        screen.lines.track();
        // Track these signals, because each one changes where the last line is on the screen.
        let _ = (settings.wraps.get(), settings.full.get(), screen.notice.get());
        if (screen.is_following() || screen.must_draw.get_value()) && !is_scheduled.get_value() {
            is_scheduled.set_value(true);
            request_animation_frame(move || {
                if !is_scheduled.is_disposed() {
                    is_scheduled.set_value(false);
                    draw(screen);
                }
            });
        }
    });
    Effect::new(move |_| {
        let listener = window_event_listener(ev::resize, move |_| {
            if untrack(|| screen.is_following()) {
                scroll_to_end(screen);
            }
        });
        on_cleanup(move || listener.remove());
    });
}

fn draw(screen: Screen) {
    let is_wanted = untrack(|| screen.is_following()) || screen.must_draw.get_value();
    let Some(blocks) = screen.blocks.get_untracked().filter(|_| is_wanted) else {
        return;
    };
    let frame = screen.lines.write_untracked().frame();
    if frame == Frame::default() {
        screen.must_draw.set_value(false);
    } else {
        remove(&blocks, frame.remove);
        append(&blocks, &frame.append);
        // Notify the subscribers of `lines`. That updates the line counts, and requests another animation frame if
        // lines are still waiting to be drawn.
        screen.lines.notify();
    }
    scroll_to_end(screen);
}

fn remove(blocks: &Element, mut count: usize) {
    while count > 0
        && let Some(block) = blocks.first_element_child()
    {
        let lines = block.child_element_count() as usize;
        if lines <= count {
            block.remove();
            count -= lines;
        } else if let Some(line) = block.first_element_child() {
            line.remove();
            count -= 1;
        }
    }
}

fn append(blocks: &Element, mut lines: &[Markup]) {
    if let Some(last) = blocks.last_element_child() {
        let fitting = BLOCK_LINES
            .saturating_sub(last.child_element_count() as usize)
            .min(lines.len());
        append_to(&last, &lines[..fitting].iter().collect());
        lines = &lines[fitting..];
    }
    for block in lines.chunks(BLOCK_LINES) {
        append_to(
            blocks,
            &markup!("<div class=\"block\">{}</div>", Markup::from_iter(block)),
        );
    }
}

fn scroll_to_end(screen: Screen) {
    if let Some(view) = screen.view.get_untracked() {
        view.set_scroll_top(view.scroll_height());
        screen.scroll_top.set_value(view.scroll_top());
    }
}

/// Pauses the terminal when the user scrolls back, and ends the pause when the user scrolls to the end.
pub(super) fn on_scroll(screen: Screen) {
    let Some(view) = screen.view.try_get_untracked().flatten() else {
        return;
    };
    let (top, before) = (view.scroll_top(), screen.scroll_top.get_value());
    screen.scroll_top.set_value(top);
    let is_at_end = view.scroll_height() - top - view.client_height() <= END_TOLERANCE_PX;
    if is_at_end && top > before {
        screen.paused.set(false);
    } else if !is_at_end && top < before {
        screen.must_draw.set_value(false);
        screen.paused.set(true);
    }
}

/// Copies the matching lines to the clipboard as plain text.
pub(super) fn copy(screen: Screen) {
    let (text, copied) = (screen.lines.with_untracked(Lines::text), screen.copied);
    spawn_local(async move {
        // Browsers offer the clipboard only to pages from HTTPS or localhost. On other pages, the lines are selected
        // instead, so that the user can copy them.
        let clipboard = window().navigator().clipboard();
        let has_clipboard = !clipboard.is_undefined();
        if has_clipboard && JsFuture::from(clipboard.write_text(&text)).await.is_ok() {
            copied.try_set(true);
            TimeoutFuture::new(COPIED_MS).await;
            copied.try_set(false);
        } else if let (Some(blocks), Ok(Some(selection))) = (
            screen.blocks.try_get_untracked().flatten(),
            window().get_selection(),
        ) {
            let _ = selection.select_all_children(&blocks);
        }
    });
}
