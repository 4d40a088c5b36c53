//! Saves the diagram as a file.

use std::time::Duration;

use leptos::{leptos_dom::helpers::set_timeout, prelude::*};
use wasm_bindgen::{JsCast, JsValue};
use web_sys::{Blob, HtmlAnchorElement, Url};

use super::{
    super::{
        export::{self, Format},
        state::State,
        trace::Trace,
    },
    pen::declarations,
};

/// How long the browser has to read the file from memory.
const SAVE_TIMEOUT: Duration = Duration::from_secs(30);

pub(in crate::timeline) fn download(state: State, format: Format) {
    if let Err(error) = save(state, format) {
        leptos::logging::error!("cannot export the timeline: {error:?}");
    }
}

fn save(state: State, format: Format) -> Result<(), JsValue> {
    let figure = state.figure.read_untracked();
    let trace = Trace::read(figure.events());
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
    let blob = Blob::new_with_str_sequence(&js_sys::Array::of1(&content.into()))?;
    let url = Url::create_object_url_with_blob(&blob)?;
    let link: HtmlAnchorElement = document().create_element("a")?.unchecked_into();
    link.set_href(&url);
    link.set_download(&format!(
        "wiber-timeline-{}.{extension}",
        figure.middle_us().unwrap_or(0) / 1_000
    ));
    link.click();
    set_timeout(move || drop(Url::revoke_object_url(&url)), SAVE_TIMEOUT);
    Ok(())
}
