//! The diagram on the page: the names of the lanes, the canvas or the SVG image, and the highlight at the pointer.

use leptos::{html, prelude::*};

use super::{
    hit::{Target, arrow_of},
    marks::circle,
    scene::AXIS_PX,
    state::State,
    svg,
};
use crate::{
    markup::{Markup, markup_signal},
    reactive::{derived, memo},
};

const LABEL: &str = "Space-time diagram. The arrow keys select events, Page Up and Page Down move, plus and minus zoom, End goes live.";

pub fn stage(state: State) -> AnyView {
    let height = memo(move || format!("{}px", state.figure.read().height));
    view! { <div class="frame" style:height=height>{lane_names(state)} {diagram(state)}</div> }.into_any()
}

fn diagram(state: State) -> AnyView {
    let (frame, canvas) = (NodeRef::<html::Div>::new(), NodeRef::<html::Canvas>::new());
    #[cfg(feature = "hydrate")]
    super::browser::start(state, frame, canvas);
    let image = move || {
        if state.is_on_canvas.get() {
            Markup::default()
        } else {
            svg::inline(&state.figure.read())
        }
    };
    view! {
        <div class="diagram" tabindex="0" role="group" aria-label=LABEL node_ref=frame>
            <div class="image" inner_html=markup_signal(image)></div>
            <canvas node_ref=canvas hidden=move || !state.is_on_canvas.get()></canvas>
            {overlay(state)}
        </div>
    }
    .into_any()
}

/// Renders the overlay that highlights the event or arrow under the pointer. The overlay also contains an empty text
/// element with the class `probe`. The canvas code uses that element to read CSS styles.
fn overlay(state: State) -> AnyView {
    let highlight = move || match state.pointed.get()? {
        Target::Event(id) => state
            .figure
            .read()
            .event_position(&id)
            .map(|spot| circle(spot.x, spot.y, 8.5)),
        Target::Arrow(send) => arrow_of(&state.figure.read(), &send).map(|arrow| arrow.path.clone()),
    };
    view! {
        <svg class="st probe" aria-hidden="true">
            <path class="pointed" d=derived(highlight) />
            <text></text>
        </svg>
    }
    .into_any()
}

fn lane_names(state: State) -> AnyView {
    let names = memo(move || {
        let figure = state.figure.read();
        let mut names = vec![("clients", figure.clients_y, "clients".to_owned(), "no clock")];
        names.extend(
            figure
                .lanes
                .iter()
                .map(|lane| (lane.state.class(), lane.y, lane.name.clone(), lane.state.word())),
        );
        names.push((
            "unit",
            figure.height - AXIS_PX,
            String::new(),
            state.address.read().axis.name(),
        ));
        names
    });
    let item = |(class, y, name, word): (&'static str, i64, String, &'static str)| {
        view! { <li class=class style:top=format!("{y}px")><b>{name}</b><i>{word}</i></li> }.into_any()
    };
    view! { <ul class="lane-names">{move || names.get().into_iter().map(item).collect_view()}</ul> }
        .into_any()
}
