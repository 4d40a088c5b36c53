//! The part of the timeline that runs only in the browser: redraws, the canvas, input, downloads and the URL.

mod canvas;
mod download;
mod input;
mod pen;
mod url;

use std::time::Duration;

use leptos::{html, leptos_dom::helpers::set_timeout, prelude::*};
use wasm_bindgen::{JsCast, JsValue, closure::Closure};
use web_sys::{Element, IntersectionObserver, IntersectionObserverEntry, ResizeObserver};

pub(super) use self::download::download;
use super::{
    address::Moment,
    pace::{RateLimit, redraw_key},
    state::State,
};
use crate::reactive::memo;

/// Starts the redraws and the input handling of a timeline. Both stop when the timeline is removed from the page.
pub(super) fn start(state: State, frame: NodeRef<html::Div>, canvas: NodeRef<html::Canvas>) {
    let is_on_screen = RwSignal::new(true);
    let is_running = memo(move || state.is_live.get() && is_on_screen.get() && !state.live().hidden());
    Effect::new(move |_| {
        if let (Some(frame), Some(canvas)) = (frame.get(), canvas.get()) {
            observe_size_and_visibility(state, &frame, is_on_screen);
            scroll_to_moment(state, &frame);
            input::listen(state, &frame);
            canvas::keep_painted(state, canvas);
        }
    });
    Effect::new(move |_| {
        if is_running.get() {
            state.live().subscribe_to_trace();
        }
    });
    if state.is_recorded {
        redraw_each_frame(state);
    } else {
        redraw_on_change(state, is_running);
        pause_with_page(state);
    }
    url::throttle_address_updates(state);
}

/// Redraws the timeline immediately whenever a recording shows a new frame. Clears the selection and shows the frame's
/// newest events. If the URL links to an event, shows that event instead.
fn redraw_each_frame(state: State) {
    let query = leptos_router::hooks::use_query_map();
    Effect::new(move |_| {
        state.live().trace_mark();
        let linked = query.read_untracked().get_str("event").and_then(Moment::parse);
        if linked.is_some() || !state.is_live.get_untracked() {
            state.change(&|address| (address.at, address.selected) = (linked, None));
        }
    });
    Effect::new(move |_| {
        state.live().trace_mark();
        state.address.track();
        state.width.track();
        state.redraw();
    });
}

/// Redraws immediately when the user changes something. Redraws for new events are throttled by [`RateLimit`].
fn redraw_on_change(state: State, is_running: Memo<bool>) {
    Effect::new(move |_| {
        state.address.track();
        state.width.track();
        state.history.value.track();
        if is_running.get() {
            drop(state.lanes.read());
        }
        state.redraw();
    });
    let (pace, is_waiting) = (StoredValue::new(RateLimit::default()), StoredValue::new(false));
    let newest = move || {
        state
            .live()
            .with_trace(|trace| redraw_key(trace, &state.address.read_untracked().filter))
    };
    let drawn = StoredValue::new((0, None));
    Effect::new(move |_| {
        if !is_running.get() {
            return;
        }
        let epoch = state.live().trace_mark().epoch;
        if is_waiting.get_value() || *drawn.read_value() == (epoch, newest()) {
            return;
        }
        is_waiting.set_value(true);
        let now_ms = window()
            .performance()
            .map_or(0.0, |performance| performance.now());
        let redraw = move || {
            // Use the `try_` methods, because the timeline may have been removed from the page during the wait.
            is_waiting.try_set_value(false);
            if is_running.try_get_untracked() == Some(true) {
                drawn.set_value((epoch, newest()));
                state.redraw();
            }
        };
        set_timeout(
            redraw,
            Duration::from_secs_f64(pace.write_value().reserve(now_ms) / 1_000.0),
        );
    });
}

/// Pauses and resumes the timeline together with the whole page. Also pauses the timeline if the URL selects an event but no
/// time.
fn pause_with_page(state: State) {
    Effect::new(move |before: Option<bool>| {
        let paused = state.live().paused();
        if paused {
            state.pause();
        } else if before == Some(true) {
            state.go_live();
        }
        paused
    });
    Effect::new(move |_| {
        if state.figure.read().selected.is_some() && state.address.read_untracked().selected.is_some() {
            state.pause();
        }
    });
}

/// If the page was opened with a time in its URL, scrolls the diagram into view. This matters in a small window.
fn scroll_to_moment(state: State, frame: &Element) {
    if !state.has_url() || state.is_live.get_untracked() {
        return;
    }
    let (frame, options) = (frame.clone(), web_sys::ScrollIntoViewOptions::new());
    options.set_block(web_sys::ScrollLogicalPosition::Nearest);
    // Wait for the next animation frame, because the router first scrolls to the top of a new page.
    request_animation_frame(move || frame.scroll_into_view_with_scroll_into_view_options(&options));
}

/// Observes the diagram's element, and updates signals with its width and with whether it is on the screen.
fn observe_size_and_visibility(state: State, frame: &Element, is_on_screen: RwSignal<bool>) {
    let measured = frame.clone();
    let resized = ResizeObserver::new(&callback(move |_: js_sys::Array| {
        let width = i64::from(measured.client_width());
        if width > 0 && width != state.width.get_untracked() {
            state.width.set(width);
        }
    }));
    let crossed = IntersectionObserver::new(&callback(move |entries: js_sys::Array| {
        is_on_screen.set(
            entries
                .pop()
                .unchecked_into::<IntersectionObserverEntry>()
                .is_intersecting(),
        );
    }));
    // The constructors fail only if their argument is not a function.
    let (Ok(resized), Ok(crossed)) = (resized, crossed) else {
        return;
    };
    resized.observe(frame);
    if state.is_small {
        crossed.observe(frame);
    }
    let observers = StoredValue::new_local((resized, crossed));
    on_cleanup(move || {
        observers.try_with_value(|(resized, crossed)| {
            resized.disconnect();
            crossed.disconnect();
        });
    });
}

/// Wraps `listener` in a JavaScript function. `listener` is dropped when the current Leptos owner is cleaned up. After
/// that, calling the function does nothing.
fn callback<E: JsCast + 'static>(listener: impl Fn(E) + 'static) -> js_sys::Function {
    fn boxed(listener: Box<dyn Fn(JsValue)>) -> js_sys::Function {
        let listener = StoredValue::new_local(listener);
        let call = move |event| _ = listener.try_with_value(|listener| listener(event));
        Closure::<dyn Fn(JsValue)>::new(call)
            .into_js_value()
            .unchecked_into()
    }
    boxed(Box::new(move |event| listener(event.unchecked_into())))
}

fn add_listener<E: JsCast + 'static>(element: &Element, name: &str, listener: impl Fn(E) + 'static) {
    // The call fails only if the listener is not a function.
    let _ = element.add_event_listener_with_callback(name, &callback(listener));
}
