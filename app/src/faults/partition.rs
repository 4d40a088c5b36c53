//! The buttons that partition the cluster, one for each way to split it into two sides. Hovering or focusing a button
//! shows a forecast of its effect.

use leptos::prelude::*;
use wiber_api::words::join_with_and;

use super::{forecast, model::Model, sides, studio::Studio};
use crate::reactive::{derived, memo};

const HINT: &str =
    "One click cuts these nodes off from the others and publishes test messages. A second click heals.";

pub(super) fn partition(studio: Studio) -> AnyView {
    let members = memo(move || studio.model.read().members().cloned().collect::<Vec<_>>());
    let pointed = RwSignal::new(Vec::new());
    let buttons = move || {
        let sides = sides::smaller_sides(&members.read());
        sides
            .into_iter()
            .map(|side| button(studio, side, pointed))
            .collect_view()
    };
    view! {
        <div class="fault-partition needs-wasm" role="group" aria-label="Partition" hidden=memo(move || members.read().len() < 2)>
            <b>"Partition"</b>
            <div>{buttons}</div>
            <p id="partition-forecast">{memo(move || partition_forecast(&studio.model.read(), &pointed.read()))}</p>
        </div>
    }
    .into_any()
}

pub(super) fn partition_text(model: &Model, side: &[String]) -> String {
    let others: Vec<String> = model
        .members()
        .filter(|node| !side.contains(node))
        .cloned()
        .collect();
    format!("{} from {}", join_with_and(side), join_with_and(&others))
}

fn partition_forecast(model: &Model, side: &[String]) -> String {
    if side.is_empty() {
        return HINT.to_owned();
    }
    let sides = partition_text(model, side);
    if sides::is_cut_off(model, side) {
        return format!("The partition separates {sides}. Press again to heal it, and watch the logs.");
    }
    format!(
        "Separates {sides}. {}",
        forecast::describe_publish_effect(&sides::model_after_cut(model, side))
    )
}

fn button(studio: Studio, side: Vec<String>, pointed: RwSignal<Vec<String>>) -> AnyView {
    let (label, side) = (side.join(" "), StoredValue::new(side));
    let is_on = memo(move || sides::is_cut_off(&studio.model.read(), &side.read_value()));
    let is_off = memo(move || studio.is_locked() || studio.model.read().running.is_empty());
    let name = format!("cut off {label}");
    let press = move |_| {
        if !is_off.get_untracked() {
            studio.cut_off(&if is_on.get_untracked() {
                Vec::new()
            } else {
                side.get_value()
            });
        }
    };
    view! {
        <button
            type="button"
            class="btn"
            aria-label=name
            aria-describedby="partition-forecast"
            aria-pressed=derived(move || is_on.get().to_string())
            aria-disabled=derived(move || is_off.get().to_string())
            on:mouseenter=move |_| pointed.set(side.get_value())
            on:focus=move |_| pointed.set(side.get_value())
            on:click=press
        >
            {label}
        </button>
    }
    .into_any()
}
