//! Saves the diagram as a file.

use leptos::prelude::*;
use wasm_bindgen::JsValue;

use super::{
    super::{
        export::{self, Format},
        state::State,
        trace::Trace,
    },
    pen::declarations,
};
use crate::ui::download::save_file;

pub(in crate::timeline) fn download(state: State, format: Format) {
    if let Err(error) = save(state, format) {
        leptos::logging::error!("cannot export the timeline: {error:?}");
    }
}

fn save(state: State, format: Format) -> Result<(), JsValue> {
    let figure = state.figure.read_untracked();
    let trace = Trace::from_events(figure.events());
    let (extension, content) = match format {
        Format::Json => (
            "json",
            serde_json::to_string(&trace.events).map_err(|error| error.to_string())?,
        ),
        Format::Svg => (
            "svg",
            export::svg(&figure, state.address.read_untracked().axis, &declarations),
        ),
        Format::ShiViz => ("log", export::shiviz(&trace, &state.names())),
    };
    let at_ms = figure.middle_us().unwrap_or(0) / 1_000;
    save_file(&format!("wiber-timeline-{at_ms}.{extension}"), content.as_bytes())
}
