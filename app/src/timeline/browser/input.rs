//! Pointer, wheel and keyboard input on the diagram.

use std::cmp::Ordering;

use leptos::prelude::*;
use web_sys::{Element, KeyboardEvent, MouseEvent, PointerEvent, WheelEvent};

use super::{
    super::{
        address::Address,
        hit::{self, Target},
        state::State,
        trace::EventId,
    },
    add_listener,
};
use crate::timeline::marks::rounded;

/// The pointer must move this many pixels before a press counts as a drag.
const DRAG_THRESHOLD_PX: i32 = 6;
/// Scrolling the mouse wheel by this many pixels changes the zoom by one level.
const WHEEL_PX_PER_ZOOM: f64 = 50.0;

#[derive(Clone, Copy)]
enum Gesture {
    Idle,
    Pressed { x: i32 },
    Dragged { x: i32 },
}

pub(super) fn listen(state: State, frame: &Element) {
    let gesture = StoredValue::new(Gesture::Idle);
    let (rest_px, turned_px) = (StoredValue::new(0), StoredValue::new(0.0_f64));
    let pan = move |px: i64| rest_px.set_value(pan_by(state, rest_px.get_value() + px));
    add_listener(frame, "pointerdown", move |event: PointerEvent| {
        gesture.set_value(Gesture::Pressed { x: event.client_x() });
    });
    add_listener(frame, "pointermove", move |event: PointerEvent| {
        match gesture.get_value() {
            Gesture::Pressed { x } if (x - event.client_x()).abs() < DRAG_THRESHOLD_PX => {}
            Gesture::Pressed { x } | Gesture::Dragged { x } if event.buttons() == 1 => {
                gesture.set_value(Gesture::Dragged { x: event.client_x() });
                pan((x - event.client_x()).into());
            }
            _ => {
                gesture.set_value(Gesture::Idle);
                set_pointer_target(state, target_at(state, &event));
            }
        }
    });
    add_listener(frame, "pointerleave", move |_: PointerEvent| {
        set_pointer_target(state, None);
    });
    add_listener(frame, "click", move |event: MouseEvent| {
        if !matches!(gesture.get_value(), Gesture::Dragged { .. }) {
            state.select(target_at(state, &event).as_ref().map(Target::event));
        }
    });
    add_listener(frame, "wheel", move |event: WheelEvent| {
        if event.ctrl_key() {
            let px = turned_px.get_value() + event.delta_y();
            turned_px.set_value(px);
            if px.abs() >= WHEEL_PX_PER_ZOOM {
                turned_px.set_value(0.0);
                state.change(if px < 0.0 {
                    &Address::zoom_in
                } else {
                    &Address::zoom_out
                });
            }
        } else if event.shift_key() || event.delta_x().abs() > event.delta_y().abs() {
            pan(rounded(event.delta_x() + event.delta_y()));
        } else {
            return;
        }
        event.prevent_default();
    });
    add_listener(frame, "keydown", move |event: KeyboardEvent| {
        key_pressed(state, &event);
    });
}

/// Pans the diagram by as many whole events as fit into `px` pixels, and returns the remaining pixels.
fn pan_by(state: State, px: i64) -> i64 {
    let drawn = i64::try_from(state.figure.read_untracked().spots.len()).unwrap_or(1);
    let event_px = (state.width.get_untracked() / drawn.max(1)).max(1);
    let events = isize::try_from(px / event_px).unwrap_or(0);
    if events < 0 || (events > 0 && !state.is_live.get_untracked()) {
        state.pan(events);
    }
    px % event_px
}

fn set_pointer_target(state: State, target: Option<Target>) {
    if *state.pointed.read_untracked() != target {
        state.pointed.set(target);
    }
}

/// Returns the event or arrow under the mouse. The frame's child elements ignore the pointer, so the mouse offsets are
/// relative to the frame and can be used as figure coordinates.
fn target_at(state: State, event: &MouseEvent) -> Option<Target> {
    hit::target_at_point(
        &state.figure.read_untracked(),
        event.offset_x().into(),
        event.offset_y().into(),
    )
}

fn key_pressed(state: State, event: &KeyboardEvent) {
    if event.ctrl_key() || event.alt_key() || event.meta_key() {
        return;
    }
    let half_px = state.width.get_untracked() / 2;
    match event.key().as_str() {
        "ArrowLeft" => state.step(-1),
        "ArrowRight" => state.step(1),
        "ArrowUp" => change_lane(state, Ordering::Less),
        "ArrowDown" => change_lane(state, Ordering::Greater),
        "PageUp" => _ = pan_by(state, -half_px),
        "PageDown" => _ = pan_by(state, half_px),
        "+" | "=" => state.change(&Address::zoom_in),
        "-" => state.change(&Address::zoom_out),
        "End" => state.go_live(),
        "Escape" if !state.is_live.get_untracked() => state.select(None),
        _ => return,
    }
    set_pointer_target(state, None);
    event.prevent_default();
}

fn change_lane(state: State, side: Ordering) {
    let figure = state.figure.read_untracked();
    match figure
        .selected
        .as_ref()
        .and_then(|from| hit::nearest_on_next_lane(&figure, &EventId::from_event(from), side))
    {
        Some(spot) => state.select(Some(&EventId::from_event(&spot.event))),
        None => state.step(0),
    }
}
